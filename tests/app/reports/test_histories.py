"""SQL equals a Python loop in the same query, during writes, a split, a migration, a failover and a purge."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass, make_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App
from ropewalk.app import Migration
from ropewalk.app.database.reports.client import SqlProcess
from ropewalk.app.database.store import changed_keys, read_snapshots
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, A, B, C, network, running  # noqa: F401
from tests.app.state_machine.spanning_commands.test_rerouting import split
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

ROWS = 120


@dataclass
class Fee:
    price: Decimal


@dataclass
class Rate:
    id: int
    percent: int


def doubled(balance: Decimal) -> dict:
    return {"balance": balance * 2}


def bank(*, is_migrated=False):
    app = App("bank", migrations=[Migration(1, "Account", convert=doubled)] * is_migrated)
    fields = [("id", int), ("balance", Decimal), ("fees", list[Fee]), ("until", datetime | None, None)]
    account = make_dataclass("Account", [*fields, *[("note", str, "new")] * is_migrated])
    accounts, rates = app.table(account, expires="until"), app.table(Rate, replicated=True)

    @app.command
    def fill(start: int, stop: int) -> None:
        for id_ in range(start, stop):
            accounts.add(account(id_, Decimal(id_), []))

    @app.command(partition_by="source")
    def move(source: int, target: int, amount: Decimal, action: str) -> None:
        giver, taker = (
            accounts.get(each) or accounts.add(account(each, Decimal(0), [])) for each in (source, target)
        )
        giver.balance -= amount
        taker.balance += amount
        taker.fees = [*taker.fees[-2:], Fee(amount)]
        if action == "close":
            del accounts[source]
        elif action == "expire":
            giver.until = app.now() + timedelta(milliseconds=source)
        elif action == "rate":
            rates.put(Rate(source % 3, target))

    @app.query(partition_by="home", timeout_s=600)
    def compare(home: int) -> int:
        by_sql = app.sql("SELECT id, balance, [each.price FOR each IN fees], until FROM Account ORDER BY id")
        rows = [(each.id, each.balance, [fee.price for fee in each.fees], each.until) for each in accounts]
        totals = app.sql("SELECT (SELECT sum(balance) FROM Account), (SELECT coalesce(sum(percent), 0) FROM Rate)")
        expected = [(sum(row[1] for row in rows), sum(each.percent for each in rates))]
        if (by_sql, totals) != (rows, expected):
            differences.append(
                ([each for each in by_sql + rows if (each in by_sql) != (each in rows)], totals, expected)
            )
        return len(rows)

    @app.query
    def count() -> int:
        return app.sql("SELECT count(*) FROM Account")[0][0]

    differences = []
    return SimpleNamespace(**locals())


@asynccontextmanager
async def compared_under_writes(b, seed):
    """Compare until the block ends. Yield a function that waits for some further comparisons."""
    random, counts = Random(seed), []

    async def write():
        while True:
            amount = Decimal(random.randrange(10**6)).scaleb(-random.randrange(min(9, len(counts) + 1)))
            action = random.choice(["", "", "", "close", "expire", "rate"])
            await b.move.using(deadline_s=600).call(*random.sample(range(ROWS), 2), amount, action)
            await passed(random.uniform(0, 0.02))

    async def compare():
        while True:
            counts.append(await b.compare.using(deadline_s=600).call(random.randrange(ROWS)))
            await passed(random.uniform(0, 0.1))

    async def further(count):
        goal = len(counts) + count
        await until(lambda: len(counts) >= goal)
        assert not b.differences

    async with background_tasks(write(), write(), write(), compare(), compare()):
        yield further
    assert min(counts) > ROWS / 4


@pytest.fixture
def sent(monkeypatch):
    """The number of rows in each insertion."""
    counts, insert = [], SqlProcess.insert

    def counting(self, table, partition, keys, rows):
        counts.append(len(keys))
        insert(self, table, partition, keys, rows)

    monkeypatch.setattr(SqlProcess, "insert", counting)
    return counts


def opened(b, engine, **options):
    return b.app.open(engine, clock_ns=virtual_loop().now_ns, **options)


@pytest.mark.parametrize("seed", range(2))
def test_sql_equals_a_loop_through_a_split_and_a_migration(seed, monkeypatch):
    async def main():
        async with opened(before, engine) as node:
            await before.fill.call(0, ROWS)
            async with compared_under_writes(before, seed) as further:
                await further(6)
                await split(node, partitions=3)
                await further(6)
        monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
        async with opened(after, engine) as node:
            machines = [each.partition.machine for each in node.local_replicas]
            await after.compare.call(0)
            assert any(each.schema.is_migrating for each in machines)
            async with compared_under_writes(after, seed) as further:
                await until(lambda: not any(each.schema.is_migrating for each in machines))
                await further(3)

    engine, before, after = MemoryEngine(), bank(), bank(is_migrated=True)
    run_virtual(main())


@pytest.mark.parametrize(("layout", "seed"), [(layout, seed) for seed, layout in enumerate(LAYOUTS)])
def test_sql_equals_a_loop_in_any_layout_and_through_a_failover(layout, seed):
    async def main():
        async with running(b.app, layout) as replicas:
            await b.fill.call(0, ROWS)
            async with compared_under_writes(b, seed) as further:
                await further(10)
                for leader in [each for each in replicas if each.leads][:2] if layout == "cluster" else ():
                    await leader.stop()
                    await further(4)

    b = bank()
    run_virtual(main())


@pytest.mark.parametrize("layout", LAYOUTS[:2])
def test_only_changed_rows_are_sent_again_and_undelivered_commits_count(layout, sent, network):  # noqa: F811
    async def main():
        async with running(b.app, layout):
            await b.fill.call(0, ROWS)
            await passed(1)
            await b.count.call()
            assert sum(sent) == ROWS
            network.holds_commits = True
            await b.move.call(A, B, Decimal("0.5"), "close")
            assert await b.compare.call(C) == ROWS - 1
            network.holds_commits = False
            await b.move.call(C, B, Decimal(1), "close")
            assert await b.compare.call(B) == ROWS - 2
            assert (b.differences, sum(sent) < ROWS + 30) == ([], True)

    b = bank()
    run_virtual(main())


def test_sql_is_right_after_too_many_changes_and_after_lost_snapshots(monkeypatch):
    async def main():
        async with opened(b, MemoryEngine()):
            await b.fill.call(0, ROWS)
            async with compared_under_writes(b, 1) as further:
                await further(12)

    monkeypatch.setattr(changed_keys, "CHANGED_KEYS_BYTES_MAX", 1_000)
    monkeypatch.setattr(read_snapshots, "READ_SNAPSHOT_BYTES_MAX", 3_000)
    b = bank()
    run_virtual(main())


def test_an_expired_row_is_left_out_before_its_timer_runs():
    b = bank()
    with b.app.test() as test:
        b.fill.call_sync(0, 10)
        b.move.call_sync(5, 6, Decimal(1), "expire")
        test._group.now_ns += 10**9
        assert b.count.call_sync() == b.compare.call_sync(0) == 9
    assert not b.differences


def test_a_purge_and_a_split_end_the_process_that_has_the_copy(tmp_path):
    async def main():
        async with b.app.open(f"sqlite:{tmp_path}") as node:
            await b.fill.call(0, 10)
            for event in lambda: node.cluster.purge(before_ns=None), lambda: split(node, partitions=2):
                assert await b.count.using(deadline_s=60).call() == 10
                [process] = b.app.code.sql_processes.running.values()
                await event()
                assert not process.is_running

    b = bank()
    asyncio.run(main())
