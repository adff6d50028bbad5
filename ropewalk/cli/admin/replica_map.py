"""The map of replicas in `ropewalk status`: a row for each node, and a character for each partition.

    node    bank/0-11      audit/0
    node-0  L.o.oo+..L o.  o
    node-1  oL.o-.L..o .L  L

Checked by: tests/cli/test_status_regions.py
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final

LEADS: Final = "L"
FOLLOWS: Final = "o"
ADDING: Final = "+"
DROPPING: Final = "-"
FAILED: Final = "!"

Marks = Mapping[str, Mapping[str, str]]
"""The state of each replica, by log name and node."""

_LEGEND: Final = f"{LEADS} leads  {FOLLOWS} follows  {ADDING} being added  {DROPPING} being dropped  {FAILED} down"
_GAP: Final = "  "
_GROUP: Final = 10


def in_order(log: str) -> tuple[str, int]:
    """Return the sort key of a log name: its service and its partition's number."""
    service, _, number = log.rpartition("/")
    return service, int(number)


def replica_map(marks: Marks, nodes: Sequence[str], *, width: int) -> Iterator[str]:
    """Yield the lines of the map. Services are side by side as far as `width` allows."""
    names = _padded(["node", *nodes])
    per_line = max(1, (width - len(names[0]) - len(_GAP) + 1) // (_GROUP + 1)) * _GROUP
    lines = names
    for _, grouped in groupby(sorted(marks, key=in_order), key=lambda log: in_order(log)[0]):
        logs = [*grouped]
        for first in range(0, len(logs), per_line):
            block = _block(logs[first : first + per_line], marks, nodes)
            if lines is not names and len(lines[0]) + len(_GAP) + len(block[0]) > width:
                yield from map(str.rstrip, lines)
                lines = names
            lines = [line + _GAP + more for line, more in zip(lines, block, strict=True)]
    yield from map(str.rstrip, lines)
    yield _LEGEND


def _block(logs: Sequence[str], marks: Marks, nodes: Sequence[str]) -> list[str]:
    title = logs[0] if len(logs) == 1 else f"{logs[0]}-{in_order(logs[-1])[1]}"
    groups = [logs[first : first + _GROUP] for first in range(0, len(logs), _GROUP)]
    rows = [" ".join("".join(marks[log].get(node, ".") for log in group) for group in groups) for node in nodes]
    return _padded([title, *rows])


def _padded(lines: Sequence[str]) -> list[str]:
    return [line.ljust(max(map(len, lines))) for line in lines]
