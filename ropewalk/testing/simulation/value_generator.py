"""Generation of random values for any type that msgspec can decode, or for a JSON Schema.

Names, numbers and dates come from small pools, so that commands collide on the same keys. Occasionally a value is an
edge case that callers may send: the largest number, an empty string, a date without a time zone.

Promise:    the same type and the same random numbers give the same value, in any process.
Not given:  that a service accepts it: a type may refuse more than its annotations say (`__post_init__`).
Checked by: tests/testing/simulation/test_value_generator.py
"""

import datetime
import math
import re
import uuid
from collections.abc import Mapping, Sequence
from decimal import Decimal
from random import Random
from typing import Any, Final

import msgspec
from msgspec import inspect

from ropewalk.core.codec import encode_value
from ropewalk.errors import Rejected
from ropewalk.testing.simulation.schema_types import SchemaTypes

_EDGE: Final = 0.05
"""The probability that a generated value is an edge case."""

_HALVES: Final = 0.2
"""The share of floats and decimals that are not whole."""

_WORDS: Final = ("a", "b", "c", "d", "e")
_ODD_WORDS: Final = ("", "A", "é", "a b/c", "long" * 30)
_NUMBERS: Final = (0, 1, 1, 2, 3, 5, 10, 20, 100)
_MOMENTS_MAX: Final = 9
_INT_LIMITS: Final = (-(2**63), 2**63 - 1)
_NOON: Final = datetime.datetime(2027, 1, 1, 12, tzinfo=datetime.UTC)
_ITEMS_MAX: Final = 3
_REPEATS_MAX: Final = 2
_DEPTH_MAX: Final = 4


def make(kind: object, random: Random) -> Any:
    """Generate a random value of a type. Raises Rejected if msgspec can't decode the type natively."""
    return _Maker(random, _INT_LIMITS).make(inspect.type_info(kind), 0)


def make_json(schema: Any, components: Mapping[str, Any], random: Random) -> Any:
    """Generate a JSON value. Raises Rejected for too hard a pattern, and RecursionError for an endless type."""
    value = _Maker(random, (-math.inf, math.inf)).make(SchemaTypes(components).of(schema), 0)
    return msgspec.json.decode(msgspec.json.encode(value))


class _Maker:
    """A generator of one value, in an encoding with these limits of integers.

    `depth` is the nesting level, which bounds recursive types.
    """

    def __init__(self, random: Random, int_limits: tuple[float, float]) -> None:
        self._random, self._int_limits = random, int_limits

    def make(self, info: inspect.Type, depth: int) -> Any:
        match info:
            case inspect.Metadata(type=inner):
                return self.make(inner, depth)
            case inspect.UnionType(types=types):
                return self._one_of(types, depth)
            case inspect.EnumType(cls=cls):
                return self._random.choice(list(cls))
            case inspect.LiteralType(values=values):
                return self._random.choice(values)
            case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType() | inspect.NamedTupleType():
                return self._fields(info, depth)
            case inspect.DictType():
                count = self._count(info.min_length, info.max_length, depth)
                keys = [self._key(info.key_type, depth + 1) for _ in range(count)]
                return {key: self.make(info.value_type, depth + 1) for key in keys}
            case inspect.TupleType(item_types=types):
                return tuple(self.make(each, depth + 1) for each in types)
            case inspect.CollectionType():
                count = self._count(info.min_length, info.max_length, depth)
                make = self._key if isinstance(info, inspect.SetType | inspect.FrozenSetType) else self.make
                items = [make(info.item_type, depth + 1) for _ in range(count)]
                return _COLLECTIONS[type(info)](items)
            case _:
                return self._plain(info)

    def _key(self, info: inspect.Type, depth: int) -> Any:
        """Generate a dict key or set item. For an untyped one, use a string, as JSON does."""
        return self._random.choice(_WORDS) if _is_open(info) else self.make(info, depth)

    def _plain(self, info: inspect.Type) -> Any:
        """Generate a scalar value."""
        random, is_odd = self._random, self._is_odd()
        match info:
            case inspect.NoneType():
                return None
            case inspect.BoolType():
                return random.random() < 0.5
            case inspect.IntType():
                return self._int(info)
            case inspect.FloatType():
                return self._float(info)
            case inspect.StrType():
                return self._str(info)
            case inspect.BytesType() | inspect.ByteArrayType() | inspect.MemoryViewType():
                text = _fitted(random.choice(_WORDS), info.min_length, info.max_length).encode()
                return bytearray(text) if isinstance(info, inspect.ByteArrayType) else text
            case inspect.DecimalType():
                return Decimal("-0.01") if is_odd else Decimal(f"{self._float(inspect.FloatType(ge=0)):.2f}")
            case inspect.UUIDType():
                return uuid.UUID(int=random.randint(1, len(_WORDS)), version=4)
            case inspect.DateTimeType(tz=tz):
                moment = _NOON + datetime.timedelta(hours=random.randint(0, _MOMENTS_MAX))
                return moment.replace(tzinfo=None) if tz is False or (tz is None and is_odd) else moment
            case inspect.TimeType(tz=tz):
                time = datetime.time(random.randint(0, _MOMENTS_MAX), tzinfo=datetime.UTC)
                return time.replace(tzinfo=None) if tz is False or (tz is None and is_odd) else time
            case inspect.DateType():
                return (_NOON + datetime.timedelta(days=random.randint(0, _MOMENTS_MAX))).date()
            case inspect.TimeDeltaType():
                return datetime.timedelta(minutes=random.randint(0, _MOMENTS_MAX))
            case _ if _is_open(info):
                return random.choice([None, True, 1, *_WORDS, [1], {"a": 1}])
            case inspect.RawType():
                return msgspec.Raw(encode_value(random.choice(_WORDS)))
            case _:
                raise Rejected(f"can't generate a value of {getattr(info, 'cls', info)!r} from its type")

    def _is_odd(self) -> bool:
        return self._random.random() < _EDGE

    def _one_of(self, types: Sequence[inspect.Type], depth: int) -> Any:
        if depth >= _DEPTH_MAX and any(isinstance(each, inspect.NoneType) for each in types):
            return None
        return self.make(self._random.choice(types), depth)

    def _fields(self, info: Any, depth: int) -> Any:
        """Generate an object with named fields. Fields with defaults are omitted half of the time."""
        given: dict[str, Any] = {
            each.name: self.make(each.type, depth + 1)
            for each in info.fields
            if each.required or (depth < _DEPTH_MAX and self._random.random() < 0.5)
        }
        return given if isinstance(info, inspect.TypedDictType) else info.cls(**given)

    def _count(self, least: int | None, most: int | None, depth: int) -> int:
        """Draw the length of a collection."""
        low = least or 0
        high = low if depth >= _DEPTH_MAX else low + _ITEMS_MAX
        return self._random.randint(low, high if most is None else min(high, most))

    def _int(self, info: inspect.IntType) -> int:
        step, (low, high) = info.multiple_of or 1, self._int_limits
        low = max([low, *_known(info.ge, None if info.gt is None else info.gt + 1)])
        high = min([high, *_known(info.le, None if info.lt is None else info.lt - 1)])
        return int(self._multiple(step, low, high) * step)

    def _float(self, info: inspect.FloatType) -> float:
        low, high = max([-math.inf, *_known(info.ge, info.gt)]), min([math.inf, *_known(info.le, info.lt)])
        step = info.multiple_of or 1
        value = self._multiple(step, low, high) * step
        if not info.multiple_of and self._random.random() < _HALVES:
            value += 0.5
        if value in (info.gt, info.lt) or not low <= value <= high:
            # An exclusive bound, or a range without a whole number.
            low, high = max(low, min(high, value) - 1), min(high, max(low, value) + 1)
            value = low + (high - low) * self._random.choice((0.25, 0.5, 0.75))
        return float(value)

    def _multiple(self, step: float, low: float, high: float) -> float:
        """Draw the factor of a step within bounds: a small one, or at times -1 or a bound's."""
        least = low if low == -math.inf else -(-low // step)
        most = high if high == math.inf else high // step
        if self._is_odd():
            return self._random.choice(
                [each for each in (least, most, max(least, min(-1, most))) if math.isfinite(each)]
            )
        first, last, sign = (most, least, -1) if most < 0 else (max(least, 0), most, 1)
        offset, room = self._random.choice(_NUMBERS), abs(last - first)
        return first + sign * (offset if offset <= room else self._random.randint(0, int(room)))

    def _str(self, info: inspect.StrType) -> str:
        if info.pattern is not None:
            return _matching(info.pattern, self._random)
        word = self._random.choice(_ODD_WORDS if self._is_odd() else _WORDS)
        return _fitted(word, info.min_length, info.max_length)


_COLLECTIONS: Final[Mapping[type, type]] = {
    inspect.ListType: list,
    inspect.VarTupleType: tuple,
    inspect.SetType: set,
    inspect.FrozenSetType: frozenset,
}


def _is_open(info: inspect.Type) -> bool:
    """Return True for `Any`, `object`, and the item type of a bare `dict` or `list`."""
    return isinstance(info, inspect.AnyType) or (isinstance(info, inspect.CustomType) and info.cls is object)


def _known(*bounds: Any) -> list[Any]:
    return [bound for bound in bounds if bound is not None]


def _fitted(word: str, least: int | None, most: int | None) -> str:
    """Repeat or truncate a word to fit the allowed length."""
    if least is not None and len(word) < least:
        word = (word or "a") * least
        word = word[:least]
    return word if most is None else word[:most]


def _matching(pattern: str, random: Random) -> str:
    """Generate a text that matches a regular expression, of minimal length or a little longer."""
    # Python's own parser: what it reads is what msgspec compiles.
    parse = getattr(re, "_parser").parse  # noqa: B009
    return "".join(_characters(parse(pattern), random))


def _characters(parsed: Any, random: Random) -> list[str]:
    found: list[str] = []
    for operation, given in parsed:
        match str(operation):
            case "LITERAL":
                found.append(chr(given))
            case "ANY" | "NOT_LITERAL":
                found.append(next(each for each in _WORDS if given is None or ord(each) != given))
            case "IN":
                found.append(_member(given, random))
            case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
                least, most, repeated = given
                for _ in range(random.randint(least, min(int(most), least + _REPEATS_MAX))):
                    found += _characters(repeated, random)
            case "SUBPATTERN":
                found += _characters(given[-1], random)
            case "BRANCH":
                found += _characters(random.choice(given[1]), random)
            case "AT":
                continue
            case other:
                raise Rejected(f"can't generate text for a pattern with {other}")
    return found


_CATEGORIES: Final = {"CATEGORY_DIGIT": "123", "CATEGORY_WORD": "abc1", "CATEGORY_SPACE": " "}


def _member(members: Any, random: Random) -> str:
    """Pick a character that matches a regular expression character class, such as [A-Z0-9]."""
    if str(members[0][0]) == "NEGATE":
        pattern = re.compile(f"[{''.join(map(_spelt, members))}]")
        return next(each for each in "abc123 -XYZ" if pattern.match(each))
    operation, given = random.choice(members)
    match str(operation):
        case "LITERAL":
            return chr(given)
        case "RANGE":
            return chr(random.randint(given[0], min(given[1], given[0] + len(_WORDS) - 1)))
        case _:
            return random.choice(_CATEGORIES.get(str(given), "-"))


def _spelt(member: Any) -> str:
    """Convert a parsed member of a character class back to regular expression syntax."""
    operation, given = member
    match str(operation):
        case "NEGATE":
            return "^"
        case "LITERAL":
            return re.escape(chr(given))
        case "RANGE":
            return f"{re.escape(chr(given[0]))}-{re.escape(chr(given[1]))}"
        case _:
            return {"CATEGORY_DIGIT": r"\d", "CATEGORY_WORD": r"\w", "CATEGORY_SPACE": r"\s"}.get(str(given), "")
