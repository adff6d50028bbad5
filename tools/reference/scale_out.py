"""The ratios that the advisor and the console use, and their table in the manual, from the benchmarks' results.

Checked by: tests/runtime/test_scale_out.py
"""

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from ropewalk.runtime.scale_out import CommandKind, CommandScaling, ScaleOutCosts, measured_costs
from tools.reference.markdown import table

_WORDS: Final[dict[CommandKind, str]] = {
    "one_row": "commands on one row",
    "query": "queries of one row",
    "two_rows": "commands on two random rows",
    "job": "commands that enqueue a job",
    "workflow": "commands that start a workflow",
}
_WORKERS: Final = (2, 4, 8)
_NODES: Final = (3, 6)
_QUERY: Final = "a query of one row by POST, against a command: processor time"
_SPANNING: Final = "app on four partitions, transfers across two: processor time, against local ones"


def costs_in(results: Path) -> ScaleOutCosts:
    """Return the ratios in saved results. Without the row `scale-out`, the present ones stay."""
    measures = {each["name"]: each for each in msgspec.json.decode(results.read_bytes())["measures"]}
    if not any(each["row"] == "scale-out" for each in measures.values()):
        return measured_costs()

    def measured(kind: CommandKind, deployment: str) -> dict[int, Any]:
        names = {n: f"upper bound of {n} {deployment} against one worker: {_WORDS[kind]}" for n in _WORKERS + _NODES}
        return {count: measures[name] for count, name in names.items() if name in measures}

    def bounds(kind: CommandKind, deployment: str) -> dict[int, float]:
        lines = measured(kind, deployment).items()
        return {count: round(each["details"].get("bound of the workers", each["value"]), 2) for count, each in lines}

    kinds, unit_us = {}, measured("one_row", "workers")[8]["details"]["one_worker_us"]
    for kind in _WORDS:
        if eight := measured(kind, "workers").get(8):
            cost = measures[_QUERY]["value"] if kind == "query" else eight["details"]["one_worker_us"] / unit_us
            routed = measured(kind, "workers with a router").get(8)
            kinds[kind] = CommandScaling(
                round(cost, 2),
                bounds(kind, "workers"),
                bounds(kind, "nodes"),
                bounds(kind, "workers with a router"),
                bounds(kind, "nodes with a router"),
                round(cost / routed["details"]["bound of the router"], 3) if routed else 0,
            )
    return ScaleOutCosts(kinds, round(measures[_SPANNING]["value"], 2))


def bounds_table(costs: ScaleOutCosts) -> str:
    """Return the table for the page on capacity."""
    rows = []
    for kind, each in costs.kinds.items():
        rows.append((_WORDS[kind], f"{each.cost:.1f}", *_cells(each.bounds, each.node_bounds), ""))
        if each.router_cost:
            limit = each.cost / each.router_cost
            rows.append(
                (
                    "the same with a router",
                    "",
                    *_cells(each.routed_bounds, each.routed_node_bounds, limit),
                    f"{limit:.1f}",
                )
            )
    sizes = *(f"{count} workers" for count in _WORKERS), *(f"{count} nodes" for count in _NODES)
    return table(("load", "relative cost on one worker", *sizes, "one router's limit"), rows)


def _cells(workers: Mapping[int, float], nodes: Mapping[int, float], limit: float = inf) -> list[str]:
    bounds = *map(workers.get, _WORKERS), *map(nodes.get, _NODES)
    return ["" if each is None else f"{min(each, limit):.1f}" for each in bounds]
