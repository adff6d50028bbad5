"""The columns and indexes that an app's table has in SQL, from its stored schema.

Python's types are wider than SQL's: an `int` may need over 64 bits. A column has the type that its declaration
suggests. A row that doesn't fit raises `Misfit`, which names a *widening*, and the table is copied again with it.
If the target doesn't allow that widening, the value is kept in `VALUES`.

Checked by: tests/app/data_tools/sql/test_mirror.py
"""

from collections.abc import Collection
from enum import StrEnum
from typing import Final

import msgspec

from ropewalk.app.data_tools.exports.export import choice_types, choices_of, json_types
from ropewalk.app.database.rows.arguments.cells import cell_text
from ropewalk.app.database.store.schema import TableSchema
from ropewalk.app.state_machine.followed_tables.messages import SourceColumns

STATUS: Final = "_ropewalk_mirror"
"""The table with the mirror's position. Its one row also has the app's name, and the moment that the tables show."""

VALUES: Final = "_ropewalk_values"
"""The table with the *originals* of values that their cells don't have exactly. `number` is a cell's stand-in."""

KEY: Final = "_ropewalk_key"
"""A column, and its widening: a salted hash of a key that can't be the primary key."""

EXTRA: Final = "_ropewalk_extra"
"""A column, and its widening: the undeclared fields of a model with `extra="allow"`."""

ANY_KEY: Final = "*"


class ColumnType(StrEnum):
    """A column's type, which each database maps to one of its own. The values are stored."""

    TEXT = "text"
    PADDED_TEXT = "padded text"
    INTEGER_32 = "32-bit integer"
    INTEGER = "integer"
    REAL = "real"
    FLOAT = "float"
    DECIMAL = "decimal"
    LONG_DECIMAL = "long decimal"
    BOOLEAN = "boolean"
    DATE = "date"
    DATETIME = "datetime"
    NAIVE_DATETIME = "naive datetime"
    TIME = "time"
    DURATION = "duration"
    UUID = "uuid"
    BYTES = "bytes"
    TEXT_BYTES = "text bytes"
    JSON = "json"


_OF_PYTHON: Final = {
    ("Decimal",): ColumnType.DECIMAL,
    ("date",): ColumnType.DATE,
    ("datetime",): ColumnType.DATETIME,
    ("aware", "datetime"): ColumnType.DATETIME,
    ("datetime", "naive"): ColumnType.NAIVE_DATETIME,
    ("time",): ColumnType.TIME,
    ("timedelta",): ColumnType.DURATION,
    ("UUID",): ColumnType.UUID,
    ("bytes",): ColumnType.BYTES,
    ("text bytes",): ColumnType.TEXT_BYTES,
    ("float", "int", "union of 2"): ColumnType.FLOAT,
    ("Decimal", "int", "union of 2"): ColumnType.DECIMAL,
    ("Decimal", "float", "union of 2"): ColumnType.DECIMAL,
    ("Decimal", "float", "int", "union of 3"): ColumnType.DECIMAL,
}
_OF_JSON: Final = {
    "string": ColumnType.TEXT,
    "integer": ColumnType.INTEGER,
    "number": ColumnType.FLOAT,
    "boolean": ColumnType.BOOLEAN,
}
_NUMBERS: Final = (ColumnType.INTEGER, ColumnType.FLOAT, ColumnType.DECIMAL)
_OF_SOURCE: Final = {
    (ColumnType.TEXT, "bpchar"): ColumnType.PADDED_TEXT,
    (ColumnType.FLOAT, "float4"): ColumnType.REAL,
    (ColumnType.INTEGER, "int2"): ColumnType.INTEGER_32,
    (ColumnType.INTEGER, "int4"): ColumnType.INTEGER_32,
}
WIDE_TYPES: Final = {ColumnType.INTEGER_32: ColumnType.INTEGER, ColumnType.REAL: ColumnType.FLOAT}
"""The types that a moved table's narrow columns have in SQLite, and after a value that doesn't fit."""
_KEY_TYPES: Final = (ColumnType.TEXT, ColumnType.INTEGER, ColumnType.UUID, ColumnType.DATE)
"""The types whose values can be read from an encoded key, which is all that the log has of a deleted row."""

IndexColumns = list[tuple[str, bool]]
"""An index's columns, each with whether it is descending."""


class SqlLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table in SQL. `omitted` are the members of a row's JSON that have no column."""

    columns: dict[str, ColumnType]
    key: list[str]
    omitted: list[str]
    indexes: dict[str, IndexColumns]
    enum_names: dict[str, dict[str, str]] = {}
    """For the columns that have an enum's names: each name by its value as JSON."""
    choices: dict[str, list[str]] = {}
    """For the columns of an enum or a Literal: the values that they can have, as text."""
    nested_decimals: dict[str, list[tuple[str, ...]]] = {}
    """For JSON columns: the members that lead to each decimal, with `ANY_KEY` for those of a dict."""

    @property
    def other_columns(self) -> list[str]:
        """The columns outside the primary key."""
        return [column for column in self.columns if column not in self.key]

    def has_columns_of(self, other: SqlLayout) -> bool:
        """Return True if the columns, their values' form and the key are the same."""
        rest = {name: getattr(other, name) for name in ("indexes", "choices", "nested_decimals")}
        return msgspec.structs.replace(self, **rest) == other


_VALUES_KEY: Final = ["table_name", "column_name", "row_key"]
VALUES_LAYOUT: Final = SqlLayout(
    dict.fromkeys([*_VALUES_KEY, "value"], ColumnType.TEXT) | {"number": ColumnType.FLOAT}, _VALUES_KEY, [], {}
)


class Misfit(Exception):
    """A row that needs a wider layout."""

    def __init__(self, table: str, widening: str) -> None:
        super().__init__(f"A row of {table} needs a wider layout ({widening}).")
        self.table, self.widening = table, widening


def layout_of(
    table: TableSchema, widenings: Collection[str], *, with_private: bool, source: SourceColumns | None = None
) -> SqlLayout:
    """Return a table's layout. A widening is `KEY`, `EXTRA`, "COLUMN: TYPE" or "index NAME".

    A table that has moved from PostgreSQL has its values in the form of that `source`.
    """
    names = table.stored_names
    private = {names[field] for field in table.private or ()}
    unknown = table.unknown.fields if table.unknown else {}
    private |= {path.partition(".")[0] for path, is_private in unknown.items() if is_private}
    columns, enum_names = {}, {}
    for field, name in names.items():
        if with_private or name not in private:
            kind = _declared_type(table, name)
            if source is not None:
                if not (kind is ColumnType.INTEGER and field in table.key):
                    kind = _source_type(source, field, kind)
                if members := _source_names(source, table, field):
                    enum_names[name], kind = members, ColumnType.TEXT if table.types[name] == ["enum"] else kind
            while f"{name}: {kind}" in widenings:
                kind = WIDE_TYPES.get(kind, ColumnType.LONG_DECIMAL if kind in _NUMBERS else ColumnType.TEXT)
            columns[name] = kind
    omitted = sorted(
        {*names.values(), *(path for path in (*table.fields, *unknown) if "." not in path)} - columns.keys()
    )
    key = [names[field] for field in table.key]
    declared = {name: each.fields or each.partial_fields for name, each in table.indexes.items()}
    if EXTRA in widenings:
        columns[EXTRA] = ColumnType.JSON
    # The keys 17 and "17" of a union would be one row in a column of text.
    has_union = any(each.startswith("union of") for name in key for each in table.types.get(name, ()))
    kinds = {_declared_type(table, name) if name in enum_names else columns.get(name) for name in key}
    if KEY in widenings or has_union or not kinds.issubset(_KEY_TYPES):
        columns[KEY], key, declared[KEY] = ColumnType.TEXT, [KEY], [(field, False) for field in table.key]
    indexes = {
        name: [(names[field], is_descending) for field, is_descending in fields]
        for name, fields in declared.items()
        if fields and f"index {name}" not in widenings
        if all(columns.get(names.get(field, "")) not in (None, ColumnType.JSON) for field, _ in fields)
    }
    values = {name: [cell_text(each) for each in choices_of(table, name) if each is not None] for name in columns}
    choices = {name: [*enum_names.get(name, {}).values()] or each for name, each in values.items() if each}
    nested = {
        name: paths for name in columns if columns[name] is ColumnType.JSON and (paths := _decimals_in(table, name))
    }
    return SqlLayout(columns, key, omitted, indexes, enum_names, choices, nested)


def _decimals_in(table: TableSchema, column: str) -> list[tuple[str, ...]]:
    """Return the paths within a column at which each value is a decimal."""
    paths = []
    for path, types in table.types.items():
        names, others = path.split("."), {*types} - {"Decimal", "list", "set", "frozenset", "tuple"}
        is_dict = "dict" in others and len(others) == 2 and not any(each.startswith("union") for each in others)
        # `types` doesn't tell a dict's keys from its values, but the JSON schema describes only the values.
        schema = table.fields.get(path, "")
        is_dict &= '"decimal"' in schema or {"number", "string"} <= {*json_types(schema)}
        if names[0] == column and "Decimal" in types and (is_dict or not others):
            members: list[str] = []
            for depth, name in enumerate(names, 1):
                members += [name, ANY_KEY] if "dict" in table.types.get(".".join(names[:depth]), ()) else [name]
            paths.append(tuple(members[1:]))
    return paths


def _source_type(source: SourceColumns, field: str, declared: ColumnType) -> ColumnType:
    """Return the type in which values compare as they did. A new or renamed datetime is like all the others."""
    types = [source.types[field]] if field in source.types else [*source.types.values()]
    if declared is ColumnType.DATETIME and "timestamp" in types and "timestamptz" not in types:
        return ColumnType.NAIVE_DATETIME
    return _OF_SOURCE.get((declared, source.types.get(field, "")), declared)


def _source_names(source: SourceColumns, table: TableSchema, field: str) -> dict[str, str]:
    """Return a column's `enum_names`. If the source never showed its form, it is like all the other enums."""
    may_have_names = source.types.get(field, "text").removeprefix("_") in ("text", "varchar")
    if not source.has_names.get(field, may_have_names and {*source.has_names.values()} == {True}):
        return {}
    path = table.stored_names[field]
    if {*table.types.get(path, ())} - {"list", "set", "frozenset", "tuple"} != {"enum"}:
        return {}
    # Of a value's names, the first is not an alias.
    return {value: name for name, value in reversed(table.enums[path].items())}


def _declared_type(table: TableSchema, name: str) -> ColumnType:
    types, schema = tuple(table.types.get(name, ())), table.fields.get(name, "")
    if types in _OF_PYTHON:
        return _OF_PYTHON[types]
    if len(kinds := set(json_types(schema))) == 1:
        return _OF_JSON.get(kinds.pop(), ColumnType.JSON)
    if classes := choice_types(table, name):
        if classes <= {int, float}:
            return ColumnType.DECIMAL if float in classes else ColumnType.INTEGER
        return ColumnType.TEXT
    return ColumnType.TEXT if kinds and kinds <= _OF_JSON.keys() else ColumnType.JSON
