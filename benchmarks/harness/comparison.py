"""A row on two source trees in turn, and the ratios of their medians.

A machine's speed drifts within minutes, so both sides alternate after every round. The waiting side is stopped
with SIGSTOP: its compactions and queues must not use the other side's time. Rows that can't be paused, such as
clusters, alternate as whole runs.
"""

import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import msgspec
from rich.markup import escape
from rich.table import Table

from benchmarks.harness.children import Failure, run_row, started_row
from benchmarks.measures import Result, Scale
from benchmarks.rows import Row

_WAKE_S = 0.1
"""A continued server first runs the timers that it has missed."""


class Ratio(msgspec.Struct, frozen=True):
    """The medians of one figure on both sides. `detail` is empty for a measure's own value."""

    measure: str
    detail: str
    unit: str
    before: float | None
    after: float | None
    ratio: float | None


def compare(
    row: Row, scale: Scale, before: Path, after: Path, *, runs: int, folder: Path, tell: Callable[[str], None]
) -> list[Ratio] | Failure:
    """Run a row `runs` times on each tree. The side that begins changes with each run."""
    results: dict[Path, list[Result]] = {before: [], after: []}
    for number in range(runs):
        trees = (after, before) if number % 2 else (before, after)
        if row.can_pause:
            outcomes = _round_by_round(row, scale, trees, folder, tell)
        else:
            outcomes = {tree: run_row(row, scale, folder=folder, tell=tell, tree=tree) for tree in trees}
        for tree, outcome in outcomes.items():
            if isinstance(outcome, Failure):
                return Failure(f"in {tree}, {outcome.reason}")
            results[tree].append(outcome)
    return ratios(results[before], results[after])


def _round_by_round(
    row: Row, scale: Scale, trees: Sequence[Path], folder: Path, tell: Callable[[str], None]
) -> dict[Path, Result | Failure]:
    outcomes: dict[Path, Result | Failure] = {}
    with ExitStack() as stack:
        sides = {tree: stack.enter_context(started_row(row, scale, folder=folder, tree=tree)) for tree in trees}
        while unfinished := [tree for tree in trees if tree not in outcomes]:
            for tree in unfinished:
                sides[tree].send_signal(signal.SIGCONT)
                time.sleep(_WAKE_S)
                message = sides[tree].step()
                sides[tree].send_signal(signal.SIGSTOP)
                match message:
                    case str():
                        tell(f"{tree.name}: {message}")
                    case Failure():
                        return {tree: message}
                    case Result():
                        outcomes[tree] = message
    return outcomes


def ratios(before: Sequence[Result], after: Sequence[Result]) -> list[Ratio]:
    """Pair the figures of both sides by name. A figure that one side lacks has no ratio."""
    old, new = _medians(before), _medians(after)
    return [
        Ratio(*key, old.get(key), new.get(key), new[key] / old[key] if key in new and old.get(key) else None)
        for key in new | old
    ]


def _medians(results: Sequence[Result]) -> dict[tuple[str, str, str], float]:
    values: dict[tuple[str, str, str], list[float]] = {}
    for result in results:
        for measure in result.measures:
            values.setdefault((measure.name, "", measure.unit), []).append(measure.value)
            for detail, value in measure.details.items():
                values.setdefault((measure.name, detail, ""), []).append(value)
    return {key: float(median(each)) for key, each in values.items()}


def ratio_table(title: str, figures: Sequence[Ratio], before: str, after: str) -> Table:
    """Return a table with a line for each figure."""
    table = Table(title)
    for column in (before, after, "ratio"):
        table.add_column(column, justify="right")
    for each in figures:
        name = f"  {each.detail}" if each.detail else f"{each.measure}, {each.unit}"
        numbers = (
            "" if value is None else format(value, ",.0f" if value >= 100 else "#.3g")
            for value in (each.before, each.after, each.ratio)
        )
        table.add_row(escape(name), *numbers, style="dim" if each.detail else None)
    return table
