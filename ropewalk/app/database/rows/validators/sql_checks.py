"""The CHECK constraints of a SQLModel table class, as far as `sql_conditions` can evaluate them.

Checked by: tests/app/database/rows/test_row_rules.py
"""

from collections.abc import Iterator
from datetime import date, datetime
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Final, NamedTuple, Union, get_args, get_origin

from ropewalk.app.database.rows.validators.sql_conditions import Kind, SqlExpression, UnsupportedSql, parse_condition

_KINDS: Final[dict[Kind, tuple[type, ...]]] = {
    "number": (int, Decimal), "float": (int, Decimal, float), "text": (str,), "boolean": (bool,),
    "date": (date,), "datetime": (datetime,),
}  # fmt: skip
_TEXT_TYPES: Final = ("AutoString", "String", "Text", "Unicode", "UnicodeText", "VARCHAR", "TEXT")
"""The column types that compare texts exactly, unlike CHAR and CITEXT."""


class SqlCheck(NamedTuple):
    """An enforced constraint."""

    text: str
    condition: SqlExpression

    def check(self, row: Any) -> None:
        """Raise ValueError if the condition is false. As in SQL, a null passes."""
        if self.condition.value_in(row) is False:
            raise ValueError(f"It breaks the CHECK constraint `{self.text}`")


def checks_of(row_type: Any) -> list[SqlCheck]:
    """Return the enforced constraints of a class, in the same order on all nodes."""
    constraints = [each for each in constraints_of(row_type) if type(each).__name__ == "CheckConstraint"]
    return sorted((check for each in constraints if (check := parse_check(each, row_type))), key=repr)


def constraints_of(row_type: Any) -> Iterator[Any]:
    """Yield the constraints and unique indexes of a table class and its columns."""
    if (mapper := getattr(row_type, "__mapper__", None)) is not None:
        table = mapper.local_table
        yield from table.constraints
        yield from (each for column in table.columns for each in column.constraints)
        yield from (index for index in table.indexes if index.unique)


def parse_check(constraint: Any, row_type: Any) -> SqlCheck | None:
    """Return a constraint's check, or None if it can't be enforced."""
    fields, text = getattr(row_type, "model_fields", {}), getattr(constraint.sqltext, "text", "")
    columns = {
        column.name: SqlExpression("field", (name,), _kind_of(fields[name].annotation, column.type))
        for name, column in row_type.__mapper__.columns.items()
        if name in fields and not _converts_values(column.type)
    }
    try:
        return SqlCheck(text, parse_condition(text, columns))
    except UnsupportedSql:
        return None


def _converts_values(sql_type: Any) -> bool:
    """Return True for a user's column type, and for JSON, which doesn't store None as NULL."""
    return hasattr(sql_type, "none_as_null") or not type(sql_type).__module__.startswith(("sqlalchemy.", "sqlmodel."))


def _kind_of(hint: Any, sql_type: Any) -> Kind:
    members = get_args(hint) if get_origin(hint) in (Union, UnionType) else [hint]
    is_exact_text = type(sql_type).__name__ in _TEXT_TYPES and not sql_type.collation
    for kind, classes in _KINDS.items():
        if all(each in (*classes, NoneType) for each in members) and (kind == "text") == is_exact_text:
            return kind
    return "opaque"
