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


class CommandScaling(msgspec.Struct, frozen=True):
    """A kind of command's `cost` on one worker against one row's, and the capacity of N workers against one."""

    cost: float
    bounds: Mapping[int, float]

    def bound(self, processes: int) -> float:
        """Interpolate the bounds. Beyond the largest measured number, the last gain for each process continues."""
        points = [(1, 1.0), *sorted(self.bounds.items())]
        for (few, low), (many, high) in pairwise(points):
            if processes <= many:
                return low + (high - low) * (processes - few) / (many - few)
        (few, low), (many, high) = points[-2:]
        return high + max(0.0, high - low) * (processes - many) / (many - few)

    @property
    def overhead(self) -> float:
        """The extra cost of a command that leaves its process, against its cost on one worker."""
        processes, bound = max(self.bounds.items())
        return max(0.0, processes / bound - 1) / (1 - 1 / processes)


class ScaleOutCosts(msgspec.Struct, frozen=True):
    """The measured ratios. `spanning_cost` is that of a command across two partitions within one process."""

    kinds: Mapping[CommandKind, CommandScaling]
    spanning_cost: float

    def capacity(self, *, partitions: int, processes: int, spanning_share: float) -> float:
        """Return the capacity against one partition, if a share of the commands uses two random keys."""
        leaders, two_rows = max(1, min(partitions, processes)), self.kinds["two_rows"]
        colocated = (self.spanning_cost - 1) * (1 / leaders - 1 / partitions) / leaders
        local, spanning = 1 - spanning_share, spanning_share * two_rows.cost
        busiest = local / self.kinds["one_row"].bound(leaders) + spanning * (1 / two_rows.bound(leaders) + colocated)
        return (local + spanning) / busiest


@cache
def measured_costs() -> ScaleOutCosts:
    """Return the ratios that this release was measured with."""
    return msgspec.json.decode(COSTS_FILE.read_bytes(), type=ScaleOutCosts)
