"""A statement only reads tables, is bounded, and never holds up commands."""

import asyncio
import os
import signal
from contextlib import aclosing
from dataclasses import dataclass
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from fastapi import Depends, FastAPI

from ropewalk import App, Refuse, open_node
from ropewalk.app import AppUsageError
from ropewalk.app.database.limits import LONG_QUERIES_MAX
from ropewalk.app.database.reports.client import SqlProcess, Waiting
from ropewalk.errors import NotAccepted
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.node.live.test_live_http import in_uvicorn
from tests.app.reports.conftest import sql_on
from tests.support.waiting import until

ENDLESS = "SELECT count(*) FROM range(10000000000000) t(n), Note WHERE hash(n) = 9"


@dataclass
class Note:
    id: int
    text: str = ""


def test_a_statement_reaches_no_file_extension_or_setting(tmp_path):
    (own := tmp_path / "own.csv").write_text("a\n1\n")
    with sql_on(Note(1)) as sql:
        for statement in (
            "DELETE FROM Note",
            "WITH gone AS (DELETE FROM _ropewalk.t0 RETURNING *) SELECT * FROM gone",
            "SELECT 1; DROP VIEW Note",
            f"COPY Note TO '{tmp_path}/out.csv'",
            f"ATTACH '{tmp_path}/out.db'",
            f"SELECT * FROM read_text('{own}')",
            f"SELECT * FROM '{own}'",
            f'SELECT * FROM (WITH "{own}" AS (SELECT 1) SELECT 1), "{own}"',
            "LOAD json",
            "SET threads = 9",
            "PRAGMA version",
            "SHOW ALL TABLES",
            "SELECT current_setting('threads')",
            "SELECT * FROM duckdb_settings()",
            "SELECT * FROM (WITH pg_settings AS (SELECT 1) SELECT 1), pg_settings",
            "SELECT pg_get_viewdef(1)",
            "SELECT * FROM query('SELECT 1')",
            "SELECT * FROM _ropewalk.t0",
            "SELECT 1\0",
            "",
        ):
            with pytest.raises(Refuse, match="invalid_sql"):
                sql(statement)
        assert sql("WITH all_notes AS (FROM main.note) SELECT count(*) FROM all_notes;") == [(1,)]
    assert [each.name for each in tmp_path.iterdir()] == ["own.csv"]


def notes():
    app = App("notes")
    table = app.table(Note)

    @app.command
    def put(id: int, text: str = "") -> None:
        table.put(Note(id, text))

    @app.command
    def misplaced() -> None:
        app.sql("SELECT 1")

    @app.query(timeout_s=600)
    def value(statement: str = "SELECT count(*) FROM Note") -> int:
        return app.sql(statement)[0][0]

    @app.query(timeout_s=1)
    def hurried(statement: str) -> int:
        return app.sql(statement)[0][0]

    return SimpleNamespace(**locals())


def test_a_command_cannot_use_sql():
    n = notes()
    with n.app.test(), pytest.raises(AppUsageError, match="A command can't use"):
        n.misplaced.call_sync()


def test_time_memory_and_results_are_bounded():
    n = notes()
    n.app.code.sql_processes.memory_bytes = 50_000_000
    with n.app.test():
        n.put.call_sync(1)
        with pytest.raises(Refuse, match="timeout"):
            n.hurried.call_sync(ENDLESS)
        with pytest.raises(Refuse, match=r"too_large.* 50 MB of memory"):
            n.value.call_sync("SELECT len(list(n)) FROM range(1000000000) t(n)")
        with pytest.raises(Refuse, match=r"too_large.*Add a LIMIT"):
            n.value.call_sync("SELECT repeat('x', 1000) || n FROM range(10000000) t(n)")
        with pytest.raises(Refuse, match=r"too_large.*characters"):
            n.value.call_sync("SELECT 1" + " " * 100_000)
        assert n.value.call_sync() == 1


def test_a_user_that_leaves_ends_its_statement_but_not_the_process():
    class Impatient(Waiting):
        def for_socket(self, *_, **__):
            raise KeyboardInterrupt

    def rows(waiting, statement):
        limits = {"timeout_s": 600, "bytes_max": 1_000, "is_outside": False}
        with process.turn(waiting), process.result(statement, [], **limits) as (_, chunks):
            return [each.rows() for each in chunks]

    process = SqlProcess()
    try:
        assert rows(Waiting(), "SELECT 1") == [[(1,)]]
        with pytest.raises(KeyboardInterrupt):
            rows(Impatient(), ENDLESS.replace(", Note", ""))
        assert rows(Waiting(), "SELECT 2") == [[(2,)]]
    finally:
        process.close()


def test_commands_go_on_during_a_report_and_a_killed_process_costs_only_time():
    async def main():
        async with n.app.open("memory:"), asyncio.TaskGroup() as tasks:
            await n.put.call(1)
            assert not running.running
            assert await n.value.call() == 1
            process = running.running["queries"]
            os.kill(process.pid, signal.SIGSTOP)
            report = tasks.create_task(n.value.using(deadline_s=60).call())
            await until(lambda: not process._last_turn.done())
            await n.put.call(2)
            assert not report.done()
            os.kill(process.pid, signal.SIGKILL)
            assert await report == 2
            last = running.running["queries"]
        assert not last.is_running

    n = notes()
    running = n.app.code.sql_processes
    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_live_query_runs_again_after_any_write_to_its_table(partitions):
    async def watch():
        async with aclosing(n.value.using(deadline_s=60).watch()) as counts:
            for id_ in range(5):
                assert await anext(counts) == id_
                await n.put.call(id_)

    async def main():
        async with n.app.open("memory:", partitions=partitions):
            await watch()

    n = notes()
    asyncio.run(main())
    with n.app.test(partitions=partitions):
        asyncio.run(watch())


def slow_reports(partitions=1):
    app = App("reports", partitions=partitions)
    table, began = app.table(Note), []

    @app.command
    def fill() -> None:
        for id_ in range(3_000):
            table.put(Note(id_))

    @app.query
    def endless() -> None:
        began.append(1)
        app.sql(ENDLESS)

    @app.query
    def quick() -> int:
        return app.sql("SELECT 1")[0][0]

    @app.query
    def long() -> int:
        return sum(1 for _ in range(20) for _ in table.all())

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize(
    "header", [b"", b"Traceparent: 00-%b-%b-01\r\n" % (b"1" * 32, b"1" * 16)], ids=["plain", "traced"]
)
def test_reports_end_with_their_callers(header, partitions):
    async def main():
        async with (
            open_node(r.app.service(), MemoryEngine()) as node,
            serving(node, port=0) as url,
            r.app.connect(url),
        ):
            await r.fill.call()
            request = b"GET /queries/endless HTTP/1.1\r\nHost: localhost\r\nRopewalk-Deadline: 60\r\n%b\r\n" % header
            writers = [(await asyncio.open_connection("127.0.0.1", urlsplit(url).port))[1] for _ in range(3)]
            for each in writers:
                each.write(request)
            await until(lambda: len(r.began) >= 6)
            for each in writers:
                each.close()
            # Each would run for a minute.
            assert await r.quick.using(deadline_s=50).call() == 1

    r = slow_reports(partitions)
    asyncio.run(main())


@pytest.mark.parametrize("has_middleware", [False, True])
def test_reports_on_fastapi_routes_end_with_their_callers(has_middleware):
    async def main():
        async with r.app.open("memory:"), in_uvicorn(api) as url:
            await r.fill.call()
            writers = [(await asyncio.open_connection("127.0.0.1", urlsplit(url).port))[1] for _ in range(2)]
            for each, method in zip(writers, (b"GET", b"POST"), strict=True):
                each.write(b"%b /queries/endless HTTP/1.1\r\nHost: here\r\nRopewalk-Deadline: 60\r\n\r\n" % method)
            await until(lambda: len(r.began) >= 4)
            for each in writers:
                each.close()
            assert await r.quick.using(deadline_s=50).call() == 1

    r, api = slow_reports(), FastAPI()
    api.include_router(r.app.router(r.endless), dependencies=[Depends(lambda: None)] * has_middleware)
    if has_middleware:
        api.middleware("http")(lambda request, call_next: call_next(request))
    asyncio.run(main())


def test_waiting_reports_are_bounded_and_hold_up_no_other_query(monkeypatch):
    async def main():
        async with r.app.open("memory:"), asyncio.TaskGroup() as tasks:
            await r.fill.call()
            reports = [tasks.create_task(r.endless.using(deadline_s=60).call()) for _ in range(count)]
            await until(lambda: len(r.began) >= 2 * count)
            assert await r.long.using(deadline_s=50).call() == 60_000
            with pytest.raises(NotAccepted, match="already wait for SQL"):
                await r.quick.using(deadline_s=1).call()
            for each in reports:
                each.cancel()

    r, count = slow_reports(), LONG_QUERIES_MAX + 2
    monkeypatch.setattr("ropewalk.app.node.spanning_queries.long_queries.REPORTS_MAX", count)
    asyncio.run(main())
