"""The columns of a moved table on which a report may get another answer from the mirror than from the old table.

A field keeps a value, but not all that PostgreSQL knew about it: None has one form, and text has no enum's order.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/link/test_mirrored_values.py
"""

from typing import Final

from ropewalk.app.following.messages import SourceColumns
from ropewalk.app.sql.layout import ColumnType, SqlLayout

_EQUIVALENTS: Final = {
    ColumnType.TEXT: ("text", "varchar"),
    ColumnType.PADDED_TEXT: ("bpchar",),
    ColumnType.INTEGER_32: ("int2", "int4"),
    ColumnType.INTEGER: ("int8",),
    ColumnType.REAL: ("float4",),
    ColumnType.FLOAT: ("float8",),
    ColumnType.DECIMAL: ("numeric",),
    ColumnType.LONG_DECIMAL: ("numeric",),
    ColumnType.BOOLEAN: ("bool",),
    ColumnType.DATE: ("date",),
    ColumnType.DATETIME: ("timestamptz",),
    ColumnType.NAIVE_DATETIME: ("timestamp",),
    ColumnType.TIME: ("time",),
    ColumnType.DURATION: ("interval",),
    ColumnType.UUID: ("uuid",),
    ColumnType.BYTES: ("bytea",),
    ColumnType.TEXT_BYTES: ("bytea",),
}
"""The names in `pg_type` of the types that sort and compare as each of the mirror's does."""


def changed_columns(table: str, layout: SqlLayout, source: SourceColumns) -> str:
    """Return a message about the columns that differ from the old table's, or an empty text."""
    changes = [
        _change(column, old, kind)
        for column, kind in layout.columns.items()
        if (old := source.types.get(column)) and old not in _EQUIVALENTS.get(kind, ())
    ]
    return f"Check the reports that read {table} instead of its old table. {' '.join(changes)}" if changes else ""


def _change(column: str, old: str, kind: ColumnType) -> str:
    if old in ("json", "jsonb") and kind is ColumnType.JSON:
        return f"In `{column}`, JSON's null is NULL, untyped fractions are floats, and a class has only its members."
    shown = "bigint" if kind is ColumnType.INTEGER else kind
    before = "was an array" if old.startswith("_") else f"had the type {old}"
    return f"`{column}` {before}, and now sorts, compares and computes as {shown}."
