"""A CSV file as a header and rows. The delimiter and the header are those with which the caller knows most names.

    titles, blank rows, comments, a repeated header, spaces around a cell       skipped
    wrong quotes, or a stray quote that swallows later rows                     refused
    more or fewer cells than both the header and the other rows                 refused
    a row of totals: see `totals`                                               refused
    the rows below a second header with the columns in another order            refused

Promise:    no cell is shifted or merged silently. Reading takes linear time, and memory for a few rows.
Checked by: tests/text/test_csv_tables.py
"""

import csv
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from math import inf
from typing import Final

import msgspec

from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.text.totals import RunningSums, has_label_of_totals

_HEADER_WITHIN: Final = 50
"""The most lines of titles and comments above the header."""

_SAMPLE_LINES: Final = 250
"""How many lines at the start of a file show the usual number of cells."""

_ROW_CHARS_MAX: Final = 2 * COMMAND_BYTES_MAX
"""A row is a command at most, whose quotes are written twice. This also stops a quote that is never closed."""

_DELIMITERS: Final = ",;\t|"
_LINE_END: Final = re.compile(r"\r\n?|\n")
_COMMENT: Final = re.compile(r"#(?![0-9])|```$")
_QUOTE_IT: Final = 'Put the cell in quotes, and write each quote in it twice ("").'


class CsvRow(msgspec.Struct, gc=False):
    """A row by its first line, and its source `text`. It has a cell for each column, or none if it is skipped.

    If it has a `problem`, its cells are only a guess.
    """

    line: int
    text: str
    cells: list[str]
    problem: str = ""


class CsvTable:
    """One pass over a file's lines. `score` counts the known names in a header. With none, `header` is empty.

    If the reader `has_dialects`, a refusal that may be wrong names the option `--dialect`.
    """

    def __init__(
        self, lines: Iterable[str], score: Callable[[list[str]], int], *, has_dialects: bool = False
    ) -> None:
        self._has_dialects = has_dialects
        rest, beginning, size = iter(lines), list[str](), 0
        for text in islice(rest, _SAMPLE_LINES):
            beginning.append(text)
            if (size := size + len(text)) > _ROW_CHARS_MAX:
                break
        csv.field_size_limit(max(csv.field_size_limit(), _ROW_CHARS_MAX))
        known, self.line, self.delimiter = max(
            (
                (_rank(_cells(text, delimiter), score), number, delimiter)
                for number, text in enumerate(beginning[:_HEADER_WITHIN], 1)
                for delimiter in _DELIMITERS
            ),
            key=lambda each: each[0],
            default=(0, 0, ","),
        )
        self.header_text = beginning[self.line - 1].rstrip("\r\n") if known else ""
        self._header_end = beginning[self.line - 1][len(self.header_text) :] if known else ""
        self.header = _cells(self.header_text, self.delimiter)
        self._names = [name.lower() for name in self.header]
        self._name_set, self._reordered_line = {*self._names}, 0
        self._widths = _usual_widths(self.header, _records(beginning[self.line :], self.delimiter))
        self._lines = chain(beginning[self.line :], rest)
        mark = re.escape(self.delimiter)
        self._cell = re.compile(rf'(?:^|{mark})(?: *(")[^"]*(?:""[^"]*)*"|[^{mark}]*)')
        self._padding = re.compile(rf'" +(?:{mark}|\r|$)')
        padded_cell = rf'(?: *+"[^"]*+(?:""[^"]*+)*+" *+|(?! *+")[^{mark}\r\n]*+)'
        self._padded_row = re.compile(rf"{padded_cell}(?:{mark}{padded_cell})*+[\r\n]*")

    def rows(
        self, *, is_verbatim: bool = False, is_trusted: bool = False, lines_max: int = _ROW_CHARS_MAX
    ) -> Iterator[CsvRow]:
        """Yield the rows below the header. In a file that `is_verbatim`, every character counts.

        If it `is_trusted`, a cell in quotes may have lines that look like rows, and a row the sums of others.
        """
        rows = self._rows(is_verbatim=is_verbatim, is_trusted=is_trusted, lines_max=lines_max)
        return rows if is_verbatim or is_trusted else self._with_totals_refused(rows)

    def _with_totals_refused(self, rows: Iterator[CsvRow]) -> Iterator[CsvRow]:
        """Yield rows, each record only once it is known whether it is the last. Skipped rows may overtake it."""
        sums, last = RunningSums(len(self.header)), None
        problem = f"This row has the sums of the rows above. Remove it{self._or_dialect('if it is a record')}."
        for row in rows:
            if last is not None and (row.cells or row.problem):
                sums.add(last.cells, len(last.text))
                yield last
                last = None
            if row.cells and not row.problem:
                if not sums.closes_group(row.cells):
                    last = row
                    continue
                row.problem = problem
            yield row
        if last is not None:
            if sums.closes_table(last.cells):
                last.problem = problem
            yield last

    def _or_dialect(self, condition: str, dialect: str = "spreadsheet") -> str:
        return f", or use --dialect {dialect} {condition}" if self._has_dialects else ""

    def _rows(self, *, is_verbatim: bool, is_trusted: bool, lines_max: int) -> Iterator[CsvRow]:
        delimiter, header, number, taken = self.delimiter, self.header, self.line, list[str]()
        dialect = csv.reader((), delimiter=delimiter, skipinitialspace=not is_verbatim, strict=True).dialect

        def row_lines() -> Iterator[str]:
            size = 0
            yield from taken.copy()
            for text in self._lines:
                taken.append(text)
                if (size := size + len(text)) > _ROW_CHARS_MAX or len(taken) > lines_max:
                    raise csv.Error("the row is too long")
                yield text

        def quoted_cells() -> list[str]:
            try:
                return next(csv.reader(row_lines(), dialect))
            except csv.Error:
                if is_verbatim or not self._padding.search(taken[-1]):
                    raise
                # Editors align columns with spaces after the closing quote, which strict reading forbids.
                cells = next(csv.reader(row_lines(), dialect, strict=False))
                if not self._padded_row.fullmatch("".join(taken)):
                    raise
                return cells

        for source in self._lines:
            number += 1
            text = source.rstrip("\r\n")
            if '"' not in text:
                # `split` is several times as fast as `csv`.
                cells = text.split(delimiter)
                if not is_verbatim and (" " in text or not text.isprintable()):
                    cells = list(map(str.strip, cells))
                yield self._checked(CsvRow(number, source, cells), is_verbatim)
                continue
            taken[:] = [source]
            try:
                cells = quoted_cells()
            except csv.Error as error:
                yield from self._after_error(number, taken, str(error), is_verbatim)
            else:
                row = CsvRow(number, "".join(taken), cells if is_verbatim else list(map(str.strip, cells)))
                if len(taken) > 1 and len(header) > 1 and not is_trusted and self._looks_merged(row.text, cells):
                    row.problem = f"A quote joins the lines up to {number + len(taken) - 1}, which look like rows. "
                    row.problem += f"Close or remove that quote{self._or_dialect('if they are one cell')}."
                yield row if row.problem else self._checked(row, is_verbatim)
            number += len(taken) - 1

    def quoted(self, row: CsvRow) -> Sequence[int]:
        """Return the places of a row's cells that are in quotes. `csv` tells that only of empty ones."""
        return [at for at, quote in enumerate(self._cell.findall(row.text)) if quote] if '"' in row.text else ()

    def _checked(self, row: CsvRow, is_verbatim: bool) -> CsvRow:
        cells, width = row.cells, len(self.header)
        if not is_verbatim:
            label = cells[0] or next(filter(None, cells), "")
            is_comment = len(cells) == 1 and _COMMENT.match(label) and (width > 1 or label == "```")
            if not label or is_comment or (cells[-1].lower() in self._name_set and self._is_header(row)):
                return CsvRow(row.line, row.text, [])
            if has_label_of_totals(label, cells):
                otherwise = self._or_dialect("if it is a record", "postgresql")
                row.problem = f"This looks like a row of totals. Remove it{otherwise}."
        if self._reordered_line:
            row.problem = f"Line {self._reordered_line} has the columns in another order. Import that part alone."
        if len(cells) == width:
            return row
        if cells == [""]:
            row.cells = []
        elif len(cells) in self._widths and not any(cells[width:]):
            row.cells = cells[:width] + [""] * (width - len(cells))
        elif not row.problem:
            row.problem = f"The row has {len(cells)} cells, and the header has {width}. " + (
                f"If a value contains {self.delimiter!r}, put it in quotes."
                if len(cells) > width
                else "Add the missing ones, unless the file is cut off."
            )
        return row

    def _looks_merged(self, text: str, cells: list[str]) -> bool:
        """Return True if most lines of a row would have as many cells as the row, without the quotes that join them.

        A line end or a space after the delimiter counts only as the file's own rows have it.
        """
        delimiter, spaced = self.delimiter, f"{self.delimiter} "
        joined = delimiter.join(cell if _LINE_END.search(cell) else "" for cell in cells)
        if spaced not in self.header_text and spaced not in text.partition('"')[0]:
            joined = joined.replace(spaced, " ")
        row_end = text[len(text.rstrip("\r\n")) :] or self._header_end
        lines = _LINE_END.sub(lambda end: "\n" if end[0] == row_end else " ", joined).split("\n")
        rows: int = sum(line.count(delimiter) == len(cells) - 1 for line in lines)
        return rows > 1 and 2 * rows > len(lines) - lines.count("")

    def _is_header(self, row: CsvRow) -> bool:
        """Return True if a row repeats the header's names, and note whether their order differs."""
        # Files that were joined may each have a byte-order mark.
        names = [cell.strip('\ufeff"').lower() for cell in row.cells]
        if is_header := len(names) > 1 and sorted(names) == sorted(self._names):
            self._reordered_line = 0 if names == self._names else row.line
        return is_header

    def _after_error(self, number: int, lines: list[str], cause: str, is_verbatim: bool) -> Iterator[CsvRow]:
        """Yield a row with wrong quotes, and then the lines that it has swallowed, if each is a whole row."""
        problem = f"The quotes are wrong ({cause}). {_QUOTE_IT}"
        guess, later = _cells(lines[0], self.delimiter), list[CsvRow]()
        for line, text in enumerate(lines[1:], number + 1):
            cells = _cells(text, self.delimiter, is_strict=True, is_verbatim=is_verbatim)
            if text.strip() and len(cells) not in self._widths:
                problem += f" The next {len(lines) - 1} lines were not imported either."
                yield CsvRow(number, "".join(lines), guess, problem)
                return
            later.append(self._checked(CsvRow(line, text, cells or [""]), is_verbatim))
        yield CsvRow(number, lines[0], guess, problem)
        yield from later


def _cells(text: str, delimiter: str, *, is_strict: bool = False, is_verbatim: bool = False) -> list[str]:
    """Return the cells of a single line, or none if it is invalid."""
    try:
        cells = next(csv.reader([text], delimiter=delimiter, skipinitialspace=not is_verbatim, strict=is_strict), [])
    except csv.Error:
        return []
    return cells if is_verbatim else list(map(str.strip, cells))


def _rank(cells: list[str], score: Callable[[list[str]], int]) -> float:
    """Rank a line as the header. One of only known names is no title, even if a later line has more."""
    known = score(cells)
    return inf if known == len(cells) > 1 else known


def _records(lines: list[str], delimiter: str) -> list[list[str]]:
    try:
        return [cells for cells in csv.reader(lines, delimiter=delimiter, skipinitialspace=True) if any(cells)]
    except csv.Error:
        return []


def _usual_widths(header: list[str], sample: list[list[str]]) -> set[int]:
    """Return the numbers of cells that a row may have: that of the header, and that of most rows."""
    named = max((place for place, name in enumerate(header, 1) if name), default=0)
    counts = Counter(map(len, sample))
    widths = {len(header), named}
    widths.update(width for width, count in counts.most_common(1) if count > max(1, counts[len(header)]))
    # Some programs leave out the empty cells at the end of each row.
    short = sum(count for width, count in counts.items() if width < named)
    if short >= max(2, len(sample) / 2) and all(cells[-1] for cells in sample):
        widths.update(range(1, named))
    return widths
