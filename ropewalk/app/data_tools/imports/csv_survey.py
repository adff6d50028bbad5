"""A first pass over a CSV file, which decides its dialect and each column's format of numbers and dates.

Promise:    a decision that changes what a cell means is reported.
Checked by: tests/app/test_import.py
"""

from collections.abc import Callable, Mapping

from ropewalk.app.data_tools.imports.csv_records import NEEDS_QUOTES
from ropewalk.app.database.rows.cells import Clue, Column, Dialect, Notation
from ropewalk.text.csv_tables import CsvRow, CsvTable


def survey(
    table: CsvTable,
    columns: Mapping[int, tuple[str, Column]],
    given: Notation,
    warn: Callable[[str], None],
) -> dict[int, Notation]:
    """Return the notation of each column, by its place. What the user has `given` takes precedence."""
    first_lines: dict[int, dict[Clue, int]] = {place: {} for place in columns}
    in_file: set[Clue] = set()
    unclear_line = 0
    for row in () if given.dialect == "export" else table.rows(trusts_quotes=True):
        if row.problem or not row.cells:
            continue
        if not given.dialect:
            _note_dialect(row, table, columns, in_file)
            if not unclear_line and (Clue.PADDED in in_file or _depends_on_dialect(row, columns)):
                unclear_line = row.line
        for place, (_, column) in columns.items():
            if row.cells[place] and (clue := column.clue_in(row.cells[place])):
                first_lines[place].setdefault(clue, row.line)
    in_file.update(*first_lines.values())
    # Whole numbers have no fractions that could show their decimal mark.
    marks = {clue: line for each in first_lines.values() for clue, line in each.items() if clue.value in (".", ",")}
    for place, (_, column) in columns.items():
        if column.is_whole and marks.keys().isdisjoint(first_lines[place]):
            first_lines[place] |= marks
    common = given._replace(
        dialect=given.dialect or _dialect(in_file, unclear_line, warn),
        has_decimal_commas=Clue.DECIMAL_COMMA in in_file,
    )
    return {place: _notation(columns[place][0], clues, common, warn) for place, clues in first_lines.items()}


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
