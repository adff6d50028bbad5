"""Log placement: a partition's leader chooses the servers that lead its log.

    the partition has            its log is led
    no home region               on other machines, so that one failure can't take down both leaders
    a home region                in the leader's region, so that a commit takes one round trip
    a home with fast failover    in two other regions: see `ropewalk.runtime.cluster.fast_failover`

The same holds for a leader whose region only stands in for the home.

Checked by: tests/runtime/cluster/test_cluster.py, tests/runtime/cluster/test_fast_failover.py
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from itertools import count
from typing import Final

from ropewalk.errors import RopewalkError
from ropewalk.runtime.cluster.balancer import BALANCE_S, MOVED_AT_ONCE, Balancer
from ropewalk.runtime.cluster.fast_failover import server_regions
from ropewalk.runtime.cluster.membership import Member, Membership, servers_in
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.ports.log import PlacedLog, RegionalLog, StandbyLog

_PLACE_S: Final = 0.5
"""How soon a log's leader is moved to another machine after this node takes over its partition.

Until then, losing this machine may cost seconds.
"""


class LogPlacer:
    """Moves the engine's log leaders of the partitions that this node leads. It is idle while the node is drained."""

    def __init__(
        self, partitions: Callable[[], Mapping[str, LocalPartition]], membership: Membership, balancer: Balancer
    ) -> None:
        self._partitions = partitions
        self._membership = membership
        self._balancer = balancer
        self._homes = balancer.homes
        self._distances = membership.distances
        self._terms: dict[str, int] = {}
        """The term in which each log was last placed."""

    async def run(self) -> None:
        """Place a log soon after gaining its leadership, and all periodically, since servers fail and return.

        The log of a partition with a home is also placed whenever a leading server is new or unknown.
        """
        placed: dict[str, tuple[int, list[str | None]]] = {}
        for looks in count(1):
            await asyncio.sleep(_PLACE_S)
            if self._balancer.is_drained:
                continue
            states = {
                log: (each.partition.term, self._watched_leaders(each))
                for log, each in self._partitions().items()
                if each.leads
            }
            is_periodic = looks % round(BALANCE_S / _PLACE_S) == 0
            due = {log for log, state in states.items() if is_periodic or state != placed.get(log) or "" in state[1]}
            placed = states
            if due:
                await self.place_logs(due)

    def _watched_leaders(self, partition: LocalPartition) -> list[str | None]:
        if self._homes.has_fast_failover(partition.log_name):
            # In a fixed order: a writer that has left a slow stream is not sent back at once.
            return sorted([self.leader_of(partition), self.standby_leader_of(partition)], key=str)
        return [self.leader_of(partition)] if self._homes.of(partition.log_name) else []

    def leader_of(self, partition: LocalPartition) -> str | None:
        """Return the server that leads a partition's log: "" if unknown in this term, None if the log has none."""
        return self._if_current(partition, getattr(partition.replica.storage.log, "leader", None))

    def standby_leader_of(self, partition: LocalPartition) -> str | None:
        """Return the server that leads the standby stream of a partition's log, as `leader_of` does."""
        return self._if_current(partition, getattr(partition.replica.storage.log, "standby_leader", None))

    def _if_current(self, partition: LocalPartition, server: str | None) -> str | None:
        return server and (server if self._terms.get(partition.log_name) == partition.partition.term else "")

    async def place_logs(self, only: Collection[str] | None = None) -> None:
        """Move the engine's log leaders of the partitions that this node leads to where they belong."""
        here, members = self._membership.describe(), self._membership.responsive
        nearby = servers_in(here.region, [here, *members])
        other_regions = {each.region for each in members if not each.drained} - {here.region, ""}
        distant = await self._distant_servers(here) if any(map(self._homes.has_fast_failover, here.leading)) else []
        room = asyncio.Semaphore(MOVED_AT_ONCE)

        async def place(name: str, log: PlacedLog, term: int) -> None:
            home = self._homes.of(name)
            if home in other_regions:
                # The partition is about to return home, and a transfer would delay that.
                return
            async with room:
                # One whose servers have no leader now has its turn next time.
                with suppress(RopewalkError):
                    if self._homes.has_fast_failover(name) and isinstance(log, StandbyLog):
                        await log.place_across(distant)
                    elif home and nearby and isinstance(log, RegionalLog):
                        await log.place_on(nearby)
                    else:
                        await log.place_apart()
                    self._terms[name] = term

        async with asyncio.TaskGroup() as tasks:
            for name, partition in self._partitions().items():
                log = partition.replica.storage.log
                if partition.leads and (only is None or name in only) and isinstance(log, PlacedLog):
                    tasks.create_task(place(name, log, partition.partition.term))

    async def _distant_servers(self, here: Member) -> list[set[str]]:
        """Return the servers of each other region, nearest first."""
        # A silent node's server may still run. But a stand-in gives no stream to a home that is starting again.
        homes = {*self._homes.of_all(here.leading).values()}
        silent = [each for each in self._membership.unresponsive.values() if each.region not in homes]
        members = [here, *silent, *self._membership.responsive]
        await self._distances.measure(
            {each.region: each.name for each in members if each.region not in (here.region, "")}
        )
        regions = server_regions(here.region, members)
        return [{name for name in regions if regions[name] == region} for region in self._distances.nearest_first]
