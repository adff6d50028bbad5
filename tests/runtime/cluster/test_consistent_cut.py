"""A cut through partitions that several processes lead is taken again until it is of one moment."""

import asyncio

import pytest

from ropewalk import open_node
from ropewalk.errors import NotAccepted
from ropewalk.runtime.cluster import consistent_cut as cuts
from ropewalk.runtime.partition.pauses import Pause
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.runtime.replicas.test_replicas import add
from tests.runtime.service.test_handles import COUNTERS


def test_a_pause_that_did_not_hold_is_made_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cuts, "_AGAIN_S", 0.0)
    end, ended = Pause.end, []

    async def end_late(pause: Pause) -> None:
        ended.append(pause)
        if len(ended) <= 4:
            pause.cut_short()
        await end(pause)

    monkeypatch.setattr(Pause, "end", end_late)

    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as one, open_node(COUNTERS, shared.engine()) as other:
            await one.cluster.move("counters/1", "member-2")
            await add(one)
            cut = await other.cluster.cut()
            assert sorted(cut) == ["counters/0", "counters/1", "counters/2"]
            assert len(ended) == 9
            assert await add(other) == 2

    asyncio.run(scenario())


def test_two_at_the_same_time_have_their_turns() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as one, open_node(COUNTERS, shared.engine()) as other:
            await one.cluster.move("counters/1", "member-2")
            cuts = await asyncio.gather(*[node.cluster.cut() for node in (one, other, one, other)])
            assert [sorted(cut) for cut in cuts] == [["counters/0", "counters/1", "counters/2"]] * 4

    asyncio.run(scenario())


def test_without_a_leader_it_is_said_which_partition_has_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cuts, "_AGAIN_S", 0.0)

    async def scenario() -> None:
        async with open_node(COUNTERS, SharedMemory().engine()) as node:
            await node.replicas[2].stop()
            with pytest.raises(NotAccepted, match="can't be read at one moment now: no node leads counters/2"):
                await node.cluster.cut()
            assert await add(node) == 1

    asyncio.run(scenario())
