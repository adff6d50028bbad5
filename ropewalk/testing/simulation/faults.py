"""Fault-injecting wrappers for storage and transport ports, driven by a seed.

    ANSWERED   no fault
    REFUSED    not done, and the caller gets an error (a full disk, no leader)
    LOST       not done, and the caller gets no response
    UNTOLD     done, and the caller gets no response
    REPEATED   done twice
    LATE       no response, and done later: after a retry, or after the caller has died
    OVERTAKEN  done, followed by a duplicate of an older one

Production code does not know of them. They work over any engine.

Checked by: tests/testing/simulation/test_faults.py
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from enum import Enum, auto
from random import Random
from typing import Any, Final

import msgspec

from ropewalk.core.chain import START, Position
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.transport import Transport
from ropewalk.storage.ports.high_water_mark import Mark, Marker
from ropewalk.storage.ports.log import Log, LogRecord, SharedLog
from ropewalk.storage.ports.snapshots import Snapshots

_CARRIED_KEPT: Final = 50
"""The number of past deliveries retained for replay as old duplicates."""


class Fate(Enum):
    """The simulated outcome of a log append, or of a delivery to another partition."""

    ANSWERED = auto()
    REFUSED = auto()
    LOST = auto()
    UNTOLD = auto()
    REPEATED = auto()
    LATE = auto()
    OVERTAKEN = auto()


class Odds(msgspec.Struct, frozen=True):
    """Fault probabilities and maximum delays, in seconds, for a simulation."""

    refused: float = 0.0
    lost: float = 0.0
    untold: float = 0.0
    repeated: float = 0.0
    late: float = 0.0
    overtaken: float = 0.0
    slow: float = 0.0
    read_damaged: float = 0.0
    snapshot_refused: float = 0.0
    snapshot_damaged: float = 0.0
    delay_max_s: float = 0.005
    slow_max_s: float = 1.0
    late_max_s: float = 0.5

    def fate(self, random: Random) -> Fate:
        """Draw a random outcome."""
        weights = {
            Fate.REFUSED: self.refused,
            Fate.LOST: self.lost,
            Fate.UNTOLD: self.untold,
            Fate.REPEATED: self.repeated,
            Fate.LATE: self.late,
            Fate.OVERTAKEN: self.overtaken,
        }
        weights[Fate.ANSWERED] = 1.0 - sum(weights.values())
        return random.choices(list(weights), list(weights.values()))[0]

    def delay_s(self, random: Random) -> float:
        """Draw a random delay, occasionally a long one for a stalled disk or network."""
        return random.random() * (self.slow_max_s if random.random() < self.slow else self.delay_max_s)


CALM = Odds(delay_max_s=0.001)
"""Fault-free odds, with small delays so that a cause always precedes its effect."""


def draw_odds(random: Random) -> Odds:
    """Draw the fault odds of one simulation, from none to frequent."""
    rough = random.choice((0.0, 0.02, 0.1))
    chances = [random.random() * rough for _ in range(5)]
    return Odds(
        refused=chances[0],
        lost=chances[1],
        untold=chances[2],
        repeated=chances[3],
        late=chances[4],
        slow=random.choice((0.0, 0.0, 0.02)),
        read_damaged=random.choice((0.0, 0.0, 0.05)),
        snapshot_refused=random.choice((0.0, 0.3)),
        snapshot_damaged=random.choice((0.0, 0.3)),
        delay_max_s=random.choice((0.0, 0.002, 0.01)),
    )


def draw_ways(random: Random, *, rough: Sequence[float], delays_max_s: Sequence[float]) -> Odds:
    """Draw one simulation's network odds, with a fault rate from `rough` and a delay from `delays_max_s`."""
    worst = random.choice(rough)
    chances = [random.random() * worst for _ in range(6)]
    return Odds(
        refused=chances[0],
        lost=chances[1],
        untold=chances[2],
        repeated=chances[3],
        late=chances[4],
        overtaken=chances[5],
        slow=random.choice((0.0, 0.02)),
        delay_max_s=random.choice(delays_max_s),
    )


Spawn = Callable[[Coroutine[Any, Any, None]], object]
"""A function that starts a task which outlives its caller, like a packet already in flight."""


class FaultyLog:
    """A log wrapper that simulates an unreliable network and a disk that may corrupt reads."""

    def __init__(self, log: Log, random: Random, odds: Odds, *, spawn: Spawn) -> None:
        self._log = log
        self._random = random
        self.odds = odds
        self._spawn = spawn
        self.has_damaged = False

    async def append(self, payload: bytes) -> Position:
        fate = self.odds.fate(self._random)
        try:
            await self._delay()
        except asyncio.CancelledError:
            # The writer dies while its packet is on the way: it may still arrive.
            if fate not in (Fate.REFUSED, Fate.LOST):
                self._spawn(self._append_late(payload))
            raise
        match fate:
            case Fate.REFUSED:
                raise NotAccepted("the disk is full", retry_after_s=0.01)
            case Fate.LOST:
                raise OutcomeUnknown("no answer")
            case Fate.LATE:
                self._spawn(self._append_late(payload))
                raise OutcomeUnknown("no answer")
            case Fate.UNTOLD:
                await self._log.append(payload)
                raise OutcomeUnknown("no answer")
            case Fate.REPEATED:
                await self._log.append(payload)
        position = await self._log.append(payload)
        await self._delay()
        return position

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        await self._delay()
        records = list(await self._log.read(after=after, limit=self._random.randint(1, limit)))
        if records and self._random.random() < self.odds.read_damaged:
            self.has_damaged = True
            place = self._random.randrange(len(records))
            records[place] = records[place]._replace(payload=_changed(records[place].payload, self._random))
        return records

    async def last(self) -> Position:
        await self._delay()
        last = await self._log.last()
        await self._delay()
        return last

    async def trim(self, *, through: Position) -> None:
        await self._delay()
        await self._log.trim(through=through)

    async def skip(self, *, through: Position) -> None:
        await self._log.skip(through=through)

    async def close(self) -> None:
        await self._log.close()

    async def _append_late(self, payload: bytes) -> None:
        await asyncio.sleep(self._random.random() * self.odds.late_max_s)
        await self._log.append(payload)

    async def _delay(self) -> None:
        await asyncio.sleep(self.odds.delay_s(self._random))


class FaultySharedLog(FaultyLog):
    """A faulty log that several processes share. It may not see the others' appends yet."""

    def __init__(self, log: SharedLog, random: Random, odds: Odds, *, spawn: Spawn) -> None:
        super().__init__(log, random, odds, spawn=spawn)
        self._shared = log
        self._told = START

    async def append(self, payload: bytes) -> Position:
        position = await super().append(payload)
        self._told = max(self._told, position)
        return position

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        records = await super().read(after=after, limit=limit)
        self._told = max(self._told, after, *(record.position for record in records))
        return records

    async def last(self) -> Position:
        return Position(self._random.randint(self._told, max(self._told, await super().last())))

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        await self._shared.wait(after=after, deadline_s=deadline_s)
        await self._delay()


class FaultySnapshots:
    """A snapshot store wrapper that simulates a full disk, and torn or corrupted writes.

    An interrupted write leaves nothing. Only the newest is damaged, and never two in a row, since retaining two
    snapshots covers no more than that.
    """

    def __init__(self, snapshots: Snapshots, random: Random, odds: Odds) -> None:
        self._snapshots = snapshots
        self._random = random
        self.odds = odds
        self._has_rotten = False

    async def write(self, position: Position, parts: Sequence[bytes | memoryview]) -> None:
        await self._delay()
        if self._random.random() < self.odds.snapshot_refused:
            raise NotAccepted("the disk is full", retry_after_s=0.01)
        whole = b"".join(parts)
        rots = not self._has_rotten and self._random.random() < self.odds.snapshot_damaged
        if rots and len(await self._snapshots.positions()) > 0:
            is_torn = self._random.random() < 0.5
            whole = whole[: self._random.randrange(len(whole))] if is_torn else _changed(whole, self._random)
            self._has_rotten = True
        else:
            self._has_rotten = False
        await self._snapshots.write(position, [whole])
        await self._delay()

    async def read(self, position: Position, *, bytes_max: int | None = None) -> bytes:
        await self._delay()
        return await self._snapshots.read(position, bytes_max=bytes_max)

    async def positions(self) -> Sequence[Position]:
        return await self._snapshots.positions()

    async def remove(self, position: Position) -> None:
        await self._snapshots.remove(position)

    async def _delay(self) -> None:
        await asyncio.sleep(self.odds.delay_s(self._random))


class FaultyMarker:
    """A high-water mark on a disk that loses power: any write may be lost, so reads may be stale."""

    def __init__(self, marker: Marker, random: Random) -> None:
        self._marker = marker
        self._random = random

    @property
    def where(self) -> str:
        return self._marker.where

    def write(self, position: Position, results: bytes) -> None:
        if self._random.random() < 0.5:
            self._marker.write(position, results)

    def read(self) -> Mark | None:
        return self._marker.read()


class FaultyTransport:
    """A transport between partitions that loses, duplicates and reorders deliveries.

    `cut` holds the (sender, receiver) pairs of log names between which nothing is delivered. `fates` counts the
    outcomes.
    """

    def __init__(self, transport: Transport, random: Random, odds: Odds, *, spawn: Spawn) -> None:
        self._transport = transport
        self._random = random
        self.odds = odds
        self._spawn = spawn
        self._carried: deque[Delivery] = deque(maxlen=_CARRIED_KEPT)
        self.cut: set[tuple[str, str]] = set()
        self.fates: Counter[Fate] = Counter()

    async def deliver(self, delivery: Delivery) -> int:
        fate = self.odds.fate(self._random)
        if (delivery.sender, delivery.receiver) in self.cut:
            fate = Fate.LOST
        self.fates[fate] += 1
        try:
            await self._delay()
        except asyncio.CancelledError:
            # The sender dies while its packet is on the way: it may still arrive.
            if fate not in (Fate.REFUSED, Fate.LOST):
                self._spawn(self._arrive_late(delivery))
            raise
        match fate:
            case Fate.REFUSED:
                raise NotAccepted("nobody leads there", retry_after_s=0.01)
            case Fate.LOST:
                raise OutcomeUnknown("no answer")
            case Fate.LATE:
                self._spawn(self._arrive_late(delivery))
                raise OutcomeUnknown("no answer")
            case Fate.REPEATED:
                self._spawn(self._arrive_late(delivery))
            case Fate.OVERTAKEN if self._carried:
                self._spawn(self._arrive_late(self._random.choice(self._carried)))
        through = await self._transport.deliver(delivery)
        self._carried.append(delivery)
        await self._delay()
        if fate is Fate.UNTOLD:
            raise OutcomeUnknown("no answer")
        return through

    async def _arrive_late(self, delivery: Delivery) -> None:
        await asyncio.sleep(self._random.random() * self.odds.late_max_s)
        # Nobody waits for an answer any more, whichever it is.
        with suppress(NotAccepted, OutcomeUnknown):
            await self._transport.deliver(delivery)

    async def _delay(self) -> None:
        await asyncio.sleep(self.odds.delay_s(self._random))


def _changed(stored: bytes, random: Random) -> bytes:
    """Return the bytes with one random bit flipped."""
    place = random.randrange(len(stored))
    return stored[:place] + bytes([stored[place] ^ 1 << random.randrange(8)]) + stored[place + 1 :]
