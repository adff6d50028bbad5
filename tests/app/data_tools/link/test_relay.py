"""The link between a real PostgreSQL and an open app."""

import asyncio
import subprocess
from contextlib import nullcontext
from threading import Event

import msgspec
import psycopg
import pytest

from benchmarks.loads.data_copies import clone_folder
from ropewalk import this_step
from ropewalk.advice.measurement.postgresql import installed
from ropewalk.app.data_tools.link.administration import resume
from ropewalk.app.data_tools.link.database import open_database
from ropewalk.app.data_tools.link.outbox import LinkOutbox
from ropewalk.app.data_tools.link.receiver import LinkReceiver
from ropewalk.app.data_tools.link.sources import SourceTable
from ropewalk.errors import Failed, NotAccepted
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import rentals
from tests.support.waiting import until, until_sync


def wait_until_equal(app, team, query="SELECT id, name FROM customer ORDER BY id"):
    outbox = f"SELECT 1 FROM ropewalk_link_{app.name}.outbox LIMIT 1"
    until_sync(lambda: not team(outbox) and app.rows() == team(query), every_s=0.02)


def wait_for_calls(app, *notes):
    until_sync(lambda: len(app.rented()) >= len(notes), every_s=0.02)
    assert app.rented() == [*notes]


def test_a_table_is_copied_and_then_followed(app, team):
    team("INSERT INTO customer SELECT n, n FROM generate_series(10, 200) n")
    assert "hidden" not in str(team(f"TABLE {OUTBOX}"))
    with app.open("memory:", link=team.url):
        for change in [
            "UPDATE customer SET name = 'eve' WHERE id = 1",
            "UPDATE customer SET id = id + 1000 WHERE id > 100",
            "DELETE FROM customer WHERE id < 50",
            "TRUNCATE customer; INSERT INTO customer VALUES (5, 'max')",
            "INSERT INTO customer SELECT n, n FROM generate_series(10, 2500) n",
        ]:
            team(change)
            wait_until_equal(app, team)


@pytest.mark.parametrize(("partitions", "atomic"), [(1, True), (3, True), (1, False)])
def test_only_the_readers_of_an_atomic_table_wait_for_its_copies(team, monkeypatch, tmp_path, partitions, atomic):
    async def paused_pages(source, database):
        is_copying.set()
        await until(may_copy.is_set)
        async for page in pages(source, database):
            yield page

    def check_calls(rows_so_far):
        app.rent.call_sync("for nobody")
        with pytest.raises(NotAccepted, match="until the link has copied them") if atomic else nullcontext():
            assert app.rows.__self__.using(deadline_s=0.3).call_sync() == rows_so_far

    app, engine = team.link(rentals(atomic=atomic)), f"sqlite:{tmp_path}"
    pages, is_copying, may_copy = SourceTable.pages, Event(), Event()
    monkeypatch.setattr(SourceTable, "pages", paused_pages)
    with app.open(engine, link=team.url, partitions=partitions):
        check_calls([])
        for rows in [], [[1, "ada"], [2, "ben"]]:
            until_sync(is_copying.is_set)
            check_calls(rows)
            may_copy.set()
            wait_until_equal(app, team)
            is_copying.clear()
            may_copy.clear()
            if not rows:
                team("ALTER TABLE customer ALTER name TYPE varchar USING upper(name)")


def test_a_change_of_other_columns_adds_no_entry(app, team):
    team("UPDATE customer SET secret = 'other'")
    assert team(f"TABLE {OUTBOX}") == []


def test_a_long_transaction_is_neither_skipped_nor_waited_for(app, team):
    with app.open("memory:", link=team.url), psycopg.connect(team.url) as slow:
        app.rent.enqueue_in(slow, "undone")
        slow.rollback()
        slow.execute("INSERT INTO customer VALUES (7, 'eve')")
        with slow.transaction():
            app.rent.enqueue_in(slow, "slow ", customer=7)
        app.rent.enqueue_in(team.connection, "fast \0")
        wait_for_calls(app, "fast \0")
        slow.commit()
        wait_for_calls(app, "fast \0", "slow eve")


@pytest.mark.parametrize("analyzes", [False, True])
def test_a_batch_does_not_read_the_dead_rows_that_a_long_transaction_keeps(app, team, analyzes):
    async def rows_read_by_a_batch():
        async with open_database(team.url) as database:
            outbox, totals = LinkOutbox(database, "ropewalk_link_rentals"), []
            await outbox.read()
            for _ in range(2):
                app.rent.enqueue_in(team.connection, "a")
                await outbox.oldest_age_s()
                await outbox.claim()
                assert len((await outbox.entries())[0]) == 1
                await outbox.acknowledge()
                await database.run("SELECT pg_stat_force_next_flush()")
                totals += await database.run("SELECT sum(idx_tup_read) FROM pg_stat_user_indexes")
            return totals[1][0] - totals[0][0]

    team(f"VACUUM ANALYZE {OUTBOX}")
    with psycopg.connect(team.url) as slow:
        app.rent.enqueue_in(slow, "slow")
        team(f"INSERT INTO {OUTBOX} (data) SELECT '' FROM generate_series(1, 5000); DELETE FROM {OUTBOX}")
        team(f"ANALYZE {OUTBOX};" * analyzes + "SELECT pg_stat_force_next_flush()")
        assert 0 < asyncio.run(rows_read_by_a_batch()) < 100


def test_entries_in_the_first_format_are_delivered(app, team):
    team(f"""INSERT INTO {OUTBOX} (kind, source, data, old_key) VALUES
        ('truncate', 'customer', NULL, NULL),
        ('upsert', 'customer', '{{"id" : 3, "name" : "eve"}}', NULL),
        ('upsert', 'customer', '{{"id" : 4, "name" : "max"}}', NULL),
        ('upsert', 'customer', '{{"id" : 5, "name" : "max"}}', '{{"id" : 4}}'),
        ('delete', 'customer', '{{"id" : 3}}', NULL),
        ('call', NULL, '{{"name":"rent","arguments":{{"note":"a"}},"key":"k","at":"2020-01-01T00:00:00Z"}}', NULL)""")
    with app.open("memory:", link=team.url):
        wait_for_calls(app, "a")
        assert app.rows() == [[5, "max"]]


def test_jobs_and_workflows_arrive_behind_invalid_entries(app, team):
    team(f"INSERT INTO {OUTBOX} (kind, data) VALUES ('call', '{{'), ('call', NULL), ('other', '1'), ('copy', '')")
    app.remind.using(key="k", priority=2).enqueue_in(team.connection, "job")
    with app.open("memory:", link=team.url):
        wait_for_calls(app, "job")
        app.collect.enqueue_in(team.connection, "workflow")
        wait_for_calls(app, "job", "workflow")


def test_a_reply_that_is_lost_at_any_step_repeats_nothing(app, team, monkeypatch):
    def lose_replies(owner, name):
        method, losses = getattr(owner, name), [True, False, True]

        async def lossy(*arguments):
            await method(*arguments)
            if losses and losses.pop():
                raise NotAccepted("The reply was lost.")

        monkeypatch.setattr(owner, name, lossy)

    for name in "restart", "claim", "acknowledge":
        lose_replies(LinkOutbox, name)
    for name in "reset", "deliver", "copy":
        lose_replies(LinkReceiver, name)
    with app.open("memory:", link=team.url):
        for note in "abcd":
            app.rent.enqueue_in(team.connection, note)
            wait_until_equal(app, team)
        wait_for_calls(app, *"abcd")


def test_writes_survive_migrations_and_the_table_catches_up(app, team):
    alter, write = "ALTER TABLE customer", "UPDATE customer SET name = name || '.'"
    with app.open("memory:", link=team.url):
        for migration in [
            write,
            f"{alter} ALTER name TYPE varchar USING upper(name)",
            f"{alter} ALTER id TYPE bigint; {write}",
            f"{alter} RENAME id TO k; {write}; DELETE FROM customer WHERE k = 2; {alter} RENAME k TO id",
            f"{write}; {alter} DISABLE TRIGGER USER; {write}; {alter} ENABLE TRIGGER USER",
            f"{write}; TRUNCATE {OUTBOX} RESTART IDENTITY",
        ]:
            team(migration)
            wait_until_equal(app, team)


def test_a_dropped_column_or_table_is_reported_and_calls_wait(app, team, caplog):
    app.rent.enqueue_in(team.connection, "before")
    with app.open("memory:", link=team.url):
        wait_for_calls(app, "before")
        team("ALTER TABLE customer DROP name; INSERT INTO customer VALUES (3)")
        until_sync(lambda: "has no column name" in caplog.text)
        app.rent.enqueue_in(team.connection, "meanwhile ", 9)
        until_sync(lambda: "Calls stay in the outbox" in caplog.text)
        team("DROP TABLE customer; CREATE TABLE customer AS SELECT 9 AS id, 'new' AS name")
        team("ALTER TABLE customer ADD PRIMARY KEY (id)")
        until_sync(lambda: "triggers on customer are missing" in caplog.text)
        team.link(app)
        wait_until_equal(app, team)
        wait_for_calls(app, "before", "meanwhile new")


def test_a_call_sees_changes_that_fired_no_trigger(app, team, monkeypatch):
    monkeypatch.setattr("ropewalk.app.data_tools.link.relay._CHECK_S", 600)
    monkeypatch.setattr("ropewalk.app.data_tools.link.outbox._DISCARD_ROWS", 100)
    alter, write, notes = "ALTER TABLE customer", "UPDATE customer SET name = name || '.';", []
    with app.open("memory:", link=team.url):
        for migration in [
            write,
            f"{write} {alter} ALTER name TYPE varchar USING upper(name)",
            f"{alter} RENAME id TO k; {write} {alter} RENAME k TO id",
            f"{alter} RENAME name TO n; UPDATE customer SET n = 'eve'; {alter} RENAME n TO name",
            f"""INSERT INTO customer SELECT n, n FROM generate_series(10, 2500) n; TRUNCATE customer;
                {alter} DISABLE TRIGGER USER; INSERT INTO customer VALUES (1, 'max'); {alter} ENABLE TRIGGER USER""",
            f"CREATE TYPE label AS ENUM ('max'); CREATE DOMAIN tag label; {alter} ALTER name TYPE tag USING 'max'",
            "ALTER TYPE label RENAME VALUE 'max' TO 'tom'",
        ]:
            with team.connection.transaction():
                team(migration)
                app.rent.enqueue_in(team.connection, "", 1)
            notes += team("SELECT name FROM customer WHERE id = 1")[0]
            wait_for_calls(app, *notes)
            wait_until_equal(app, team)


def test_a_copy_is_not_complete_if_another_relay_has_discarded_changes(app, team):
    async def overlap():
        async with open_database(team.url) as database:
            first, second = (LinkOutbox(database, "ropewalk_link_rentals") for _ in range(2))
            for outbox in first, second:
                await outbox.read()
                await outbox.discard_changes("customer")
            await second.store_fingerprint("customer", "complete")
            with pytest.raises(NotAccepted):
                await first.store_fingerprint("customer", "complete")

    asyncio.run(overlap())


def test_invalid_bytes_hold_up_no_other_row_or_call(team):
    team.server.run(
        f"CREATE DATABASE {team.name}_a OWNER {team.name} ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0"
    )
    team.url += "_a?client_encoding=utf8"
    with psycopg.connect(team.url, autocommit=True) as connection:
        connection.execute("CREATE TABLE customer (id int PRIMARY KEY, name text)")
        app = team.link(rentals())
        connection.execute(r"INSERT INTO customer VALUES (1, E'\xe9'), (2, 'é')")
        for call in r'{"name": "\xe9", "arguments": {}}', r'{"name": "rent", "arguments": {"note": "\xe9"}}':
            connection.execute(f"INSERT INTO {OUTBOX} (data) VALUES (E'{call}')")
        app.rent.enqueue_in(connection, "", 2)
    with app.open("memory:", link=team.url):
        wait_for_calls(app, "é")
        with pytest.raises(Failed, match="A row of customer in PostgreSQL doesn't fit"):
            app.rows()
    team.server.run(f"DROP DATABASE {team.name}_a (FORCE)")


def test_nested_triggers_leave_the_last_value(app, team):
    team("""CREATE FUNCTION spread() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            UPDATE customer SET name = 'nested' WHERE id = 2; DELETE FROM customer WHERE id = 3; RETURN NULL; END$$;
        CREATE TRIGGER spread AFTER UPDATE ON customer FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION spread();
        INSERT INTO customer VALUES (3, 'eve')""")
    team("UPDATE customer SET name = 'outer'")
    assert ["copy"] not in team(f"SELECT kind FROM {OUTBOX}")
    with app.open("memory:", link=team.url):
        wait_until_equal(app, team)
        assert app.rows() == [[1, "outer"], [2, "nested"]]


def test_a_second_app_follows_a_partitioned_table_with_an_odd_name(app, team):
    name = '''crm."Odd's %s {x} $ropewalk$"'''
    team(f"""CREATE SCHEMA crm; CREATE TABLE {name} (id int PRIMARY KEY, name text) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF {name} FOR VALUES FROM (0) TO (10);
        INSERT INTO low VALUES (1, 'a'), (2, 'b')""")
    other = team.link(rentals("other", name))
    with app.open("memory:", together=[other], link={"rentals": team.url, "other": team.url}):
        for change in [
            f"CREATE TABLE high PARTITION OF {name} DEFAULT",
            f"UPDATE {name} SET id = 11 WHERE id = 1",
            "TRUNCATE low",
            f"ALTER TABLE {name} DETACH PARTITION high",
        ]:
            team(change)
            wait_until_equal(other, team, f"TABLE {name} ORDER BY id")
        wait_until_equal(app, team)


def test_a_writer_needs_no_right_to_the_outbox_and_a_caller_cannot_forge_rows(app, team):
    team.server.run(f"CREATE ROLE {(role := f'{team.name}_web')} LOGIN")
    team(f"GRANT INSERT ON customer TO {role}")
    with psycopg.connect(team.url, user=role, autocommit=True) as web:
        web.execute("INSERT INTO customer VALUES (3, 'eve')")
        team(f"GRANT USAGE ON SCHEMA ropewalk_link_rentals TO {role}; GRANT INSERT (data) ON {OUTBOX} TO {role}")
        app.rent.enqueue_in(web, "a")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            web.execute(f"INSERT INTO {OUTBOX} (kind, source) VALUES ('truncate', 'customer')")
    assert team(f"SELECT kind FROM {OUTBOX} ORDER BY id") == [["upsert"], ["call"]]


def test_a_new_field_is_copied_once_the_triggers_send_it(app, team, tmp_path, caplog):
    with app.open(f"sqlite:{tmp_path}", link=team.url):
        wait_until_equal(app, team)
    team("UPDATE customer SET name = 'eve'")
    wider = rentals(row=msgspec.defstruct("Customer", [("id", int), ("name", str), ("secret", str, "")]))
    with wider.open(f"sqlite:{tmp_path}", link=team.url):
        until_sync(lambda: "outdated" in caplog.text)
        team.link(wider)
        wait_until_equal(wider, team, "TABLE customer ORDER BY id")


@pytest.mark.parametrize("restored", ["dump", "point in time", "app", "empty app"])
def test_the_link_stops_after_a_restore_until_it_is_resumed(app, team, tmp_path, caplog, restored):
    with app.open(f"sqlite:{tmp_path}/data", link=team.url):
        wait_until_equal(app, team)
    clone_folder(tmp_path / "data", tmp_path / "app")
    team("CREATE TABLE earlier AS TABLE ropewalk_link_rentals.state")
    with app.open(f"sqlite:{tmp_path}/data", link=team.url):
        team("DELETE FROM customer WHERE id = 1")
        wait_until_equal(app, team)
    if restored == "dump":
        dump = subprocess.check_output([installed() / "pg_dump", "-Fc", team.url])
        subprocess.run([installed() / "pg_restore", "--clean", "-d", team.url], input=dump, check=True)
    elif restored == "point in time":
        team("DELETE FROM ropewalk_link_rentals.state; INSERT INTO ropewalk_link_rentals.state TABLE earlier")
    app.rent.enqueue_in(team.connection, "a")
    assert "lost or repeated" not in caplog.text
    folder = tmp_path / ("app" if restored == "app" else "data")
    # A cluster's start can't tell empty data from a lagging replica, and so is not refused.
    with app.open(SharedMemory().engine() if restored == "empty app" else f"sqlite:{folder}", link=team.url):
        until_sync(lambda: ("Check the folder" if restored == "empty app" else "lost or repeated") in caplog.text)
        assert ("--resume" in caplog.text) == (restored != "empty app")
        assert team(f"SELECT kind FROM {OUTBOX}") == [["call"]]
        team.link(app, resume)
        wait_until_equal(app, team)
        wait_for_calls(app, "a")


def test_a_restored_call_keeps_its_key_and_a_new_one_with_its_id_does_not(app, team):
    keys = []

    @app.job
    def charge() -> None:
        keys.append(this_step().key)

    charge.enqueue_in(team.connection)
    team(f"CREATE TABLE earlier AS TABLE {OUTBOX}; DELETE FROM {OUTBOX} WHERE kind = 'call'")
    for count, created_at in enumerate(["created_at", "created_at", "clock_timestamp()"], 1):
        team(f"""INSERT INTO {OUTBOX} (id, created_at, data) OVERRIDING SYSTEM VALUE
            SELECT id, {created_at}, data FROM earlier WHERE kind = 'call'""")
        team.link(app, resume)
        with app.open("memory:", link=team.url):
            until_sync(lambda count: len(keys) == count, count)
            wait_until_equal(app, team)
    assert keys[0] == keys[1] != keys[2]


def test_a_wide_table_is_copied_by_a_composite_key(team):
    numbers = [f"n{each}" for each in range(60)]
    row = msgspec.defstruct("Wide", [("data", str), ("id", int), *((name, int) for name in numbers)])
    team(f"""CREATE TABLE wide (data text, id int, {" int DEFAULT 1, ".join(numbers)} int, PRIMARY KEY (id, data));
        INSERT INTO wide (data, id, n59) SELECT n || '''\\$%', n % 2, n FROM generate_series(10, 70) n""")
    app = team.link(rentals(follows="wide", row=row, key=("data", "id")))
    team("UPDATE wide SET id = 2 WHERE n59 = 10")
    with app.open("memory:", link=team.url):
        wait_until_equal(app, team, "TABLE wide ORDER BY n59")
