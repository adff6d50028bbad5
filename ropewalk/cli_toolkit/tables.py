"""Table layout for terminals: columns if they fit, else one block of lines per row.

Values that users copy (ids, numbers, times) are never wrapped. As the terminal narrows, the layout changes instead:
first headings wrap, then prose moves below its row, and finally each field gets its own line.

Checked by: tests/cli/test_tables.py
"""

import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from rich.cells import cell_len
from rich.text import Text

from ropewalk.cli_toolkit.terminal import open_console, say, visible
from ropewalk.core.timestamps import utc

_GAP: Final = "  "
_SPACE: Final = re.compile(r"[\t\n\r]")
_HEADING: Final = "dim"
_NAMES: Final = frozenset({"code", "file", "ledger", "line", "number", "part", "row", "window"})
"""Numeric fields that are identifiers. They are shown without commas, to be pasted into commands."""


def _itself(row: Any) -> Any:
    return row


def print_table(titles: Mapping[str, str], rows: Iterable[Mapping[str, Any]]) -> None:
    """Print a table. `titles` maps fields to headings. Numbers are right-aligned, and money is in dollars."""
    console = open_console()
    for line in layout(titles, rows, width=console.width):
        console.print(line)


def print_rows[R](
    titles: Mapping[str, str], rows: Iterable[R], *, as_json: bool, shown: Callable[[R], Mapping[str, Any]] = _itself
) -> None:
    """Print rows as JSON lines, or as a table after converting each with `shown`."""
    if not as_json:
        print_table(titles, map(shown, rows))
        return
    for row in rows:
        say(msgspec.json.encode(row))


def dollars(cents: int) -> str:
    """Format cents as dollars, such as -1,234.50."""
    return f"{'-' if cents < 0 else ''}{abs(cents) // 100:,}.{abs(cents) % 100:02}"


moment: Final = utc
"""Format nanoseconds since 1970 as UTC, to the second: 2026-11-25T13:10:08Z."""


class _Column(NamedTuple):
    """A table column's heading and cells. The first column identifies the row, and never counts as prose."""

    heading: str
    cells: Sequence[str]
    is_first: bool

    @property
    def is_prose(self) -> bool:
        return not self.is_first and any(" " in cell for cell in self.cells)

    @property
    def is_number(self) -> bool:
        return all(_is_number(cell) for cell in self.cells if cell)

    def width(self, heading: Iterable[str]) -> int:
        """Return the column's width, given the lines of its heading."""
        return max(cell_len(text) for text in (*heading, *self.cells, ""))

    def placed(self, text: str, width: int) -> str:
        blank = " " * (width - cell_len(text))
        return blank + text if self.is_number else text + blank


def layout(titles: Mapping[str, str], rows: Iterable[Mapping[str, Any]], *, width: int) -> Iterator[Text]:
    """Yield the lines of a table, laid out for a terminal of the given width."""
    shown = [[_shown(field, row.get(field, "")) for field in titles] for row in rows]
    if not shown:
        yield Text("none", _HEADING)
        return
    columns = [
        _Column(heading, [row[index] for row in shown], is_first=not index)
        for index, heading in enumerate(titles.values())
    ]
    terse = [column for column in columns if not column.is_prose]
    for chosen, headings in (
        (columns, [[column.heading] for column in columns]),
        (columns, [column.heading.split() for column in columns]),
        (terse, [column.heading.split() for column in terse]),
    ):
        widths = [column.width(heading) for column, heading in zip(chosen, headings, strict=True)]
        if sum(widths) + len(_GAP) * (len(widths) - 1) <= width:
            beneath = [column for column in columns if column not in chosen]
            yield from _table(chosen, headings, widths=widths, beneath=beneath, width=width)
            return
    yield from _blocks(columns, width=width)


def _table(
    columns: Sequence[_Column],
    headings: Sequence[Sequence[str]],
    *,
    widths: Sequence[int],
    beneath: Sequence[_Column],
    width: int,
) -> Iterator[Text]:
    """Yield the lines of a column layout, with the `beneath` columns printed under each row."""
    placing = list(zip(columns, widths, strict=True))

    def line(texts: Iterable[str]) -> str:
        placed = (column.placed(text, wide) for text, (column, wide) in zip(texts, placing, strict=True))
        return _GAP.join(placed).rstrip()

    height = max(len(heading) for heading in headings)
    for index in range(height):
        # Headings stand on their columns, so the shorter ones begin lower.
        words = [("",) * (height - len(heading)) + tuple(heading) for heading in headings]
        yield Text(line(each[index] for each in words), _HEADING)
    for index in range(len(columns[0].cells)):
        yield Text(line(column.cells[index] for column in columns))
        for column in beneath:
            yield from _said(column, index, width=width)


def _said(column: _Column, index: int, *, width: int) -> Iterator[Text]:
    """Yield one cell as indented, wrapped lines, labelled with its heading."""
    if column.cells[index]:
        about = f"{column.heading}: " if column.heading else ""
        for line in _folded(about + column.cells[index], width - len(_GAP)):
            yield Text(_GAP + line)


def _blocks(columns: Sequence[_Column], *, width: int) -> Iterator[Text]:
    """Yield each row as a block of heading-and-value lines, with a blank line between rows."""
    widest = max(cell_len(column.heading) for column in columns)
    for index in range(len(columns[0].cells)):
        if index:
            yield Text()
        for column in columns:
            name = column.placed(column.heading, widest) if not column.is_number else column.heading.ljust(widest)
            for line in _folded(column.cells[index], width - widest - len(_GAP)):
                yield Text.assemble((name, _HEADING), _GAP, line)
                name = " " * widest


def _folded(text: str, width: int) -> list[str]:
    """Wrap text between words only. A word longer than `width` is left unbroken."""
    return textwrap.wrap(text, max(width, 1), break_long_words=False, break_on_hyphens=False)


def _shown(field: str, value: object) -> str:
    if value is None:
        return ""
    if field.endswith(("_cents", "_minor")) and isinstance(value, int):
        return dollars(value)
    if isinstance(value, list):
        return ", ".join(str(each) for each in value)
    counts = isinstance(value, int) and not isinstance(value, bool) and field not in _NAMES
    text = f"{value:,}" if counts else str(value)
    return visible(_SPACE.sub(" ", text))


def _is_number(text: str) -> bool:
    return text.replace(",", "").replace(".", "").removeprefix("-").removeprefix("$").isdigit()
