"""Merges the logs of an app with several partitions by the time of their events.

    shop/0   1 ── 2 ─────── 3      An event is later than those that it follows by a conflict, and they were committed
    shop/1   ── 1 ─── 2 ┊          first. So they are within its horizon (┊): the logs' ends after it was read.

An event is passed on when every other log has a later one waiting, or has been read up to that horizon. So an idle
log needs no heartbeat, and no clock causes a wait.

Promise:    an event comes after all with a lower time that were committed before it.
Not given:  progress while the end of any log can't be read.
Checked by: tests/events/test_merge.py
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from heapq import merge
from typing import Final, NamedTuple

_PAUSE_PER_LOG_S: Final = 0.005
"""Limits a reader to 200 reads of a log's end a second. In a cluster, each may cost a record."""


class Horizons:
    """The ends of all logs, which `read` returns as of a Strong read. One read serves all events known by then."""

    def __init__(self, read: Callable[[], Awaitable[Sequence[int]]]) -> None:
        self._read, self._turn, self._next_s = read, asyncio.Lock(), 0.0
        self._known: dict[int, int] = {}
        self._covered: dict[int, int] = {}
        self._ends: Sequence[int] = ()

    async def of(self, log: int, number: int) -> Sequence[int]:
        """Return the horizon of an event that was read."""
        self._known[log] = max(number, self._known.get(log, 0))
        async with self._turn:
            if self._covered.get(log, 0) < number:
                now_s = asyncio.get_running_loop().time
                await asyncio.sleep(max(0.0, self._next_s - now_s()))
                known, self._ends = dict(self._known), await self._read()
                self._covered, self._next_s = known, now_s() + _PAUSE_PER_LOG_S * len(self._ends)
                self._known |= {each: max(end, self._known.get(each, 0)) for each, end in enumerate(self._ends)}
            return self._ends


class _Waiting[T](NamedTuple):
    items: deque[tuple[int, int, T]]
    through: int
    horizon: Sequence[int]


class TimeMerge[T]:
    """The merge for one consumer. It calls `emit` with items in order, and again with the same if that raises."""

    def __init__(self, emit: Callable[[list[T]], Awaitable[None]]) -> None:
        self._emit, self._is_emitting, self._changed = emit, False, asyncio.Event()
        self._passed: dict[int, int] = {}
        self._waiting: dict[int, _Waiting[T]] = {}

    def note_passed(self, log: int, number: int) -> None:
        """Note that the consumer has, or doesn't need, a log's events up to a number."""
        self._passed[log] = number
        self._changed.set()

    async def add(self, log: int, items: Iterable[tuple[int, T]], *, through: int, horizon: Sequence[int]) -> None:
        """Emit a log's next items, each given with its time. They stand for its events up to `through`."""
        own = self._waiting[log] = _Waiting(deque((at, log, item) for at, item in items), through, horizon)
        try:
            while own.items:
                if self._is_emitting or not (ready := list(self._ready())):
                    self._changed.clear()
                    await self._changed.wait()
                    continue
                self._is_emitting = True
                try:
                    await self._emit([item for _, item in ready])
                finally:
                    self._is_emitting = False
                    self._changed.set()
                for waiting, _ in ready:
                    waiting.items.popleft()
            self.note_passed(log, through)
        finally:
            del self._waiting[log]

    def _ready(self) -> Iterator[tuple[_Waiting[T], T]]:
        left = {log: len(each.items) for log, each in self._waiting.items()}
        passed, cleared = self._passed | {log: each.through for log, each in self._waiting.items()}, set[int]()
        for _, log, item in merge(*(each.items for each in self._waiting.values())):
            waiting = self._waiting[log]
            if log not in cleared:
                if any(not left.get(each) and passed.get(each, 0) < end for each, end in enumerate(waiting.horizon)):
                    return
                cleared.add(log)
            yield waiting, item
            left[log] -= 1
            if not left[log]:
                cleared.clear()
