"""A mirror in a SQLite file. It uses write-ahead logging, so readers and the mirror don't wait for each other.

Checked by: tests/app/data_tools/sql/test_mirror.py, tests/app/data_tools/sql/test_guest.py
"""

import fcntl
import os
import sqlite3
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import timedelta
from decimal import Decimal, InvalidOperation
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

from ropewalk.app.data_tools.sql.layout import ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.stand_ins import DIGITS, is_short, stand_in
from ropewalk.app.data_tools.sql.target import LOCK_WAIT_S, MARK, OtherMirror, RowRefused, SqlRows, SqlTarget
from ropewalk.app.data_tools.sql.tokens import items, parse
from ropewalk.app.data_tools.sql.values import CONVERTERS, Inexact
from ropewalk.errors import NotAccepted, Rejected

_TRANSIENT: Final = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN)
_INDEX_COLUMNS: Final = "SELECT name FROM pragma_index_info(?)"
_SCRATCH: Final = "_ropewalk_scratch"

_TRUNCATE_S: Final = 4.0
"""The time between two attempts to empty the write-ahead log, whose old pages have deleted rows."""

_SETTINGS: Final = (
    "journal_mode = WAL",
    # A power failure may lose the last transactions, with their position. They are then read again.
    "synchronous = NORMAL",
    "journal_size_limit = 67108864",
    "cache_size = -32768",
    "secure_delete = ON",
    # Otherwise rebuilding a table would cascade to users' rows.
    "foreign_keys = OFF",
    # Otherwise a user's view of a missing table would prevent renaming any table.
    "legacy_alter_table = ON",
)

_TYPES: Final = dict.fromkeys(ColumnType, "TEXT") | {
    ColumnType.INTEGER_32: "INTEGER",
    ColumnType.INTEGER: "INTEGER",
    ColumnType.REAL: "REAL",
    ColumnType.FLOAT: "REAL",
    # Not NUMERIC, which would store 9.00 as an integer, so that half of it would be 4.
    ColumnType.DECIMAL: "REAL",
    ColumnType.BOOLEAN: "BOOLEAN",
    ColumnType.DURATION: "REAL",
    ColumnType.BYTES: "BLOB",
    ColumnType.TEXT_BYTES: "BLOB",
}


def _decimal(value: object) -> float:
    if (text := CONVERTERS[ColumnType.DECIMAL](value)).endswith("NaN"):
        raise ValueError("SQLite would store NULL")
    if len(text) > DIGITS and not is_short(number := Decimal(text)):
        raise Inexact(stand_in(number), text)
    return float(text)


def _seconds(value: object) -> float:
    return _decimal(f"{CONVERTERS[ColumnType.DURATION](value) // timedelta.resolution}e-6")


def _number(kind: ColumnType, value: object) -> Any:
    try:
        return CONVERTERS[kind](value)
    except ValueError, OverflowError:
        if isinstance(value, int):
            raise Inexact(stand_in(Decimal(value)), str(value)) from None
        raise


_CONVERTERS: Final[dict[ColumnType, Callable[[Any], Any]]] = {
    **CONVERTERS,
    ColumnType.DECIMAL: _decimal,
    ColumnType.INTEGER_32: partial(_number, ColumnType.INTEGER),
    ColumnType.INTEGER: partial(_number, ColumnType.INTEGER),
    ColumnType.REAL: partial(_number, ColumnType.FLOAT),
    ColumnType.FLOAT: partial(_number, ColumnType.FLOAT),
    ColumnType.DURATION: _seconds,
}


class SqliteTarget(SqlTarget):
    """See `SqlTarget` and `open_sqlite`."""

    types, converters, parameter, is_typed = _TYPES, _CONVERTERS, "?", False

    def __init__(self, connection: sqlite3.Connection, file: Path) -> None:
        self._connection, self.place = connection, str(file)
        self._is_set_up, self._truncated_s = False, time.monotonic()

    def execute(self, statement: str, *parameters: object) -> list[Any]:
        with _translated(self.place):
            return self._connection.execute(statement, parameters).fetchall()

    def begin(self) -> None:
        # Only now, so that a file which is refused stays as it was.
        for setting in () if self._is_set_up else _SETTINGS:
            self.execute(f"PRAGMA {setting}")
        self._is_set_up = True
        self.execute("BEGIN IMMEDIATE")

    def commit(self) -> None:
        super().commit()
        if time.monotonic() >= self._truncated_s + _TRUNCATE_S:
            self.truncate_log()

    def truncate_log(self) -> None:
        """Empty the write-ahead log, unless a reader still needs it."""
        self._truncated_s = time.monotonic()
        for pragma in "busy_timeout = 20", "wal_checkpoint(TRUNCATE)", f"busy_timeout = {LOCK_WAIT_S * 1_000}":
            self.execute(f"PRAGMA {pragma}")

    def is_own(self, table: str) -> bool | None:
        rows = self.execute("SELECT sql FROM sqlite_master WHERE lower(name) = lower(?) AND type != 'trigger'", table)
        return MARK in rows[0][0] if rows else None

    def upsert(self, table: str, layout: SqlLayout, rows: SqlRows) -> None:
        if self._trigger_columns(table, layout) is not None:
            self.execute(
                f"CREATE TEMP TABLE {_SCRATCH} ({self.names(layout.columns)}, UNIQUE ({self.names(layout.key)}))"
            )
            self.upsert(_SCRATCH, layout, rows)
            self.merge(table, layout, _SCRATCH)
            self.execute(f"DROP TABLE {_SCRATCH}")
            return
        statement = self._upsert_statement(table, layout, f"VALUES ({', '.join('?' * len(layout.columns))})")
        with _translated(self.place):
            self._connection.executemany(statement, rows)

    def delete(self, table: str, layout: SqlLayout, keys: SqlRows) -> None:
        condition = " AND ".join(f"{self.name(column)} = ?" for column in layout.key)
        with _translated(self.place):
            self._connection.executemany(f"DELETE FROM {self.name(table)} WHERE {condition}", keys)

    def can_change(self, table: str, column: str | None) -> bool:
        del table
        return column is None

    def add_columns(self, table: str, layout: SqlLayout, cells: Mapping[str, Any]) -> None:
        for column, cell in cells.items():
            [[literal]] = self.execute("SELECT quote(?)", cell)
            # A literal ends at NUL.
            if not self.execute(f"SELECT {literal} IS ?", cell)[0][0]:
                raise RowRefused(f"SQLite has no literal for the default of {table}.{column}.")
            definition = f"{self.name(column)} {_TYPES[layout.columns[column]]} DEFAULT {literal}"
            self.execute(f"ALTER TABLE {self.name(table)} ADD COLUMN {definition}")
        if cells and [*layout.columns][-len(cells) :] != [*cells]:
            # `SELECT *` has the fields in their class's order.
            self._alter(table, table, layout, layout, layout.key)

    def erase_remnants(self, table: str, layout: SqlLayout) -> None:
        # `secure_delete` misses the copies that a page's split leaves behind. VACUUM would renumber users' rows.
        self._alter(table, table, layout, layout, layout.key)

    def _alter(self, table: str, staging: str, old: SqlLayout, new: SqlLayout, key: Sequence[str]) -> None:
        """Rebuild the table, with users' columns, indexes and triggers. SQLite can't change a column's type."""
        added = self.execute(
            "SELECT name, sql FROM sqlite_master WHERE lower(tbl_name) = lower(?) AND type != 'table' AND sql != ''",
            table,
        )
        gone = {(column,) for column in old.columns.keys() - new.columns}
        kept = [sql for name, sql in added if gone.isdisjoint(self.execute(_INDEX_COLUMNS, name))]
        if key and key != new.key:
            self._create_index(staging, "former key", [(column, False) for column in key])
            self.delete_missing(table, staging, key)
        self.create(_SCRATCH, new, self._added_columns(table, old))
        columns = [column for [column] in self.execute("SELECT name FROM pragma_table_info(?)", _SCRATCH)]
        fresh = new.columns.keys() - old.columns
        values = {self.name(each): f"{'fresh' if each in fresh else 'kept'}.{self.name(each)}" for each in columns}
        if old.key == new.key:
            # An index for text search refers to rows by this number.
            values = {"_rowid_": "kept._rowid_", **values}
        self.execute(
            f"INSERT INTO {_SCRATCH} ({', '.join(values)}) SELECT {', '.join(values.values())} "
            f"FROM {self.name(table)} AS kept LEFT JOIN {self.name(staging)} AS fresh ON {self._same(key)}"
        )
        self.drop(table)
        self.rename(_SCRATCH, table)
        for statement in kept:
            self.execute(statement)

    def _added_columns(self, table: str, layout: SqlLayout) -> list[str]:
        """Return the definitions of the columns that users have added."""
        [sql], own = self._definitions("table", table), {column.lower() for column in layout.columns}
        parts = items(next(token for token in parse(sql) if token.kind == "group").inner)
        columns = takewhile(lambda part: part[0].word != "primary", parts)
        return [sql[part[0].start : part[-1].end] for part in columns if part[0].value not in own]

    def _definitions(self, kind: str, table: str) -> list[str]:
        query = "SELECT sql FROM sqlite_master WHERE type = ? AND lower(tbl_name) = lower(?)"
        return [sql for [sql] in self.execute(query, kind, table)]

    def _trigger_columns(self, table: str, layout: SqlLayout) -> list[str] | None:
        triggers = self._definitions("trigger", table)
        named = {token.value for sql in triggers for token in takewhile(lambda each: each.word != "on", parse(sql))}
        return [column for column in layout.columns if column.lower() in named] if triggers else None

    def _has_users_data(self, table: str, layout: SqlLayout) -> bool:
        referrers = 'SELECT 1 FROM sqlite_master, pragma_foreign_key_list(name) WHERE lower("table") = lower(?)'
        return bool(self._added_columns(table, layout) or self.execute(referrers, table))

    def _differs(self, left: str, right: str, kind: ColumnType) -> str:
        del kind
        return f"{left} IS NOT {right} COLLATE BINARY"

    def _parents(self, tables: Collection[str]) -> dict[str, set[str]]:
        return {table: set() for table in tables}


def check_file(file: Path) -> None:
    """Raise Rejected if no database can be at a path."""
    if not file.parent.is_dir():
        raise Rejected(f"The folder {file.parent} doesn't exist. Create it, or name another file.")
    if file.is_dir():
        raise Rejected(f"{file} is a folder. Name a file, such as {file / 'mirror.db'}.")


@contextmanager
def open_sqlite(file: Path, *, wait_s: float = LOCK_WAIT_S) -> Iterator[SqliteTarget]:
    """Open a file, after waiting for another mirror to close it. A new file is private, and stays only if written."""
    check_file(file)
    with _locked(file.resolve(), wait_s), ExitStack() as stack:
        if not file.exists():
            file.touch(mode=0o600)
            stack.callback(_remove_if_empty, file)
        with _translated(str(file)):
            connection = sqlite3.connect(file.resolve(), timeout=LOCK_WAIT_S, isolation_level=None)
        # Release 0.4.0 gave some columns this collation.
        stack.enter_context(closing(connection)).create_collation("decimal", compare)
        yield (target := SqliteTarget(connection, file))
        target.truncate_log()


def compare(left: str, right: str) -> int:
    """Compare texts as decimals. Other texts sort after all numbers."""
    one, other = _sort_key(left), _sort_key(right)
    return (one > other) - (one < other)


def _sort_key(text: str) -> tuple[bool, Any]:
    try:
        return (True, text) if (number := Decimal(text)).is_nan() else (False, number)
    except InvalidOperation:
        return True, text


def _remove_if_empty(file: Path) -> None:
    with suppress(FileNotFoundError):
        if not file.stat().st_size:
            file.unlink()


@contextmanager
def _locked(file: Path, wait_s: float) -> Iterator[None]:
    path, ends_s = Path(f"{file}-lock"), time.monotonic() + wait_s
    while True:
        with path.open("ab") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() >= ends_s:
                    raise OtherMirror(str(file)) from None
                time.sleep(0.05)
                continue
            # The last holder may have removed the file that was opened here.
            if os.fstat(lock.fileno()).st_nlink:
                try:
                    yield
                finally:
                    path.unlink(missing_ok=True)
                return


@contextmanager
def _translated(place: str) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        is_transient = getattr(error, "sqlite_errorcode", 0) & 0xFF in _TRANSIENT
        refusal = RowRefused if isinstance(error, sqlite3.IntegrityError) else Rejected
        raise (NotAccepted if is_transient else refusal)(f"SQLite can't write {place}: {error}.") from error
