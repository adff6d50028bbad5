"""The CHECK constraints of a SQLModel table class that mean the same in all databases: comparisons of numbers.

    balance >= 0 AND sold <= seats

Checked by: tests/app/test_row_rules.py
"""

import operator
import re
from collections.abc import Iterator
from decimal import Decimal
from types import NoneType, UnionType
from typing import Any, Final, NamedTuple, Union, get_args, get_origin

_OPERATORS: Final = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
    "=": operator.eq, "<>": operator.ne, "!=": operator.ne,
}  # fmt: skip
_COMPARISON: Final = re.compile(rf"\s*([-.\w]+)\s*({'|'.join(_OPERATORS)})\s*([-.\w]+)\s*")
_NUMBER: Final = re.compile(r"-?\d+(\.\d+)?")


class SqlComparison(NamedTuple):
    """A condition whose operands are numbers or the names of fields."""

    left: str | Decimal
    symbol: str
    right: str | Decimal

    def check(self, row: Any) -> None:
        """Raise ValueError if the condition is false. As in SQL, a null passes."""
        operands = [getattr(row, each) if isinstance(each, str) else each for each in (self.left, self.right)]
        if None in operands:
            return
        if any(isinstance(each, float) for each in operands):
            operands = [*map(float, operands)]
        if not _OPERATORS[self.symbol](*operands):
            raise ValueError(f"It breaks the CHECK constraint `{self.left} {self.symbol} {self.right}`")


def checks_of(row_type: Any) -> list[SqlComparison]:
    """Return the enforced conditions of a class, in the same order on all nodes."""
    checks = [each for each in constraints_of(row_type) if type(each).__name__ == "CheckConstraint"]
    return sorted((one for each in checks for one in comparisons_in(each, row_type)), key=repr)


def constraints_of(row_type: Any) -> Iterator[Any]:
    """Yield the constraints and unique indexes of a table class and its columns."""
    if (mapper := getattr(row_type, "__mapper__", None)) is not None:
        table = mapper.local_table
        yield from table.constraints
        yield from (each for column in table.columns for each in column.constraints)
        yield from (index for index in table.indexes if index.unique)


def comparisons_in(constraint: Any, row_type: Any) -> list[SqlComparison]:
    """Return the conditions that a constraint's text joins with AND, or none if it has anything else."""
    numeric = {name for name, each in getattr(row_type, "model_fields", {}).items() if _is_number(each.annotation)}
    fields = {column.name: name for name, column in row_type.__mapper__.columns.items() if name in numeric}
    comparisons = []
    for part in re.split(r"(?i)\sand\s", getattr(constraint.sqltext, "text", "")):
        if (match := _COMPARISON.fullmatch(part)) is None:
            return []
        left, right = (Decimal(each) if _NUMBER.fullmatch(each) else fields.get(each) for each in match.group(1, 3))
        if left is None or right is None:
            return []
        comparisons.append(SqlComparison(left, match[2], right))
    return comparisons


def _is_number(hint: Any) -> bool:
    members = get_args(hint) if get_origin(hint) in (Union, UnionType) else [hint]
    return all(each in (int, float, Decimal, NoneType) for each in members)
