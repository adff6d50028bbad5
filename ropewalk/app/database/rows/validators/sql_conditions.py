"""A parser and evaluator for the SQL conditions that mean the same in SQLite and PostgreSQL.

    condition    OR, AND, NOT and parentheses, over comparisons and boolean columns
    comparison   = <> != < <= > >=, [NOT] IN (…), [NOT] BETWEEN, IS [NOT] NULL
    operand      a column, a literal, length(text), or + - * of integers and decimals

Both sides of a comparison must be of one kind. Texts have no order here, since that depends on a collation.

Checked by: tests/app/database/rows/test_sql_conditions.py
"""

import operator
import re
from collections.abc import Callable, Mapping
from datetime import datetime
from decimal import Context, Decimal
from typing import Any, Final, Literal, NamedTuple

from ropewalk.app.database.limits import DECIMAL_EXPONENT_MAX

Kind = Literal["number", "float", "text", "boolean", "date", "datetime", "opaque"]
"""The type of an expression. An opaque one can only be tested for NULL."""

_EXACT: Final = Context(prec=4 * DECIMAL_EXPONENT_MAX)
_COMPARISONS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
    "=": operator.eq, "<>": operator.ne, "!=": operator.ne,
}  # fmt: skip
_BINARY: Final[dict[str, Callable[[Any, Any], Any]]] = {
    **_COMPARISONS, "+": _EXACT.add, "-": _EXACT.subtract, "*": _EXACT.multiply,
}  # fmt: skip
_TOKEN: Final = re.compile(r"""'(?:[^']|'')*'|"\w+"|[\w.]+|[<>!]=|<>|--|\S""")
_NUMBER: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
_TEXT: Final = re.compile(r"'[^\\:%]*'")
"""A literal without the characters that SQLAlchemy or a driver may interpret."""


class UnsupportedSql(ValueError):
    """A condition has syntax or types whose meaning may differ between databases."""


class SqlExpression(NamedTuple):
    """An operator with its operands, a `field` with its name, or a `literal` with its value."""

    symbol: str
    operands: tuple[Any, ...]
    kind: Kind = "boolean"

    def value_in(self, row: Any) -> Any:
        """Return the value for a row. As in SQL, None is unknown."""
        symbol, operands, _ = self
        if symbol == "field":
            return getattr(row, operands[0])
        if symbol == "literal":
            return operands[0]
        values = [each.value_in(row) for each in operands]
        if symbol in ("and", "or"):
            decisive = symbol == "or"
            return decisive if decisive in values else None if None in values else not decisive
        left, right = values[0], values[-1]
        if symbol == "is null":
            return left is None
        if left is None or right is None:
            return None
        if symbol in ("not", "length"):
            return not left if symbol == "not" else len(left)
        if isinstance(left, float) or isinstance(right, float):
            left, right = float(left), float(right)
        elif isinstance(left, datetime) and (left.tzinfo is None) != (right.tzinfo is None):
            return None
        return _BINARY[symbol](left, right)


def parse_condition(text: str, columns: Mapping[str, SqlExpression]) -> SqlExpression:
    """Parse a condition on these columns. Raises UnsupportedSql."""
    parser = _ConditionParser(text, columns)
    condition = parser.disjunction()
    _require(condition.kind == "boolean" and not parser.tokens)
    return condition


class _ConditionParser:
    """A recursive descent parser, with one method for each level of precedence. The next token is the last."""

    def __init__(self, text: str, columns: Mapping[str, SqlExpression]) -> None:
        self.tokens: list[str] = _TOKEN.findall(text)[::-1]
        self._columns = columns

    def disjunction(self) -> SqlExpression:
        return _joined("or", self._separated("or", self._conjunction))

    def _conjunction(self) -> SqlExpression:
        return _joined("and", self._separated("and", self._negation))

    def _negation(self) -> SqlExpression:
        return _operation("not", "boolean", self._negation()) if self._take("not") else self._comparison()

    def _comparison(self) -> SqlExpression:
        left = self._sum()
        if symbol := self._take(*_COMPARISONS):
            return _compared(symbol, left, self._sum())
        tests_null, is_negated = self._take("is"), self._take("not")
        if tests_null:
            _require(self._take("null"))
            left = SqlExpression("is null", (left,))
        elif self._take("in"):
            _require(self._take("("))
            left = _joined("or", [_compared("=", left, each) for each in self._separated(",", self._sum)])
            _require(self._take(")"))
        elif self._take("between"):
            lower = _compared(">=", left, self._sum())
            _require(self._take("and"))
            left = _joined("and", [lower, _compared("<=", left, self._sum())])
        else:
            _require(not is_negated)
        return SqlExpression("not", (left,)) if is_negated else left

    def _sum(self) -> SqlExpression:
        left = self._product()
        while symbol := self._take("+", "-"):
            left = _operation(symbol, "number", left, self._product())
        return left

    def _product(self) -> SqlExpression:
        left = self._operand()
        while self._take("*"):
            left = _operation("*", "number", left, self._operand())
        return left

    def _operand(self) -> SqlExpression:
        if self._take("-"):
            return _operation("-", "number", SqlExpression("literal", (0,), "number"), self._operand())
        if self._take("("):
            inner = self.disjunction()
            _require(self._take(")"))
            return inner
        if self.tokens[-2:-1] == ["("] and self._take("length", "char_length"):
            return _operation("length", "text", self._operand())._replace(kind="number")
        if truth := self._take("true", "false"):
            return SqlExpression("literal", (truth == "true",))
        _require(self.tokens)
        if _NUMBER.fullmatch(token := self.tokens.pop()):
            return SqlExpression("literal", (Decimal(token),), "number")
        if _TEXT.fullmatch(token):
            return SqlExpression("literal", (token[1:-1].replace("''", "'"),), "text")
        _require((name := token.strip('"')) in self._columns)
        return self._columns[name]

    def _separated(self, separator: str, parse: Callable[[], SqlExpression]) -> list[SqlExpression]:
        parts = [parse()]
        while self._take(separator):
            parts.append(parse())
        return parts

    def _take(self, *words: str) -> str:
        return self.tokens.pop().lower() if self.tokens and self.tokens[-1].lower() in words else ""


def _joined(symbol: str, parts: list[SqlExpression]) -> SqlExpression:
    return parts[0] if len(parts) == 1 else _operation(symbol, "boolean", *parts)


def _operation(symbol: str, kind: Kind, *operands: SqlExpression) -> SqlExpression:
    _require(all(each.kind == kind for each in operands))
    return SqlExpression(symbol, operands, kind)


def _compared(symbol: str, left: SqlExpression, right: SqlExpression) -> SqlExpression:
    _require(left.kind == right.kind != "opaque" or {left.kind, right.kind} == {"number", "float"})
    _require(left.kind != "text" or symbol in ("=", "<>", "!="))
    return SqlExpression(symbol, (left, right))


def _require(holds: object) -> None:
    if not holds:
        raise UnsupportedSql
