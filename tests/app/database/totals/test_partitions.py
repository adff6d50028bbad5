"""Totals across partitions, processes and splits."""

import asyncio
import zlib
from contextlib import aclosing, suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.key_placement.view import GROUPS, Scan
from ropewalk.app.database.store.totals import is_leaving
from ropewalk.app.state_machine.splits.requests import CANCEL_CALL
from ropewalk.core.machine import NO_ID, Request
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.totals.test_totals import stored_totals
from tests.app.state_machine.spanning_commands.test_queries import IDS, LAYOUTS, A, B, C, D, network, running  # noqa: F401
from tests.app.state_machine.splits.test_split import MOMENTS, NOW, small_steps, split_until  # noqa: F401
from tests.runtime.replicas.test_replicas import passed

SAMPLE = Path(__file__).parents[2] / "stored" / "totals.zlib"


@dataclass
class Seat:
    id: int
    row: int
    cents: int


def theatre():
    app = App("theatre")
    seats = app.table(Seat)
    by_row = seats.index("row", totals=["cents"])

    @app.command
    def put(id: int, cents: int) -> None:
        seats.put(Seat(id, id % 3, cents))

    @app.command
    def remove(id: int) -> None:
        del seats[id]

    @app.command
    def fill(rows: int) -> None:
        for each in range(rows):
            seats.put(Seat(each, each, 1))

    @app.command(partition_by="home")
    def shift(home: int, source: int, target: int) -> None:
        seats[source].cents -= 1
        seats[target].cents += 1

    @app.command(partition_by="home")
    def spend(home: int, id: int, budget: int) -> int:
        seats.add(Seat(id, 0, 10))
        if (spent := by_row.find(0).sum("cents")) > budget:
            raise Refuse("over_budget")
        return spent

    @app.command
    def locked_report() -> tuple[int, int]:
        return by_row.find().count(), by_row.find().sum("cents")

    @app.query
    def report() -> tuple[int, int]:
        return by_row.find().count(), by_row.find().sum("cents")

    return SimpleNamespace(**locals())


def everywhere(test):
    @pytest.mark.parametrize("layout", LAYOUTS)
    def run(layout, request):
        async def main():
            t = theatre()
            async with running(t.app, layout) as t.replicas:
                t.network, t.patch = request.getfixturevalue("network"), request.getfixturevalue("monkeypatch")
                await test(t)
                for replica in t.replicas:
                    replica.partition.machine.check()

        run_virtual(main())

    return run


@everywhere
async def test_commands_and_queries_ask_other_partitions_for_groups_and_not_for_entries(t):
    def noted(scan, store):
        scans.append(scan)
        return read(scan, store)

    scans, read = [], Scan.read
    await t.fill.call(300)
    await passed(1)
    t.patch.setattr(Scan, "read", noted)
    assert await t.report.call() == await t.locked_report.call() == (300, 300)
    assert {each.row_key for each in scans} == {GROUPS}


@everywhere
async def test_concurrent_commands_keep_a_budget(t):
    async def spend(id_):
        with suppress(Refuse):
            return await t.spend.using(deadline_s=60).call(IDS[id_ % 4], id_, 100)
        return 0

    replies = await asyncio.gather(*map(spend, range(16)))
    assert (sorted(filter(None, replies)), await t.report.call()) == (list(range(10, 101, 10)), (10, 100))


@everywhere
async def test_a_query_and_a_live_query_see_whole_commands(t):
    for each in IDS:
        await t.put.call(each, 5)
    async with aclosing(t.report.watch()) as reports:
        assert await anext(reports) == (4, 20)
        shifts = asyncio.gather(*(t.shift.using(deadline_s=60).call(home, B, C) for home in IDS * 2))
        while not shifts.done():
            assert await t.report.call() == (4, 20)
            await passed(0.01)
        await t.put.call(D, 6)
        assert await anext(reports) == (4, 21)
    await passed(1)
    t.network.holds_commits = True
    await t.shift.call(A, A, B)
    assert await t.report.call() == (4, 21)


@pytest.mark.parametrize("moment", MOMENTS)
def test_totals_are_right_at_each_stage_of_a_split_and_after_a_restart_there(moment):
    with (t := theatre()).app.test(partitions=2, now=NOW) as test:
        split_until(test, t, MOMENTS[moment])
        for machine in test._machines:
            machine.check()
        test.restart()
        t.put.call_sync(0, 1_000)
        assert t.report.call_sync() == (16, 1_000 - sum(range(16)))
        assert not any(map(is_leaving, stored_totals(test)))


def cancel_split(test, t):
    split_until(test, t, MOMENTS["pausing"])
    test._write(0, [Request(NO_ID, msgspec.msgpack.encode(CANCEL_CALL))])
    test.advance(minutes=1)
    assert (test._machines[0].place.partitions, any(map(is_leaving, stored_totals(test)))) == (1, True)


def test_deleted_rows_leave_no_total_after_a_cancelled_split():
    with (t := theatre()).app.test(now=NOW) as test:
        cancel_split(test, t)
        for each in range(16):
            assert t.report.call_sync() == (16 - each, -sum(range(each, 16)))
            t.remove.call_sync(each)
        assert not stored_totals(test)


def test_a_split_after_a_cancelled_one_divides_the_totals_anew():
    with (t := theatre()).app.test(now=NOW) as test:
        cancel_split(test, t)
        test.split(partitions=2)
        assert (t.report.call_sync(), test._machines[0].place.partitions) == ((16, -sum(range(16))), 2)


def test_stored_logs_and_snapshots_from_the_middle_of_a_split_keep_their_totals():
    sample = msgspec.msgpack.decode(zlib.decompress(SAMPLE.read_bytes()))
    with (t := theatre()).app.test(partitions=2, now=NOW) as test:
        test.split(partitions=4)
        test._logs = sample["logs"]
        for number, parts in enumerate(sample["snapshots"]):
            test._partitions[number].load(parts)
            assert test._partitions[number].digest() == test._recovered_app(t.app.code, number).digest()
        test.restart()
        assert t.report.call_sync() == (16, -sum(range(16)))
