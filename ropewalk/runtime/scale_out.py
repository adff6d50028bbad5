"""Estimates of how an app's capacity changes with its processes and partitions, from measured costs.

`make reference` writes `scale_out.json` from the benchmarks' results. It has only ratios, which depend little on a
machine's speed. They are for small commands on random keys, and are upper bounds: disks and waits are left out.

Checked by: tests/runtime/test_scale_out.py
"""

from collections.abc import Mapping
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal

import msgspec

COSTS_FILE: Final = Path(__file__).with_suffix(".json")

CommandKind = Literal["one_row", "two_rows", "job", "workflow"]


class CommandScaling(msgspec.Struct, frozen=True, omit_defaults=True):
    """A kind of command's `cost` on one worker against one row's, and the capacity of N workers against one.

    `node_bounds` has the capacity of N nodes against the same single worker, where that was measured.
    """

    cost: float
    bounds: Mapping[int, float]
    node_bounds: Mapping[int, float] = {}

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

    def capacity(self, *, partitions: int, processes: int, spanning_share: float, nodes: int = 1) -> float:
        """Return the capacity against one partition, if a share of the commands uses two random keys."""
        leaders, two_rows = max(1, min(partitions, processes)), self.kinds["two_rows"]
        colocated = (self.spanning_cost - 1) * (1 / leaders - 1 / partitions) / leaders
        local, spanning = 1 - spanning_share, spanning_share * two_rows.cost
        local_bound, spanning_bound = (
            kind.bound(leaders) * kind.node_efficiency(max(1, min(nodes, leaders)))
            for kind in (self.kinds["one_row"], two_rows)
        )
        busiest = local / local_bound + spanning * (1 / spanning_bound + colocated)
        return (local + spanning) / busiest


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
