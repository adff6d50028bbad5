"""The requests that a node can make of another node's replica, each with the code that answers it.

Nodes of different releases run in one cluster, so the names and fields of these classes must not change.

Checked by: tests/runtime/calls/test_absent_replicas.py
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.dead_letters import DeadLetter
from ropewalk.core.limits import ASIDE_LISTED_MAX
from ropewalk.core.machine import Rewindable
from ropewalk.errors import NotAccepted
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.purge import mark
from ropewalk.storage.ports.read_levels import AtLeast, ReadLevel, Stale

_PAGE_BYTES: Final = 256 * 1_024
"""The size after which a page of dead letters ends, well below any transport's limit."""

_CATCH_UP_S: Final = 0.1
"""How long a replica that is too stale for a read may catch up, before the next one is asked."""


class _Request(msgspec.Struct, frozen=True, tag=True):
    """The base class of the requests."""


class Freshness(msgspec.Struct, frozen=True):
    """A read level that needs no leader: a maximum age, or else a position."""

    max_age_s: float | None = None
    position: int = 0

    def level(self, local: LocalPartition) -> ReadLevel:
        """Return the read level that this stands for."""
        return AtLeast(local.token(Position(self.position))) if self.max_age_s is None else Stale(self.max_age_s)


class QueryResults(msgspec.Struct, frozen=True):
    """The answers from one state, with its position and the number of its last event."""

    answers: Sequence[bytes]
    position: Position
    last_event: int


class RunQueries(_Request, frozen=True):
    """A request to answer several queries from the same state."""

    queries: Sequence[bytes]
    freshness: Freshness

    async def run(self, local: LocalPartition) -> QueryResults:
        """Return the answers. Raises NotAccepted if the replica is not fresh enough."""

        def look(answer: Callable[[bytes], bytes], last: int) -> QueryResults:
            return QueryResults([answer(each) for each in self.queries], local.partition.applied.position, last)

        try:
            async with asyncio.timeout(_CATCH_UP_S):
                return await local.read_snapshot(look, level=self.freshness.level(local))
        except TimeoutError:
            raise NotAccepted(f"Its replica of {local.log_name} is not fresh enough.") from None


class ListKeys(_Request, frozen=True):
    """A request for the first `limit` keys after `after`."""

    after: str | None
    limit: int
    freshness: Freshness

    async def run(self, local: LocalPartition) -> tuple[Sequence[str], Position]:
        """Return the keys, and the position of the state that was read."""
        level = self.freshness.level(local)
        return await local.keys(after=self.after, limit=self.limit, level=level, deadline_s=_CATCH_UP_S)


class PageDeadLetters(_Request, frozen=True):
    """A request for the dead letters after number `after`, from a state that includes `position`."""

    after: int
    position: int

    async def run(self, local: LocalPartition) -> tuple[list[DeadLetter], bool]:
        """Return a page in the order of numbers, and whether another follows."""
        if self.position:
            await local.read_snapshot(lambda *_: None, level=AtLeast(local.token(Position(self.position))))
        letters = local.partition.aside
        page = letters.listed(after=self.after, limit=ASIDE_LISTED_MAX, bytes_max=_PAGE_BYTES)
        return page, bool(page) and any(letters.numbers(after=page[-1].number))


class FixPurgeTime(_Request, frozen=True):
    """A request for the time before which a purge forgets: the partition's time, or `before_ns` if earlier."""

    before_ns: int | None

    async def run(self, local: LocalPartition) -> tuple[int, int]:
        """Return that time, and the number of the last event before it."""
        await mark(local)
        time_ns = local.partition.time_ns + 1
        if self.before_ns is not None:
            time_ns = min(time_ns, self.before_ns)
        return time_ns, local.partition.feed.last_before(time_ns)


class TimeLead(msgspec.Struct, frozen=True):
    """How far a replica's time is ahead of its node's clock, and whether its machine can be set back by that."""

    ahead_s: float
    can_rewind: bool
    leads: bool


class CheckTime(_Request, frozen=True):
    """A request for a replica's `TimeLead`. The machine is asked only if it is more than `ahead_min_s` ahead."""

    ahead_min_s: float

    async def run(self, local: LocalPartition) -> TimeLead:
        """Return the replica's lead. Raises Rejected if the service's code for rewinding fails."""
        ahead_s, machine = local.clock_behind_s, local.partition.machine
        can_rewind = (
            ahead_s > self.ahead_min_s and isinstance(machine, Rewindable) and machine.can_rewind(int(ahead_s * 1e9))
        )
        return TimeLead(ahead_s, can_rewind, local.leads)


class RewindTime(_Request, frozen=True):
    """A request to a partition's leader to set its time back to the clock."""

    async def run(self, local: LocalPartition) -> Position:
        """Write the record, and return its position."""
        return await local.rewind()


ReplicaRequest = RunQueries | ListKeys | PageDeadLetters | FixPurgeTime | CheckTime | RewindTime
