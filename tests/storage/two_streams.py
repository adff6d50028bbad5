"""A simulation of stream failover: one log on two streams, with network faults, outages and restarts.

Up to three processes write, and readers begin anywhere at any time. Afterwards everything is read once more.

Checked by: tests/storage/test_failover_log.py
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from random import Random
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.local.shared_memory import CommonLog
from ropewalk.storage.ports.log import Trimmed
from ropewalk.testing.simulation.faults import FaultySharedLog, Odds, Spawn, draw_ways
from ropewalk.testing.simulation.harness import Activity, Harness
from ropewalk.testing.virtual_time import run_virtual

_RECORDS: Final = 25
_PATIENCE_S: Final = 1_000.0


class Silent(FaultySharedLog):
    """A stream that sometimes stops responding, though appends sent to it may still succeed."""

    def __init__(
        self, log: CommonLog, random: Random, odds: Odds, *, spawn: Spawn, simulation: FailoverSimulation
    ) -> None:
        super().__init__(log, random, odds, spawn=spawn)
        self._simulation = simulation

    async def append(self, payload: bytes) -> Position:
        """Append a record. During an outage, raise OutcomeUnknown instead."""
        if self._simulation.silent is self._log:
            self._simulation.counts["silent"] += 1
            if self._random.random() < 0.5:
                self._spawn(self._append_late(payload))
            await asyncio.sleep(2)
            raise OutcomeUnknown("silence")
        return await super().append(payload)


class FailoverSimulation(Harness):
    """One run of the stream failover simulation."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.plain = seed % 4
        """The number of records written before the log had a second stream."""
        self.odds = draw_ways(self.random, rough=(0.0, 0.02, 0.08), delays_max_s=(0.0, 0.01))
        self.streams = CommonLog(), CommonLog()
        self.silent: CommonLog | None = None
        self.acknowledged: dict[Position, bytes] = {}
        self.seen: dict[Position, bytes] = {}
        self.trimmed = START

    def process(self, odds: Odds | None = None) -> FailoverLog:
        """Open the log as a newly started process would."""
        logs = [
            Silent(stream, self.random, odds or self.odds, spawn=self.spawn, simulation=self)
            for stream in self.streams
        ]
        return FailoverLog((logs[0], logs[1]), suspect_s=self.random.choice((0.02, 0.5)))

    async def known(self, log: FailoverLog) -> Position:
        """Return the log's last position, retrying until both streams can be read."""
        while True:
            try:
                return await log.last()
            except NotAccepted:
                await asyncio.sleep(0.01)

    def observe(self, position: Position, payload: bytes) -> None:
        """Record a payload seen at a position, and check that it never changes."""
        assert self.seen.setdefault(position, payload) == payload, f"the record at position {position} changed"

    async def start(self) -> None:
        """Write the initial records to the first stream alone, as a log without stream failover would."""
        for number in range(self.plain):
            payload = b"plain %d" % number
            position = await self.streams[0].append(payload)
            self.acknowledged[position] = payload
            self.observe(position, payload)

    def background(self) -> Iterable[Activity]:
        """Return the background activities: random stream outages, and two readers."""
        return [self.fail(), self.read(), self.read()]

    def clients(self) -> Iterable[Activity]:
        """Return the coroutines of one to three concurrent writers."""
        return [self.write(name) for name in range(self.random.choice((1, 2, 3)))]

    async def settle(self) -> None:
        """End the outage, and wait for late appends."""
        self.silent = None
        await asyncio.sleep(5)

    async def check(self) -> None:
        """Read the whole log, and check that it has every acknowledged record."""
        log = self.process(Odds(delay_max_s=0.0))
        last = await log.last()
        after = log._courses._marks[0].position
        while after < last:
            for position, payload in await log.read(after=Position(after), limit=7):
                assert position == after + 1
                after = position
                self.observe(position, payload)
                self.acknowledged.pop(position, None)
        assert all(position <= self.trimmed for position in self.acknowledged), "an acknowledged record is lost"

    async def write(self, name: int) -> None:
        """Append records, retrying each until it is acknowledged, with occasional restarts."""
        log = self.process()
        for number in range(_RECORDS):
            payload = bytes([name, number])
            await asyncio.sleep(self.random.random() * self.random.choice((0.0, 0.1, 1.0)))
            while True:
                if self.random.random() < 0.05:
                    self.counts["restarts"] += 1
                    log = self.process()
                try:
                    async with asyncio.timeout(self.random.choice((0.01, 5.0, 5.0, 5.0))):
                        position = await log.append(payload)
                    break
                except (NotAccepted, OutcomeUnknown, TimeoutError) as error:
                    self.counts[type(error).__name__] += 1
                    await asyncio.sleep(0.01)
            assert position not in self.acknowledged, f"position {position} was given twice"
            self.acknowledged[position] = payload
            self.observe(position, payload)
            assert await self.known(log) >= position, "last forgot an append that had returned"
            if self.random.random() < 0.1:
                self.trimmed = max(self.trimmed, position)
                await log.trim(through=position)

    async def read(self) -> None:
        """Read the log from its beginning repeatedly, checking that records never change."""
        while True:
            log, after = self.process(), START
            for _ in range(self.random.randrange(40)):
                try:
                    records = await log.read(after=after, limit=self.random.randint(1, 9))
                except Trimmed as error:
                    self.counts["trimmed"] += 1
                    after = Position(error.begins - 1)
                    continue
                for position, payload in records:
                    assert position == after + 1, "positions are dense"
                    after = position
                    self.observe(position, payload)
                await asyncio.sleep(self.random.random() * 0.1)
            await asyncio.sleep(0.01)

    async def fail(self) -> None:
        """Make a random stream, or neither, unresponsive for some seconds, in a loop."""
        while True:
            self.silent = self.random.choice((None, *self.streams))
            await asyncio.sleep(self.random.random() * 6)


def run_two_streams(seed: int) -> Counter[str]:
    """Run the simulation for a seed, and return its event counts."""
    simulation = FailoverSimulation(seed)
    run_virtual(asyncio.wait_for(simulation.run_phases(), _PATIENCE_S), shuffle=Random(seed))
    simulation.counts["positions"] = len(simulation.seen)
    return simulation.counts
