"""The event feed of a partition: numbered events for subscribers, the newest retained in the state.

A subscriber stores the number of the last event it has seen, and requests the events after it. So it sets its own
pace, recognizes duplicates, and can restart at any retained event.

Promise:    events are numbered from 1 without a gap, in the order of what caused them; the same records give the same
            events in every replica.
Not given:  that an event is kept for ever: the oldest go when there are more than `core.limits` allows, unless a
            reader needs them, or the service keeps `older` ones (`ropewalk.storage.event_history`).
Checked by: tests/core/test_event_feed.py
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice, takewhile
from typing import Final, Protocol

import msgspec

from ropewalk.core.event_readers import ReaderTable
from ropewalk.core.limits import EVENTS_BYTES_KEPT, EVENTS_KEPT
from ropewalk.core.machine import Event
from ropewalk.errors import Rejected

_SHARE_STORED: Final = 4
"""Events are archived when they reach 1/4 of the in-memory limit: 4 MiB takes a few milliseconds."""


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
        """The number of the newest event that was added."""
        ...

    @property
    def blobs(self) -> Sequence[str]:
        """The names of the blobs that the archive references."""
        ...

    @property
    def follows_readers(self) -> bool:
        """True if it holds only the events that readers need. Otherwise it gets all, and keeps them for a time."""
        ...

    @property
    def size(self) -> int:
        """The size of its blobs in bytes."""
        ...

    def size_between(self, after: int, through: int) -> int:
        """Estimate the stored size of a range of events."""
        ...

    def release(self, through: int, *, bytes_max: int) -> None:
        """Delete the blobs that end at or before an event, and the oldest beyond a size."""
        ...

    def add(self, events: Sequence[NumberedEvent]) -> None:
        """Append the next events."""
        ...

    def forget(self, *, now_ns: int) -> None:
        """Delete events that are past their retention time."""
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

    def __init__(self, *, count_max: int = EVENTS_KEPT, bytes_max: int = EVENTS_BYTES_KEPT) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._kept: deque[NumberedEvent] = deque()
        self._bytes = 0
        self._unstored = self._unstored_bytes = 0
        """Count and size of the events that are not archived yet."""
        self.older: EventArchive | None = None
        self.readers = ReaderTable(self.backlog_bytes)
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
        older = self.older
        timed = None if older is None or older.follows_readers else older
        for event in events:
            self.last += 1
            self._kept.append(NumberedEvent(self.last, time_ns, event))
            size = event.size
            self._bytes += size
            if timed is not None:
                self._unstored += 1
                self._unstored_bytes += size
                if (
                    self._unstored * _SHARE_STORED >= self._count_max
                    or self._unstored_bytes * _SHARE_STORED >= self._bytes_max
                ):
                    timed.add(self._newest(self._unstored))
                    self._unstored = self._unstored_bytes = 0
        if timed is not None:
            timed.forget(now_ns=time_ns)
        elif older is not None and (self.readers.known or older.size):
            self._evict_to(older, time_ns)
        while len(self._kept) > self._count_max or self._bytes > self._bytes_max:
            self._bytes -= self._kept.popleft().event.size

    def _evict_to(self, older: EventArchive, time_ns: int) -> None:
        """Evict the events beyond the limits, and archive those that a reader needs."""
        kept, readers = self._kept, self.readers
        released = readers.release(time_ns) if readers.known else self.last
        # This comes first, or an event that is not archived would leave a gap.
        older.release(released, bytes_max=readers.bytes_max)
        safe = older.last if older.size else released
        while len(kept) > self._count_max or self._bytes > self._bytes_max:
            if kept[0].number > safe:
                older.add(self._oldest_share())
                older.release(released, bytes_max=readers.bytes_max)
                safe = older.last
            self._bytes -= kept.popleft().event.size
        readers.measure(older.size, time_ns=time_ns)

    def _oldest_share(self) -> list[NumberedEvent]:
        share, size = [], 0
        for each in islice(self._kept, max(1, self._count_max // _SHARE_STORED)):
            share.append(each)
            size += each.event.size
            if size * _SHARE_STORED >= self._bytes_max:
                break
        return share

    def backlog_bytes(self, after: int) -> int:
        """Estimate the size of the events after a number that are only on disk."""
        return 0 if self.older is None else self.older.size_between(after, self.oldest_in_memory - 1)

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
        """Return a number up to which `purge` may forget events. It is exact if that event is in memory."""
        return self.oldest_in_memory - 1 + sum(1 for _ in takewhile(lambda each: each.time_ns < time_ns, self._kept))

    def purge(self, before_ns: int) -> None:
        """Forget the events from before a time."""
        through = 0
        while self._kept and self._kept[0].time_ns < before_ns:
            forgotten = self._kept.popleft()
            through, self._bytes = forgotten.number, self._bytes - forgotten.event.size
        if self._unstored > len(self._kept):
            self._unstored, self._unstored_bytes = len(self._kept), self._bytes
        if self.older is not None:
            self.older.purge(before_ns=before_ns, through=through)

    def _newest(self, count: int) -> list[NumberedEvent]:
        newest = list(islice(reversed(self._kept), count))
        newest.reverse()
        return newest

    def save(self) -> bytes:
        """Encode the events in memory for a snapshot."""
        return msgspec.msgpack.encode((self.last, list(self._kept)))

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
        if self.older is not None and not self.older.follows_readers:
            unstored = [each.event.size for each in kept if each.number > self.older.last]
            self._unstored, self._unstored_bytes = len(unstored), sum(unstored)
