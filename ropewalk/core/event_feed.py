"""The event feed of a partition: numbered events for subscribers, the newest retained in the state.

A subscriber stores the number of the last event it has seen, and requests the events after it. So it sets its own
pace, recognizes duplicates, and can restart at any retained event.

Promise:    events are numbered from 1 without a gap, in the order of what caused them; the same records give the same
            events in every replica.
Not given:  that an event is kept for ever: the oldest leave memory when there are more than `core.limits` allows, and
            stay in the `older` ones for a period, and while a reader needs them (`storage.indexes.event_history`).
Checked by: tests/core/test_event_feed.py
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice, takewhile
from typing import Final, Protocol

import msgspec

from ropewalk.core.event_readers import ReaderTable
from ropewalk.core.limits import EVENTS_BACKLOG_BYTES_MAX, EVENTS_BYTES_KEPT, EVENTS_KEPT
from ropewalk.core.machine import Event
from ropewalk.errors import Rejected

_SHARE_STORED: Final = 4
"""A blob has about 1/4 of the in-memory limit: 4 MiB takes a few milliseconds."""


class NumberedEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event with its number in its partition, and the time of the record that caused it."""

    number: int
    time_ns: int
    event: Event


class EventArchive(Protocol):
    """Storage for events that no longer fit in memory, without gaps from `oldest` to `last`."""

    @property
    def oldest(self) -> int:
        """The number of the oldest archived event, or 0 if there is none."""
        ...

    @property
    def last(self) -> int:
        """The number up to which no event needs to be added."""
        ...

    @property
    def blobs(self) -> Sequence[str]:
        """The names of the blobs that the archive references."""
        ...

    @property
    def period_ns(self) -> int:
        """How long an event stays even if no reader needs it."""
        ...

    @property
    def bytes_max(self) -> int:
        """The size beyond which the oldest events are deleted."""
        ...

    @property
    def size(self) -> int:
        """The size of its blobs in bytes."""
        ...

    def size_between(self, after: int, through: int) -> int:
        """Estimate the stored size of a range of events."""
        ...

    def counted_through(self) -> int:
        """Return the last event that counts towards `bytes_max`."""
        ...

    def release(self, through: int, *, now_ns: int) -> None:
        """Delete the blobs that end by an event and are older than the period, and the oldest beyond `bytes_max`."""
        ...

    def add(self, events: Sequence[NumberedEvent]) -> None:
        """Append the next events."""
        ...

    def last_before(self, time_ns: int) -> int:
        """Return the last event that a purge of those from before a time deletes, or 0."""
        ...

    def purge(self, *, before_ns: int, through: int) -> None:
        """Delete the oldest events, as long as they are from before a time or have a number up to `through`."""
        ...

    def behind(self, after: int, *, limit: int) -> list[NumberedEvent]:
        """Return 1 to `limit` events after number `after`. The first of them must be in the archive."""
        ...

    def save(self) -> bytes:
        """Return the archive's part of a snapshot, excluding its blobs."""
        ...

    def load(self, saved: bytes | memoryview | None) -> None:
        """Restore from a snapshot, or become empty if `saved` is None."""
        ...


class Feed:
    """One partition's events, oldest first. `older`, if set, archives those evicted from memory."""

    def __init__(
        self, older: EventArchive | None = None, *, count_max: int = EVENTS_KEPT, bytes_max: int = EVENTS_BYTES_KEPT
    ) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._kept: deque[NumberedEvent] = deque()
        self._bytes = 0
        self.older = older
        disk_bytes_max = EVENTS_BACKLOG_BYTES_MAX if older is None else older.bytes_max
        self.readers = ReaderTable(self.counted_bytes, bytes_max=disk_bytes_max)
        self.last = 0

    @property
    def oldest(self) -> int:
        """The number of the oldest retained event, or of the next event if none is retained."""
        older = 0 if self.older is None else self.older.oldest
        return min(older or self.last + 1, self.oldest_in_memory)

    @property
    def oldest_in_memory(self) -> int:
        """The number of the oldest event in memory, or of the next event if there is none."""
        return self.last - len(self._kept) + 1

    def add(self, events: Sequence[Event], *, time_ns: int) -> None:
        """Number and append events, and evict the oldest beyond the limits."""
        for event in events:
            self.last += 1
            self._kept.append(NumberedEvent(self.last, time_ns, event))
            self._bytes += event.size
        is_full = len(self._kept) > self._count_max or self._bytes > self._bytes_max
        if (older := self.older) is not None and (is_full or older.size or self.readers.known):
            self._evict_to(older, time_ns)
        while len(self._kept) > self._count_max or self._bytes > self._bytes_max:
            self._bytes -= self._kept.popleft().event.size

    def _evict_to(self, older: EventArchive, time_ns: int) -> None:
        """Evict the events beyond the limits, and archive those that are within the period or that a reader needs."""
        kept, readers = self._kept, self.readers
        released = readers.release(time_ns) if readers.known else self.last
        # This comes first, or an event that is not archived would leave a gap.
        older.release(released, now_ns=time_ns)
        archived, expired_ns = older.last, time_ns - older.period_ns
        while len(kept) > self._count_max or self._bytes > self._bytes_max:
            first = kept[0]
            if first.number > archived and (first.time_ns > expired_ns or first.number > released or older.size):
                older.add(self._oldest_share())
                older.release(released, now_ns=time_ns)
                archived = older.last
            self._bytes -= kept.popleft().event.size
        readers.measure(older.size, time_ns=time_ns)

    def _oldest_share(self) -> list[NumberedEvent]:
        fitting = min(self._count_max, len(self._kept) * self._bytes_max // max(1, self._bytes))
        return list(islice(self._kept, max(1, fitting // _SHARE_STORED)))

    def backlog_bytes(self, after: int) -> int:
        """Estimate the size of the events after a number that are only on disk."""
        return 0 if self.older is None else self.older.size_between(after, self.oldest_in_memory - 1)

    def counted_bytes(self, after: int) -> int:
        """Estimate the part of `backlog_bytes` that counts towards the limit on disk."""
        if self.older is None or after >= self.oldest_in_memory - 1:
            return 0
        return self.older.size_between(after, min(self.older.counted_through(), self.oldest_in_memory - 1))

    def behind(self, after: int, *, limit: int) -> list[NumberedEvent]:
        """Return up to `limit` events after number `after`. Raises Rejected if they are no longer retained.

        Archived events may come in smaller pages, even though more follow.
        """
        skipped = after + 1 - self.oldest_in_memory
        if skipped < 0 and self.older is not None and 0 < self.older.oldest <= after + 1:
            return self.older.behind(after, limit=limit)
        if skipped < 0:
            raise Rejected(
                f"Event {after + 1} is no longer kept. The oldest is {self.oldest}. Continue there, and "
                "update your data from the service's state."
            )
        count = len(self._kept) - skipped
        if count > skipped:
            return list(islice(self._kept, skipped, skipped + limit))
        # An up-to-date subscriber asks for the newest events, so search from that end.
        return self._newest(max(0, count))[:limit]

    def last_before(self, time_ns: int) -> int:
        """Return the last event that `purge` forgets. If it forgets none, that is the one before the oldest."""
        if count := sum(1 for _ in takewhile(lambda each: each.time_ns < time_ns, self._kept)):
            return self.oldest_in_memory - 1 + count
        return max(self.oldest - 1, 0 if self.older is None else self.older.last_before(time_ns))

    def purge(self, before_ns: int) -> None:
        """Forget the events from before a time."""
        through = 0
        while self._kept and self._kept[0].time_ns < before_ns:
            forgotten = self._kept.popleft()
            through, self._bytes = forgotten.number, self._bytes - forgotten.event.size
        if self.older is not None:
            self.older.purge(before_ns=before_ns, through=through)

    def _newest(self, count: int) -> list[NumberedEvent]:
        newest = list(islice(reversed(self._kept), count))
        newest.reverse()
        return newest

    def save(self) -> bytes:
        """Encode the events in memory for a snapshot."""
        return msgspec.msgpack.encode((self.last, list(self._kept)))

    def canonical(self) -> bytes:
        """Encode the events in memory as all replicas have them, which is without seeds."""
        events = [
            (each.number, each.time_ns, (each.event.kind, each.event.subject, each.event.data, each.event.stamp))
            for each in self._kept
        ]
        return msgspec.msgpack.encode((self.last, events))

    def load(self, saved: bytes | memoryview, *, older: bytes | memoryview | None = None) -> None:
        """Restore from a snapshot, including the archive's part, `older`."""
        self.last, kept = msgspec.msgpack.decode(saved, type=tuple[int, list[NumberedEvent]])
        self._kept = deque(kept)
        # The sum of `Event.size`, in a third of the time.
        events = [numbered.event for numbered in kept]
        texts = "".join([each.kind for each in events] + [each.subject for each in events])
        self._bytes = len(texts.encode()) + sum([len(each.data) + len(each.stamp) for each in events])
        if self.older is not None:
            self.older.load(older)
