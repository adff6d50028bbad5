"""Simulated logs behind a slow link, on one stream or two, to which a leader sends several records at once.

Appends usually keep their order. They also overtake each other, and have the faults of `simulation.faults`.

Checked by: tests/testing/canaries/test_pipeline.py
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.storage.failover import stream_failover
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.failover.stream_failover import Course, Item
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemoryLog
from ropewalk.testing.simulation.faults import FaultySharedLog, Odds, Spawn

SLOW_SEEDS_FROM: Final = 700
"""From here on, two of seven seeds have slow links. Lower seeds repeat the runs of earlier releases."""

_ONE_WAY_S: Final = 0.006
_DELAYED: Final = 0.1
_SUSPECT_S: Final = 0.05


def slow_streams(seed: int) -> int:
    """Return the number of streams in a seed's logs if they are behind a slow link, and otherwise 0."""
    return {4: 1, 5: 2}.get(seed % 7, 0) if seed >= SLOW_SEEDS_FROM else 0


class SlowLog(FaultySharedLog):
    """One process's view of a distant stream."""

    def can_append_ahead(self, after: Position) -> bool:
        """Return True."""
        del after
        return True

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Append a record, wherever it lands."""
        del after, turn
        return await self.append(payload)

    async def _delay(self) -> None:
        is_delayed = self._random.random() < _DELAYED
        await asyncio.sleep(_ONE_WAY_S + is_delayed * self.odds.delay_s(self._random))


class SlowFailoverLog(FailoverLog):
    """One process's view of two distant streams. Their reads are never damaged."""

    has_damaged = False

    def __init__(self, pair: StreamPair, owner: int, random: Random, odds: Odds, *, spawn: Spawn) -> None:
        first, second = self._views = [SlowLog(each, random, odds, spawn=spawn) for each in pair.streams]
        super().__init__((first, second), release=partial(pair.release, owner), suspect_s=_SUSPECT_S)
        self.odds = odds

    @property
    def odds(self) -> Odds:
        """The odds of faults in each stream."""
        return self._views[0].odds

    @odds.setter
    def odds(self, odds: Odds) -> None:
        for view in self._views:
            view.odds = msgspec.structs.replace(odds, read_damaged=0.0)


class StreamPair:
    """The two streams of a log. Each record is copied to `whole`, for the checkers, as soon as it can be read."""

    def __init__(self, whole: CommonLog) -> None:
        self.streams = _Stream(self._copy), _Stream(self._copy)
        self._whole, self._course = whole, Course()

    async def release(self, owner: int, through: Position) -> Position:
        """Release a process's hold on records, and return how far no process needs them."""
        await SharedMemoryLog(self._whole, owner).trim(through=through)
        return min(self._whole.not_needed.values())

    async def _copy(self) -> None:
        while await self._step(self._course.here) or await self._step(self._course.there):
            pass

    async def _step(self, side: int) -> bool:
        before, items = self._course, self.streams[side].items
        if (index := before.places[side]) == len(items):
            return False
        self._course = stream_failover.look(before, side, index + 1, item := items[index]) or before
        if (count := self._course.position - before.position) > 0:
            for record in (item.record, *item.more)[-count:]:
                await self._whole.append(record)
        return self._course != before


class _Stream(CommonLog):
    def __init__(self, on_append: Callable[[], Awaitable[None]]) -> None:
        super().__init__()
        self.items: list[Item] = []
        self._on_append = on_append

    async def append(self, payload: bytes) -> Position:
        position = await super().append(payload)
        self.items.append(stream_failover.decode(payload))
        await self._on_append()
        return position
