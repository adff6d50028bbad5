"""A keyed machine's timers: the earliest in a heap, and the others in an ordered store.

Promise:    timers come out in order of due time and then of number, wherever they were kept.
Checked by: tests/core/test_timer_queue.py
"""

import heapq
from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from typing import Final

import msgspec

from ropewalk.core.chunked_encoder import array_head, elements
from ropewalk.core.codec import encode_value
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Saved

Timer = tuple[int, int, bytes]
"""Due time in nanoseconds, sequence number, and encoded command."""

HEAP_TIMERS_MAX: Final = 4_096
"""Timers in memory, and in the snapshot itself. Beyond it, the later half moves to the store."""

_TIME_BYTES: Final = 9
_TIME_OFFSET: Final = 2**63
"""Added to a time in a key, so that negative times sort first."""

_HEAP: Final = msgspec.msgpack.Decoder(tuple[list[Timer], int])
_STORED: Final = msgspec.msgpack.Decoder(tuple[bytes, int])


class TimerQueue:
    """A priority queue of timers. `heap[0]` is the next one, and `last_number` the number of the newest."""

    def __init__(self, store: OrderedStore, *, heap_max: int = HEAP_TIMERS_MAX) -> None:
        self.store = store
        self.heap: list[Timer] = []
        self.last_number = 0
        self._heap_max = heap_max
        self._stored = 0
        self._boundary = b""
        """While timers are stored: the key that is above all in the heap, and at or below all in the store."""

    def __len__(self) -> int:
        return len(self.heap) + self._stored

    def push(self, timer: Timer) -> None:
        """Add a timer."""
        if self._stored and (key := _key(timer)) >= self._boundary:
            self._stored += 1
            self.store.put(key, timer[2])
            return
        heapq.heappush(self.heap, timer)
        if len(self.heap) > self._heap_max:
            self.heap.sort()
            later = self.heap[self._heap_max // 2 :]
            del self.heap[self._heap_max // 2 :]
            self._boundary = _key(later[0])
            self._stored += len(later)
            for each in later:
                self.store.put(_key(each), each[2])

    def pop(self) -> Timer:
        """Remove and return the next timer."""
        timer = heapq.heappop(self.heap)
        if self._stored and not self.heap:
            self._refill()
        return timer

    def rewind(self, by_ns: int) -> None:
        """Move all timers back, but not before 1970."""
        timers = self.frozen()
        self._replace([])
        for time_ns, number, command in chain.from_iterable(timers):
            self.push((max(0, time_ns - by_ns), number, command))

    def keep(self, belongs: Callable[[bytes], bool]) -> None:
        """Drop the timers whose command fails `belongs`."""
        self.heap[:] = sorted([timer for timer in self.heap if belongs(timer[2])])
        for key, command in self.store.items(self._boundary):
            if not belongs(command):
                self.store.delete(key)
                self._stored -= 1
        if self._stored and not self.heap:
            self._refill()

    def save(self) -> Saved:
        """Return a snapshot. With few timers, it has the format of 0.2.0."""
        heap = encode_value((sorted(self.heap), self.last_number))
        if not self._stored:
            return Saved({"timers": heap})
        parts = {"timer_heap": heap, "timer_count": encode_value((self._boundary, self._stored))}
        return Saved(parts).joined(self.store.save("timer_rows"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        timers, self.last_number = _HEAP.decode(parts["timer_heap" if "timer_heap" in parts else "timers"])
        self._replace([])
        if "timer_heap" in parts:
            self.store.load(parts["timer_rows"])
            self._boundary, self._stored = _STORED.decode(parts["timer_count"])
        for timer in timers:
            self.push(timer)

    def canonical(self) -> Iterator[bytes]:
        """Return an encoding of the present timers, in chunks, that doesn't depend on where they are kept."""
        head = array_head(2) + array_head(len(self))
        return chain([head], map(elements, self.frozen()), [encode_value(self.last_number)])

    def frozen(self) -> Iterator[list[Timer]]:
        """Return the present timers in groups, as `OrderedStore.frozen_rows` does."""
        stored = (list(map(_timer, keys, commands)) for keys, commands in self.store.frozen_rows())
        return chain([sorted(self.heap)], stored)

    def _replace(self, timers: list[Timer]) -> None:
        self.heap[:] = timers
        self.store.clear()
        self._stored, self._boundary = 0, b""

    def _refill(self) -> None:
        rows = self.store.page(self._boundary, limit=self._heap_max // 2)
        timers = [_timer(key, command) for key, command in rows]
        if len(rows) == self._stored:
            self._replace(timers)
            return
        self.heap[:] = timers
        self._stored -= len(rows)
        self._boundary = rows[-1][0] + b"\0"
        for key, _ in rows:
            self.store.delete(key)


def _key(timer: Timer) -> bytes:
    return ((timer[0] + _TIME_OFFSET) << 64 | timer[1]).to_bytes(_TIME_BYTES + 8)


def _timer(key: bytes, command: bytes) -> Timer:
    return int.from_bytes(key[:_TIME_BYTES]) - _TIME_OFFSET, int.from_bytes(key[_TIME_BYTES:]), command
