"""Estimates of how an app's capacity changes with its processes and partitions, from measured costs.

`make reference` writes `scale_out.json` from the benchmarks' results. It has only ratios, which depend little on a
machine's speed. They are for small calls on random keys, and are upper bounds: disks and waits are left out.
Calls arrive at any process and are forwarded, unless the costs are the `routed` ones.

Checked by: tests/runtime/cluster/test_scale_out.py
"""

from collections.abc import Mapping
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal

import msgspec

COSTS_FILE: Final = Path(__file__).with_suffix(".json")

_LEADER_COST: Final = 0.25
_FOLLOWER_COST: Final = 1.15
_REPLICA_COST: Final = 0.1
"""The cost of a follower's command for the leader, that follower, and each other node, against one worker's.

The benchmark rows `one-partition`, `one-partition-six` and `one-partition-nine` check the resulting estimates.
"""

CommandKind = Literal["one_row", "two_rows", "job", "workflow", "query"]


class CommandScaling(msgspec.Struct, frozen=True, omit_defaults=True):
    """A kind of call's `cost` on one worker against a small command's, and the capacity of N workers against one.

    `node_bounds` has the capacity of N nodes against the same single worker, where that was measured. The
    `routed_…` bounds are those behind a router that is no limit, and `router_cost` is in the unit of `cost`.
    """

    cost: float
    bounds: Mapping[int, float]
    node_bounds: Mapping[int, float] = {}
    routed_bounds: Mapping[int, float] = {}
    routed_node_bounds: Mapping[int, float] = {}
    router_cost: float = 0

    def routed(self) -> CommandScaling:
        """Return the ratios behind a router. Where none was measured, a router is taken to gain nothing."""
        nodes = {**self.node_bounds, **self.routed_node_bounds}
        return msgspec.structs.replace(self, bounds={**self.bounds, **self.routed_bounds}, node_bounds=nodes)

    def bound(self, processes: int) -> float:
        """Interpolate the bounds. Beyond the largest measured number, the last gain for each process continues."""
        return _interpolate(self.bounds, processes)

    def node_efficiency(self, nodes: int) -> float:
        """Return the capacity of processes on so many nodes, against that of as many workers on one machine.

        It stays level beyond the largest measured cluster, since a partition gets no more replicas.
        """
        shares = {count: min(1.0, bound / self.bound(count)) for count, bound in self.node_bounds.items()}
        return _interpolate(shares, min(nodes, max(shares))) if shares else 1.0

    @property
    def overhead(self) -> float:
        """The extra cost of a command that leaves its process, against its cost on one worker."""
        processes, bound = max(self.bounds.items())
        return max(0.0, processes / bound - 1) / (1 - 1 / processes)


class ScaleOutCosts(msgspec.Struct, frozen=True):
    """The measured ratios. `spanning_cost` is that of a command across two partitions within one process."""

    kinds: Mapping[CommandKind, CommandScaling]
    spanning_cost: float

    @property
    def query(self) -> CommandScaling:
        """The ratios of a query of one row, or those of a small command if none was measured."""
        return self.kinds.get("query", self.kinds["one_row"])

    def routed(self) -> ScaleOutCosts:
        """Return the ratios for calls that arrive at their leaders."""
        return ScaleOutCosts({name: kind.routed() for name, kind in self.kinds.items()}, self.spanning_cost)

    def capacity(
        self,
        *,
        partitions: int,
        processes: int,
        spanning_share: float,
        nodes: int = 1,
        query_share: float = 0,
        routers: int = 0,
    ) -> float:
        """Return the capacity against one partition, if shares of the calls use two random keys, or only read.

        Each router has a core of its own, and may be the busiest process. Followers relieve a single partition.
        """
        if partitions == 1 and nodes > 1:
            return one_partition_capacity(nodes, query_share=query_share)
        costs, leaders = self.routed() if routers else self, max(1, min(partitions, processes))
        local, two_rows = 1 - spanning_share, costs.kinds["two_rows"]
        mix = (
            (local * (1 - query_share), costs.kinds["one_row"]),
            (local * query_share, costs.query),
            (spanning_share, two_rows),
        )
        busiest = spanning_share * two_rows.cost * (self.spanning_cost - 1) * (1 / leaders - 1 / partitions) / leaders
        for share, kind in mix:
            busiest += share * kind.cost / kind.bound(leaders) / kind.node_efficiency(max(1, min(nodes, leaders)))
        router = sum(share * kind.router_cost for share, kind in mix) / routers if routers else 0
        return sum(share * kind.cost for share, kind in mix) / max(busiest, router)


def one_partition_capacity(nodes: int, *, query_share: float = 0) -> float:
    """Return the capacity of an app's single partition against one worker, if each node gets as many calls.

    It is for small calls on unrelated rows. A query costs only the node that receives it.
    """
    own, others = 1 / nodes, 1 - 1 / nodes
    command = max(own + others * _LEADER_COST, own * _FOLLOWER_COST + others * _REPLICA_COST if others else 0)
    return 1 / ((1 - query_share) * command + query_share * own)


@cache
def measured_costs() -> ScaleOutCosts:
    """Return the ratios that this release was measured with."""
    return msgspec.json.decode(COSTS_FILE.read_bytes(), type=ScaleOutCosts)


def _interpolate(ratios: Mapping[int, float], count: int) -> float:
    points = [(1, 1.0), *sorted(ratios.items())]
    for (few, low), (many, high) in pairwise(points):
        if count <= many:
            return low + (high - low) * (count - few) / (many - few)
    (few, low), (many, high) = points[-2:]
    return high + max(0.0, high - low) * (count - many) / (many - few)
