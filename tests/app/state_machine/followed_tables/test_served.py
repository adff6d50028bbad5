"""Followed tables under `ropewalk serve`: kills, callers, the mirror, and data that an earlier run has stored.

stored/linked.backup was restored once, and then linked at batch 7. Batch 8 brought the customers 1 and 2 with one
email, an unfit customer 3, a call of `waive`, and a `rent` for the year 2100.

stored/unfit-marks.backup has the customers 1 and 2, and then a change of 1 and a new customer 3 that don't fit.
"""

import asyncio
import json
from pathlib import Path

import pytest

from ropewalk import open_engine
from ropewalk.app.data_tools.cli.sql_session import SqlSession
from ropewalk.app.database.store.schema import RESTORE_ID
from ropewalk.errors import Failed, Rejected
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from ropewalk.http.server import serving
from ropewalk.runtime.backups.restore import read_backup, restore
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.data_tools.sql.conftest import Target
from tests.app.data_tools.test_export import run
from tests.app.state_machine.followed_tables.kills import run_seed
from tests.app.state_machine.followed_tables.rentals import delete, linked, put, rentals
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

SAMPLE = Path(__file__).parents[2] / "stored" / "linked.backup"


def test_kills_of_both_sides_end_with_equal_tables_and_each_call_run_once():
    run_seed(0)


def test_the_mirror_takes_up_a_table_when_it_moves_and_no_caller_reaches_the_link(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    engine, mirror = f"sqlite:{tmp_path}/data", Target(tmp_path / "mirror.db")

    async def fill():
        async with linked(rentals(), engine, partitions=2) as relay:
            await relay.copy_of(*map(put, range(9)))

    asyncio.run(fill())
    with running("serve", "tests.app.state_machine.followed_tables.rentals:APP", "--engine", engine) as server:
        assert run("mirror", "--once", "--url", server.url, "--to", mirror.url).exit_code == 0
        assert mirror("SELECT name FROM sqlite_master WHERE name IN ('Customer', 'Rental')") == [("Rental",)]
        printed = run("sql", "--json", "--url", server.url, "SELECT count(*) AS n FROM Customer")
        assert json.loads(printed.stdout) == {"n": 9}
        for name in "ropewalk.link", "ropewalk.link_entry":
            assert httpx.post(f"{server.url}/commands/{name}", json={}).status_code == 404
    with running("serve", "tests.app.state_machine.followed_tables.rentals:MOVED", "--engine", engine) as server:
        for customer in range(4):
            httpx.post(f"{server.url}/commands/rename", json={"customer": customer, "email": f"{customer}"})
        assert run("mirror", "--once", "--url", server.url, "--to", mirror.url).exit_code == 0
        assert mirror("SELECT count(*), count(email) FROM Customer") == [(9, 4)]


@pytest.mark.second_tier
def test_sql_on_a_copy_fails_and_an_export_warns_while_a_row_does_not_fit(tmp_path):
    def count(session, table):
        with session.answer(f"SELECT count(*) FROM {table}") as answer:
            return next(answer.rows)[0]

    async def main():
        async with linked(rentals(), partitions=2) as relay, serving(relay.node, port=0) as url:
            await relay.copy_of(put(1, "a"), put(2, 5))
            words = "export", "--url", url, "--format", "jsonl", "--output", str(tmp_path / "export")
            exported = await asyncio.to_thread(run, *words)
            assert "doesn't fit Customer" in exported.stderr
            with SqlSession(url, with_private=True) as session:
                for _ in range(2):
                    with pytest.raises(Rejected, match="doesn't fit Customer"):
                        await asyncio.to_thread(count, session, "Customer")
                    assert await asyncio.to_thread(count, session, "Rental") == 0
                    await relay.send(put(2, "b"))
                    assert await asyncio.to_thread(count, session, "Customer") == 2
                    await relay.send(put(2, 5))

    asyncio.run(main())


def test_the_stored_marks_of_unfit_rows_fail_their_readers():
    async def main():
        await restore(read_backup(SAMPLE.with_name("unfit-marks.backup")), engine := MemoryEngine(), on_part=len)
        async with linked(code := rentals(), engine) as relay:
            assert await code.email_of.call(2) == "b"
            for read, argument in (code.holder_of, "a"), (code.email_of, 3):
                with pytest.raises(Failed, match="doesn't fit Customer"):
                    await read.call(argument)
            await relay.send(put(1, "c"), delete(3))
            assert await code.emails.call() == {1: "c", 2: "b"}

    asyncio.run(main())


def test_the_stored_sample_keeps_its_cursor_unfit_rows_calls_and_dead_letters(tmp_path):
    async def has_run():
        return await code.runs.call() == {"r": 1, "w": 0}

    async def main():
        engine = open_engine(url := f"sqlite:{tmp_path}")
        await restore(read_backup(SAMPLE), engine, on_part=len)
        await engine.close()
        async with linked(code, url, clock_ns=lambda: 4_200_000_000 * 10**9) as relay:
            state = relay.state
            assert (state.batch, state.token, state.uncopied, state.unfit_rows) == (8, "token", [], {"customer": 2})
            assert state.stored.restore_id == relay.machine.store.get(RESTORE_ID)
            await retry_aside(relay.node, RetryAside())
            await until(has_run)
            await relay.send(delete(2))
            assert await code.emails.call() == {1: "a"}
            assert "Key 3: " in relay.findings

    code = rentals(hides=False)
    asyncio.run(main())
