"""Events that a service keeps on disk are there after a crash, in a backup, and in more partitions."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Entry, Publish, Service, open_engine, open_node
from ropewalk.core.event_feed import Feed
from ropewalk.core.machine import Event
from ropewalk.errors import NotAccepted
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.event_waiters import EventWaiters
from ropewalk.runtime.replicas.repartition import split
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.storage.indexes.event_history import EventsKept, feed_with
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemory
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.backups.test_backup import back_up, restored
from tests.support.waiting import until

COUNT = 300
SNAPSHOTS = Bounds(snapshot_log_bytes=1_024)
AN_HOUR = EventsKept(for_s=3_600)


class Tell(msgspec.Struct, frozen=True):
    """Publish ten events."""

    about: str
    first: int


def _tell(_: Mapping[str, int], entry: Entry[Tell]) -> Applied[int]:
    about, first = entry.command.about, entry.command.first
    return Applied(None, effects=[Publish("told", about, number) for number in range(first, first + 10)])


def teller(partitions: int = 1, *, events_kept: EventsKept | None = AN_HOUR) -> Service:
    return Service.keyed(
        "teller",
        commands=Tell,
        value=int,
        apply=_tell,
        key=lambda command: command.about,
        partitions=partitions,
        events_kept=events_kept,
    )


@pytest.fixture(autouse=True)
def few_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Feed.__init__, "__kwdefaults__", {"count_max": 16, "bytes_max": 100_000})


async def tell(node: ServiceHandle, numbers: range) -> None:
    for first in numbers[::10]:
        await node.call(Tell("abc"[first // 10 % 3], first))


async def told(node: ServiceHandle, partition: int = 0) -> list[int]:
    """The numbers that all kept events of a partition tell, read as a subscriber does."""
    handle, found = node.partitions[partition], []
    after = (await handle.read_events(None)).oldest - 1
    while events := (await handle.read_events(after)).events:
        found += [msgspec.msgpack.decode(each.event.data) for each in events]
        after = events[-1].number
    return found


def test_they_are_there_after_every_crash(tmp_path: Path) -> None:
    class Crash(Exception):
        """The process dies."""

    async def main() -> None:
        for begin in range(0, COUNT, 100):
            with suppress(Crash):
                async with open_node(teller(), open_engine(f"sqlite:{tmp_path}"), bounds=SNAPSHOTS) as node:
                    assert await told(node) == [*range(begin)]
                    await tell(node, range(begin, begin + 100))
                    raise Crash
        async with open_node(teller(), open_engine(f"sqlite:{tmp_path}")) as node:
            assert await told(node) == [*range(COUNT)]

    asyncio.run(main())


def test_they_are_in_a_backup() -> None:
    async def main() -> None:
        async with open_node(teller(), MemoryEngine(), bounds=SNAPSHOTS) as node:
            await tell(node, range(COUNT))
            backup = await back_up(node)
        async with open_node(teller(), await restored(backup, MemoryEngine())) as node:
            assert await told(node) == [*range(COUNT)]

    asyncio.run(main())


def test_a_new_replica_has_them_too() -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with open_node(teller(), shared.engine(), bounds=SNAPSHOTS) as first:
            for start in range(0, COUNT, 10):
                await tell(first, range(start, start + 10))
                await first.replicas[0].replica.checkpoints.wait_saved()
            assert shared.logs["teller", 0]._trimmed > 0
            async with open_node(teller(), shared.engine(), bounds=SNAPSHOTS) as second:
                assert await told(second) == await told(first) == [*range(COUNT)]

    asyncio.run(main())


def test_a_split_leaves_them_where_they_are(tmp_path: Path) -> None:
    async def main() -> None:
        whole, divided = SqliteEngine(tmp_path / "whole"), SqliteEngine(tmp_path / "divided")
        async with open_node(teller(), whole, bounds=SNAPSHOTS) as node:
            await tell(node, range(COUNT))
        async with open_folder(tmp_path / "whole") as source:
            await split(teller(), source, divided, partitions=2, on_part=lambda _: None)
        async with open_node(teller(2), divided) as node:
            assert (await told(node, 0), await told(node, 1)) == ([*range(COUNT)], [])

    asyncio.run(main())


@pytest.mark.usefixtures("no_event_period")
def test_blobs_that_nobody_needs_go(tmp_path: Path) -> None:
    async def main() -> None:
        for kept, events in ((AN_HOUR, True), (None, False)):
            service = teller(events_kept=kept)
            async with open_node(service, open_engine(f"sqlite:{tmp_path}"), bounds=SNAPSHOTS) as node:
                for first in range(0, COUNT, 10):
                    await tell(node, range(first, first + 10))
                    # Blobs go when two snapshots do without them, and none begins while one is being written.
                    await node.replicas[0].replica.checkpoints.wait_saved()
            assert any(tmp_path.rglob("events-*.blob")) == events

    asyncio.run(main())


def test_who_hears_a_subject_hears_the_newest_events_though_more_came_at_once_than_are_in_memory() -> None:
    async def main() -> None:
        for feed in (feed_with(None, MemorySegmentStore()), feed_with(AN_HOUR, MemorySegmentStore())):
            listeners = EventWaiters(feed)
            with listeners.subject("a") as heard:
                feed.add([Event("told", "a")] * COUNT, time_ns=0)
                listeners.tell(1)
                numbers = []
                while heard.has_news:
                    numbers.append((await heard.event(deadline_s=60)).number)
                assert numbers == [*range(COUNT - 15, COUNT + 1)]

    asyncio.run(main())


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_replica_begins_again_if_the_disk_refuses_events_while_it_takes_the_lead(
    is_behind: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(*_: object, **__: object) -> None:
        await asyncio.Event().wait()

    async def at_once() -> None:
        """Leave the records to be read behind the one that opens the term."""

    def refuse(*_: object) -> None:
        raise NotAccepted("The disk is full.")

    async def main() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(600),
            open_node(teller(), shared.engine()) as first,
            open_node(teller(), shared.engine()) as second,
        ):
            [taker] = second.replicas
            await tell(first, range(COUNT))
            with monkeypatch.context() as full:
                full.setattr(MemorySegmentStore, "put", refuse)
                if is_behind:
                    full.setattr(taker.replica, "catch_up", at_once)
                with pytest.raises(NotAccepted, match="The disk is full"):
                    await taker.take_lead()
            await until(lambda: not taker.has_ended, every_s=0.1)
            assert await told(second) == [*range(COUNT)]

    # A follower reads the log only when it is to lead.
    monkeypatch.setattr(CommonLog, "wait", never)
    run_virtual(main())
