"""The ratios that the advisor and the console use, and their table in the manual, from the benchmarks' results.

Checked by: tests/runtime/test_scale_out.py
"""

from pathlib import Path
from typing import Final

import msgspec

from ropewalk.runtime.scale_out import CommandKind, CommandScaling, ScaleOutCosts, measured_costs
from tools.reference.markdown import table

_WORDS: Final[dict[CommandKind, str]] = {
    "one_row": "commands on one row",
    "two_rows": "commands on two random rows",
    "job": "commands that enqueue a job",
    "workflow": "commands that start a workflow",
}
_SPANNING: Final = "app on four partitions, transfers across two: processor time, against local ones"


def costs_in(results: Path) -> ScaleOutCosts:
    """Return the ratios in saved results. Without the row `scale-out`, the present ones stay."""
    measures = {each["name"]: each for each in msgspec.json.decode(results.read_bytes())["measures"]}
    if not any(each["row"] == "scale-out" for each in measures.values()):
        return measured_costs()
    kinds, used_us = {}, {}
    for kind, words in _WORDS.items():
        names = {count: f"upper bound of {count} workers against one worker: {words}" for count in (2, 4, 8)}
        bounds = {count: round(measures[name]["value"], 2) for count, name in names.items() if name in measures}
        used_us[kind] = measures[names[8]]["details"]["one_worker_us"]
        names = {count: f"upper bound of {count} nodes against one worker: {words}" for count in (3, 6)}
        nodes = {count: round(measures[name]["value"], 2) for count, name in names.items() if name in measures}
        kinds[kind] = CommandScaling(round(used_us[kind] / used_us["one_row"], 2), bounds, nodes)
    return ScaleOutCosts(kinds, round(measures[_SPANNING]["value"], 2))


def bounds_table(costs: ScaleOutCosts) -> str:
    """Return the table for the page on capacity."""
    counts = sorted(costs.kinds["one_row"].bounds)
    rows = [
        (_WORDS[kind], f"{each.cost:.1f}", *(f"{each.bounds[count]:.1f}" for count in counts))
        for kind, each in costs.kinds.items()
    ]
    return table(("load", "relative cost on one worker", *(f"bound of {count} workers" for count in counts)), rows)
