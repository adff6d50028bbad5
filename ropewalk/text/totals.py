"""The rows of a table that add up other rows, and so are no records.

    Total, Summe, Grand Total, Gesamtergebnis    a spreadsheet's label, with nothing but figures
    NAME Total                                   after rows of NAME, with their sums
    any label, or none                           the last row, with the sums of three or more rows, at most one
                                                 text, and a blank cell that all others fill

Promise:    a row without a known label counts as totals only if its figures are the sums, and not all zero.
Checked by: tests/text/test_csv_tables.py
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final

from ropewalk.text.amounts import CURRENCY, split_amount
from ropewalk.text.numbers import decimal_marks, parse_number

_WORDS: Final = frozenset(("total", "totals", "totale", "totaal", "sum", "summe", "gesamt", "ergebnis"))
_LABELS: Final = frozenset(
    (
        *(kind + word for kind in ("", "grand ", "sub", "sub-") for word in _WORDS),
        "gesamtergebnis", "gesamtsumme", "teilergebnis", "zwischensumme", "summe ergebnis", "total result",
        "total sum", "total général", "sous-total", "total general", "total geral", "totale complessivo",
        "eindtotaal", "totalsumma", "suma końcowa", "итог", "итого", "общий итог", "合計", "総計", "合计", "总计",
    )
)  # fmt: skip

_CLOSED_ROWS_MIN: Final = 3
"""Below two rows, it is too likely that a record has their sum."""

_WAITING_CHARS_MAX: Final = 65_536
"""Rows are added up in batches of this size, a column at a time, which is many times faster."""

_PLAIN: Final = re.compile(r"[-0-9.]*")
_MARKS: Final = ".,"

_Sums = dict[tuple[int, str], Decimal]
"""The sum of each column of figures, by its place and a decimal mark with which all its cells are numbers."""


def has_label_of_totals(label: str, cells: Sequence[str]) -> bool:
    """Return True if `label`, the first cell with a value, says that a row has totals, and the others are figures."""
    if label.lower().partition(" (")[0].removesuffix(":") not in _LABELS:
        return False
    others = [*filter(None, cells)][1:]
    return any(map(_is_figure, others)) and not any(map(_is_text, others))


class RunningSums:
    """The sums of the records so far, in a table with `width` columns."""

    def __init__(self, width: int) -> None:
        self._sums: _Sums = {(place, mark): Decimal(0) for place in range(width) for mark in _MARKS}
        self._count = 0
        self._filled = set(range(width))
        """The places of the columns without a blank cell."""
        self._at_subtotals: dict[int, tuple[_Sums, int]] = {}
        """The sums and the count at the last row of subtotals, by the place of its label."""
        self._last: Sequence[str] = [""] * width
        self._waiting: list[Sequence[str]] = []
        self._waiting_chars = 0

    def add(self, cells: Sequence[str], chars: int) -> None:
        """Count a record of about `chars` characters."""
        self._waiting.append(cells)
        self._last = cells
        self._waiting_chars += chars
        if self._waiting_chars > _WAITING_CHARS_MAX:
            self._add_waiting()

    def closes_group(self, cells: Sequence[str]) -> bool:
        """Return True if a row is `NAME Total` or `Total NAME`, and has the sums of the rows of that name."""
        label = cells[0] or next(filter(None, cells))
        if " " not in label:
            return False
        (first, _, rest), (start, _, last) = label.partition(" "), label.rpartition(" ")
        names = [name for word, name in ((first, rest), (last, start)) if word.lower() in _WORDS]
        if not names or self._last[place := cells.index(label)] not in names:
            return False
        self._add_waiting()
        before, count = self._at_subtotals.get(place, ({}, 0))
        sums = {column: each - before.get(column, 0) for column, each in self._sums.items()}
        if not _has_sums(cells, sums, self._count - count):
            return False
        self._at_subtotals[place] = {**self._sums}, self._count
        return True

    def closes_table(self, cells: Sequence[str]) -> bool:
        """Return True if the table's last row has the sums of all records, and lacks what each of them has."""
        self._add_waiting()
        lacks_value = not all(cells[place] for place in self._filled)
        return self._count >= _CLOSED_ROWS_MIN and lacks_value and _has_sums(cells, self._sums, self._count)

    def _add_waiting(self) -> None:
        columns = [*zip(*self._waiting, strict=False)]
        if not columns:
            return
        self._count += len(self._waiting)
        self._filled = {place for place in self._filled if all(columns[place])}
        for place, mark in [*self._sums]:
            try:
                self._sums[place, mark] += _sum_of([*filter(None, columns[place])], mark)
            except ValueError, ArithmeticError:
                del self._sums[place, mark]
        self._waiting, self._waiting_chars = [], 0


def _sum_of(cells: Sequence[str], mark: str) -> Decimal:
    """Add up cells. Raises ValueError or ArithmeticError if one is no number with this decimal mark."""
    joined = "".join(cells)
    if _PLAIN.fullmatch(joined) and (mark == "." or "." not in joined):
        with suppress(ArithmeticError):
            return sum(map(Decimal, cells), Decimal(0))
    return sum((parse_number(split_amount(each).number, mark) for each in cells), Decimal(0))


def _has_sums(cells: Sequence[str], sums: _Sums, count: int) -> bool:
    """Return True if a row has at most one text, and its figures are the `sums` of `count` rows, not all zero."""
    figures = {place: split_amount(each).number for place, each in enumerate(cells) if _is_figure(each)}
    if sum(map(_is_text, cells)) > 1 or not any(re.search("[1-9]", each) for each in figures.values()):
        return False
    return all(
        any(_is_sum(text, mark, sums[place, mark], count) for mark in decimal_marks(text) if (place, mark) in sums)
        for place, text in figures.items()
    )


def _is_sum(text: str, mark: str, total: Decimal, count: int) -> bool:
    # A spreadsheet adds the exact values, and shows each one rounded.
    figure = parse_number(text, mark)
    exponent = int(figure.as_tuple().exponent)
    return abs(figure - total) <= (Decimal(count).scaleb(exponent) / 2 if exponent < 0 else 0)


def _is_figure(cell: str) -> bool:
    return bool(decimal_marks(split_amount(cell).number))


def _is_text(cell: str) -> bool:
    return any(map(str.isalpha, cell)) and not _is_figure(cell) and not CURRENCY.fullmatch(cell)
