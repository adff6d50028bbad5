"""Events that are kept on disk: for a stated time, without a gap to those in memory."""

import asyncio
import math
import mmap
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.event_feed import Feed
from ropewalk.core.machine import Event, Saved
from ropewalk.errors import Rejected
from ropewalk.storage.indexes.event_history import EventsKept, History
from ropewalk.storage.local.files import FileSegmentStore, FileSnapshots
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.storage.ports.snapshots import read_snapshot, write_snapshot

S = 1_000_000_000
IN_MEMORY = 16


def feed_on(shelf: SegmentStore, *, for_s: float = 100, bytes_max: int | None = None) -> Feed:
    return Feed(History(shelf, EventsKept(for_s, bytes_max)), count_max=IN_MEMORY)


def add(feed: Feed, numbers: Iterable[int], *, at_s: int = 0, size: int = 1) -> None:
    for number in numbers:
        feed.add([Event("kind", f"{number}", bytes(size))], time_ns=at_s * S)


def all_behind(feed: Feed, after: int, *, limit: int = 7) -> list[int]:
    """The subjects of all events behind a number, read as a subscriber does."""
    found: list[int] = []
    while events := feed.behind(after, limit=limit):
        assert len(events) <= limit
        found += [int(each.event.subject) for each in events]
        after = events[-1].number
    return found


@pytest.mark.parametrize("size", [1, 40_000, 100_000])
def test_every_event_is_read_from_any_number_on_wherever_it_is(size: int) -> None:
    feed = feed_on(MemorySegmentStore())
    add(feed, range(1, 101), size=size)
    assert (feed.oldest, feed.oldest_in_memory) == (1, 100 - IN_MEMORY + 1)
    for after in range(101):
        assert all_behind(feed, after) == list(range(after + 1, 101))


def test_they_go_when_their_time_is_over_and_who_asks_for_one_is_told() -> None:
    feed = feed_on(MemorySegmentStore(), for_s=100)
    add(feed, range(1, 41), at_s=1_000)
    add(feed, range(41, 81), at_s=1_060)
    assert feed.oldest == 1
    add(feed, [81], at_s=1_101)
    assert feed.oldest == 41
    with pytest.raises(Rejected, match=r"Event 40 is no longer kept\. The oldest is 41"):
        feed.behind(39, limit=1)
    assert all_behind(feed, 40) == list(range(41, 82))


def test_those_in_memory_are_there_though_their_time_is_over() -> None:
    feed = feed_on(MemorySegmentStore(), for_s=1)
    for number in range(1, 41):
        add(feed, [number], at_s=10 * number)
        assert feed.oldest == feed.oldest_in_memory
        assert all_behind(feed, feed.oldest - 1) == list(range(feed.oldest, number + 1))


def test_they_go_before_if_there_are_more_than_has_room() -> None:
    feed = feed_on(MemorySegmentStore(), bytes_max=20_000)
    add(feed, range(1, 101), size=1_000)
    assert 100 - IN_MEMORY - 20 <= feed.oldest <= 100 - IN_MEMORY - 12
    assert all_behind(feed, feed.oldest - 1) == list(range(feed.oldest, 101))


def test_what_was_saved_goes_on_where_it_was() -> None:
    shelf = MemorySegmentStore()
    feed = feed_on(shelf)
    add(feed, range(1, 51))
    again = feed_on(shelf)
    assert feed.older is not None
    again.load(feed.save(), older=feed.older.save())
    for each in (feed, again):
        add(each, range(51, 91))
        assert all_behind(each, 0) == list(range(1, 91))


def test_a_service_that_kept_none_keeps_those_it_has_from_now_on() -> None:
    without = Feed(count_max=IN_MEMORY)
    add(without, range(1, 51))
    feed = feed_on(MemorySegmentStore())
    feed.load(without.save())
    add(feed, range(51, 91))
    assert feed.oldest == 50 - IN_MEMORY + 1
    assert all_behind(feed, feed.oldest - 1) == list(range(feed.oldest, 91))


def mapped_in(folder: Path) -> list[str]:
    """Return the maps that this process has of a folder's files. Each keeps its file open."""
    return [each for each in Path("/proc/self/maps").read_text().splitlines() if str(folder) in each]


def test_no_file_stays_open_for_events_that_nobody_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        # A thread still holds a blob just after syncing it. With one thread, that ends before the snapshot's write.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        shelf, snapshots = FileSegmentStore(tmp_path / "shelf"), FileSnapshots(tmp_path / "snapshots")
        feed = feed_on(shelf)
        add(feed, range(1, 101))
        assert feed.older is not None
        saved = Saved({"older": feed.older.save()}, feed.older.blobs)
        await write_snapshot(snapshots, shelf, position=Position(1), saved=saved)
        assert len(saved.blobs) == 21
        assert all_behind(feed, 0) == list(range(1, 101))
        assert mapped_in(tmp_path) == []
        with monkeypatch.context() as patched:
            # Neither the next snapshot nor the next start opens what the last snapshot had.
            patched.setattr(mmap, "mmap", None)
            await write_snapshot(snapshots, shelf, position=Position(2), saved=saved)
            started = FileSegmentStore(tmp_path / "shelf")
            again = feed_on(started)
            again.load(feed.save(), older=(await read_snapshot(snapshots, started, Position(2))).parts["older"])
            await write_snapshot(snapshots, started, position=Position(3), saved=saved)
        assert all_behind(again, 0) == list(range(1, 101))
        assert mapped_in(tmp_path) == []

    asyncio.run(main())


@pytest.mark.parametrize("for_s", [-5, math.inf, math.nan])
def test_a_time_that_is_no_number_of_seconds_is_refused(for_s: float) -> None:
    with pytest.raises(Rejected, match=r"Use a number of seconds from 0"):
        EventsKept(for_s)


@pytest.mark.parametrize("bytes_max", [0, -1])
def test_room_for_no_event_is_refused(bytes_max: int) -> None:
    with pytest.raises(Rejected, match=r"Use a number above 0, or None for no limit"):
        EventsKept(1, bytes_max)
