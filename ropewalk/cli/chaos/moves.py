"""The moves of `prove --nodes 5`: before each fault, a node begins to give up its replicas, or to take them again.

Checked by: tests/cli/chaos/test_nodes.py
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from ropewalk.cli.local_cluster import LocalCluster, soon


class ReplicaChurn:
    """Empties and refills the nodes of a cluster in turn. `moved` counts the replicas that were seen to arrive."""

    def __init__(self, cluster: LocalCluster, random: Random) -> None:
        self.moved = 0
        self._cluster, self._random = cluster, random
        self._emptied = ""
        self._held: dict[str, set[str]] = {}

    async def begin_move(self) -> None:
        """Refill the node that was emptied, or else empty one. Return while the replicas move."""
        members = await self._members()
        if self._emptied:
            await self._refill()
        else:
            most = max(len(member["partitions"]) for member in members)
            self._emptied = self._random.choice([each["name"] for each in members if len(each["partitions"]) == most])
            await self._cluster.drain(self._emptied, empty=True)

    async def settle(self) -> None:
        """Refill the emptied node, and wait until nothing moves. Raises NotAccepted on a timeout."""

        async def is_settled() -> bool | None:
            view = await self._cluster.view()
            self._count(view["members"])
            held = {log: sorted(name for name in self._held if log in self._held[name]) for log in view["placement"]}
            return held == view["placement"] or None

        await self._members()
        await self._refill()
        await soon(is_settled)

    async def _refill(self) -> None:
        if self._emptied:
            await self._cluster.drain(self._emptied, empty=False)
            self._emptied = ""

    async def _members(self) -> Sequence[Mapping[str, Any]]:
        members: Sequence[Mapping[str, Any]] = (await self._cluster.view())["members"]
        self._count(members)
        return members

    def _count(self, members: Sequence[Mapping[str, Any]]) -> None:
        for member in members:
            logs = {each["log"] for each in member["partitions"]}
            self.moved += len(logs - self._held.get(member["name"], logs))
            self._held[member["name"]] = logs
