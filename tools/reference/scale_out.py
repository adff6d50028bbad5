"""The ratios that the advisor and the console use, and their tables in the manual, from the benchmarks' results.

Checked by: tests/runtime/cluster/test_scale_out.py
"""

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec

from ropewalk.runtime.cluster.scale_out import CommandKind, CommandScaling, ScaleOutCosts
from tools.reference.markdown import table
from tools.reference.measured import rounded

_WORDS: Final[dict[CommandKind, str]] = {
    "one_row": "commands on one row",
    "query": "queries of one row",
    "two_rows": "commands on two random rows",
    "job": "commands that enqueue a job",
    "workflow": "commands that start a workflow",
}
_WORKERS: Final = (2, 4, 8)
_ONE_PARTITION: Final = "upper bound of {} nodes with one partition against one worker: {}"
_NODES: Final = (3, 6)
_PLANNED_USE: Final = 0.6
_QUERY: Final = "a query of one row by POST, against a command: processor time"
_SPANNING: Final = "app on four partitions, transfers across two: processor time, against local ones"


def costs_in(results: Path) -> ScaleOutCosts:
    """Return the ratios in saved results."""
    measures = _measures_in(results)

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


def capacity_tables(results: Path) -> list[str]:
    """Return the tables of the page on scaling: the costs, the bounds, and the cores for a million writes."""
    measures = _measures_in(results)
    leader, follower, nats = (
        measures[f"app on three nodes: a command's processor time, {part}"]["value"]
        for part in ("on the leader", "on each follower", "in all NATS servers")
    )
    balanced, keyed = (
        measures[name]["details"]["processor_us"]
        for name in ("app on three nodes, 64 callers", "keyed machine in plain Python, batches of 1,000")
    )
    costs = [
        ("an app's command on its leader, with HTTP", f"{rounded(leader)} µs", "`app-costs`"),
        ("storing its rows, on each of two followers", f"{rounded(follower)} µs", "`app-costs`"),
        ("its share of a record, in three NATS servers", f"{rounded(nats)} µs", "`app-costs`"),
        (
            "all of this behind a load balancer, with forwarding and smaller records",
            f"{rounded(balanced)} µs",
            "`app-cluster`",
        ),
        (
            "a command across two partitions of one process",
            f"{measures[_SPANNING]['value']:.1f} times a local one",
            "`app-partitions`",
        ),
        ("a custom state machine's command in a batch of 1,000, on one node", f"{rounded(keyed)} µs", "`keyed`"),
    ]
    writes = {
        "an app's commands, behind a load balancer": [balanced],
        "an app's commands, sent to their leaders, as `app.connect` does": [leader, follower, follower, nats],
        "batches for a custom state machine, without HTTP and NATS": [keyed] * 3,
    }
    cores = [(name, " + ".join(map(rounded, us)), rounded(sum(us) / _PLANNED_USE)) for name, us in writes.items()]
    return [
        table(("work", "processor time", "row"), costs),
        _bounds_table(costs_in(results), measures),
        table(("writes", "µs for each", f"cores at {_PLANNED_USE:.0%}"), cores),
    ]


def _measures_in(results: Path) -> dict[str, Any]:
    return {each["name"]: each for each in msgspec.json.decode(results.read_bytes())["measures"]}


def _bounds_table(costs: ScaleOutCosts, measures: Mapping[str, Any]) -> str:
    rows = []
    for kind, each in costs.kinds.items():
        rows.append((_WORDS[kind], _ratio(each.cost), *_cells(each.bounds, each.node_bounds), ""))
        if each.router_cost:
            limit = each.cost / each.router_cost
            rows.append(
                (
                    "the same with a router",
                    "",
                    *_cells(each.routed_bounds, each.routed_node_bounds, limit),
                    _ratio(limit),
                )
            )
        if two := measures.get(f"upper bound of 8 workers with two routers against one worker: {_WORDS[kind]}"):
            rows.append(("the same with two routers", "", *_cells({8: two["value"]}, {}), ""))
        single = {
            count: measure["value"]
            for count in _NODES
            if (measure := measures.get(_ONE_PARTITION.format(count, _WORDS[kind])))
        }
        if single:
            rows.append(("the same on one partition, without a router", "", *_cells({}, single), ""))
    sizes = *(f"{count} workers" for count in _WORKERS), *(f"{count} nodes" for count in _NODES)
    return table(("load", "relative cost on one worker", *sizes, "one router's limit"), rows)


def _cells(workers: Mapping[int, float], nodes: Mapping[int, float], limit: float = inf) -> list[str]:
    bounds = *map(workers.get, _WORKERS), *map(nodes.get, _NODES)
    return ["" if each is None else _ratio(min(each, limit)) for each in bounds]


def _ratio(value: float) -> str:
    return f"{value:.1f}" if value < 10 else rounded(value)
