"""Starts that move a table, or lack their link."""

import asyncio
import shutil
from functools import partial

import msgspec
import psycopg
import pytest

from benchmarks.loads.data_copies import clone_folder
from ropewalk import App
from ropewalk.app.data_tools.link.administration import freeze, install, read_status, remove, resume
from ropewalk.app.data_tools.link.database import open_database
from ropewalk.app.data_tools.link.freeze import writable_tables
from ropewalk.app.data_tools.link.outbox import OutboxHead, divergence_of
from ropewalk.app.data_tools.link.sources import SourceTable
from ropewalk.app.data_tools.link.start_checks import local_links
from ropewalk.app.data_tools.sql.target import MARK
from ropewalk.app.state_machine.followed_tables.messages import (
    FollowedTable,
    LinkCursor,
    LinkState,
    StoredLink,
    followed_tables,
    stored_link,
)
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import rentals
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support.waiting import until, until_sync

MOVED = "tests.app.data_tools.link.rentals:MOVED"
REWRITE = "ALTER TABLE customer ALTER name TYPE varchar(9) USING upper(name)"
UPDATE = "UPDATE customer SET name = upper(name)"
LOAD = f"ALTER TABLE customer DISABLE TRIGGER USER; {UPDATE}; ALTER TABLE customer ENABLE TRIGGER USER"
FREEZE = """
CREATE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'Moved.'; END$$;
COMMENT ON FUNCTION frozen IS 'not JSON';
CREATE TRIGGER frozen BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON customer EXECUTE FUNCTION frozen()"""
AUDIT = FREEZE.replace("frozen", "audit").replace("RAISE 'Moved.'", "RAISE NOTICE 'Written.'; RETURN NULL")


def status(team, app):
    return asyncio.run(read_status(team.url, app.name, app.code))


def catch_up(team, app, engine):
    with app.open(engine, link=team.url):
        app.rent.enqueue_in(team.connection, "after any copy")
        until_sync(lambda: not team(f"TABLE {OUTBOX}"), every_s=0.02)


def assert_move_refused(engine, link, reason):
    moved = rentals(follows=None, version=2)
    with pytest.raises(Rejected, match=f"{reason}.*accept_stale"), moved.open(engine, link=link):
        pass


@pytest.fixture
def engine(team, app, tmp_path):
    catch_up(team, app, url := f"sqlite:{tmp_path}/data")
    return url


@pytest.mark.parametrize("change", [REWRITE, LOAD, UPDATE], ids=["rewrite", "load", "update"])
def test_a_table_moves_only_when_it_is_current(team, app, engine, change):
    team(change)
    team.link(app)
    assert ("is due" in str(status(team, app).problems)) == (change != UPDATE)
    assert_move_refused(engine, team.url, "wait in the outbox" if change == UPDATE else "is due")
    catch_up(team, app, engine)
    assert status(team, app).problems == []
    app.rent.enqueue_in(team.connection, "no obstacle")
    wider = msgspec.defstruct("Customer", [("id", int), ("name", str), ("points", int, 0)])
    with (moved := rentals(follows=None, row=wider)).open(engine, link=team.url):
        assert moved.rows() == [[1, "ADA", 0], [2, "BEN", 0]]
    team.link(moved)


def test_triggers_that_miss_a_replica_session_are_a_problem_until_the_table_is_copied(team, app, engine, caplog):
    team(LOAD)
    catch_up(team, app, engine)
    assert "without ALWAYS" in caplog.text
    assert "without ALWAYS" in str(status(team, app).problems)
    assert_move_refused(engine, team.url, "without ALWAYS")
    team.link(app)
    assert_move_refused(engine, team.url, "is due")


def test_a_move_does_not_replace_an_unfollowed_column_with_a_default(team, engine):
    wider = msgspec.defstruct("Customer", [("id", int), ("name", str), ("secret", str, "")])
    moved = rentals(follows=None, row=wider)
    with pytest.raises(Rejected, match="has not followed the column secret"), moved.open(engine, link=team.url):
        pass
    team(UPDATE)


def test_a_move_that_cannot_be_checked_needs_accept_stale(team, engine, caplog):
    assert_move_refused(engine, None, "Start with --link")
    assert_move_refused(engine, f"{team.url}_missing", "can't confirm")
    with (moved := rentals(follows=None, accept_stale=True)).open(engine, link="off"):
        assert len(moved.rows()) == 2
    assert "may be stale" in caplog.text


def test_a_held_copy_takes_no_table_over(team, engine, tmp_path):
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with (
        pytest.raises(Rejected, match="is held"),
        rentals(follows=None).open(f"sqlite:{tmp_path}/copy", link=team.url),
    ):
        pass
    team(UPDATE)


def test_a_table_in_an_older_folder_does_not_move(team, app, engine, tmp_path):
    clone_folder(tmp_path / "data", tmp_path / "older")
    team(UPDATE)
    catch_up(team, app, engine)
    assert_move_refused(f"sqlite:{tmp_path}/older", team.url, "restored or replaced")


@pytest.fixture
def moved(team, engine, tmp_path):
    """Move the table, and leave copies of the folder from `before` and `after` the move."""
    moved = rentals(follows=None)
    for copy in "before", "after":
        clone_folder(tmp_path / "data", tmp_path / copy)
        catch_up(team, moved, engine)
    return team.link(moved)


def test_older_or_empty_data_does_not_start_after_a_move_until_it_is_chosen(team, app, moved, tmp_path):
    stale = rentals(follows=None, accept_stale=True)
    for code, folder in (app, "before"), (moved, "before"), (stale, "before"), (moved, "after"), (moved, "typo"):
        with (
            pytest.raises(Rejected, match=r"newer data.*--resume"),
            code.open(f"sqlite:{tmp_path}/{folder}", link=team.url),
        ):
            pass
    catch_up(team, team.link(moved, resume), f"sqlite:{tmp_path}/after")
    with pytest.raises(Rejected, match="older copy"), moved.open(f"sqlite:{tmp_path}/data", link=team.url):
        pass


def test_empty_data_does_not_start_with_the_link_of_other_data_until_it_is_chosen(team, app, engine, tmp_path):
    typo = f"sqlite:{tmp_path}/typo"
    # A supervisor starts it again, when the folder exists.
    for _ in range(2):
        with pytest.raises(Rejected, match=r"is empty.*--engine.*--resume"), app.open(typo, link=team.url):
            pass
    catch_up(team, app, engine)
    catch_up(team, team.link(app, resume), typo)


def test_direct_commands_advance_the_link_and_a_failover_may_lose_that(team, moved, engine, caplog):
    state = "ropewalk_link_rentals.state"

    def head_after(condition):
        query = f"SELECT batch, token FROM {state} WHERE claimed IS NULL AND {condition}"
        return until_sync(lambda: team(query), every_s=0.02)[0]

    with moved.open(engine, link=team.url):
        team(f"INSERT INTO {OUTBOX} (kind, source) VALUES ('truncate', 'unknown')")
        batch, _ = head_after(f"NOT EXISTS (TABLE {OUTBOX})")
        moved.rename.call_sync(1, "eve")
        later, token = head_after(f"batch > {batch} AND token LIKE '%.%'")
    # The failover also loses the acknowledgement of the last call.
    moved.rent.enqueue_in(team.connection, "delivered before")
    team(f"UPDATE {state} SET batch = {batch}, token = '{token[:32]}', claimed = ARRAY(SELECT id FROM {OUTBOX})")
    with moved.open(engine, link=team.url):
        moved.rent.enqueue_in(team.connection, "after the failover")
        until_sync(lambda: "after the failover" in moved.rented(), every_s=0.02)
        assert "delivered before" not in moved.rented()
        head_after(f"batch > {later}")
    assert "has stopped" not in caplog.text


def test_only_the_database_may_lack_heartbeats():
    def agrees(batch, token):
        head = OutboxHead(5, "a.1", "a", False, False, False, {})
        return not divergence_of(head, LinkState(StoredLink(LinkCursor(batch, token))))

    assert agrees(7, "a.3")
    assert not any(agrees(*each) for each in [(4, "a"), (5, "a.2"), (6, "b"), (7, "b.1")])


def test_an_older_copy_that_starts_without_the_database_takes_no_command(team, moved, tmp_path, caplog):
    team.server.run(f"ALTER ROLE {team.name} NOLOGIN")
    with moved.open(f"sqlite:{tmp_path}/after", link=team.url):
        with pytest.raises(RopewalkError):
            moved.rent.using(deadline_s=0.3).call_sync("unchecked")
        team.server.run(f"ALTER ROLE {team.name} LOGIN")
        until_sync(lambda: "no command runs" in caplog.text)
        with pytest.raises(RopewalkError):
            moved.rent.using(deadline_s=0.3).call_sync("refused")
        assert {"unchecked", "refused"}.isdisjoint(moved.rented())
        team.link(moved, resume)
        moved.rent.call_sync("resumed")


def test_a_start_without_the_database_takes_commands_at_once_unless_a_table_has_moved(team, app, engine):
    team.server.run(f"ALTER ROLE {team.name} NOLOGIN")
    with app.open(engine, link=team.url):
        app.rent.call_sync("while the table is followed")
    team.server.run(f"ALTER ROLE {team.name} LOGIN")
    catch_up(team, moved := rentals(follows=None), engine)
    team.server.run(f"ALTER ROLE {team.name} NOLOGIN")
    with moved.open(engine, link=team.url):
        with pytest.raises(RopewalkError):
            moved.rent.using(deadline_s=0.3).call_sync("unchecked")
        team.server.run(f"ALTER ROLE {team.name} LOGIN")
        moved.rent.call_sync("checked")
        assert "unchecked" not in moved.rented()


def back_up(team, engine, path):
    """Take a backup after the batch with which each start marks its data as the newest."""
    [[batch]] = team(query := "SELECT batch FROM ropewalk_link_rentals.state")
    with running("serve", MOVED, "--engine", engine, "--link", team.url) as server:
        until_sync(lambda: team(f"{query} WHERE batch > {batch} AND claimed IS NULL"), every_s=0.02)
        assert run("backup", str(path), "--url", server.url).exit_code == 0


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_restored_app_that_lacks_changes_takes_no_command_until_it_is_chosen(
    team, moved, engine, tmp_path, caplog, partitions
):
    back_up(team, engine, backup := tmp_path / "backup")
    catch_up(team, moved, engine)
    growth = [MOVED, "--partitions", str(partitions)] if partitions > 1 else []
    done = run("restore", str(backup), *growth, "--engine", restored := f"sqlite:{tmp_path}/restored")
    assert run("resume", "--engine", restored).exit_code == 0
    assert "--resume" in done.output
    team.server.run(f"ALTER ROLE {team.name} NOLOGIN")
    with moved.open(restored, link=team.url):
        for number in range(6):
            with pytest.raises(RopewalkError):
                moved.rename.using(deadline_s=0.2).call_sync(number % 2 + 1, "before the check")
        team.server.run(f"ALTER ROLE {team.name} LOGIN")
        until_sync(lambda: "no command runs" in caplog.text)
        with pytest.raises(RopewalkError):
            moved.rename.using(deadline_s=0.3).call_sync(1, "after the check")
        assert moved.rows() == [[1, "ada"], [2, "ben"]]
        team.link(moved, resume)
        for customer in 1, 2:
            moved.rename.call_sync(customer, "resumed")


def test_a_restored_app_that_was_inspected_without_the_link_still_takes_no_command(team, moved, engine, tmp_path):
    back_up(team, engine, backup := tmp_path / "backup")
    catch_up(team, moved, engine)
    done = run("restore", str(backup), "--engine", restored := f"sqlite:{tmp_path}/restored")
    assert done.exit_code == 0
    with moved.open(restored, copy=True):
        moved.rename.call_sync(1, "without the link")
    assert run("resume", "--engine", restored).exit_code == 0
    team.server.run(f"ALTER ROLE {team.name} NOLOGIN")
    with moved.open(restored, link=team.url):
        with pytest.raises(RopewalkError):
            moved.rename.using(deadline_s=0.3).call_sync(1, "before the check")
        team.server.run(f"ALTER ROLE {team.name} LOGIN")
        team.link(moved, resume)
        moved.rename.call_sync(1, "resumed")


def test_a_restored_app_that_lacks_nothing_takes_commands(team, moved, engine, tmp_path):
    back_up(team, engine, backup := tmp_path / "backup")
    done = run("restore", str(backup), "--engine", restored := f"sqlite:{tmp_path}/restored")
    assert run("resume", "--engine", restored).exit_code == 0
    assert done.exit_code == 0
    with moved.open(restored, link=team.url):
        moved.rename.call_sync(1, "eve")


def test_the_current_data_runs_commands_after_a_restore_of_the_database(team, moved, engine, caplog):
    # The restore must lose a call. The last batch alone may be a heartbeat, whose loss stops nothing.
    team("CREATE TABLE earlier AS TABLE ropewalk_link_rentals.state")
    catch_up(team, moved, engine)
    team("DELETE FROM ropewalk_link_rentals.state; INSERT INTO ropewalk_link_rentals.state TABLE earlier")
    with moved.open(engine, link=team.url):
        until_sync(lambda: "lost or repeated" in caplog.text)
        moved.rent.call_sync("a")


def test_a_resume_after_a_restore_of_the_database_keeps_older_and_current_data_apart(team, moved, engine, tmp_path):
    state = "ropewalk_link_rentals.state"
    for _ in range(2):
        catch_up(team, moved, engine)
    clone_folder(tmp_path / "data", tmp_path / "older")
    [[batch, token]] = team(f"SELECT batch, token FROM {state}")
    team(f"UPDATE {state} SET batch = 1, token = 'of an early backup'")
    catch_up(team, team.link(moved, resume), engine)
    # `batch` may be a heartbeat that the app never got, and the app must pass it.
    catch_up(team, moved, engine)
    with pytest.raises(Rejected, match="older copy"), moved.open(f"sqlite:{tmp_path}/older", link=team.url):
        pass
    team(f"UPDATE {state} SET batch = {batch}, token = '{token}'")
    with moved.open(engine, link=team.url):
        moved.rent.call_sync("after the restore of a later backup")


def test_the_old_code_links_a_moved_table_only_by_force(team, app, moved, tmp_path):
    for action in install, resume:
        with pytest.raises(Rejected, match="still has `follows=`"):
            team.link(app, action)
    assert status(team, team.link(moved)).problems == []
    team.link(app, partial(resume, force=True))
    for code in app, moved:
        catch_up(team, code, f"sqlite:{tmp_path}/before")


def test_waiting_calls_cannot_be_truncated_once_an_app_has_connected(team, app):
    app.rent.enqueue_in(team.connection, "of a test")
    team(f"TRUNCATE {OUTBOX}")
    catch_up(team, app, "memory:")
    app.rent.enqueue_in(team.connection, "a")
    with pytest.raises(psycopg.Error, match="has not received") as refusal:
        team(f"TRUNCATE ropewalk_link_rentals.state, {OUTBOX}")
    team(f"{refusal.value.diag.message_hint.partition(': ')[2]}; {UPDATE}; TRUNCATE {OUTBOX}")


def test_no_command_hides_a_due_copy(team, app, engine):
    team(REWRITE)
    moved = rentals(follows=None)
    assert "may lack changes" in str(status(team, moved).problems)
    for action, reason in (install, "triggers on customer are missing"), (remove, "no outbox"):
        with pytest.raises(Rejected, match="may lack changes"):
            team.link(moved, partial(action, force=False))
        team.link(moved, partial(action, force=True))
        assert_move_refused(engine, team.url, reason)
        team.link(app)
        assert_move_refused(engine, team.url, "is due")


@pytest.mark.parametrize("end", [FREEZE, "DROP TABLE customer CASCADE", None], ids=["frozen", "dropped", "forced"])
def test_a_moved_table_keeps_its_triggers_while_it_can_be_written(team, engine, end):
    team(AUDIT)
    catch_up(team, moved := rentals(follows=None, accept_stale=True), engine)
    team.link(moved)
    team(UPDATE)
    assert status(team, moved).changes == 2
    if end:
        team(end)
    team.link(moved, partial(install, force=not end))
    assert not team("SELECT proname FROM pg_proc WHERE starts_with(proname, 'capture_')")


def test_a_move_freezes_its_source_until_it_is_taken_back(team, app, engine):
    team(f"{AUDIT}; CREATE TABLE shop (id int PRIMARY KEY); INSERT INTO shop VALUES (1)")
    team("ALTER TABLE customer ADD shop int REFERENCES shop ON DELETE CASCADE")
    catch_up(team, moved := rentals(follows=None, left_behind=["secret", "shop"]), engine)
    assert status(team, team.link(moved)).other_tables == []
    team.link(app, partial(install, force=True))
    for write in UPDATE, "INSERT INTO customer VALUES (3)", "DELETE FROM customer", "TRUNCATE customer":
        with pytest.raises(psycopg.Error, match="has moved to the Ropewalk app rentals") as refusal:
            team(write)
    team("DELETE FROM shop")
    team(f"{refusal.value.diag.message_hint.partition(': ')[2]}; {UPDATE}")


def test_a_lifted_freeze_needs_attention(team, engine, caplog):
    async def main():
        async with rentals(follows=None).open(engine, link=team.url) as node:

            def is_listed():
                return "PostgreSQL accepts writes" in str(node.cluster.attention.entries())

            team("DROP FUNCTION ropewalk_link_rentals.frozen_customer CASCADE")
            await until(is_listed, every_s=0.05)
            team(FREEZE)
            await until(lambda: not is_listed(), every_s=0.05)

    asyncio.run(main())
    assert caplog.text.count("PostgreSQL accepts writes") == 1


def test_a_view_or_a_mirror_with_the_old_name_is_no_second_writer(team):
    async def main():
        async with open_database(team.url) as database:
            return await writable_tables(database, ["a b", "gone x", "mirrored", "viewed", 'sales."Seat"', "no.seat"])

    team('CREATE TABLE "a b" (); CREATE SCHEMA sales; CREATE TABLE sales."Seat" (); CREATE VIEW viewed AS SELECT 1')
    team(f"CREATE TABLE mirrored (CONSTRAINT {MARK} CHECK (true))")
    assert asyncio.run(main()) == ["a b", 'sales."Seat"']


def test_the_rules_and_columns_that_a_move_leaves_behind_are_named(team, app, engine, caplog):
    team(f"""{AUDIT}; CREATE TABLE shop (id int PRIMARY KEY, boss int REFERENCES customer);
        ALTER TABLE customer ALTER name TYPE varchar(9) COLLATE "C", ADD UNIQUE (name) INCLUDE (id),
        ADD CHECK (id > 0), ADD CONSTRAINT implied UNIQUE (id, name), ADD shop int REFERENCES shop""")
    catch_up(team, app, engine)
    parts = [
        "the CHECK customer_id_check",
        "the collation of name",
        "the column secret",
        "the column shop",
        "the foreign key customer_shop_fkey",
        "the foreign key shop_boss_fkey of shop",
        "the trigger audit",
        "the type character varying(9) of name",
    ]
    assert status(team, app).left_behind == {"customer": [*parts, "the unique index customer_name_id_key"]}
    with pytest.raises(Rejected) as refusal, rentals(follows=None).open(engine, link=team.url):
        pass
    names = ["secret", "shop", "customer_shop_fkey", "shop_boss_fkey", "customer_name_id_key"]
    assert f"left_behind={names}" in str(refusal.value)
    team("BEGIN; UPDATE customer SET shop = NULL; ROLLBACK")
    moved = App("rentals", dropped=["Rental"])
    moved.table(app.code.tables["Customer"].row_type, left_behind=["secret", "shop", "shop_boss_fkey"]).unique("name")
    with moved.open(engine, link=team.url):
        assert f"leaves behind {'; '.join(parts)}. " in caplog.text


def test_a_move_says_that_a_unique_index_will_count_padding(team, app):
    team("ALTER TABLE customer ALTER name TYPE char(9), ADD UNIQUE (name), ADD code char(2)")
    [part] = [each for each in status(team, app).left_behind["customer"] if "uniqueness" in each]
    assert part.startswith("the uniqueness of name whatever its trailing spaces")


def test_a_change_just_before_the_freeze_undoes_it_and_so_does_the_removal_of_the_link(team, app):
    tables = [*followed_tables(app.code.tables).values()]
    team(UPDATE)
    with pytest.raises(Rejected, match="still being written"):
        asyncio.run(freeze(team.url, app.name, tables))
    team(f"{UPDATE}; DELETE FROM {OUTBOX}")
    assert [asyncio.run(freeze(team.url, app.name, tables)) for _ in range(2)] == [["customer"], []]
    team.link(app, partial(remove, force=False))
    team(UPDATE)


def test_a_role_that_cannot_freeze_moves_only_a_frozen_table(team, engine):
    role, schema, moved = f"node_{team.name}", "SCHEMA ropewalk_link_rentals", rentals(follows=None)
    team.server.run(f"CREATE ROLE {role} LOGIN")
    for grant in f"USAGE ON {schema}", f"ALL ON ALL TABLES IN {schema}", "SELECT ON customer":
        team(f"GRANT {grant} TO {role}")
    url = team.url.replace(team.name, role, 1)
    with pytest.raises(Rejected, match="can't freeze customer") as refusal, moved.open(engine, link=url):
        pass
    team(str(refusal.value).partition("yourself: ")[2].replace("…", "customer"))
    with moved.open(engine, link=url):
        assert len(moved.rows()) == 2


def test_other_code_leaves_the_triggers_of_the_deployed_app(team, app, engine):
    team(FREEZE)
    for other in App("rentals"), rentals(follows=None):
        assert status(team, team.link(other)).other_tables == ["customer"]
    assert status(team, app).problems == []


def test_an_earlier_schema_and_comment_still_work(team, app, tmp_path):
    [[function]] = team("SELECT oid::regproc::text FROM pg_proc WHERE starts_with(proname, 'capture_')")
    team(f"""COMMENT ON FUNCTION {function} IS '{{"key": ["id"], "columns": ["id", "name"]}}'""")
    team("ALTER TABLE ropewalk_link_rentals.state DROP used_functions, DROP moved_sources, DROP stop_report")
    for code in app, rentals(follows=None):
        catch_up(team, code, f"sqlite:{tmp_path}")
        assert status(team, code).problems == []
    assert status(team, team.link(code)).other_tables == []


@pytest.mark.usefixtures("engine")
def test_an_empty_app_starts_no_mirror_until_it_has_the_link(team, app, monkeypatch, caplog):
    async def run_mirror(_, node, **__):
        tokens.extend(link.cursor.token for link in local_links(node))
        await asyncio.Event().wait()

    tokens = []
    monkeypatch.setattr("ropewalk.app.data_tools.sql.node_mirror.run_mirror", run_mirror)
    # A cluster's start can't tell empty data from a lagging replica, and so is not refused.
    with app.open(SharedMemory().engine(), link=team.url, mirror=team.url):
        until_sync(lambda: "linked to an app with other data" in caplog.text)
        team.link(app, resume)
        until_sync(lambda: tokens)
    assert all(tokens)


def test_a_start_without_the_link_is_refused_until_that_is_ended(team, tmp_path):
    def start(**options):
        with app.open(engine, **options):
            pass

    async def end():
        async with app.open(engine, link="off") as node:
            await until(lambda: stored_link(node.replicas[0].partition.machine.store).has_ended)

    app, engine = team.link(rentals(follows=None)), f"sqlite:{tmp_path}"
    for _ in range(2):
        start()
        catch_up(team, app, engine)
        with pytest.raises(Rejected, match=r"--link URL.*--link off.*--copy"):
            start()
        start(copy=True)
        assert run("resume", "--engine", engine).exit_code == 0
        asyncio.run(end())
    with pytest.raises(Rejected, match="still follows"), rentals().open("memory:", link="off"):
        pass


def test_an_old_backlog_is_a_problem(team, app):
    team(f"{UPDATE}; UPDATE {OUTBOX} SET created_at = now() - interval '1 hour'")
    assert "has waited" in str(status(team, app).problems)


def test_the_stored_counts_of_unfit_rows_are_in_the_status(team, app):
    team("""UPDATE ropewalk_link_rentals.state SET unfit_rows = '{"customer": 2}'""")
    assert "fields: 2." in str(status(team, app).problems)


def test_unfit_rows_are_in_the_status_and_logged_once(team, app, caplog):
    with app.open("memory:", link=team.url):
        for count in 1, 2:
            team(f"UPDATE customer SET name = NULL WHERE id = {count}")
            until_sync(lambda count=count: f"fields: {count}." in str(status(team, app).problems), every_s=0.05)
        team("DELETE FROM customer")
        until_sync(lambda: not status(team, app).problems, every_s=0.05)
    assert caplog.text.count("don't fit") == 1


def test_a_moved_table_is_mirrored_into_another_schema_with_sqlalchemy_urls(team, engine):
    team("CREATE SCHEMA mirror")
    url = team.url.replace("://", "+psycopg://")
    with rentals(follows=None).open(engine, link=url, mirror=f"{url}?options=-csearch_path%3Dmirror"):
        until_sync(lambda: team("SELECT to_regclass('mirror.customer')") != [[None]], every_s=0.05)
        until_sync(lambda: team("SELECT count(*) FROM mirror.customer") == [[2]], every_s=0.05)


def test_a_wrong_folder_does_not_start_with_the_code_that_would_move_a_table(team, engine, tmp_path):
    moved = rentals(follows=None)
    with pytest.raises(Rejected, match=r"customer.*is empty"), moved.open(f"sqlite:{tmp_path}/typo", link=team.url):
        pass
    with moved.open(engine, link=team.url):
        assert len(moved.rows()) == 2


def test_a_dump_from_before_the_link_is_reported_as_a_second_writer(team, moved, engine, caplog):
    with moved.open(engine, link=team.url):
        team("DROP SCHEMA ropewalk_link_rentals CASCADE")
        until_sync(lambda: "PostgreSQL accepts writes to it" in caplog.text)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    "loss", ["ALTER TABLE customer DISABLE TRIGGER USER", "DROP SCHEMA ropewalk_link_rentals CASCADE"]
)
def test_only_the_readers_of_a_table_without_its_triggers_fail(team, app, tmp_path, loss, partitions):
    def rows():
        try:
            return app.rows.__self__.using(deadline_s=0.3).call_sync()
        except RopewalkError as error:
            return str(error)

    with app.open(f"sqlite:{tmp_path}", link=team.url, partitions=partitions):
        until_sync(lambda: rows() == [[1, "ada"], [2, "ben"]], every_s=0.02)
        team(f"{loss}; {UPDATE}")
        until_sync(lambda: "may be stale" in rows(), every_s=0.02)
        with pytest.raises(RopewalkError):
            until_sync(lambda: app.rent.using(deadline_s=0.3).call_sync("for ", 1), every_s=0.02)
        app.rent.call_sync("for nobody")
        team.link(app, resume)
        until_sync(lambda: rows() == [[1, "ADA"], [2, "BEN"]], every_s=0.02)


@pytest.mark.parametrize(
    ("loss", "remedy"), [("RENAME name TO title", "RENAME title TO name"), ("DROP name", "ADD name text DEFAULT 'x'")]
)
def test_the_readers_of_a_table_that_has_lost_a_column_wait_for_it(team, app, tmp_path, loss, remedy):
    def rows():
        try:
            return app.rows.__self__.using(deadline_s=0.3).call_sync()
        except RopewalkError as error:
            return str(error)

    with app.open(f"sqlite:{tmp_path}", link=team.url):
        until_sync(lambda: rows() == [[1, "ada"], [2, "ben"]], every_s=0.02)
        team(f"ALTER TABLE customer {loss}; DELETE FROM customer WHERE id = 2")
        until_sync(lambda: "may be stale" in rows(), every_s=0.02)
        app.rent.call_sync("for nobody")
        team(f"ALTER TABLE customer {remedy}")
        until_sync(lambda: rows() == team("SELECT id, name FROM customer"), every_s=0.02)


def test_a_field_that_is_deployed_before_its_column_stops_no_reader():
    table = FollowedTable("Customer", "customer", ("id", "name", "email"), ("id",))
    source = SourceTable(table, columns=["id", "name"], captured_columns=["id", "name", "old"], has_triggers=True)
    assert not source.is_broken


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_partition_that_came_and_went_between_two_checks_leaves_no_rows(team, tmp_path, caplog, is_dropped):
    team("DROP TABLE customer; CREATE TABLE customer (id int PRIMARY KEY, name text) PARTITION BY LIST (id)")
    catch_up(team, app := team.link(rentals()), engine := f"sqlite:{tmp_path}")
    team("CREATE TABLE p1 PARTITION OF customer FOR VALUES IN (1)")
    team("INSERT INTO customer VALUES (1, 'ada')")
    if is_dropped:
        team("DROP TABLE p1")
    caplog.clear()
    with caplog.at_level("INFO", "ropewalk"):
        catch_up(team, app, engine)
    with app.open(engine, link=team.url):
        assert (app.rows(), "is copying" in caplog.text) == ([] if is_dropped else [[1, "ada"]], is_dropped)


def test_an_app_restarts_beside_its_link_and_takes_over_a_table_with_usual_constraints(team, app, engine):
    team("""ALTER TABLE customer DROP secret, ALTER id ADD GENERATED BY DEFAULT AS IDENTITY, ALTER name SET NOT NULL,
        ADD UNIQUE (name), ADD CHECK (name <> ''); CREATE INDEX ON customer (lower(name))""")
    catch_up(team, app, engine)
    (moved := rentals(follows=None, left_behind=[])).customers.unique("name")
    with moved.open(engine, link=team.url):
        assert moved.rows() == [[1, "ada"], [2, "ben"]]


def test_an_app_starts_empty_on_a_link_that_no_data_has_used(team, app):
    catch_up(team, app, "memory:")
    assert status(team, app).problems == []
