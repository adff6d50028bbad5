"""A connected app's knowledge of which URL, and which worker there, leads each partition.

The response to a batch says which partitions its process leads. As in Kafka's clients, the map is a cache: an error
removes an entry, and later responses correct it. A call that goes to the wrong process is only forwarded.

Only a busy client looks for workers, since that takes several connections for each (`http.clients.connection_pool`).

Callers' threads read the map and count calls without a lock. A race can only misroute a call, or delay a refresh.

Promise:    it chooses only among the user's URLs, so no server can direct a credential elsewhere.
Checked by: tests/app/node/client/test_leader_routing.py, tests/app/node/client/test_call_batches.py
"""

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

import httpx

from ropewalk.app.node.serving.call_batch_routes import CallOutcomes
from ropewalk.core.partitioning import Partitioning
from ropewalk.host.background_loop import thread_safe_clock
from ropewalk.http.clients.connection_pool import ConnectionPool
from ropewalk.http.clients.worker_identity import WorkerId

_BUSY_CALLS: Final = 200
_BUSY_S: Final = 30.0
"""A client is busy for this long after it has made so many calls in this time."""

_FRESH_S: Final = 1.0
"""With a choice of processes and no batch for so long, a lone call goes as a batch, to refresh the map."""

_TRUSTED_CALLS: Final = 10
"""Lone calls that may go to known leaders after a batch, however late. Or each call of a slow caller would be one."""

_RECHECK_S: Final = 60.0
"""The same for a busy client without a choice. The server may have been restarted with workers."""

_SHRINK_S: Final = 5.0
"""How long fewer partitions mean that a process lags behind a split. After that, they mean a restore."""


class Destination(NamedTuple):
    """The URL and the worker to prefer. With no connection to that, a batch that `discovers` opens a new one."""

    url: str = ""
    worker: WorkerId | None = None
    discovers: bool = False


ANYWHERE: Final = Destination()


class LeaderMap:
    """The `leaders` of the partitions, of which `count` are distinct. There are none while there is no choice."""

    def __init__(self, pools: Mapping[str, ConnectionPool]) -> None:
        self._pools, self._now_s = pools, thread_safe_clock()
        self.has_several_urls = len(pools) > 1
        self.asks_for_workers = False
        self.partitioning: Partitioning = 1
        self.leaders: list[Destination] = []
        self.count = 1
        self._calls, self._busy_until_s = 0, -inf
        self._counted_since_s = self._last_batch_s = self._confirmed_s = self._now_s()
        self._asked_s: dict[Destination, float] = {}
        self._trusted_calls = 0

    def count_calls(self, calls: int) -> None:
        """Note new calls, which may make the client busy."""
        self._calls += calls
        if self._calls >= _BUSY_CALLS:
            if (now_s := self._now_s()) - self._counted_since_s <= _BUSY_S:
                if not self.asks_for_workers:
                    self.asks_for_workers, self._last_batch_s = True, -inf
                self._busy_until_s = now_s + _BUSY_S
            self._calls, self._counted_since_s = 0, now_s

    @property
    def is_searching(self) -> bool:
        """True if a worker that is yet to be found may be an unknown leader."""
        return ANYWHERE in self.leaders and self._now_s() < self._busy_until_s and self._undiscovered() is not None

    def batch_destination(self, leader: Destination, calls: int) -> Destination | None:
        """Return where to send a batch for a leader, or None if its one call should take its own route."""
        now_s, chosen, is_batch = self._now_s(), leader, calls > 1
        if now_s < self._busy_until_s:
            if leader.worker is not None:
                pool, chosen = self._pools[leader.url], Destination(leader.url, leader.worker, discovers=True)
                is_batch = is_batch or (not pool.has_idle(leader.worker) and pool.may_discover())
            elif not leader.url and self.leaders and (candidate := self._candidate(now_s)):
                chosen, is_batch = candidate, True
                self._asked_s[candidate] = now_s
        if not is_batch and self._is_fresh(now_s):
            return None
        self._last_batch_s = now_s
        self._trusted_calls = _TRUSTED_CALLS
        return chosen

    def lone_destination(self, leader: Destination) -> Destination | None:
        """Return where a caller sends its own attempt, or None if the call should update the map as a batch."""
        now_s = self._now_s()
        self._trusted_calls -= 1
        if not (self._is_fresh(now_s) or (leader.url and self._trusted_calls >= 0)):
            return None
        if now_s < self._busy_until_s:
            if leader.worker is not None:
                return Destination(leader.url, leader.worker, discovers=True)
            if not leader.url and self.leaders and self._candidate(now_s):
                return None
        return leader

    def distrust(self) -> None:
        """Refresh the map as soon as that is due, since a caller's own attempt was slow or has failed."""
        self._trusted_calls = 0

    def learn(self, url: str, response: httpx.Response, outcomes: CallOutcomes, silent: Destination | None) -> None:
        """Note which partitions the process that has answered a batch leads. Its first attempt may be `silent`."""
        worker, now_s = self._pools[url].note_worker(response), self._now_s()
        source, leads = Destination(url, worker), outcomes.leads
        # A slow leader stays known, and a search that finds leaders goes on: forwarding would add to their load.
        if silent is not None and silent.worker != worker and (source in self.leaders or not any(leads)):
            self.forget(silent)
        if worker is None and not self.has_several_urls:
            self._replace([])
            return
        self._asked_s[source] = now_s
        leaders = [
            ANYWHERE if each.url == url and bool(each.worker) != bool(worker) else each for each in self.leaders
        ]
        if len(leads) >= len(leaders) or now_s > self._confirmed_s + _SHRINK_S:
            self.partitioning, self._confirmed_s = outcomes.partition_map or len(leads), now_s
            leaders = leaders[: len(leads)] + [ANYWHERE] * (len(leads) - len(leaders))
        for number, is_leader in enumerate(leads):
            if is_leader or leaders[number] == source:
                leaders[number] = source if is_leader else ANYWHERE
        self._replace(leaders)

    def forget(self, failed: Destination) -> None:
        """Remove a leader that has failed or was silent."""
        if failed.url:
            self._pools[failed.url].pause_discovery()
            leader = Destination(failed.url, failed.worker)
            self._replace([ANYWHERE if each == leader else each for each in self.leaders])

    def _is_fresh(self, now_s: float) -> bool:
        age_s = now_s - self._last_batch_s
        if self.has_several_urls:
            return age_s <= _FRESH_S
        return now_s >= self._busy_until_s or age_s <= (_FRESH_S if self.leaders else _RECHECK_S)

    def _replace(self, leaders: list[Destination]) -> None:
        if leaders != self.leaders:
            self.leaders, self.count = leaders, max(1, len({*leaders}))
            self._asked_s = {each: at_s for each, at_s in self._asked_s.items() if at_s > self._now_s() - _FRESH_S}

    def _candidate(self, now_s: float) -> Destination | None:
        """Return a process that may be an unknown leader: one that was not asked lately, or a worker yet to find."""
        if not any(each.workers for each in self._pools.values()):
            return None
        for url, pool in self._pools.items():
            idle = pool.idle_workers()
            for each in [Destination(url, worker) for worker in idle] if pool.workers else [Destination(url)]:
                if self._asked_s.get(each, -inf) < now_s - _FRESH_S:
                    return each
        return self._undiscovered()

    def _undiscovered(self) -> Destination | None:
        for url, pool in self._pools.items():
            if pool.may_discover():
                leading = {each.worker for each in self.leaders if each.url == url and each.worker}
                if len(leading | pool.idle_workers()) < pool.workers:
                    return Destination(url, discovers=True)
        return None
