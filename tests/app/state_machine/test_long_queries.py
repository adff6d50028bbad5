"""A long query gives way to commands, and still sees one moment.

In virtual time a query's length is counted in rows, so these tests don't depend on the machine's speed.
"""

import asyncio
import threading
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.database.limits import LONG_QUERIES_MAX
from ropewalk.app.database.store import read_snapshots
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.state_machine import query_pacing
from ropewalk.errors import Failed, NotAccepted
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, running
from tests.app.state_machine.spanning_commands.test_rerouting import split
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

ROWS = 1_000


@dataclass
class Account:
    id: int
    balance: int = 0
    until: datetime | None = None


def bank(**options):
    app = App("bank", **options)
    accounts = app.table(Account, expires="until")
    by_balance = accounts.index("balance")
    seen = SimpleNamespace(moves=0, runs=0, is_held=False)

    @app.command
    def fill(start: int, stop: int) -> None:
        for id_ in range(start, stop):
            accounts.add(Account(id_))

    @app.command
    def move(source: int, target: int) -> None:
        accounts[source].balance -= 1
        accounts[target].balance += 1
        seen.moves += 1

    @app.command
    def expire(id: int, after_s: float) -> None:
        accounts[id].until = app.now() + timedelta(seconds=after_s)

    @app.query
    def balance(id: int) -> int:
        return accounts[id].balance

    @app.query
    def audit() -> tuple[int, int, int, bool]:
        """Return two sums, a count, and whether commands ran meanwhile. It hides all exceptions."""
        seen.runs += 1
        before = seen.moves
        with suppress(BaseException):
            rows = list(accounts)
            by_index = sum(each.balance for each in by_balance.find().reversed())
            return sum(each.balance for each in rows), by_index, len(rows), seen.moves > before
        return -1, -1, -1, False

    @app.query(timeout_s=300)
    def held() -> tuple[int, int]:
        """Stay busy until the test releases it, and then return the number of rows and the highest balance."""
        seen.runs += 1
        while seen.is_held:
            accounts.get(0)
        return sum(1 for _ in accounts), max(each.balance for each in accounts)

    return SimpleNamespace(**locals())


@asynccontextmanager
async def opened(b, partitions=1, engine=None, rows=ROWS):
    async with b.app.open(engine or MemoryEngine(), clock_ns=virtual_loop().now_ns, partitions=partitions) as b.node:
        await b.fill.call(0, rows)
        b.machines = [each.partition.machine for each in b.node.local_replicas]
        async with asyncio.TaskGroup() as b.tasks:
            yield
        assert not any(each.snapshots.pinned for each in b.machines)


@asynccontextmanager
async def suspended(b, **options):
    """Yield the task of a query that is on its snapshot throughout the block."""
    b.seen.is_held, runs = True, b.seen.runs
    task = b.tasks.create_task(b.held.using(**options).call())
    try:
        await until(lambda: b.seen.runs >= runs + 2, every_s=0)
        yield task
    finally:
        b.seen.is_held = False


async def transfers(b, seed=1, among=ROWS):
    random = Random(seed)
    while True:
        await b.move.call(*random.sample(range(among), 2))
        await passed(0.002)


@pytest.mark.parametrize("layout", ["one partition", *LAYOUTS])
def test_commands_run_during_a_scan_which_sees_each_whole_or_not_at_all(layout):
    async def main():
        async with running(b.app, layout) if layout in LAYOUTS else opened(b, rows=0):
            for start in range(0, ROWS, 250):
                await b.fill.call(start, start + 250)
            async with background_tasks(transfers(b, 1), transfers(b, 2)):
                for _ in range(3):
                    assert await b.audit.call() == (0, 0, ROWS, True)

    b = bank()
    run_virtual(main())


def test_a_short_query_runs_once():
    async def main():
        async with opened(b, rows=50), background_tasks(transfers(b, among=50)):
            assert await b.audit.call() == (0, 0, 50, False)

    b = bank()
    run_virtual(main())
    assert b.seen.runs == 1


@pytest.mark.parametrize("partitions", [1, 4])
def test_it_outlasts_its_deadline_and_sees_no_later_write_or_expiry(partitions, monkeypatch):
    async def main():
        monkeypatch.setattr("ropewalk.app.application.now_ns", virtual_loop().now_ns)
        async with opened(b, partitions):
            await b.expire.call(7, 0.2)
            async with suspended(b, deadline_s=0.1) as query:
                await b.move.call(1, 2)
                await b.fill.call(ROWS, ROWS + 5)
                await passed(0.3)
            assert await query == (ROWS, 0)
            assert await b.held.call() == (ROWS + 4, 1)

    b = bank()
    run_virtual(main())
    counts = b.app.code.meters.of("query", "held").counts()
    assert (counts.calls, sum(counts.buckets.values())) == (2, 2)


@pytest.mark.parametrize("partitions", [1, 4])
def test_it_runs_without_giving_way_after_losing_its_snapshot(partitions, monkeypatch):
    async def main():
        async with opened(b, partitions), background_tasks(transfers(b)):
            assert await b.audit.call() == (0, 0, ROWS, False)

    monkeypatch.setattr(read_snapshots, "READ_SNAPSHOT_BYTES_MAX", 10)
    b = bank()
    run_virtual(main())
    assert b.seen.runs == 3


def test_it_finishes_at_once_when_its_snapshot_is_nearly_full(monkeypatch):
    async def main():
        async with opened(b), background_tasks(transfers(b)):
            assert await b.audit.call() == (0, 0, ROWS, True)

    monkeypatch.setattr(read_snapshots, "READ_SNAPSHOT_BYTES_MAX", 12_000)
    b = bank()
    run_virtual(main())
    assert b.seen.runs == 2


def test_a_migration_that_ends_meanwhile_applies_to_each_row_once():
    def add_bonus(balance: int) -> dict:
        return {"balance": balance + 5}

    async def main():
        async with opened(bank(), engine=engine, rows=3 * ROWS):
            pass
        async with b.app.open(engine, clock_ns=virtual_loop().now_ns) as node, asyncio.TaskGroup() as b.tasks:
            machine = node.local_replicas[0].partition.machine
            async with suspended(b) as query:
                assert machine.schema.is_migrating
                await until(lambda: not machine.schema.is_migrating)
            assert await query == (3 * ROWS, 5)

    engine = MemoryEngine()
    b = bank(migrations=[Migration(1, "Account", convert=add_bonus)])
    run_virtual(main())
    assert b.seen.runs == 2


def test_it_starts_again_after_a_split():
    async def main():
        async with opened(b):
            async with suspended(b, deadline_s=600) as query:
                await split(b.node, partitions=2)
            assert await query == (ROWS, 0)
            await passed(1)

    b = bank()
    run_virtual(main())


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_long_live_query_misses_no_write_and_holds_up_no_other(partitions):
    async def main():
        async with opened(b, partitions), aclosing(b.held.watch()) as slow, aclosing(b.balance.watch(2)) as fast:
            assert await anext(fast) == 0
            b.seen.is_held = True
            first = b.tasks.create_task(anext(slow))
            await until(lambda: b.seen.runs == 2)
            await b.move.call(1, 2)
            assert await anext(fast) == 1
            b.seen.is_held = False
            assert [await first, await anext(slow)] == [(ROWS, 0), (ROWS, 1)]
            await passed(2)

    b = bank()
    run_virtual(main())


def test_threads_are_bounded_and_end_with_a_cancellation_or_the_replica():
    def threads():
        return sum(each.name == "ropewalk suspendable" for each in threading.enumerate())

    async def refused():
        with pytest.raises(NotAccepted):
            await b.held.using(deadline_s=0.1).call()

    async def main():
        async with opened(b):
            b.seen.is_held = True
            query = b.tasks.create_task(refused())
            await until(lambda: threads() == 1)
            others = [b.tasks.create_task(b.held.call()) for _ in range(2 * LONG_QUERIES_MAX)]
            await passed(0.05)
            assert threads() == LONG_QUERIES_MAX
            for each in others:
                each.cancel()
            await asyncio.wait(others)
            assert threads() == 1
            await b.node.local_replicas[0].stop()
            await query
            assert threads() == 0

    b = bank()
    run_virtual(main())
    assert not b.app.code.meters.errors


def test_mistakes_and_time_limits_end_it_as_they_end_a_short_query():
    b = bank()

    @b.app.query
    def changes() -> None:
        for each in b.accounts:
            each.balance += each.id == 600

    @b.app.query(timeout_s=0.1)
    def endless() -> None:
        while True:
            b.by_balance.find().count()

    async def main():
        async with opened(b):
            with pytest.raises(Failed, match="changes a row"):
                await changes.call()
            with pytest.raises(Refuse, match="time limit"):
                await endless.call()

    run_virtual(main())
    assert [each.count for each in b.app.code.meters.errors.values()] == [1, 1]


def test_two_queries_can_scan_in_the_same_cached_property():
    b = bank()

    class Report:
        @cached_property
        def rows(self):
            return sum(1 for _ in b.accounts)

    @b.app.query(timeout_s=60)
    def report() -> int:
        return Report().rows

    async def main():
        async with opened(b):
            assert await asyncio.gather(report.call(), report.call()) == [ROWS, ROWS]

    run_virtual(main())


def test_the_warning_about_a_slow_query_says_how_it_could_give_way(caplog, monkeypatch):
    monkeypatch.setattr("ropewalk.app.state_machine.execution.evaluation.SLOW_COMMAND_S", 0)
    b = bank()
    with b.app.test():
        b.audit.call_sync()
    assert "only while it reads rows" in caplog.text
    assert all(way in caplog.text for way in ("values(", "totals=", "app.sql"))


def test_a_command_is_answered_during_a_query_in_real_time(tmp_path):
    async def main():
        async with b.app.open(f"sqlite:{tmp_path}"), asyncio.TaskGroup() as b.tasks:
            await b.fill.call(0, 10)
            async with suspended(b) as query:
                await b.move.call(1, 2)
            assert await query == (10, 0)

    b = bank()
    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 4])
def test_after_a_long_run_the_next_call_starts_on_a_snapshot(partitions, monkeypatch):
    b, clock, on_snapshot = bank(), SimpleNamespace(now_s=0.0), []
    monkeypatch.setattr(query_pacing, "thread_time", lambda: clock.now_s)

    @b.app.query
    def scan(is_long: bool) -> int:
        pacer = CURRENT.get().pacer
        on_snapshot.append(type(pacer) is query_pacing.Slicer)
        if is_long:
            clock.now_s += 1
            pacer.ends_s = -1.0
        return sum(1 for _ in b.accounts) if is_long else 0

    async def main():
        async with b.app.open("memory:", partitions=partitions):
            await b.fill.call(0, 50)
            return [await scan.call(is_long) for is_long in (True, True, False, False)]

    assert asyncio.run(main()) == [50, 50, 0, 0]
    assert on_snapshot == [False, True, True, True, False]
