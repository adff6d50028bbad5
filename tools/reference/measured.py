"""The page of measured figures, and the README's table, from the saved results of the benchmarks.

Checked by: tests/manual/test_docs.py
"""

import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from benchmarks.harness.methods import SUBJECTS, Subject
from tools.reference.markdown import number, table
from tools.reference.public_api import PACKAGE

RESULTS: Final = PACKAGE.parent / "benchmarks" / "results.json"

_PICTURE: Final = "\n![Throughput and latency by batch size](../images/throughput.png)\n"
_BOUND: Final = re.compile(
    r"upper bound of (?P<count>\d+) (?P<kind>workers|nodes)(?P<setup>.*) against one worker: (?P<load>.+)"
)


class Figure(NamedTuple):
    """A number in the saved results: a measure's value, or one of its details."""

    measure: str
    detail: str = ""


class Headline(NamedTuple):
    """A row of the README's table."""

    workload: str
    unit: str
    peer: str
    ours: Figure
    theirs: Figure


def _rates(workload: str, unit: str, peer: str, measure: str) -> Headline:
    """Return the row for a measure that has both sides' rates among its details."""
    return Headline(workload, unit, peer, Figure(measure, unit), Figure(measure, f"peer's {unit}"))


_FASTAPI: Final = "FastAPI, asyncpg and PostgreSQL 15"
_REPORTS: Final = "1,000,000 orders, five reports by app.sql, against PostgreSQL"
_LOOP: Final = "1,000,000 orders, a sum by a loop in Python, against PostgreSQL"
_BROWSERS: Final = f"signed-in browsers: {{}}, against {_FASTAPI}, by rate"

READS: Final = _rates(
    "Reads by signed-in browsers, on 64 connections", "calls/s", _FASTAPI, _BROWSERS.format("a read")
)
COMMANDS: Final = _rates(
    "Small transactions by the same browsers", "calls/s", _FASTAPI, _BROWSERS.format("a command")
)
WORKFLOWS: Final = _rates(
    "Workflows of three steps, many at once", "runs/s", "DBOS", "workflows: three steps, against DBOS at its best"
)

HEADLINES: Final = (
    READS,
    COMMANDS,
    _rates(
        "Small transactions inside FastAPI, without a login",
        "commands/s",
        _FASTAPI,
        f"app: inside FastAPI, against {_FASTAPI}",
    ),
    _rates(
        "The same behind a login in `Depends`",
        "commands/s",
        _FASTAPI,
        f"app: inside FastAPI, behind Depends, against {_FASTAPI}",
    ),
    WORKFLOWS,
    Headline(
        "Five SQL reports on a million orders, under load",
        "ms",
        "PostgreSQL 15",
        Figure(_REPORTS, "ours_ms"),
        Figure(_REPORTS, "theirs_ms"),
    ),
    Headline(
        "The payments ledger with the extra `fast`, in batches",
        "transfers/s",
        "PostgreSQL 15",
        Figure("ledger: batches of 8,190, plain transfers, 10,000 accounts"),
        Figure("PostgreSQL 15: batches of 8,190 as one set"),
    ),
    Headline(
        "One command at a time from another process, such as Django",
        "ms",
        "psycopg and PostgreSQL 15",
        Figure("a lone command through app.connect"),
        Figure("a lone command with psycopg"),
    ),
    Headline(
        "A sum of a million orders in a Python loop instead of SQL",
        "ms",
        "PostgreSQL 15",
        Figure(_LOOP, "ours_ms"),
        Figure(_LOOP, "theirs_ms"),
    ),
)
"""The README's figures: common workloads, and then losses."""


class _Measure(msgspec.Struct):
    """One figure of the benchmarks' results, with the fields that the docs show."""

    name: str
    unit: str
    value: float
    ratios: dict[str, float]
    row: str
    details: dict[str, float] = {}
    commit: str = ""


class _Machine(msgspec.Struct):
    """The machine that the benchmarks ran on."""

    processor: str
    cores: int
    memory_gib: float
    filesystem: str
    python: str


class _Results(msgspec.Struct):
    """The content of `benchmarks/results.json`, as far as it is shown."""

    environment: _Machine
    measures: list[_Measure]


def figures_in(results: Path) -> dict[Figure, float]:
    """Return the value and the details of each saved measure."""
    figures: dict[Figure, float] = {}
    for measure in _read(results).measures:
        figures[Figure(measure.name)] = measure.value
        figures |= {Figure(measure.name, detail): value for detail, value in measure.details.items()}
    return figures


def headlines(results: Path) -> str:
    """Return the README's table, with the headlines whose measures are saved."""
    figures = figures_in(results)
    saved = [each for each in HEADLINES if Figure(each.ours.measure) in figures]
    rows = [_headline(each, figures[each.ours], figures[each.theirs]) for each in saved]
    return table(("workload", "Ropewalk", "peer", "peer's figure", "Ropewalk is"), rows)


def _headline(headline: Headline, ours: float, theirs: float) -> Sequence[str]:
    is_rate = headline.unit.endswith("/s")
    speedup = ours / theirs if is_rate else theirs / ours
    if speedup >= 1.1:
        verdict = f"{rounded(speedup)} times as fast"
    elif 1 / speedup >= 1.1:
        verdict = f"**{rounded(1 / speedup)} times slower**"
    else:
        verdict = "about as fast"
    our_cell, their_cell = (f"{rounded(each)} {headline.unit}" for each in (ours, theirs))
    return headline.workload, our_cell, headline.peer, their_cell, verdict


def rounded(value: float) -> str:
    """Format a figure with two significant digits, since two runs differ by about a tenth."""
    return number(float(f"{value:.2g}"))


def measured_page() -> str:
    """Return the page with all saved figures, by subject."""
    results = _read(RESULTS)
    on, [commit] = results.environment, {each.commit for each in results.measures}
    begin = (
        f"# Benchmarks\n\nThese figures are from one run of `make bench`, at commit {commit}. A figure is the median "
        "of several rounds, unless its method says otherwise. Every write was synced to disk before it was answered, "
        "by the peers too.\n\n"
        f"Machine: {on.processor}, {on.cores} cores, {on.memory_gib:.0f} GiB, {on.filesystem}, Python {on.python}. "
        "The load generator shares these cores. The machine is virtual, and its speed has varied more than twofold "
        "between days, so rely on ratios more than on rates. Two runs differ by about a tenth.\n\n"
        '`make bench BENCH="--only ROW"` prints the method and the figures of one row. `BENCH=--help` lists all '
        "rows, also those that this page lacks: large transactions (`tpcc`), failover, regions, memory and aging.\n"
    )
    sections = [_section(each, results.measures) for each in SUBJECTS]
    return "\n".join([begin, *filter(None, sections)])


def _section(subject: Subject, measures: Sequence[_Measure]) -> str:
    rows = [row for row in subject.rows.split() if any(each.row == row for each in measures)]
    if not rows:
        return ""
    shown = [each for row in rows for each in measures if each.row == row]
    lines = [(each.name, _value(each)) for each in shown if not _BOUND.fullmatch(each.name)]
    figures = _bounds_table(shown) + table(("what", "measured"), lines)
    picture = _PICTURE if "ledger-sizes" in rows else ""
    names = ", ".join(f"`{row}`" for row in rows)
    return f"## {subject.title}\n\n{subject.method}\n\n{figures}{picture}\nRows: {names}.\n"


def _read(results: Path) -> _Results:
    return msgspec.json.decode(results.read_bytes(), type=_Results)


def _bounds_table(measures: Sequence[_Measure]) -> str:
    """Return the upper bounds among some measures as a table of loads by sizes, or nothing if there are none."""
    bounds: defaultdict[tuple[str, str], dict[tuple[str, int], float]] = defaultdict(dict)
    for measure in measures:
        if found := _BOUND.fullmatch(measure.name):
            bounds[found["load"], found["setup"]][found["kind"], int(found["count"])] = measure.value
    if not bounds:
        return ""
    sizes = sorted({size for each in bounds.values() for size in each}, key=lambda size: (size[0] == "nodes", size))
    rows = [
        (f"{load};{setup}" if setup else load, *(rounded(each[size]) if size in each else "" for size in sizes))
        for (load, setup), each in sorted(bounds.items())
    ]
    return table(("upper bound against one worker", *(f"{count} {kind}" for kind, count in sizes)), rows) + "\n"


def _value(measure: _Measure) -> str:
    """Return a measure's figure, and its ratios to its peers. The disk is no peer."""
    peers = {name: ratio for name, ratio in measure.ratios.items() if not name.startswith("disk:")}
    ratios = (f"{rounded(ratio)} times {name}" for name, ratio in peers.items())
    return "; ".join([f"{rounded(measure.value)} {measure.unit}", *ratios])
