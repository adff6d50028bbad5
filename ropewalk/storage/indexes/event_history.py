"""A partition's event history on disk, for subscribers that were offline for hours or days.

    segment store   ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪          one blob per few megabytes of events
    in memory                     ···············       the newest: see `ropewalk.core.event_feed`

Events are written to the segment store while they are still in memory, so there is no gap between the two. These
blobs are part of the state, like a machine's: snapshots refer to them, backups include them, and other replicas copy
them.

Promise:    an event is retained for the configured time, and until each reader has passed it, unless the partition's
            events reach their size limit first. Time is taken from the partition's records, so nothing expires while
            the service is idle.
Checked by: tests/storage/test_event_history.py, tests/runtime/partition/test_events_kept.py,
            tests/events/test_readers.py
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, dropwhile
from math import inf
from operator import attrgetter
from typing import Final

import msgspec

from ropewalk.core.event_feed import Feed, NumberedEvent
from ropewalk.core.limits import EVENTS_BACKLOG_BYTES_MAX, EVENTS_PERIOD_S, EVENTS_READ_BYTES
from ropewalk.errors import Rejected, invariant
from ropewalk.storage.ports.segment_store import SegmentStore

PREFIX: Final = "events-"
"""The name prefix of event history blobs."""

_PAGE_BYTES: Final = 65_536
"""The size of a page of events, which is decoded as a unit. A blob has many pages, so small reads are fast."""

_PAGE_EVENTS_MAX: Final = 1_024

_LAST: Final = attrgetter("last")
_TIME: Final = attrgetter("time_ns")

_Page = tuple[int, memoryview]
"""An encoded page of events, preceded by the number of its last event."""


class EventsKept(msgspec.Struct, frozen=True):
    """A service's event retention on disk: for `for_s` seconds, and until each reader has passed an event.

    `bytes_max` limits each partition's events. Without it, only those older than `for_s` are limited, to 1 GiB.
    """

    for_s: float
    bytes_max: int | None = None

    def __post_init__(self) -> None:
        if not 0 <= self.for_s < inf:
            raise Rejected(f"EventsKept has for_s={self.for_s}. Use a number of seconds from 0, for example 604800.")
        if self.bytes_max is not None and self.bytes_max <= 0:
            raise Rejected(f"EventsKept has bytes_max={self.bytes_max}. Use a number above 0, or None for no limit.")


DEFAULT_KEPT: Final = EventsKept(EVENTS_PERIOD_S, EVENTS_BACKLOG_BYTES_MAX)

UNTIL_READ: Final = EventsKept(0, EVENTS_BACKLOG_BYTES_MAX)
"""For a service whose events only announce changes of its state, which a late reader can ask for."""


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
    """One partition's events in its segment store, oldest first."""

    def __init__(self, shelf: SegmentStore, kept: EventsKept) -> None:
        self._shelf = shelf
        self._counts_all = kept.bytes_max is not None
        self.period_ns = int(kept.for_s * 10**9)
        self.bytes_max = kept.bytes_max or EVENTS_BACKLOG_BYTES_MAX
        self._expired_ns = 0
        """The time up to which events were older than the period at the last `release`."""
        self.last = 0
        """The number up to which no event needs to be added."""
        self._set_parts([])

    def _set_parts(self, parts: list[_Part]) -> None:
        self._parts = parts
        self._names = [each.name for each in parts]
        self._offsets = [*accumulate((each.size for each in parts), initial=0)]
        """Where each blob would begin, and the last one end, if all were in one file."""
        self.size = self._offsets[-1]

    @property
    def oldest(self) -> int:
        """The number of the oldest retained event, or 0 if there is none."""
        return self._parts[0].first if self._parts else 0

    @property
    def blobs(self) -> list[str]:
        """The names of the blobs that hold this history."""
        return list(self._names)

    def outgrows_limit(self, now_ns: int) -> bool:
        """Return True if the events are near `bytes_max`, and at their rate won't fit for the whole period."""
        if not self._counts_all or self.size * 4 < self.bytes_max * 3:
            return False
        return self.size * self.period_ns > self.bytes_max * max(0, now_ns - self._parts[0].time_ns)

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
        self._offsets.append(self._offsets[-1] + part.size)
        self.size += part.size
        self.last = part.last

    def _write(self, events: Sequence[NumberedEvent]) -> _Part:
        content = msgspec.msgpack.encode(list(_pages_of(events)))
        part = _Part(events[0].number, events[-1].number, events[-1].time_ns, len(content))
        self._shelf.put(part.name, content)
        return part

    def _read(self, part: _Part) -> Iterator[NumberedEvent]:
        for _, page in msgspec.msgpack.decode(self._shelf.get(part.name), type=list[_Page]):
            yield from msgspec.msgpack.decode(page, type=list[NumberedEvent])

    def last_before(self, time_ns: int) -> int:
        """Return the last event that a purge of those from before a time deletes, or 0."""
        for part in self._parts:
            if part.time_ns >= time_ns:
                return next(each.number for each in self._read(part) if each.time_ns >= time_ns) - 1
        return self._parts[-1].last if self._parts else 0

    def purge(self, *, before_ns: int, through: int) -> None:
        """Drop the oldest events, as long as they are from before a time or have a number up to `through`.

        The rest of a partly dropped blob is written to a new one.
        """
        parts = list(dropwhile(lambda each: each.time_ns < before_ns or each.last <= through, self._parts))
        if parts:
            events = self._read(parts[0])
            rest = list(dropwhile(lambda each: each.time_ns < before_ns or each.number <= through, events))
            if rest[0].number > parts[0].first:
                parts[0] = self._write(rest)
        self._set_parts(parts)

    def release(self, through: int, *, now_ns: int) -> None:
        """Drop the blobs that end by an event and are older than the period, and the oldest beyond `bytes_max`.

        They are deleted once no snapshot needs them.
        """
        self._expired_ns = now_ns - self.period_ns
        while parts := self._parts:
            if parts[0].time_ns <= self._expired_ns and parts[0].last <= through:
                if len(parts) == 1:
                    # A reader may go back to those of its events that are still in memory.
                    self.last = 0
            elif self.size <= self.bytes_max or self.size_between(0, self.counted_through()) <= self.bytes_max:
                return
            self.size -= parts[0].size
            del parts[0], self._names[0], self._offsets[0]

    def counted_through(self) -> int:
        """Return the last event that counts towards `bytes_max`."""
        if self._counts_all:
            return self.last
        expired = bisect_right(self._parts, self._expired_ns, key=_TIME)
        return self._parts[expired - 1].last if expired else 0

    def size_between(self, after: int, through: int) -> int:
        """Estimate the stored size of a range of events, as if those of one blob were equally large."""
        return self._offset_after(through) - self._offset_after(after) if after < through else 0

    def _offset_after(self, number: int) -> int:
        index = bisect_right(self._parts, number, key=_LAST)
        if index == len(self._parts):
            return self._offsets[index]
        part = self._parts[index]
        return self._offsets[index] + part.size * max(0, number + 1 - part.first) // (part.last + 1 - part.first)

    def behind(self, after: int, *, limit: int) -> list[NumberedEvent]:
        """Return one batch of events after the number `after`: at least one, and at most `limit`.

        The next event must be in this history. Raises Damaged if its blob is corrupt.
        """
        part = self._parts[bisect_left(self._parts, after + 1, key=_LAST)]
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
        return msgspec.msgpack.encode((self.last, self._parts))

    def load(self, saved: bytes | memoryview | None) -> None:
        """Restore from a snapshot. None, from a release without event history, gives an empty history."""
        self.last, parts = (0, []) if saved is None else msgspec.msgpack.decode(saved, type=tuple[int, list[_Part]])
        self._set_parts(parts)

    def copy_blobs(self, source: History) -> None:
        """Copy this history's blobs from the segment store of `source`."""
        for name in self.blobs:
            self._shelf.put(name, source._shelf.get(name))


def feed_with(kept: EventsKept | None, shelf: SegmentStore) -> Feed:
    """Return a new partition's event feed, with the retention `kept`, or else the default one."""
    return Feed(History(shelf, kept or DEFAULT_KEPT))


def copy_history(source: Feed, target: Feed) -> None:
    """Copy the history blobs that `target` needs from `source`, whose state it has loaded."""
    if isinstance(source.older, History) and isinstance(target.older, History):
        target.older.copy_blobs(source.older)


def _pages_of(events: Sequence[NumberedEvent], count: int = _PAGE_EVENTS_MAX) -> Iterator[tuple[int, bytes]]:
    """Yield events in pages of up to `count`, fewer if they are large, each with the number of its last event."""
    for start in range(0, len(events), count):
        page = events[start : start + count]
        encoded = msgspec.msgpack.encode(page)
        if len(encoded) > 2 * _PAGE_BYTES and len(page) > 1:
            yield from _pages_of(page, max(1, len(page) * _PAGE_BYTES // len(encoded)))
        else:
            yield page[-1].number, encoded
