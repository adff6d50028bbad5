"""Reads that need no leader, on a node without the partition's replica.

    the leader ── gone or silent ──► each replica, if it is fresh enough ── none is ──► the leader, for longer …

A follower learns how fresh it is only when it is read. So while Stale reads go to the leader, the followers get an
empty one now and then.

Promise:    a Stale or AtLeast read is answered while any responding replica satisfies its level.
Checked by: tests/runtime/calls/test_absent_replicas.py
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from ropewalk.core.chain import Position
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.tasks import open_tasks
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.remote_snapshots import read_remote_snapshot
from ropewalk.runtime.cluster.replica_calls import ReplicaCalls
from ropewalk.runtime.cluster.replica_requests import Freshness, ListKeys, QueryResults, RunQueries
from ropewalk.runtime.service.handles import ReadAnswer, ReadOutcome, separate_reads
from ropewalk.storage.ports.read_levels import ANY_STALENESS, AtLeast, Stale

T = TypeVar("T")

_FIRST_S: Final = 0.25
"""How long the leader has to answer in the first round. It grows with each round."""

_AVOID_LEADER_S: Final = 1.0
"""How long reads go straight to the replica that answered in the leader's place."""


class StaleReads:
    """The Stale and AtLeast reads of one partition. The methods are those of `PartitionHandle`."""

    def __init__(
        self, leader: RemotePartition, calls: ReplicaCalls, start: Callable[[Coroutine[object, object, object]], None]
    ) -> None:
        self._start, self._refreshed_s, self._is_refreshing = start, -math.inf, False
        self._leader, self._calls, self._log = leader, calls, leader.log_name
        self._now_s = asyncio.get_running_loop().time
        self._substitute, self._substitute_until_s = "", 0.0

    async def read(self, query: bytes, *, level: Stale | AtLeast, deadline_s: float) -> ReadAnswer:
        """Answer an encoded query from a state that satisfies `level`."""

        async def at(name: str) -> ReadAnswer:
            results = await self._query(name, [query], level)
            return ReadAnswer(results.answers[0], results.position)

        return await self._first(
            partial(self._leader.read, query, level=level, deadline_s=deadline_s), at, level, deadline_s
        )

    async def read_each(
        self, queries: Sequence[bytes], *, level: Stale | AtLeast, deadline_s: float
    ) -> list[ReadOutcome]:
        """Run independent queries together at the leader, or else separately, once a replica is found."""

        async def at(name: str) -> list[ReadOutcome]:
            await self._query(name, (), level)
            return separate_reads(self.read, queries, level)

        at_leader = partial(self._leader.read_each, queries, level=level, deadline_s=deadline_s)
        return await self._first(at_leader, at, level, deadline_s)

    async def keys(
        self, *, after: str | None, limit: int, level: Stale | AtLeast, deadline_s: float
    ) -> tuple[Sequence[str], Position]:
        """Return the first `limit` keys after `after`, and the position of the state that was read."""

        async def at(name: str) -> tuple[Sequence[str], Position]:
            request = ListKeys(after, limit, self._freshness(level))
            return await self._calls.ask(name, self._log, request, tuple[list[str], Position])

        at_leader = partial(self._leader.keys, after=after, limit=limit, level=level, deadline_s=deadline_s)
        return await self._first(at_leader, at, level, deadline_s)

    async def read_snapshot(self, look: Callable[[Callable[[bytes], bytes], int], T], *, level: Stale | AtLeast) -> T:
        """Call `look` on one consistent state. It is restarted whenever it makes a new query."""

        async def fetch(name: str, queries: Sequence[bytes]) -> tuple[Sequence[bytes], int]:
            results = await self._query(name, queries, level)
            return results.answers, results.last_event

        async def at(name: str) -> T:
            return await read_remote_snapshot(look, partial(fetch, name))

        return await self._first(lambda: self._leader.read_snapshot(look, level=level), at, level, DEADLINE_DEFAULT_S)

    async def _query(self, name: str, queries: Sequence[bytes], level: Stale | AtLeast) -> QueryResults:
        return await self._calls.ask(name, self._log, RunQueries(queries, self._freshness(level)), QueryResults)

    def _freshness(self, level: Stale | AtLeast) -> Freshness:
        if isinstance(level, Stale):
            return Freshness(max_age_s=level.max_age_s)
        return Freshness(position=level.token.at(self._log))

    async def _first(
        self,
        at_leader: Callable[[], Awaitable[T]],
        at: Callable[[str], Awaitable[T]],
        level: Stale | AtLeast,
        deadline_s: float,
    ) -> T:
        """Return the first answer of the leader or a replica. Raises NotAccepted after `deadline_s`."""
        ends_s, round_s = self._now_s() + deadline_s, _FIRST_S
        if isinstance(level, Stale) and level != ANY_STALENESS and not self._is_refreshing:
            interval_s = max(level.max_age_s / 2, _FIRST_S)
            if self._now_s() - self._refreshed_s >= interval_s:
                self._refreshed_s, self._is_refreshing = self._now_s(), True
                self._start(self._refresh_followers(Stale(interval_s / 2)))
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        attempts: dict[str | None, asyncio.Task[None]] = {}

        async def attempt(name: str | None) -> None:
            with suppress(OutcomeUnknown, Unreachable if name is None else NotAccepted):
                result = await (at_leader() if name is None else at(name))
                if not answer.done():
                    answer.set_result(result)
                    if name is not None and None in attempts:
                        self._substitute, self._substitute_until_s = name, self._now_s() + _AVOID_LEADER_S

        async def ask(name: str | None, wait_s: float) -> None:
            """Ask a replica, or with None the leader. An attempt stays pending, or a slow query would run again."""
            if not answer.done():
                if name not in attempts or attempts[name].done():
                    attempts[name] = tasks.create_task(attempt(name))
                either: list[asyncio.Future[Any]] = [answer, attempts[name]]
                await asyncio.wait(either, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)

        async with open_tasks() as tasks:
            if self._now_s() < self._substitute_until_s:
                await ask(self._substitute, round_s)
            while True:
                await ask(None, round_s)
                if not answer.done() and not await self._has_leader():
                    # The node that last led comes last: it has just had its turn.
                    names = self._calls.nodes_with(self._log)
                    for name in names[1:] + names[:1]:
                        await ask(name, max(_FIRST_S, min(2 * round_s, ends_s - self._now_s())))
                if answer.done():
                    break
                if (left_s := ends_s - self._now_s()) <= 0:
                    raise NotAccepted(f"No replica of {self._log} reached the read level within {deadline_s:.3g} s.")
                round_s = max(_FIRST_S, min(4 * round_s, left_s))
            for task in attempts.values():
                task.cancel()
        return answer.result()

    async def _refresh_followers(self, level: Stale) -> None:
        for name in self._calls.nodes_with(self._log)[1:]:
            with suppress(RopewalkError):
                await self._query(name, (), level)
        self._is_refreshing = False

    async def _has_leader(self) -> bool:
        """Return True if a leader responds. A query that is only slow must not run on every replica too."""
        try:
            await self._leader.ping()
        except NotAccepted, OutcomeUnknown:
            return False
        return True
