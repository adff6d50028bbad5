"""Splits in the simulator, which compares every command and the final data with a serial run."""

import asyncio

import msgspec
import pytest

from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.state_machine.splits import resharder
from ropewalk.app.state_machine.splits.protocol import SplitStage
from ropewalk.app.state_machine.splits.requests import CANCEL_CALL, begin_call
from ropewalk.core.machine import NO_ID, Request
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.testing.simulation import partition
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Passed
from tests.app.state_machine.spanning_commands import contended
from tests.app.state_machine.spanning_commands.test_faults import Story, add, later, total
from tests.runtime.partition.test_leader import seconds_pass

KEYS = list("abcdef")


@pytest.fixture(autouse=True)
def usual_bounds(monkeypatch):
    monkeypatch.setattr(partition, "_BOUNDS", Bounds())


def progress(s, number=0):
    return s.leader(number).partition.machine.resharder.progress()


async def split_under_load(s, **target):
    async def caller(home, other):
        calls = 0
        while not any(each.resharder.state.map for each in s._machines_of(0)) and calls < 4:
            await s.retried(add, home, [home, other])
            calls += 1
        return calls

    first = [await s.call(add, key, [key], id_=key.encode() * 16) for key in KEYS]
    await s.call(later, "c", "add", KEYS)
    await s.settle()
    s.began_at = s.counts["records"]
    s.swept_per_step = 16
    _, *calls = await asyncio.gather(s.begin_split(**target), caller("a", "b"), caller("d", "a"), caller("e", "f"))
    await s.settle()
    s.ended_at = s.counts["records"]
    await seconds_pass(3)
    await s.settle()
    s.partitioning = s._machines_of(0)[0].topology.partitioning
    assert [await s.call(add, key, [key], id_=key.encode() * 16) for key in KEYS] == first
    assert await s.call(total, "a") == 12 + 2 * sum(calls)


@pytest.mark.parametrize(("before", "target"), [(1, {"partitions": 3}), (2, {"key": encode_key("a").hex()})])
def test_a_crash_at_any_record_of_a_split_loses_and_repeats_nothing(before, target):
    def run(crash_at):
        return Story(lambda s: split_under_load(s, **target), partitions=before, crash_at=crash_at)

    whole = run(0)
    for record in range(whole.began_at + 1, whole.ended_at):
        assert run(record).counts["crashes"] == 1


@pytest.mark.parametrize("seed", range(4))
def test_contended_calls_are_serializable_during_a_split_with_faults(seed):
    verdict = run_concurrently(contended.app, seed, partitions=4, splits=True)
    assert isinstance(verdict, Passed), verdict.claim


def test_a_pause_that_a_partition_misses_ends_and_is_not_repeated_until_it_is_back():
    async def story(s):
        await s.fill()
        s.links.cut.add(("rows/1", "rows/2"))
        await s.begin_split(partitions=4)
        await seconds_pass(1)
        assert progress(s).stage is SplitStage.PAUSE
        s.take_down(3)
        await seconds_pass(2)
        for count in range(1, 20):
            assert await s.call(add, "a", ["a"], deadline_s=0.1) == [count]
            await seconds_pass(1)
        assert (progress(s).awaited, progress(s).timeouts) == ([1, 3], 1)
        await s.recover()

    Story(story)


def test_a_new_partition_that_is_down_does_not_fill_its_parents_outbox(monkeypatch):
    monkeypatch.setattr(resharder, "OUTBOX_MESSAGES_MAX", 60)

    async def story(s):
        s.down.add(1)
        await s.begin_split(partitions=2)
        for _ in range(50):
            await s.call(add, "a", KEYS)
        assert s.leader(0).partition.mailbox.waiting < 30
        await s.recover()
        assert await s.retried(total, "a") == 300

    Story(story, partitions=1)


@pytest.mark.parametrize("crash_after", [1, 2, 4, 7])
def test_a_split_is_cancelled_during_its_pause_despite_a_crash(crash_after):
    async def story(s):
        await s.call(add, "a", KEYS)
        await s.settle()
        s.links.cut.add(("rows/1", "rows/2"))
        await s.begin_split(partitions=4)
        await seconds_pass(1)
        assert progress(s).stage is SplitStage.PAUSE
        await s.leader(0).submit([Request(NO_ID, msgspec.msgpack.encode(CANCEL_CALL))])
        assert progress(s).stage is SplitStage.CANCEL
        s.crash_at = s.counts["records"] + crash_after
        await s.recover()
        assert await s.retried(add, "a", KEYS) == [2] * len(KEYS)
        await s.leader(0).submit([Request(NO_ID, msgspec.msgpack.encode(begin_call(partitions=4)))])
        await s.settle()
        assert (await s.retried(total, "a"), s._machines_of(0)[0].place.partitions) == (12, 4)

    assert Story(story).counts["crashes"] == 1
