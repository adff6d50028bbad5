"""The advice on one screen: the design, its command line, and the input that decided it.

Checked by: tests/advice/cli/test_summary.py
"""

import re
import textwrap
from collections.abc import Iterator
from typing import Final

from ropewalk.advice.advisor import LEVELS, READY_MADE, Advice, assumptions, flip_text, latency_text
from ropewalk.advice.rules import PARTITIONS, PLACEMENT, REPLICAS
from ropewalk.advice.workload import Workload

LINES_MAX: Final = 24
COLUMNS_MAX: Final = 100

_REMEDIES_MAX: Final = 3
"""More conflicts fit the screen only without their remedies, which the details have."""

_FOOTER: Final = "--details adds all reasons, sources, failure modes and speeds. --set KEY=VALUE tries another value."
_MAIN_RULES: Final = {
    *(rule.name for rule in (*PLACEMENT, *PARTITIONS)),
    REPLICAS.name,
    "S1",
    "F1",
    "F2",
    "F3",
    "F4",
    "F5",
    "F6",
    "P6",
}


def summary(workload: Workload, advice: Advice) -> list[str]:
    """Return at most 24 lines of at most 100 columns. The least important paragraphs are left out if needed."""
    paragraphs = list(_paragraphs(workload, advice))
    while sum(len(lines) for _, lines in paragraphs) >= LINES_MAX:
        paragraphs.remove(max(reversed(paragraphs), key=lambda paragraph: paragraph[0]))
    return [*(line for _, lines in paragraphs for line in lines), _FOOTER]


def _paragraphs(workload: Workload, advice: Advice) -> Iterator[tuple[int, list[str]]]:
    """Yield each paragraph's lines with its rank, where 0 is the most important."""
    yield 0, [f"{_clipped(advice.name, 30)} (profile {_clipped(advice.profile, 28)})"]
    has_room = len(advice.contradictions) <= _REMEDIES_MAX
    for each in advice.contradictions:
        yield 1, _labelled("Conflict", f"{each.text} {each.ways_out}" if has_room else each.text)
    yield 9, [""]
    yield (
        0,
        [
            line
            for each in advice.decision.replace(". ", ".\n").splitlines()
            for line in textwrap.wrap(each, COLUMNS_MAX)
        ],
    )
    yield 0, _command_lines(advice.design.command)
    yield 2, textwrap.wrap(advice.design.setup, COLUMNS_MAX)
    if advice.design.system_command:
        yield 1, [READY_MADE, *_command_lines(advice.design.system_command)]
    yield 9, [""]
    if advice.simpler:
        yield 0, _labelled("Decided by", flip_text(workload, advice.simpler))
    if advice.larger:
        yield (
            3 if advice.simpler else 0,
            _labelled("Next step" if advice.simpler else "Decided by", flip_text(workload, advice.larger)),
        )
    for number, reason in enumerate(each for each in advice.reasons if each.rule in _MAIN_RULES):
        yield 4 if reason.rule == REPLICAS.name else 6, _labelled("" if number else "Why", reason.text)
    yield 4, _labelled("Capacity", advice.design.capacity)
    if advice.design.routing:
        yield 3, _labelled("Router", advice.design.routing)
    yield 2 if workload.latency_ms else 5, _labelled("Latency", latency_text(workload, advice.design))
    yield (
        2 if workload.write_regions > 1 or workload.survive_region_loss else 6,
        _labelled("Region", advice.design.region_loss),
    )
    yield 3, _labelled("Disk", advice.design.disk)
    for text in advice.not_yet[: -1 if advice.hosting == "managed" else None]:
        yield 3, _labelled("Limit", text)
    if advice.hosting == "managed":
        yield (
            6,
            _labelled("Hosting", "Managed. For an app on a managed PostgreSQL, see docs/operations/deployment.md."),
        )
    for other in advice.others:
        if other.rule in ("E1", "E4"):
            yield 2 if other.rule == "E1" else 7, _labelled("Or", other.text)
    levels = {level: [each.name for each in advice.operations if each.consistency == level] for level in LEVELS}
    groups = (f"{level}: {_clipped(', '.join(names), 40)}" for level, names in levels.items() if names)
    yield 5, _labelled("Consistency", "; ".join(groups))
    # The others change at most the advice on hosting, whose reasons are in the details.
    shown = ("write_pause_s", "loss_s", "writes_per_s", "reads_per_s", "data_gb", "write_regions")
    if assumed := [f"{key} = {value}" for key, value in assumptions(workload) if key in shown]:
        yield 5, _labelled("Assumed", ", ".join(assumed))
    yield 9, [""]


def _command_lines(command: str) -> list[str]:
    first, *options = re.split(" (?=--)", command)
    lines = [f"  {first}"]
    for option in options:
        if len(f"{lines[-1]} {option} \\") > COLUMNS_MAX:
            lines[-1] += " \\"
            lines.append("   ")
        lines[-1] += f" {option}"
    return lines


def _labelled(label: str, text: str) -> list[str]:
    return textwrap.wrap(_printable(text), COLUMNS_MAX, initial_indent=f"{label:13}", subsequent_indent=" " * 13)


def _clipped(text: str, length: int) -> str:
    return _printable(text if len(text) <= length else f"{text[: length - 1]}…")


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() else " " for each in text)
