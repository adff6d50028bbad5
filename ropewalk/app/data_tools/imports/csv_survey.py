"""A first pass over a CSV file, which decides its dialect and each column's format of numbers and dates.

Promise:    a decision that changes what a cell means is reported.
Checked by: tests/app/data_tools/test_import.py
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Final

from ropewalk.app.data_tools.imports.csv_records import NEEDS_QUOTES
from ropewalk.app.database.rows.arguments.cells import Clue, Column, Dialect, Notation
from ropewalk.errors import Rejected
from ropewalk.text.amounts import split_amount
from ropewalk.text.csv_tables import CsvRow, CsvTable
from ropewalk.text.spreadsheet_cells import unmarked

_DOTTED_DATE: Final = re.compile(r"(?<![0-9.])[0-3]?[0-9]\.[01]?[0-9]\.(?:19|20)[0-9]{2}(?![0-9.])")


def survey(
    table: CsvTable,
    columns: Mapping[int, tuple[str, Column]],
    given: Notation,
    warn: Callable[[str], None],
) -> dict[int, Notation]:
    """Return the notation of each column, by its place. What the user has `given` takes precedence.

    Raises Rejected if a column has two currencies.
    """
    currencies: dict[int, dict[str, int]] = {place: {} for place in columns}
    first_lines: dict[int, dict[Clue, int]] = {place: {} for place in columns}
    in_file: set[Clue] = set()
    unclear_line = 0
    for row in () if given.dialect == "export" else table.rows(is_trusted=True):
        if row.problem or not row.cells:
            continue
        if not given.dialect:
            _note_dialect(row, table, columns, in_file)
            if not unclear_line and (Clue.PADDED in in_file or _depends_on_dialect(row, columns)):
                unclear_line = row.line
        for place, (_, column) in columns.items():
            if row.cells[place] and (clue := column.clue_in(row.cells[place])):
                first_lines[place].setdefault(clue, row.line)
                if column.is_number and not column.is_whole:
                    _note_amount(row.cells[place], row.line, clue, first_lines[place], currencies[place])
        if Clue.DOTTED_DATE not in in_file and _DOTTED_DATE.search(row.text):
            in_file.add(Clue.DOTTED_DATE)
    in_file.update(*first_lines.values())
    # Whole numbers have no fractions that could show their decimal mark.
    marks = {clue: line for each in first_lines.values() for clue, line in each.items() if clue.value in (".", ",")}
    for place, (_, column) in columns.items():
        if column.is_whole and marks.keys().isdisjoint(first_lines[place]):
            first_lines[place] |= marks
    common = given._replace(dialect=given.dialect or _dialect(in_file, unclear_line, warn))
    notations = {}
    for place, (name, column) in columns.items():
        notation = _notation(name, first_lines[place], common, warn)
        notation = notation._replace(currency=_currency(name, currencies[place], warn))
        if (
            not notation.decimal_mark
            and not column.is_whole
            and _has_fractions(notation, first_lines[place], in_file)
        ):
            line = first_lines[place][Clue.AMBIGUOUS_POINT]
            warn(f"Reading the point in `{name}` of line {line} as the decimal mark. See --decimal-mark.")
            notation = notation._replace(has_fractions=True)
        notations[place] = notation
    return notations


def _note_amount(cell: str, line: int, clue: Clue, first_lines: dict[Clue, int], currencies: dict[str, int]) -> None:
    number, currency = split_amount(unmarked(cell))
    if currency and len(currencies) <= 1:
        currencies.setdefault(currency, line)
    if clue is Clue.AMBIGUOUS_POINT and number.endswith("0"):
        first_lines.setdefault(Clue.LAST_ZERO, line)


def _currency(name: str, first_lines: Mapping[str, int], warn: Callable[[str], None]) -> str:
    """Return the currency of a column's amounts, if they have one. Raises Rejected if they have several."""
    if len(first_lines) > 1:
        listed = " and ".join(f"{currency} in line {line}" for currency, line in first_lines.items())
        raise Rejected(f"`{name}` has {listed}. Convert its amounts, or put the currency into a column of its own.")
    for currency in first_lines:
        warn(f"Reading `{name}` as amounts in {currency}. The app gets only their numbers.")
    return "".join(first_lines)


def _has_fractions(notation: Notation, in_column: Collection[Clue], in_file: Collection[Clue]) -> bool:
    """Return True if a column whose points could all separate thousands has fractions.

    Programs write points in a file with commas between its cells. But so does a German sheet, for its thousands.
    """
    if Clue.AMBIGUOUS_POINT not in in_column or notation.delimiter != "," or notation.currency:
        return False
    # No program writes 1.200 for 1.2 beside a plain 950.
    if Clue.DECIMAL_COMMA in in_file or (Clue.LAST_ZERO in in_column and Clue.WHOLE in in_column):
        return False
    return Clue.DECIMAL_POINT in in_file or Clue.DOTTED_DATE not in in_file


def _note_dialect(row: CsvRow, table: CsvTable, columns: Mapping[int, tuple[str, Column]], clues: set[Clue]) -> None:
    cells, quoted = row.cells, table.quoted(row)
    source, joined = row.text.rstrip("\r\n"), table.delimiter.join(cells)
    if len(source.replace('"', "").rstrip(table.delimiter)) > len(joined.replace('"', "").rstrip(table.delimiter)):
        clues.add(Clue.PADDED)
    for place in quoted:
        if place >= len(cells):
            break
        if not cells[place] and len(cells) > 1:
            may_be_text = place not in columns or columns[place][1].is_text
            clues.add(Clue.QUOTED_EMPTY if may_be_text else Clue.NOT_POSTGRESQL)
        elif not NEEDS_QUOTES.search(cells[place]) and "\n" not in source:
            clues.add(Clue.NOT_POSTGRESQL)
    if "" in cells and any(not cell and place not in quoted for place, cell in enumerate(cells)):
        clues.add(Clue.BARE_EMPTY)


def _depends_on_dialect(row: CsvRow, columns: Mapping[int, tuple[str, Column]]) -> bool:
    return any(column.depends_on_dialect(row.cells[place]) for place, (_, column) in columns.items())


def _dialect(clues: set[Clue], unclear_line: int, warn: Callable[[str], None]) -> Dialect:
    if Clue.DECIMAL_COMMA in clues:
        return "spreadsheet"
    has_both_empties = {Clue.QUOTED_EMPTY, Clue.BARE_EMPTY} <= clues and Clue.PADDED not in clues
    if Clue.NOT_POSTGRESQL not in clues and (Clue.POSTGRESQL in clues or has_both_empties):
        warn("Reading this as PostgreSQL's CSV: an empty cell is None, and spaces are kept. See --dialect.")
        return "postgresql"
    if Clue.QUOTED_EMPTY in clues:
        warn('Reading "" as an empty cell. If it means an empty text, use --dialect postgresql.')
    elif unclear_line:
        warn(
            f"Reading this as a spreadsheet's CSV. If PostgreSQL wrote it, line {unclear_line} has other values: "
            "use --dialect postgresql, which keeps NULL, spaces and JSON."
        )
    return "spreadsheet"


def _notation(name: str, first_lines: Mapping[Clue, int], common: Notation, warn: Callable[[str], None]) -> Notation:
    def decided(option: str, *choices: Clue) -> str | None:
        seen = [each for each in choices if each in first_lines]
        if len(seen) != 1:
            return None
        is_usual = seen == [Clue.DECIMAL_POINT] and common.delimiter == "," and Clue.AMBIGUOUS not in first_lines
        if not is_usual and first_lines.keys() & {Clue.AMBIGUOUS, Clue.AMBIGUOUS_POINT}:
            warn(f"Reading `{name}` with {option} {seen[0].value} because of line {first_lines[seen[0]]}.")
        return str(seen[0].value)

    if Clue.MARKED in first_lines and common.dialect == "spreadsheet" and common.marks == "keep":
        warn(
            f"Keeping the apostrophe before `{name}` in line {first_lines[Clue.MARKED]}. If it only marks a text for "
            "spreadsheets, use --dialect spreadsheet."
        )
    mark = common.decimal_mark or (None if common.dialect == "spreadsheet" else ".")
    return common._replace(
        decimal_mark=mark or decided("--decimal-mark", Clue.DECIMAL_POINT, Clue.DECIMAL_COMMA),
        date_order=common.date_order or decided("--date-order", Clue.DAY_FIRST, Clue.MONTH_FIRST),
        has_months_first=Clue.MONTH_FIRST in first_lines,
        is_json=Clue.NOT_JSON not in first_lines,
    )
