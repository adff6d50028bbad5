"""A partition and a service are reached by their handles, and no caller needs more."""

import asyncio
from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Publish, Service, open_node
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.read_levels import STRONG


class Add(msgspec.Struct, frozen=True, tag=True):
    """Raise a counter."""

    counter: str
    amount: int


def apply(counters: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    name, total = entry.command.counter, counters.get(entry.command.counter, 0) + entry.command.amount
    return Applied(total, {name: total}, [Publish("added", name, total)])


COUNTERS = Service.keyed(
    "counters", commands=Add, value=int, apply=apply, key=lambda command: command.counter, partitions=3
)


def added(amount: int) -> list[Request]:
    return [Request(NO_ID, encode_value(Add("visits", amount)))]


def added_by_message(amount: int) -> list[Envelope]:
    return [Envelope(encode_value(Add("visits", amount)))]


def test_a_service_handle_finds_the_partition_of_a_key() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            service: ServiceHandle = node
            number = service.partition_of("visits")
            assert (service.name, len(service.partitions), service.companions) == ("counters", 3, {})
            assert service.at("visits") is service.partitions[number]
            assert service.at("visits").log_name == f"counters/{number}"

    asyncio.run(scenario())


def test_a_partition_handle_takes_commands_and_tells_keys_and_events() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            partition: PartitionHandle = node.at("visits")
            async with partition.subscribe("visits") as heard:
                assert not heard.has_news
                answers = await partition.submit(added(2))
                assert (await heard.event(deadline_s=5)).number == 1
                assert (heard.position, heard.has_news, heard.through) == (answers.position, False, 1)
            assert await partition.keys(limit=5, level=STRONG, deadline_s=5) == (["visits"], answers.position)
            page = await partition.read_events(0)
            assert ([each.event.subject for each in page.events], page.oldest, page.last) == (["visits"], 1, 1)

    asyncio.run(scenario())


def test_events_are_waited_for() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            partition: PartitionHandle = node.at("visits")
            page, _ = await asyncio.gather(partition.read_events(0, wait_s=5), partition.submit(added(1)))
            assert page.last == 1

    asyncio.run(scenario())


def test_a_partition_says_which_events_it_keeps_and_what_it_has_accepted() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            partition: PartitionHandle = node.at("visits")
            await partition.submit(added(1) + added(1))
            page = await partition.read_events(None)
            assert (page.events, page.oldest, page.last) == ([], 1, 2)
            assert await partition.last_accepted("elsewhere/0") == 0
            await partition.deliver(Delivery("elsewhere/0", partition.log_name, 1, added_by_message(5)))
            assert await partition.last_accepted("elsewhere/0") == 1

    asyncio.run(scenario())


def test_a_look_sees_one_state_and_the_last_event_in_it() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            partition: PartitionHandle = node.at("visits")
            await partition.submit(added(2) + added(3))
            seen = await partition.read_snapshot(lambda read, last: (read(encode_value("visits")), last))
            assert seen == (encode_value(5), 2)

    asyncio.run(scenario())


def test_a_service_handle_says_what_its_messages_are_and_where_they_go() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            service: ServiceHandle = node
            assert service.types is not None
            assert service.types.commands is Add
            assert service.partition_about(Add("visits", 1)) == service.partition_of("visits")

    asyncio.run(scenario())
