"""A leader pauses between two records: callers wait, and none fails."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from ropewalk import open_node
from ropewalk.errors import NotAccepted
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.runtime.replicas.test_replicas import add
from tests.runtime.service.test_handles import COUNTERS


def run(body: Callable[[Node, Node], Awaitable[None]]) -> None:
    """Give `body` two processes, of which the first leads."""

    async def scenario() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(60),
            open_node(COUNTERS, shared.engine()) as first,
            open_node(COUNTERS, shared.engine()) as second,
        ):
            await body(first, second)

    asyncio.run(scenario())


def test_nothing_is_written_in_a_pause_and_callers_wait_for_its_end() -> None:
    async def body(node: Node, _: Node) -> None:
        leader = node.replicas[node.partition_of("visits")]
        assert await add(node) == 1
        pause = leader.pause(for_s=30)
        reached = await pause.began()
        async with asyncio.TaskGroup() as tasks:
            call = tasks.create_task(add(node))
            for _ in range(1_000):
                await asyncio.sleep(0)
            assert not call.done()
            assert leader.partition.applied.position == reached.position
            await pause.end()
        assert call.result() == 2

    run(body)


def test_a_pause_ends_by_itself_and_says_so() -> None:
    async def body(node: Node, _: Node) -> None:
        pause = node.replicas[node.partition_of("visits")].pause(for_s=0)
        await pause.began()
        assert await add(node) == 1
        with pytest.raises(NotAccepted, match="could not pause for long enough"):
            await pause.end()

    run(body)


def test_a_pause_in_which_another_process_took_the_lead_is_noticed() -> None:
    async def body(first: Node, second: Node) -> None:
        number = first.partition_of("visits")
        pause = first.replicas[number].pause(for_s=30)
        await pause.began()
        await second.replicas[number].take_lead()
        with pytest.raises(NotAccepted, match="Another process leads"):
            await pause.end()
        assert await add(first) == 1

    run(body)


def test_two_at_a_time_are_refused() -> None:
    async def body(node: Node, _: Node) -> None:
        leader = node.replicas[0]
        pause = leader.pause(for_s=30)
        with pytest.raises(NotAccepted, match="is already paused for another backup"):
            leader.pause(for_s=30)
        await pause.began()
        await pause.end()
        await leader.pause(for_s=0).began()

    run(body)


def test_a_stop_ends_a_pause() -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60), open_node(COUNTERS, SharedMemory().engine()) as node:
            pause = node.replicas[0].pause(for_s=1_000)
            await pause.began()
        with pytest.raises(NotAccepted):
            await pause.end()

    asyncio.run(scenario())
