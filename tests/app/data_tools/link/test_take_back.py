"""Leaving: a take-back with unfinished work, and a start after it."""

import asyncio
from datetime import timedelta
from functools import partial
from itertools import count

import psycopg
import pytest

from ropewalk import Flow
from ropewalk.app.data_tools.link.administration import remove
from ropewalk.app.data_tools.link.database import open_database
from ropewalk.app.data_tools.link.take_back import closed_tables
from ropewalk.app.data_tools.sql.target import MARK
from ropewalk.errors import Rejected, RopewalkError
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import rentals
from tests.app.data_tools.link.test_starts import FREEZE, catch_up
from tests.support.waiting import until_sync

DAY = timedelta(days=1)


def test_a_take_back_names_unfinished_work_and_ends_linked_starts(team, app, tmp_path, caplog):
    catch_up(team, app, engine := f"sqlite:{tmp_path}")
    moved = rentals(follows=None)

    @moved.job(tries=1)
    def mail() -> None:
        raise ConnectionError

    @moved.schedule("* * * * *")
    @moved.job(tries=1)
    def sweep(limit: int = 0) -> None:
        raise ConnectionError

    @moved.workflow
    async def dun(flow: Flow) -> None:
        await flow.sleep(DAY)

    @moved.command
    def sell() -> None:
        moved.rent.using(after=DAY).enqueue("a")
        moved.remind.using(after=DAY).enqueue("a")
        for each in mail, sweep, dun:
            each.enqueue()

    def refusal(timeout_s):
        with pytest.raises(psycopg.Error) as raised:
            team(f"SELECT mirror._ropewalk_assert_complete('mirror.customer', '{timeout_s} s')")
        return str(raised.value)

    team("CREATE SCHEMA mirror")
    with moved.open(engine, link=team.url, mirror=f"{team.url}?options=-csearch_path%3Dmirror"):
        sell.call_sync()
        work = "(failed jobs of mail: 1, jobs of remind: 1, runs of dun: 1, timers of rent: 1)"
        attempts = count(1)
        until_sync(lambda: work in refusal(next(attempts) / 20), every_s=0.1)
        team(
            "SET LOCAL ropewalk.unfinished_work = 'ignore';"
            "SELECT mirror._ropewalk_assert_complete('mirror.customer', '60 s');"
            "DROP FUNCTION ropewalk_link_rentals.frozen_customer CASCADE"
        )
    assert "link of rentals is stopped" in refusal(0)
    team.link(moved, partial(remove, force=False))
    with pytest.raises(Rejected, match=r"taken back.*--link off"), moved.open(engine, link=team.url):
        pass
    with moved.open(engine, link="off"):
        moved.rent.call_sync("kept")
    team("DROP SCHEMA mirror CASCADE")
    with moved.open(engine, link=team.url):
        until_sync(lambda: "If you have taken a table back" in caplog.text)


def test_a_take_back_closes_its_table_unless_it_rolls_back(team, app, tmp_path, caplog):
    with app.open(engine := f"sqlite:{tmp_path}", link=team.url, partitions=2):
        app.rent.enqueue_in(team.connection, "after the copy")
        until_sync(lambda: not team(f"TABLE {OUTBOX}"), every_s=0.02)
    moved = rentals(follows=None)

    def take_back(session):
        session.execute("SELECT mirror._ropewalk_assert_complete('mirror.customer', '60 s')")
        session.execute("DROP FUNCTION ropewalk_link_rentals.frozen_customer CASCADE")

    def assert_closed():
        for id in 1, 2:
            with pytest.raises(RopewalkError):
                moved.rename.using(deadline_s=0.2).call_sync(id, "lost")
        moved.rent.call_sync("reads it, and writes another table", 1)
        assert "lost" not in str(moved.rows())

    team("CREATE SCHEMA mirror")
    with moved.open(engine, link=team.url, mirror=f"{team.url}?options=-csearch_path%3Dmirror", partitions=2):
        until_sync(lambda: team("SELECT 1 FROM pg_proc WHERE proname = '_ropewalk_assert_complete'"), every_s=0.05)
        until_sync(lambda: team("SELECT to_regclass('mirror.customer')") != [[None]], every_s=0.05)
        until_sync(lambda: len(team("TABLE mirror.customer")) == 2, every_s=0.05)
        with pytest.raises(psycopg.Error, match="never moved"):
            team("SELECT mirror._ropewalk_assert_complete('mirror.rental', '0 s')")
        with psycopg.connect(team.url) as session:
            take_back(session)
            moved.rename.enqueue_in(team.connection, 2, "linked")
            assert_closed()
            assert team(f"TABLE {OUTBOX}")
            session.rollback()
            moved.rename.call_sync(1, "direct")
            rows = [[1, "direct"], [2, "linked"]]
            until_sync(lambda: team("SELECT id, name FROM mirror.customer ORDER BY id") == rows, every_s=0.05)
            take_back(session)
        moved.rename.enqueue_in(team.connection, 2, "lost")
        until_sync(lambda: "Customer was taken back" in caplog.text)
        assert_closed()
    with moved.open(engine, link="off", partitions=2):
        moved.rename.call_sync(1, "own copy")


def test_a_record_closes_only_an_unfrozen_table_even_if_it_is_unreadable(team):
    async def closed(app="rentals"):
        async with open_database(team.url) as database:
            return await closed_tables(database, app, {"Client": "customer"})

    team(f"CREATE TABLE client (CONSTRAINT {MARK} CHECK (true))")
    assert asyncio.run(closed()) == {}
    team("CREATE TABLE _ropewalk_taken AS SELECT 'client'::regclass AS relation, 'rentals' AS app")
    assert (asyncio.run(closed()), asyncio.run(closed("other"))) == ({"Client": True}, {})
    team(f"REVOKE ALL ON _ropewalk_taken FROM {team.name}")
    assert asyncio.run(closed()) == {"Client": True}
    team(FREEZE)
    assert asyncio.run(closed()) == {}


@pytest.mark.parametrize("table", ["client", "_ropewalk_taken"])
def test_a_role_that_cannot_check_a_take_back_removes_the_link_only_by_force(team, app, table):
    team(f"""CREATE TABLE client (CONSTRAINT {MARK} CHECK (true)); CREATE TABLE _ropewalk_taken AS
        SELECT 'client'::regclass AS relation, 'rentals' AS app, 0 AS row_versions, 0 AS transaction_id;
        REVOKE ALL ON {table} FROM {team.name}""")
    with pytest.raises(Rejected, match=f"can't read public.{table},"):
        team.link(app, partial(remove, force=False))
    team.link(app, partial(remove, force=True))


def test_an_advisory_lock_closes_a_table_only_if_its_holder_has_read_the_link(team, app):
    async def closed():
        async with open_database(team.url) as database:
            return await closed_tables(database, app.name, dict.fromkeys("ABCDE", "customer"))

    with psycopg.connect(team.url) as holder, psycopg.connect(team.url) as reader:
        # Their hashes have both signs.
        for name in "abcd":
            holder.execute(f"SELECT pg_advisory_xact_lock(hashtext('ropewalk_link_rentals'), hashtext('{name}'))")
        reader.execute("TABLE ropewalk_link_rentals.state")
        assert asyncio.run(closed()) == {}
        holder.execute("TABLE ropewalk_link_rentals.state")
        assert asyncio.run(closed()) == dict.fromkeys("ABCD", False)
