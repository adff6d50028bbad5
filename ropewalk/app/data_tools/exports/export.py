"""An app's tables as CSV files, JSON Lines files or a SQLite database.

CSV and SQLite need their columns first, so each table is read twice for them. A list or a nested row is JSON in one
cell. Where that leaves a value's type open, CSV and JSON Lines also have its stored form, in `$exact`.

Beside each file is a hidden one with the etags of its rows, by which `ropewalk repair` finds those changed since.

Promise:    every row has the table's present fields; no number loses digits; `ropewalk import` reads the files.
Checked by: tests/app/data_tools/test_export.py
"""

import re
import sqlite3
from base64 import b64decode
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from datetime import timedelta
from json import JSONDecoder
from pathlib import Path
from typing import IO, Any, Final

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.etags import etags_file
from ropewalk.app.data_tools.imports.csv_records import export_cell, export_header
from ropewalk.app.database.rows.arguments.cells import ABSENT, EXACT, EXPORT_LINE_END, cell_text, json_in
from ropewalk.app.database.rows.codec import MARK, RowCodec
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.tables.missing_values import completer_of
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import COUNTS, GENERATION_BYTES, TableSchema, prefix_of
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.codec import checksum
from ropewalk.errors import Rejected, described
from ropewalk.text.spreadsheet_cells import marked

_DECIMAL: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?")
_EXACT_DIGITS: Final = 15
"""Decimal digits that a double, and so a spreadsheet or SQLite, keeps exactly."""

_KINDS: Final = {bool: "BOOLEAN", int: "INTEGER", float: "REAL"}
_DECLARED: Final = {'"array"': "TEXT", '"string"': "TEXT", '"boolean"': "BOOLEAN", '"integer"': "INTEGER"}


class ExportedTable:
    """One table in all partitions of a copy. `code` migrates the rows that wait for it.

    `on_row` is called for each row that is read.
    """

    def __init__(self, name: str, copy: AppCopy, code: Registry | None) -> None:
        self.name, self._code = name, code
        self._parts = copy.parts_of(name)
        counts = [int(each.store.get(COUNTS + prefix_of(table.number)) or 0) for each, table in self._parts]
        self.count = sum(counts)
        self._parts = [part for part, count in zip(self._parts, counts, strict=True) if count] or self._parts
        self.schema = self._parts[0][1]
        if any(table.fields != self.schema.fields for _, table in self._parts):
            raise Rejected(
                f"The partitions have different fields of {name}. Export when all nodes run the same code."
            )
        self.on_row: Callable[[], None] = lambda: None
        self.needs_exact = False
        """True if `columns` has met a row whose CSV needs `$exact`."""
        self._names = _top_level(self.schema)
        types = {name: json_types(self.schema.fields[name]) for name in self._names}
        # An import reads these columns as text, and tries the others as JSON first. The pair is Pydantic's Decimal.
        self._texts = {name for name in self._names if types[name] in (["string"], ["number", "string"])}
        self._texts |= {name for name in self._names if not types[name] and choice_types(self.schema, name) == {str}}

    def rows(self, etags: IO[bytes] | None = None) -> Iterator[bytes]:
        """Yield each row as JSON: partition after partition, in the order of their keys. Write their `etags`."""
        for machine, table in self._parts:
            for stored in self._rows_in(machine, table):
                if etags:
                    etags.write(checksum(stored))
                plain = RowCodec.plain(stored)
                if plain != stored.rstrip() and plain.startswith(b"{"):
                    row, tagged = msgspec.json.decode(plain), msgspec.json.decode(stored)
                    if exact := {name: tagged[name] for name in row if tagged.get(name, row[name]) != row[name]}:
                        plain = msgspec.json.encode(row | {EXACT: exact})
                yield plain

    def pop_exact(self, row: dict[str, Any]) -> dict[str, Any]:
        """Remove a row's `$exact`, and return it with the values that only a CSV cell leaves open."""
        tagged = row.pop(EXACT, {})
        exact = {name: value for name, value in row.items() if self._is_misread(name, value)}
        absent = [name for name in self._names if name not in row]
        return {**exact, **tagged, **({ABSENT: absent} if absent else {})}

    def _is_misread(self, name: str, value: object) -> bool:
        if isinstance(value, str):
            return name not in self._texts and json_in(value) is not None
        # An empty cell of an extra field means that the row lacks it.
        return name not in self._names if value is None else name in self._texts

    def _rows_in(self, machine: AppState, table: TableSchema) -> Iterator[bytes]:
        prefix, generation = prefix_of(table.number), table.generation.to_bytes(GENERATION_BYTES)
        complete = completer_of(table)
        for _, row in machine.store.items(prefix, prefix + END):
            self.on_row()
            stored = row if complete is None else complete(row)
            yield (
                stored[GENERATION_BYTES:]
                if stored.startswith(generation)
                else self._migrated(table, stored, machine.schema.migration)
            )

    def _migrated(self, table: TableSchema, stored: bytes, number: int) -> bytes:
        backfill, own = table.backfill, self._code and self._code.tables.get(self.name)
        if backfill is None:
            return stored[GENERATION_BYTES:]
        has_migrations = self._code is not None and self._code.chain.number == number
        if (
            own
            and own.fields == table.fields
            and (has_migrations if backfill.stamp else backfill.upgrade in ("", own.upgrade_name))
        ):
            try:
                reader = StoredTable(msgspec.structs.replace(own, indexes=[]), table)
                return reader.rewritten(stored, reader.json_of(stored))[GENERATION_BYTES:]
            except Exception as error:
                raise Rejected(f"A row of {self.name} can't be migrated: {described(error)}") from error
        before = msgspec.json.decode(stored[GENERATION_BYTES:], type=dict[str, msgspec.Raw])
        row = {backfill.renamed.get(name, name): raw for name, raw in before.items() if name not in backfill.dropped}
        if backfill.upgrade or backfill.stamp or backfill.earlier or row.keys() != set(_top_level(table)):
            raise Rejected(
                f"Rows of {self.name} wait for a migration that needs the app's code. Name the code that began it, "
                "with --code MODULE:APP, or export when /health no longer mentions the migration."
            )
        return msgspec.json.encode(row) + MARK * stored.endswith(MARK)

    def columns(self) -> dict[str, str]:
        """Return the SQL type of each column, in the order of the row's class. It reads all rows."""
        decimals = {name for name, text in self.schema.fields.items() if _is_decimal(text)}
        seen: dict[str, set[str]] = {}
        for json in self.rows():
            self.needs_exact |= bool(self.pop_exact(row := msgspec.json.decode(json)))
            for name, value in row.items():
                kinds = seen.setdefault(name, set())
                if value is not None:
                    kinds.add(_kind_of(value, is_decimal=name in decimals))
        for name in sorted(_top_level(self.schema), key=lambda each: each not in self.schema.key):
            if not seen.get(name):
                seen[name] = {"NUMERIC" if name in decimals else _declared(self.schema.fields[name])}
        return {
            name: "REAL" if kinds == {"INTEGER", "REAL"} else min(kinds) if len(kinds) == 1 else "TEXT"
            for name, kinds in seen.items()
        }

    def cells(self, columns: Sequence[str], etags: IO[bytes] | None = None) -> Iterator[list[Any]]:
        """Yield the values of each row for these columns."""
        for json in self.rows(etags):
            row = msgspec.json.decode(json)
            if EXACT in columns:
                row[EXACT] = self.pop_exact(row) or None
            yield [row.get(name) for name in columns]


def tables_of(copy: AppCopy, code: Registry | None) -> list[ExportedTable]:
    """Return the tables of a copy, sorted by name."""
    names = sorted({name for machine in copy.machines for name in machine.schema.tables})
    check_distinct(names)
    return [ExportedTable(name, copy, code) for name in names]


def check_distinct(names: Sequence[str]) -> None:
    """Raise Rejected if two names of tables differ only in case."""
    if len({name.lower() for name in names}) < len(names):
        raise Rejected(f"Two of the tables {', '.join(names)} differ only in case, which files and SQL ignore.")


def write_json_lines(tables: Sequence[ExportedTable], folder: Path) -> None:
    """Write TABLE.jsonl for each table into a new folder."""
    folder.mkdir(mode=0o700)
    for table in tables:
        with (folder / f"{table.name}.jsonl").open("xb") as file, etags_file(folder, table.name).open("xb") as etags:
            file.writelines(row + EXPORT_LINE_END.encode() for row in table.rows(etags))


def write_csv(tables: Sequence[ExportedTable], folder: Path, *, is_raw: bool = False) -> None:
    """Write TABLE.csv for each table into a new folder: for spreadsheets, or raw as PostgreSQL's `COPY` reads it."""
    folder.mkdir(mode=0o700)
    for table in tables:
        kinds = table.columns() | ({EXACT: "TEXT"} if table.needs_exact else {})
        names, end = list(kinds), "\n" if is_raw else "\r\n"
        types, path = [table.schema.types.get(name, []) for name in names], folder / f"{table.name}.csv"
        with path.open("x", encoding="utf-8", newline="") as file, etags_file(folder, table.name).open("xb") as etags:
            file.write((",".join(map(export_cell, names)) if is_raw else export_header([*map(marked, names)])) + end)
            for row in table.cells(names, etags):
                cells = map(_raw_cell, row, types) if is_raw else map(_csv_cell, row, kinds.values())
                file.write(",".join(map(export_cell, cells)) + end)


def write_sqlite(tables: Sequence[ExportedTable], file: Path) -> None:
    """Write a new SQLite database with a table for each table."""
    file.touch(mode=0o600)
    try:
        with closing(sqlite3.connect(file)) as database, database:
            for table in tables:
                columns, name = table.columns(), quoted_name(table.name)
                parts = [f"{quoted_name(column)} {kind}" for column, kind in columns.items()]
                if all(field in columns for field in table.schema.key):
                    parts.append(f"PRIMARY KEY ({', '.join(map(quoted_name, table.schema.key))})")
                database.execute(f"CREATE TABLE {name} ({', '.join(parts)})")
                rows = (list(map(_sql_value, row, columns.values())) for row in table.cells(list(columns)))
                database.executemany(f"INSERT INTO {name} VALUES ({', '.join('?' * len(columns))})", rows)
    except sqlite3.Error as error:
        raise Rejected(f"SQLite can't store the tables: {error}.") from error


def _top_level(table: TableSchema) -> list[str]:
    return [path for path in table.fields if "." not in path]


def _is_decimal(schema: str) -> bool:
    """Return True for the schema of a Decimal, which Pydantic describes as a number or a string."""
    is_either = '"type": "number"' in schema and '"type": "string"' in schema
    return ('"format": "decimal"' in schema or is_either) and '"type": "array"' not in schema


def _declared(schema: str) -> str:
    return next(
        (kind for word, kind in _DECLARED.items() if word in schema), "REAL" if '"number"' in schema else "TEXT"
    )


def _kind_of(value: object, *, is_decimal: bool) -> str:
    if isinstance(value, str):
        return "NUMERIC" if is_decimal and _DECIMAL.fullmatch(value) and _is_exact(value) else "TEXT"
    return "TEXT" if isinstance(value, int) and not -(2**63) <= value < 2**63 else _KINDS.get(type(value), "TEXT")


def _is_exact(number: str) -> bool:
    return sum(map(str.isdigit, number)) <= _EXACT_DIGITS


def json_types(schema: str) -> list[str]:
    """Return the JSON types in a field's stored schema, other than null."""
    return sorted(re.findall(r'"type": "(?!null)(\w+)"', schema))


def choice_types(table: TableSchema, name: str) -> set[type]:
    """Return the types of the values of an enum or a Literal, which msgspec lists without them."""
    is_choice = table.types.get(name) in (["enum"], ["Literal"])
    return {type(each) for each in choices_of(table, name) or [""] if each is not None} if is_choice else set()


def choices_of(table: TableSchema, name: str) -> list[Any]:
    """Return the values of an enum or a Literal, or none for another type or one that doesn't list them."""
    if table.types.get(name) not in (["enum"], ["Literal"]):
        return []
    choices: list[Any] = JSONDecoder().raw_decode(table.fields.get(name, "").partition('"enum": ')[2] or "[]")[0]
    return choices


def _csv_cell(value: object, kind: str) -> str | None:
    if value is None:
        return None
    text = cell_text(value)
    return marked(text) if kind == "TEXT" or (kind == "INTEGER" and not _is_exact(text)) else text


def _raw_cell(value: object, types: list[str]) -> str | None:
    match value, types:
        case None, _:
            return None
        case str(text), ["bytes"]:
            return f"\\x{b64decode(text).hex()}"
        case str(text), ["text bytes"]:
            return f"\\x{text.encode().hex()}"
        case str(text), ["timedelta"] if text.startswith("-P"):
            # PostgreSQL reads no sign before an ISO 8601 duration.
            size = -msgspec.convert(text, timedelta)
            return f"-{size.days} days -{size % timedelta(days=1)}"
    return cell_text(value)


def _sql_value(value: object, kind: str) -> object:
    return cell_text(value) if kind == "TEXT" and value is not None else value


def quoted_name(name: str) -> str:
    """Return a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'
