"""A column's SQL type, which grows with its values, and those values as DuckDB reads them from JSON.

Python's types are wider than SQL's. A decimal gets the scale that its column's values need. If no type holds them
all, the column *falls back* to text, which a statement must cast before it computes with it.

Promise:    no value is rounded or dropped.
Checked by: tests/app/reports/test_types.py
"""

import re
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import timedelta
from decimal import Context, Decimal, localcontext
from itertools import chain, islice
from types import NoneType
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.app.database.reports.messages import DIGITS_MAX, ITEM, CreateTable, Header, Kind, Shape
from ropewalk.app.database.rows.models.forms import VALUE, tag_of, untagged, without_tags

SCHEMA_STATEMENT: Final = ".schema"
SCHEMA_HEADER: Final = Header(["table", "column", "type"], ["VARCHAR"] * 3)

_WIDTH_MIN: Final = 19
"""DuckDB keeps the product of narrower decimals within 18 digits, which ordinary amounts and rates overflow."""

_EXACT: Final = Context(prec=100_000)

_FIXED_TYPES: Final = {
    Kind.TEXT: "VARCHAR",
    Kind.ANY_SCALAR: "VARCHAR",
    Kind.FLOAT: "DOUBLE",
    Kind.BOOLEAN: "BOOLEAN",
    Kind.DATE: "DATE",
    Kind.TIME: "TIME",
    Kind.DURATION: "INTERVAL",
    Kind.UUID: "UUID",
    Kind.BYTES: "BLOB",
    Kind.TEXT_BYTES: "BLOB",
    Kind.JSON: "JSON",
}
_JSON_CLASSES: Final[dict[Kind, set[type]]] = {
    Kind.INTEGER: {int},
    Kind.FLOAT: {float, int, str},
    Kind.DECIMAL: {str, int, float},
    Kind.BOOLEAN: {bool},
    Kind.LIST: {list},
    Kind.MAP: {dict},
    Kind.RECORD: {dict},
}
"""The values of other kinds are strings."""

_PARSED: Final = (Kind.DATE, Kind.DATETIME, Kind.TIME, Kind.UUID)
_OTHER_TYPE: Final = "has values of another type than it declares"
_DECIMALS_AS_TEXT: Final = "has decimals among values of other types"
_NUMBERS_AS_TEXT: Final = "has numbers, but no numeric type"
_TOO_MANY_DIGITS: Final = f"has decimals that together need over {DIGITS_MAX} digits"


class TextNumbers(NamedTuple):
    """A name within a column whose values are text, but must not compare as such. It may be a JSON member's.

    Integers and floats have one text each, so they may be compared for equality, and are `is_only_unordered`.
    """

    name: str
    reason: str
    is_in_json: bool = False
    is_fallback: bool = False
    is_only_unordered: bool = False


class _Misfit(Exception):
    """Values that a column's type can't hold. The text says why."""


class Column:
    """A column, or a part of a nested one. `name` is that of the closest field."""

    def __init__(self, name: str, shape: Shape) -> None:
        self._name, self._kind = name, shape.kind
        self._members = {member: Column(member or name, each) for member, each in shape.members.items()}
        self._choices, self._decimals = set(shape.choices), set(shape.decimals)
        self._numbers = {ITEM} if shape.has_numbers else set()
        self._digits = self._scale = 0
        self._is_huge = False
        self._has_zones: bool | None = None
        self._fallback = ""

    def sql_type(self, *, with_enums: bool = True) -> str:
        """Return the type that holds all values so far."""
        inner = {name: each.sql_type(with_enums=with_enums) for name, each in self._members.items()}
        match self._kind:
            case Kind.INTEGER:
                return "HUGEINT" if self._is_huge else "BIGINT"
            case Kind.DECIMAL:
                return f"DECIMAL({max(self._digits + self._scale, _WIDTH_MIN)}, {self._scale})"
            case Kind.DATETIME:
                return "TIMESTAMP" if self._has_zones is False else "TIMESTAMPTZ"
            case Kind.CHOICE if with_enums and not any("\0" in each for each in self._choices):
                # In this order, its values sort as text does.
                return f"ENUM({', '.join(map(quoted_text, sorted(self._choices)))})"
            case Kind.CHOICE:
                return "VARCHAR"
            case Kind.LIST:
                return f"{inner[ITEM]}[]"
            case Kind.MAP:
                return f"MAP(VARCHAR, {inner[ITEM]})"
            case Kind.RECORD:
                return f"STRUCT({', '.join(f'{quoted_name(name)} {each}' for name, each in inner.items())})"
        return _FIXED_TYPES[self._kind]

    def text_numbers(self) -> Iterator[TextNumbers]:
        """Yield the names that a statement must cast."""
        if self._fallback:
            yield TextNumbers(self._name, self._fallback, is_fallback=True)
        for name in self._decimals:
            yield TextNumbers(name or self._name, _DECIMALS_AS_TEXT, is_in_json=name != ITEM)
        for name in self._numbers:
            yield TextNumbers(name or self._name, _NUMBERS_AS_TEXT, is_in_json=name != ITEM, is_only_unordered=True)
        for member in self._members.values():
            yield from member.text_numbers()

    def count_text_numbers(self) -> int:
        """Return a number that grows whenever `text_numbers` gets a name."""
        inner = sum(each.count_text_numbers() for each in self._members.values())
        return len(self._decimals) + len(self._numbers) + inner

    def decimal_places(self) -> Iterator[tuple[str, int | None]]:
        """Yield the name of each scalar in the column, in lower case, with its places if it is a decimal."""
        if self._fallback == _TOO_MANY_DIGITS:
            yield self._name.lower(), DIGITS_MAX
        elif self._kind is not Kind.RECORD:
            yield self._name.lower(), self._scale if self._kind is Kind.DECIMAL else None
        for member in self._members.values():
            yield from member.decimal_places()

    def fit(self, values: list[Any], *, has_tags: bool) -> list[Any]:
        """Widen the type for some stored values, and return them for DuckDB: the same list if none has changed."""
        if self._kind in (Kind.JSON, Kind.ANY_SCALAR):
            return self._untyped(values, has_tags=has_tags)
        try:
            return self._typed(list(map(self._untagged, values)) if has_tags else values, has_tags=has_tags)
        except _Misfit as misfit:
            self._kind = Kind.JSON if self._members else Kind.ANY_SCALAR
            self._members, self._fallback = {}, str(misfit)
            return self._untyped(values, has_tags=has_tags)

    def _untyped(self, values: list[Any], *, has_tags: bool) -> list[Any]:
        if has_tags:
            self._decimals.update(_tagged_decimals(values, ITEM))
            values = without_tags(values)
        if self._kind is Kind.JSON:
            self._numbers.update(_names_of_numbers(values, ITEM))
        if self._kind is Kind.JSON or {*map(type, values)} <= {str, NoneType}:
            return values
        return [each if each is None or type(each) is str else msgspec.json.encode(each).decode() for each in values]

    def _untagged(self, value: Any) -> Any:
        while tag := tag_of(value):
            if tag == "pairs":
                keys = without_tags([key for key, _ in value[VALUE]])
                names = [key if type(key) is str else msgspec.json.encode(key).decode() for key in keys]
                return dict(zip(names, (each for _, each in value[VALUE]), strict=True))
            if tag == "base64":
                return b64decode(value[VALUE])
            if tag in ("serialized", "encoded"):
                raise _Misfit("is stored encoded")
            if tag == "any" and self._kind in _PARSED:
                raise _Misfit(_OTHER_TYPE)
            value = untagged(value)
        return value

    def _typed(self, values: list[Any], *, has_tags: bool) -> list[Any]:
        classes = {*map(type, values)}
        present = [each for each in values if each is not None] if NoneType in classes else values
        if not present:
            return values
        classes -= {NoneType, bytes} if self._kind is Kind.TEXT_BYTES else {NoneType}
        if not classes <= _JSON_CLASSES.get(self._kind, {str}):
            raise _Misfit(_OTHER_TYPE)
        try:
            fitted = self._nested(present, has_tags=has_tags) if self._members else self._scalars(present, classes)
        except ValueError, ArithmeticError:
            raise _Misfit(_OTHER_TYPE) from None
        if fitted is present or present is values:
            return values if fitted is present else fitted
        remaining = iter(fitted)
        return [None if each is None else next(remaining) for each in values]

    def _nested(self, values: list[Any], *, has_tags: bool) -> list[Any]:
        if self._kind is Kind.RECORD:
            before = {name: [each.get(name) for each in values] for name in self._members}
            after = {name: each.fit(before[name], has_tags=has_tags) for name, each in self._members.items()}
            has_members = {*map(len, values)} == {len(before)} and {*chain.from_iterable(values)} <= before.keys()
            if has_members and all(after[name] is before[name] for name in before):
                return values
            return [dict(zip(after, each, strict=True)) for each in zip(*after.values(), strict=True)]
        items = list(chain.from_iterable(values if self._kind is Kind.LIST else map(dict.values, values)))
        if (fitted := self._members[ITEM].fit(items, has_tags=has_tags)) is items:
            return values
        remaining = iter(fitted)
        if self._kind is Kind.LIST:
            return [list(islice(remaining, len(each))) for each in values]
        return [{key: next(remaining) for key in each} for each in values]

    def _scalars(self, values: list[Any], classes: set[type]) -> list[Any]:
        match self._kind:
            case Kind.CHOICE:
                self._choices.update(values)
            case Kind.INTEGER:
                bits = max(max(values), ~min(values)).bit_length()
                if bits >= 127:
                    raise _Misfit(f"has integers of over {DIGITS_MAX} digits")
                self._is_huge |= bits >= 64
            case Kind.FLOAT if classes != {float}:
                return [repr(float(each)) for each in values]
            case Kind.DECIMAL:
                return self._fitted_decimals(values if classes == {str} else list(map(str, values)))
            case Kind.DATETIME:
                self._has_zones = self._has_zones or _has_zone(values, hyphens=2)
            case Kind.TIME if _has_zone(values, hyphens=0):
                raise _Misfit("has times with a zone")
            case Kind.DURATION:
                return list(map(_interval, msgspec.convert(values, list[timedelta])))
            case Kind.BYTES:
                return [_blob(b64decode(each)) for each in values]
            case Kind.TEXT_BYTES:
                return [_blob(each.encode() if type(each) is str else each) for each in values]
        return values

    def _fitted_decimals(self, texts: list[str]) -> list[str]:
        numbers = list(map(Decimal, texts))
        with localcontext(_EXACT):
            largest = max(max(numbers), -min(numbers))
            digits = max(self._digits, largest.adjusted() + 1 if largest else 0)
            scale = max(self._scale, _scale_of(numbers))
            if is_long := digits + scale > DIGITS_MAX:
                numbers = [each.normalize() for each in numbers]
                scale = max(self._scale, _scale_of(numbers))
        if digits + scale > DIGITS_MAX:
            raise _Misfit(_TOO_MANY_DIGITS)
        self._digits, self._scale = digits, scale
        return [f"{each:f}" for each in numbers] if is_long or "e" in "".join(texts).lower() else texts


def schema_rows(tables: Iterable[CreateTable]) -> list[tuple[Any, ...]]:
    """Return the result of `SCHEMA_STATEMENT`. It reads no rows, so it doesn't know the sizes of decimals."""
    return [
        (table.table, name, re.sub(r"DECIMAL\(\d+, 0\)", "DECIMAL", Column(name, shape).sql_type()))
        for table in sorted(tables, key=lambda each: each.table)
        for name, shape in table.columns.items()
    ]


def quoted_name(name: str) -> str:
    """Return a name as an identifier of SQL."""
    return '"{}"'.format(name.replace('"', '""'))


def quoted_text(text: str) -> str:
    """Return a text without NUL as a literal of SQL."""
    return "'{}'".format(text.replace("'", "''"))


def _scale_of(numbers: list[Decimal]) -> int:
    """Return the most places that any number has, which their exact sum has too."""
    exponent = sum(numbers, Decimal(0)).as_tuple().exponent
    if not isinstance(exponent, int):
        raise _Misfit("has decimals that are not finite")
    return -exponent


def _has_zone(texts: list[str], *, hyphens: int) -> bool:
    joined = "".join(texts)
    return "Z" in joined or "+" in joined or joined.count("-") > hyphens * len(texts)


def _interval(duration: timedelta) -> str:
    return f"{duration.days} days {duration.seconds} seconds {duration.microseconds} microseconds"


def _blob(content: bytes) -> str:
    return "\\x" + content.hex(" ").replace(" ", "\\x") if content else ""


def _tagged_decimals(data: Any, name: str) -> Iterator[str]:
    """Yield the name of the closest member around each decimal of undeclared type."""
    if type(data) is list:
        for each in data:
            yield from _tagged_decimals(each, name)
    elif tag_of(data) == "Decimal":
        yield name
    elif type(data) is dict:
        for member, each in data.items():
            yield from _tagged_decimals(each, name if member == VALUE else member)


def _names_of_numbers(values: list[Any], name: str) -> Iterator[str]:
    """Yield the name of the closest member around each integer or float in some JSON values. It works in bulk."""
    classes = {*map(type, values)}
    if int in classes or float in classes:
        yield name
    if list in classes:
        yield from _names_of_numbers([item for each in values if type(each) is list for item in each], name)
    if dict in classes:
        members = defaultdict[str, list[Any]](list)
        for each in values:
            if type(each) is dict:
                for member, value in each.items():
                    if type(value) is not str:
                        members[member].append(value)
        for member, own in members.items():
            yield from _names_of_numbers(own, member)
