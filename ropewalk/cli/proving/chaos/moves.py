"""The moves of `prove --nodes 5`: before each fault, a node begins to give up its replicas, or to take them again.

Checked by: tests/cli/chaos/test_moves.py
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from ropewalk.cli.launch.local_cluster import LocalCluster, soon


class ReplicaChurn:
    """Empties and refills the nodes of a cluster in turn. `moved` counts the replicas that were seen to arrive."""

    def __init__(self, cluster: LocalCluster, random: Random) -> None:
        self.moved = 0
        self._cluster, self._random = cluster, random
        self._emptied = ""
        self._placed: Sequence[str] = ()
        """The nodes that had replicas when the cluster last settled."""
        self._held: dict[str, set[str]] = {}

    async def begin_move(self) -> None:
        """Refill the node that was emptied, or else empty one, and return at once. Call `settle` first."""
        await self._look()
        if self._emptied:
            await self._refill()
        else:
            self._emptied = self._random.choice(self._placed)
            await self._cluster.drain(self._emptied, empty=True)

    async def settle(self) -> None:
        """Refill the emptied node, and wait until nothing moves. Raises NotAccepted on a timeout."""

        async def is_settled() -> bool | None:
            view = await self._cluster.view()
            self._count(view["members"])
            held = {log: sorted(name for name in self._held if log in self._held[name]) for log in view["placement"]}
            # The node that answers may not have read the changed roster yet.
            self._placed = sorted({name for names in view["placement"].values() for name in names})
            is_current = refilled in self._placed if refilled else bool(self._placed)
            return (is_current and held == view["placement"]) or None

        refilled = self._emptied
        await self._look()
        await self._refill()
        await soon(is_settled)

    async def _refill(self) -> None:
        if self._emptied:
            await self._cluster.drain(self._emptied, empty=False)
            self._emptied = ""

    async def _look(self) -> None:
        self._count((await self._cluster.view())["members"])

    def _count(self, members: Sequence[Mapping[str, Any]]) -> None:
        for member in members:
            logs = {each["log"] for each in member["partitions"]}
            self.moved += len(logs - self._held.get(member["name"], logs))
            self._held[member["name"]] = logs
