"""Rows and keys of a followed table, from the JSON of PostgreSQL's `to_jsonb`.

Promise:    a column's value is exact, or an error; a time with a zone is in UTC, whichever zone its session had.
Checked by: tests/app/state_machine/followed_tables/test_values.py
"""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from types import NoneType
from typing import Any, Final, get_args, get_origin

import msgspec
from msgspec import Raw

from ropewalk.app.database.limits import DECIMAL_EXPONENT_MAX
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.arguments.layouts import alternatives, declared_fields
from ropewalk.app.database.rows.arguments.postgres_cells import iso_duration
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.store.keys import END, bounded, encode_key
from ropewalk.core.codec import checksum

Columns = Mapping[str, Raw]
_Converter = Callable[[Any], Any]

COLUMNS: Final = msgspec.json.Decoder(dict[str, Raw])
_EXACT: Final = msgspec.json.Decoder(float_hook=Decimal)
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


class ColumnDecoder:
    """The decoder of one table."""

    def __init__(self, table: TableDefinition) -> None:
        self._key, self._class, self._codec = table.key, RowClass(table.row_type), Codec(table.row_type)
        self.names = self._class.stored_names
        self._converters = {name: each for name, hint in self._class.hints.items() if (each := _converter(hint))}
        self._binary = {name for name, hint in self._class.hints.items() if _has_bytes(hint)}
        self._labels = {name: own for name, hint in self._class.hints.items() if (own := _enum_labels(hint))}
        self.has_enums = bool(self._labels)

    def row_of(self, columns: Columns, before: Any = None) -> Any:
        """Return a validated row. A missing column keeps its value from `before`. Raises what validators raise."""
        if before is None and not self._binary:
            members = {}
            for name, stored_name in self.names.items():
                if (json := columns.get(name)) is not None:
                    members[stored_name] = self._value(name, json) if name in self._converters else json
            return self._codec.load(_encode(members))
        values = {name: self._value(name, columns[name]) for name in self.names if name in columns}
        kept = {name: getattr(before, name) for name in self.names if name not in values} if before else {}
        if self._binary and self._codec.is_pydantic:
            # Pydantic reads bytes in JSON as text.
            values = {
                name: each if name in self._binary else msgspec.json.decode(_encode(each))
                for name, each in values.items()
            }
            row = self._codec.load_python(values | kept)
        else:
            stored = COLUMNS.decode(self._codec.dump_plain(before)) if kept else {}
            row = self._codec.load(_encode(stored | {self.names[name]: each for name, each in values.items()}))
        self._class.assign(row, kept)
        return row

    def key_of(self, columns: Columns) -> bytes:
        """Return a row's encoded key. If that is invalid, return a substitute that begins with `END`."""
        key = b""
        try:
            for name, codec in self._key_codecs.items():
                value = self._value(name, columns[name])
                key += encode_key(value if name in self._binary else codec.load(_encode(value)))
            return bounded(key)
        except (KeyError, *INVALID):
            return END + checksum(_encode(self.key_columns(columns)))

    def key_columns(self, columns: Columns) -> dict[str, Raw]:
        """Return the columns of a row's key."""
        return {name: columns[name] for name in self._key if name in columns}

    def has_names(self, columns: Columns) -> dict[str, bool]:
        """Return True for each column that has the name of an enum's member, and False for one with its value."""
        return {
            name: labels[label]
            for name, labels in self._labels.items()
            if name in columns
            for label in scalars_in(_EXACT.decode(columns[name]))
            if label in labels
        }

    @cached_property
    def _key_codecs(self) -> dict[str, Codec]:
        return {name: Codec(self._class.hints[name]) for name in self._key}

    def _value(self, name: str, json: Raw) -> Any:
        if (convert := self._converters.get(name)) is None:
            return json
        try:
            return convert(_EXACT.decode(json))
        except INVALID:
            # The error would quote the value.
            raise ValueError(f"The type of `{name}` can't hold its value") from None


decoder_of: Final = cache(ColumnDecoder)


def _converter(hint: Any, inside: tuple[Any, ...] = ()) -> _Converter | None:
    """Return the function that prepares a value for its library. Classes are `inside` JSON columns."""
    kinds = [each for each in alternatives(hint) if each is not NoneType]
    if len(kinds) != 1 or (kind := kinds[0]) in inside:
        return _decimal if Decimal in kinds and float not in kinds and str not in kinds else None
    if (fields := declared_fields(kind)) is not None:
        members = {name: one for name, each in fields.items() if (one := _converter(each.type, (*inside, kind)))}
        return _of_members(members.get) if members else None
    if get_origin(kind) is dict and (member := _converter(get_args(kind)[-1], (*inside, kind))):
        return _of_members(lambda _: member)
    if (element := _element_of(kind)) is not None and (convert := _converter(element, inside)):
        return lambda value: list(map(convert, value)) if type(value) is list else value
    if isinstance(kind, type) and issubclass(kind, Enum) and not inside:
        return _of_enum(kind)
    if getattr(kind, "__name__", "").endswith("Datetime"):
        # Pydantic's AwareDatetime and others are no subclasses.
        kind = datetime
    return _SCALARS.get(kind) if kind is Decimal or (isinstance(kind, type) and not inside) else None


def _of_enum(kind: type[Enum]) -> _Converter | None:
    """Accept the members' names, which SQLAlchemy stores, unless one is the value of another member."""
    values = {name: member.value for name, member in kind.__members__.items()}
    if any(isinstance(each, str) and values.get(each, each) != each for each in values.values()):
        return None
    return lambda value: values.get(value, value) if type(value) is str else value


def _enum_labels(hint: Any) -> dict[str | int, bool]:
    """Return the labels of an enum, or of a list's, that are only a name (True) or only a value (False)."""
    if len(kinds := [each for each in alternatives(hint) if each is not NoneType]) != 1:
        return {}
    if (element := _element_of(kind := kinds[0])) is not None:
        return _enum_labels(element)
    if not (isinstance(kind, type) and issubclass(kind, Enum)):
        return {}
    values = {each.value for each in kind if isinstance(each.value, str | int)}
    names = {*kind.__members__} if _of_enum(kind) else set()
    return {label: label in names for label in names ^ values}


def scalars_in(value: Any) -> list[Any]:
    """Return a scalar, or the scalars of an array of any dimension."""
    if type(value) is list:
        return [each for element in value for each in scalars_in(element)]
    return [] if type(value) is dict else [value]


def _of_members(converter_of: Callable[[str], _Converter | None]) -> _Converter:
    def convert(value: Any) -> Any:
        if type(value) is not dict:
            return value
        return {name: one(each) if (one := converter_of(name)) else each for name, each in value.items()}

    return convert


def _element_of(kind: Any) -> Any:
    arguments = [each for each in get_args(kind) if each is not ...]
    return arguments[0] if len(arguments) == 1 and isinstance(get_origin(kind), type) else None


def _has_bytes(hint: Any) -> bool:
    return any(each is bytes or ((one := _element_of(each)) and _has_bytes(one)) for each in alternatives(hint))


def _decimal(value: Any) -> Any:
    return str(value) if type(value) is Decimal else value


def _integer(value: Any) -> Any:
    if type(value) is not Decimal or abs(value.adjusted()) > DECIMAL_EXPONENT_MAX:
        return value
    whole, _, fraction = f"{value:f}".partition(".")
    if fraction.strip("0"):
        raise ValueError
    return int(whole)


def _datetime(value: Any) -> str | None:
    if value is None:
        return None
    moment = datetime.fromisoformat(value)
    return (moment if moment.tzinfo is None else moment.astimezone(UTC)).isoformat()


def _time(value: Any) -> Any:
    """Add the minutes to the offset of a `timetz`."""
    return f"{value}:00" if type(value) is str and value[-3:-2] in ("+", "-") else value


def _bytes(value: Any) -> bytes | None:
    if value is not None and not str(value).startswith("\\x"):
        raise ValueError
    return None if value is None else bytes.fromhex(value[2:])


_SCALARS: Final[Mapping[type, _Converter]] = {
    Decimal: _decimal,
    int: _integer,
    datetime: _datetime,
    timedelta: lambda value: None if value is None else iso_duration(value),
    time: _time,
    bytes: _bytes,
}
