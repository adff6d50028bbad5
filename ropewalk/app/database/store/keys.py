"""An order-preserving encoding of keys: the bytes of two values sort as the values do.

    None < numbers < text < bytes < dates < times < naive datetimes < aware datetimes < durations < UUIDs < sequences

Each value is a tag and a body, and no encoding is the beginning of another. So a key of several fields is their
concatenation, a prefix of fields is a prefix of bytes, and inverting the bytes of a field reverses its order. Equal
numbers have equal bytes, whether they are `int`, `float` or `Decimal`, and so have equal moments in different zones.
Enums sort by value, and nested rows by their fields. Text sorts by code point, not by any language's rules.

Promise:    these bytes never change: they are stored.
Checked by: tests/app/database/transactions/test_properties.py, tests/app/test_stored.py
"""

import dataclasses
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

import msgspec

from ropewalk.app.database.limits import KEY_BYTES_MAX

END: Final = b"\xff"
"""Sorts after every encoded value, so `prefix + END` is the end of the range of keys with that prefix."""

_NEGATIVE, _ZERO, _POSITIVE = b"\x10", b"\x11", b"\x12"
_EXPONENT_OFFSET: Final = 2**31
_INTEGER_STARTS: Final = [_POSITIVE + (digits + _EXPONENT_OFFSET).to_bytes(4) for digits in range(21)]
_MICROSECOND: Final = timedelta(microseconds=1)
_FIRST_MOMENT: Final = datetime.min.replace(tzinfo=UTC)
_DAY: Final = 86_400_000_000
"""Added to microseconds, so that they stay positive in every time zone."""

IMMUTABLE: Final = frozenset(
    (type(None), str, bool, int, float, Decimal, bytes, datetime, date, time, timedelta, UUID)
)
"""The types of keys whose values can't be changed in place."""

_FIXED_BYTES: Final = {b"\x01": 1, _ZERO: 1, b"\x30": 5, b"\x31": 9, b"\x32": 9, b"\x33": 9, b"\x40": 17}
_INVERTED: Final = bytes(range(255, -1, -1))


class InvalidKey(ValueError):
    """A value has no place in an order. The message names its type, not the value."""


class InvalidVector(InvalidKey):
    """A vector doesn't fit an index with `vector=`."""


class TooManyWords(InvalidKey):
    """A row's texts don't fit an index with `words=`."""


def encode_key(value: object) -> bytes:
    """Encode one value. Raises InvalidKey for NaN, infinity, and types without an order."""
    return ENCODERS[type(value)](value)


def decode_key(encoded: bytes) -> list[str | int | date | UUID]:
    """Decode a key of texts, integers, dates and UUIDs. Raises InvalidKey for other values."""
    values: list[str | int | date | UUID] = []
    while encoded:
        tag, body = encoded[:1], encoded[1:]
        if tag == b"\x20":
            size = body.index(b"\0\0") + 2
            values.append(body[: size - 2].replace(b"\0\1", b"\0").decode())
        elif tag == b"\x30":
            values.append(date.fromordinal(int.from_bytes(body[: (size := 4)])))
        elif tag == b"\x40":
            values.append(UUID(bytes=body[: (size := 16)]))
        elif tag == _ZERO:
            size = 0
            values.append(0)
        elif tag in (_NEGATIVE, _POSITIVE):
            number = descending(body) if tag == _NEGATIVE else body
            size = number.index(b"\0", 4) + 1
            digits, exponent = number[4 : size - 1], int.from_bytes(number[:4]) - _EXPONENT_OFFSET
            if exponent < len(digits):
                raise InvalidKey("a fraction")
            values.append(int(digits) * 10 ** (exponent - len(digits)) * (-1 if tag == _NEGATIVE else 1))
        else:
            raise InvalidKey("a value that can't be decoded")
        encoded = body[size:]
    return values


def bounded(key: bytes) -> bytes:
    """Return an encoded key. Raises InvalidKey if it is too long."""
    if len(key) > KEY_BYTES_MAX:
        raise InvalidKey(f"{len(key)} bytes, over the limit of {KEY_BYTES_MAX}")
    return key


def descending(encoded: bytes) -> bytes:
    """Return an encoded value so that it sorts in reverse."""
    return encoded.translate(_INVERTED)


def first_value(key: bytes) -> bytes:
    """Return the first encoded value in a row's key, which selects its partition. Raises ValueError."""
    tag = key[:1]
    if tag in _FIXED_BYTES:
        return key[: _FIXED_BYTES[tag]]
    if tag in (_POSITIVE, _NEGATIVE):
        return key[: key.index(b"\0" if tag == _POSITIVE else b"\xff", 5) + 1]
    if tag == b"\x34":
        return tag + first_value(key[1:])
    if tag == b"\x50":
        end = 1
        while not key.startswith(b"\0", end):
            end += len(first_value(key[end:]))
        return key[: end + 1]
    return key[: key.index(b"\0\0") + 2]


def first_values(key: bytes, count: int) -> bytes:
    """Return the first encoded values in a key. Raises ValueError."""
    size = 0
    for _ in range(count):
        size += len(first_value(key[size:]))
    return key[:size]


def _text(value: str) -> bytes:
    try:
        return b"\x20" + value.encode().replace(b"\0", b"\0\1") + b"\0\0"
    except UnicodeEncodeError:
        raise InvalidKey("text with a lone surrogate") from None


def _decimal(value: Decimal) -> bytes:
    if not value.is_finite():
        raise InvalidKey("NaN or infinity")
    is_negative, digits, _ = value.as_tuple()
    return _number(bool(is_negative), "".join(map(str, digits)), value.adjusted() + 1)


def _integer(value: int) -> bytes:
    if 0 < value < 2**64:
        text = b"%d" % value
        return _INTEGER_STARTS[len(text)] + text.rstrip(b"0") + b"\0"
    if abs(value) >> 64:
        return _decimal(Decimal(value))
    digits = str(abs(int(value)))
    return _number(value < 0, digits, len(digits))


def _number(is_negative: bool, digits: str, exponent: int) -> bytes:
    """Encode the number 0.`digits` times ten to the `exponent`."""
    if not (digits := digits.rstrip("0")):
        return _ZERO
    if abs(exponent) >= _EXPONENT_OFFSET:
        raise InvalidKey("a number with too large an exponent")
    body = (exponent + _EXPONENT_OFFSET).to_bytes(4) + digits.encode() + b"\0"
    return _NEGATIVE + descending(body) if is_negative else _POSITIVE + body


def _time(value: time) -> bytes:
    since_midnight = timedelta(
        hours=value.hour, minutes=value.minute, seconds=value.second, microseconds=value.microsecond
    )
    return b"\x31" + ((since_midnight - (value.utcoffset() or timedelta(0))) // _MICROSECOND + _DAY).to_bytes(8)


def _datetime(value: datetime) -> bytes:
    if value.tzinfo is not UTC and value.utcoffset() is None:
        return b"\x32" + ((value.replace(tzinfo=None) - datetime.min) // _MICROSECOND + _DAY).to_bytes(8)  # noqa: DTZ901
    return b"\x33" + ((value - _FIRST_MOMENT) // _MICROSECOND + _DAY).to_bytes(8)


def _sequence(values: Iterable[object]) -> bytes:
    return b"\x50" + b"".join(map(encode_key, values)) + b"\0"


class _Encoders(dict[type, Callable[[Any], bytes]]):
    def __missing__(self, _: type) -> Callable[[Any], bytes]:
        return _other


_BY_TYPE: Final[dict[type, Callable[[Any], bytes]]] = {
    type(None): lambda _: b"\x01",
    str: _text,
    bool: _integer,
    int: lru_cache(4_096)(_integer),
    float: lambda value: _decimal(Decimal(repr(float(value)))),
    Decimal: _decimal,
    bytes: lambda value: b"\x21" + bytes(value).replace(b"\0", b"\0\1") + b"\0\0",
    datetime: _datetime,
    date: lambda value: b"\x30" + value.toordinal().to_bytes(4),
    time: _time,
    timedelta: lambda value: b"\x34" + _integer(value // _MICROSECOND),
    UUID: lambda value: b"\x40" + value.bytes,
    tuple: _sequence,
    list: _sequence,
}
ENCODERS: Final = _Encoders(_BY_TYPE)
"""The encoder of each type. `encode_key` is one call more."""


def _other(value: Any) -> bytes:
    if isinstance(value, Enum):
        return encode_key(value.value)
    for kind, encode in ENCODERS.items():
        if isinstance(value, kind):
            return encode(value)
    if (names := field_names(type(value))) is None:
        raise InvalidKey(f"a value of type {type(value).__name__}")
    return _sequence(getattr(value, name) for name in names)


def field_names(row_type: type) -> tuple[str, ...] | None:
    """Return the fields of a struct, dataclass or Pydantic model, or None for another type."""
    if issubclass(row_type, msgspec.Struct):
        return row_type.__struct_fields__
    if dataclasses.is_dataclass(row_type):
        return tuple(field.name for field in dataclasses.fields(row_type))
    return tuple(row_type.model_fields) if hasattr(row_type, "__pydantic_validator__") else None  # type: ignore[attr-defined]
