"""Stored rows and keys as the values of SQL columns.

Promise:    no number loses digits. A value that its column can't hold raises `Misfit`, or is kept as an original.
Checked by: tests/app/data_tools/sql/test_mirror.py
"""

from base64 import b64decode
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final

import msgspec

from ropewalk.app.data_tools.sql.layout import EXTRA, KEY, VALUES, WIDE_TYPES, ColumnType, Misfit, SqlLayout
from ropewalk.app.database.limits import KEY_BYTES_MAX
from ropewalk.app.database.rows.arguments.cells import cell_text
from ropewalk.app.database.rows.models.forms import VALUE, without_tags
from ropewalk.app.database.store.keys import InvalidKey, decode_key
from ropewalk.app.database.store.schema import GENERATION_BYTES
from ropewalk.core.codec import checksum

Converters = Mapping[ColumnType, Callable[[Any], Any]]
"""For each type, a function from a stored JSON value, which is not None, to a statement's parameter."""


class Inexact(Exception):
    """Raised by a converter whose `cell` is not exactly the `original`."""

    def __init__(self, cell: float | str | None, original: str) -> None:
        self.cell, self.original = cell, original


class ValueNotes(msgspec.Struct):
    """What a mirror remembers about a table's values."""

    with_originals: set[str] = set()
    """The columns that have had rows in `layout.VALUES`."""
    has_zones: dict[str, bool] = {}
    """In SQLite: whether a column's first datetime had a zone. Those that differ from it have originals."""


def rounding_note(layouts: Mapping[str, SqlLayout], notes: Mapping[str, ValueNotes]) -> str:
    """Return a message about the columns in which SQLite has rounded a number, or an empty text."""
    listed = ", ".join(
        f"{name}.{column}"
        for name, layout in sorted(layouts.items())
        for column in (sorted(notes[name].with_originals) if name in notes else ())
        if layout.columns.get(column) in (ColumnType.DECIMAL, ColumnType.INTEGER, ColumnType.FLOAT, *WIDE_TYPES)
    )
    return listed and (
        f"SQLite rounds the numbers of over 15 digits in {listed}. Read all their digits with `ropewalk sql`, or "
        f"from the table {VALUES}."
    )


class RowConverter:
    """The conversion of some rows of one table for one database.

    `allows` tells whether a widening is possible. `originals` collects the rows for `layout.VALUES`. With
    `has_zones`, the database is untyped: it stores times as text, and any column can hold text.
    """

    def __init__(
        self,
        name: str,
        layout: SqlLayout,
        converters: Converters,
        salt: bytes,
        *,
        allows: Callable[[str], bool] = lambda _: True,
        has_zones: dict[str, bool] | None = None,
    ) -> None:
        self._name, self._layout, self._salt, self._allows = name, layout, salt, cache(allows)
        self._columns = {column: converters[kind] for column, kind in layout.columns.items()}
        for column, kind in layout.columns.items():
            if kind is ColumnType.DATETIME and has_zones is not None:
                self._columns[column] = partial(_datetime_of_column, has_zones, column)
        self._members = {*layout.columns, *layout.omitted}
        self._has_hashed_key = layout.key == [KEY]
        self._is_untyped = has_zones is not None
        self.originals: list[list[Any]] = []

    def row(self, key: bytes, stored: bytes) -> list[Any]:
        """Return the values of a row's columns, or none if the table can't hold its key."""
        row = msgspec.json.decode(stored[GENERATION_BYTES:])
        if not self._members.issuperset(row):
            if EXTRA not in self._layout.columns:
                raise Misfit(self._name, EXTRA)
            row[EXTRA] = {name: value for name, value in row.items() if name not in self._members}
        for column, names in self._layout.enum_names.items():
            row[column] = _named(names, without_tags(row.get(column)))
        if self._has_hashed_key:
            [row[KEY]] = self.key(key)
        elif not self._fits_key([row.get(name) for name in self._layout.key]):
            self._keep(key, KEY, Inexact(None, _text({name: row.get(name) for name in self._columns})))
            return []
        if len(stored) > KEY_BYTES_MAX:
            self._check_indexes(row)
        values = []
        for column, convert in self._columns.items():
            try:
                values.append(None if (value := row.get(column)) is None else convert(value))
            except Inexact as inexact:
                values.append(self._keep(key, column, inexact))
            except ValueError, TypeError, ArithmeticError:
                values.append(self._misfit(key, column, value))
        return values

    def cell(self, column: str, json: str) -> Any:
        """Return the value of a column for a field's JSON. Raises what its converter raises."""
        value = msgspec.json.decode(json)
        return None if value is None else self._columns[column](value)

    def key(self, key: bytes) -> list[Any]:
        """Return the values of the primary key's columns for an encoded key, or none if they can't hold it."""
        if self._has_hashed_key:
            return [checksum(self._salt, key).hex()]
        try:
            values: list[Any] = msgspec.to_builtins(decode_key(key))
        except InvalidKey:
            values = [None] * len(self._layout.key)
        if names := self._layout.enum_names:
            values = [
                _named(names[column], value) if column in names else value
                for column, value in zip(self._layout.key, values, strict=True)
            ]
        return values if self._fits_key(values) else []

    def original_key(self, key: bytes, column: str) -> list[str]:
        """Return the key of a cell's original."""
        return [self._name, column, cell_text(self.key(key) or checksum(self._salt, key).hex())]

    def _keep(self, key: bytes, column: str, inexact: Inexact) -> float | str | None:
        number = inexact.cell if isinstance(inexact.cell, float) else None
        self.originals.append([*self.original_key(key, column), inexact.original, number])
        return inexact.cell

    def _misfit(self, key: bytes, column: str, value: object) -> float | str | None:
        if self._is_untyped:
            return _text(value)
        if self._allows(widening := f"{column}: {self._layout.columns[column]}"):
            raise Misfit(self._name, widening)
        return self._keep(key, column, Inexact(None, _text(value)))

    def _fits_key(self, values: list[Any]) -> bool:
        """Return False for None, NUL, a number among texts and the like. Raises Misfit if the key may be widened."""
        for name, value in zip(self._layout.key, values, strict=True):
            if self._layout.columns[name] is ColumnType.INTEGER:
                fits = isinstance(value, int) and -(2**63) <= value < 2**63
            else:
                fits = isinstance(value, str) and "\0" not in value
            if not fits:
                if self._allows(KEY):
                    raise Misfit(self._name, KEY)
                return False
        return True

    def _check_indexes(self, row: dict[str, Any]) -> None:
        """Raise Misfit for a row that is too large for a B-tree, and that the app's own index leaves out."""
        for name, columns in self._layout.indexes.items():
            if sum(len(cell_text(row.get(column)).encode()) for column, _ in columns) > KEY_BYTES_MAX:
                raise Misfit(self._name, f"index {name}")


def _named(names: Mapping[str, str], value: object) -> object:
    if value is None:
        return None
    if (name := names.get(msgspec.json.encode(value).decode())) is not None:
        return name
    return [_named(names, each) for each in value] if type(value) is list else value


def _text(value: object) -> str:
    return value if type(value) is str else cell_text(without_tags(value))


def _integer(value: object) -> int:
    if not isinstance(value, int) or not -(2**63) <= value < 2**63:
        raise ValueError("not a 64-bit integer")
    return int(value)


def _float(value: object) -> float:
    if (number := float(plain := without_tags(value))) != plain:
        raise ValueError("not a double")
    return number


def _decimal(value: object) -> str:
    return f"{Decimal(_text(value)):f}"


def stored_moment(text: str) -> str:
    """Return an ISO datetime in UTC, in the format of SQLite's `datetime()`, which sorts correctly as text.

    A moment outside the years 1 to 9999 becomes the closest within them.
    """
    try:
        return _in_utc(moment := datetime.fromisoformat(text))
    except OverflowError:
        return "0001-01-01 00:00:00" if moment.year == 1 else "9999-12-31 23:59:59.999999"


def _in_utc(moment: datetime) -> str:
    return str(moment.astimezone(UTC).replace(tzinfo=None) if moment.tzinfo else moment)


def _datetime(value: object) -> str:
    return _in_utc(datetime.fromisoformat(_text(value)))


def _datetime_of_column(has_zones: dict[str, bool], column: str, value: object) -> str:
    moment = datetime.fromisoformat(_text(value))
    has_zone = moment.tzinfo is not None
    try:
        cell = _in_utc(moment)
    except OverflowError:
        raise Inexact(stored_moment(str(moment)), str(moment)) from None
    if has_zones.setdefault(column, has_zone) != has_zone:
        raise Inexact(cell, cell + "+00:00" * has_zone)
    return cell


def _time(value: str) -> str:
    if time.fromisoformat(value).tzinfo:
        raise ValueError("a time with a zone")
    return value


CONVERTERS: Final[Converters] = {
    ColumnType.TEXT: _text,
    ColumnType.PADDED_TEXT: _text,
    ColumnType.INTEGER: _integer,
    ColumnType.FLOAT: _float,
    ColumnType.DECIMAL: _decimal,
    ColumnType.LONG_DECIMAL: _decimal,
    ColumnType.BOOLEAN: lambda value: msgspec.convert(value, bool),
    ColumnType.DATE: lambda value: date.fromisoformat(value).isoformat(),
    ColumnType.DATETIME: _datetime,
    ColumnType.NAIVE_DATETIME: _datetime,
    ColumnType.TIME: _time,
    ColumnType.DURATION: lambda value: msgspec.convert(value, timedelta),
    ColumnType.UUID: _text,
    ColumnType.BYTES: b64decode,
    ColumnType.TEXT_BYTES: lambda value: value.encode() if type(value) is str else b64decode(value[VALUE]),
    ColumnType.JSON: lambda value: msgspec.json.encode(without_tags(value)).decode(),
}
"""The conversions that both databases build on."""
