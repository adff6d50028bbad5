"""The record of an event is found in a log of any length, also where the log begins late."""

import asyncio

import pytest

from ropewalk import open_node
from ropewalk.console.pages.events import causes_of
from ropewalk.core.chain import Position
from ropewalk.storage.local.memory import MemoryEngine
from tests.events.test_subscriptions import Sell, sales


@pytest.mark.parametrize("count", [1, 2, 40])
def test_each_event_has_the_command_that_caused_it(count: int) -> None:
    async def main() -> None:
        async with open_node(sales(1), MemoryEngine(), check=False) as node:
            for number in range(count):
                await node.call(Sell(f"p{number}", number))
            [partition] = node.replicas
            for numbered in partition.events(0):
                subject = numbered.event.subject
                found = await causes_of(partition, time_ns=numbered.time_ns, subject=subject)
                assert [each.command["product"] for each in found or []] == [subject]  # type: ignore[index]
            await partition.replica.storage.log.trim(through=Position(partition.partition.applied.position - 1))
            first, last = partition.events(0)[0], partition.events(0)[-1]
            assert await causes_of(partition, time_ns=last.time_ns, subject="") is not None
            if count > 1:
                assert await causes_of(partition, time_ns=first.time_ns, subject="") is None

    asyncio.run(main())
