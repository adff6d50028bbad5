"""A partition's event history on disk, for subscribers that were offline for hours or days.

    segment store   ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪          one blob per few megabytes of events
    in memory                     ···············       the newest: see `ropewalk.core.event_feed`

Events are written to the segment store while they are still in memory, so there is no gap between the two. These
blobs are part of the state, like a machine's: snapshots refer to them, backups include them, and other replicas copy
them.

Promise:    an event is retained for the configured time, unless the partition's events reach the configured size
            first. Time is taken from the partition's records, so nothing expires while the service is idle.
Checked by: tests/storage/test_event_history.py, tests/runtime/test_events_kept.py
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import dropwhile
from math import inf
from typing import Final

import msgspec

from ropewalk.core.event_feed import Feed, NumberedEvent
from ropewalk.core.limits import EVENTS_READ_BYTES
from ropewalk.errors import Rejected, invariant
from ropewalk.storage.segment_store import SegmentStore

PREFIX: Final = "events-"
"""The name prefix of event history blobs."""

_PAGE_BYTES: Final = 65_536
"""The size of a page of events, which is decoded as a unit. A blob has many pages, so small reads are fast."""

_Page = tuple[int, memoryview]
"""An encoded page of events, preceded by the number of its last event."""


class EventsKept(msgspec.Struct, frozen=True):
    """A service's event retention on disk: `for_s` seconds, and at most `bytes_max` per partition."""

    for_s: float
    bytes_max: int | None = None

    def __post_init__(self) -> None:
        if not 0 < self.for_s < inf:
            raise Rejected(f"EventsKept has for_s={self.for_s}. Use a number of seconds above 0, for example 604800.")
        if self.bytes_max is not None and self.bytes_max <= 0:
            raise Rejected(f"EventsKept has bytes_max={self.bytes_max}. Use a number above 0, or None for no limit.")


class _Part(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A blob's metadata: its first and last event numbers, the last event's time, and its size."""

    first: int
    last: int
    time_ns: int
    size: int

    @property
    def name(self) -> str:
        """The blob's name. Events never change, so their number range identifies the content."""
        return f"{PREFIX}{self.first:020}-{self.last:020}"


class History:
    """One partition's events in its segment store, oldest first. Without `kept`, its readers decide."""

    def __init__(self, shelf: SegmentStore, kept: EventsKept | None) -> None:
        self._shelf = shelf
        self._kept = kept
        self.follows_readers = kept is None
        self._parts: deque[_Part] = deque()
        self._names: deque[str] = deque()
        self.size = 0
        self.last = 0
        """The number of the newest event that was added."""

    @property
    def oldest(self) -> int:
        """The number of the oldest retained event, or 0 if there is none."""
        return self._parts[0].first if self._parts else 0

    @property
    def blobs(self) -> list[str]:
        """The names of the blobs that hold this history."""
        return list(self._names)

    def add(self, events: Sequence[NumberedEvent]) -> None:
        """Write the next events to the segment store as one blob."""
        invariant(
            not self._parts or events[0].number == self.last + 1,
            "events are kept without a gap",
            last=self.last,
            next=events[0].number,
        )
        part = self._write(events)
        self._parts.append(part)
        self._names.append(part.name)
        self.size += part.size
        self.last = part.last

    def _write(self, events: Sequence[NumberedEvent]) -> _Part:
        content = msgspec.msgpack.encode(list(_pages_of(events)))
        part = _Part(events[0].number, events[-1].number, events[-1].time_ns, len(content))
        self._shelf.put(part.name, content)
        return part

    def purge(self, *, before_ns: int, through: int) -> None:
        """Drop the oldest events, as long as they are from before a time or have a number up to `through`.

        The rest of a partly dropped blob is written to a new one.
        """
        parts = self._parts
        while parts and (parts[0].time_ns < before_ns or parts[0].last <= through):
            self.size -= parts.popleft().size
            self._names.popleft()
        if parts:
            pages = msgspec.msgpack.decode(self._shelf.get(parts[0].name), type=list[_Page])
            events = (each for _, page in pages for each in msgspec.msgpack.decode(page, type=list[NumberedEvent]))
            rest = list(dropwhile(lambda each: each.time_ns < before_ns or each.number <= through, events))
            if rest[0].number > parts[0].first:
                part = self._write(rest)
                self.size += part.size - parts[0].size
                parts[0], self._names[0] = part, part.name

    def forget(self, *, now_ns: int) -> None:
        """Drop the oldest events that have expired or exceed the size limit.

        Their blobs are deleted once no snapshot needs them.
        """
        if self._kept is None:
            return
        since_ns, bytes_max = now_ns - int(self._kept.for_s * 1e9), self._kept.bytes_max
        while self._parts and (
            self._parts[0].time_ns < since_ns or (bytes_max is not None and self.size > bytes_max)
        ):
            self.size -= self._parts.popleft().size
            self._names.popleft()

    def release(self, through: int, *, bytes_max: int) -> None:
        """Drop the blobs that end at or before an event, and the oldest beyond a size."""
        while self._parts and (self._parts[0].last <= through or self.size > bytes_max):
            self.size -= self._parts.popleft().size
            self._names.popleft()

    def size_between(self, after: int, through: int) -> int:
        """Estimate the stored size of a range of events, as if those of one blob were equally large."""
        return sum(
            part.size * count // (part.last - part.first + 1)
            for part in self._parts
            if (count := min(through, part.last) - max(after, part.first - 1)) > 0
        )

    def behind(self, after: int, *, limit: int) -> list[NumberedEvent]:
        """Return one batch of events after the number `after`: at least one, and at most `limit`.

        The next event must be in this history. Raises Damaged if its blob is corrupt.
        """
        part = self._parts[bisect_left(self._parts, after + 1, key=lambda each: each.last)]
        pages = msgspec.msgpack.decode(self._shelf.get(part.name), type=list[_Page])
        found: list[NumberedEvent] = []
        size = 0
        for _, page in pages[bisect_right(pages, after, key=lambda each: each[0]) :]:
            events = msgspec.msgpack.decode(page, type=list[NumberedEvent])
            found += events if events[0].number > after else [each for each in events if each.number > after]
            size += len(page)
            if len(found) >= limit or size >= EVENTS_READ_BYTES:
                break
        return found[:limit]

    def save(self) -> bytes:
        """Serialize the list of blobs for a snapshot."""
        return msgspec.msgpack.encode((self.last, list(self._parts)))

    def load(self, saved: bytes | memoryview | None) -> None:
        """Restore from a snapshot. None, from a release without event history, gives an empty history."""
        self.last, parts = (0, []) if saved is None else msgspec.msgpack.decode(saved, type=tuple[int, list[_Part]])
        self._parts = deque(parts)
        self._names = deque(part.name for part in parts)
        self.size = sum(part.size for part in self._parts)

    def copy_blobs(self, source: "History") -> None:
        """Copy this history's blobs from the segment store of `source`."""
        for name in self.blobs:
            self._shelf.put(name, source._shelf.get(name))


def feed_with(kept: EventsKept | None, shelf: SegmentStore) -> Feed:
    """Return a new partition's event feed, with retention `kept`, or for its readers if that is None."""
    feed = Feed()
    feed.older = History(shelf, kept)
    return feed


def copy_history(source: Feed, target: Feed) -> None:
    """Copy the history blobs that `target` needs from `source`, whose state it has loaded."""
    if isinstance(source.older, History) and isinstance(target.older, History):
        target.older.copy_blobs(source.older)


def _pages_of(events: Sequence[NumberedEvent]) -> Iterator[tuple[int, bytes]]:
    """Yield events in pages of about equal size, each with the number of its last event."""
    begins = size = 0
    for place, numbered in enumerate(events, 1):
        size += numbered.event.size
        if size >= _PAGE_BYTES or place == len(events):
            yield numbered.number, msgspec.msgpack.encode(events[begins:place])
            begins, size = place, 0
