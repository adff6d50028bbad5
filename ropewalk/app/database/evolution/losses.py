"""The conversions under which a stored value fits a field's new type, but loses digits, items or its meaning.

Checked by: tests/app/database/evolution/test_retyped_fields.py, test_renamed_fields.py
"""

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from importlib import import_module
from itertools import chain
from typing import Any, Final, cast

import msgspec

NUMBERS: Final = {"int", "float", "Decimal"}
_TIMES: Final = {"timedelta", "time", "date", "datetime"}

UNIX_TIME_MIN: Final = 10**9
"""A number from here on, in September 2001, counts as a Unix time. So a datetime may replace it."""

_PADDED_NUMBER: Final = re.compile(r"\s*(\+|-?0\d)")


def times_from_numbers(before: Collection[str], now: Collection[str]) -> list[str]:
    """Return the new types of time in a field that had numbers. Pydantic would read those as seconds."""
    return sorted(_TIMES.intersection(now).difference(before)) if NUMBERS.intersection(before) else []


def scalar_loss(data: Any, before: str, now: Collection[str], name: str) -> str:
    """Return the loss if JSON data of one type is read as one of some others, or an empty text."""
    data = bytes(data).decode() if type(data) is msgspec.Raw else data
    if ("bytes" in now and before in ("str", "text bytes")) or (before == "bytes" and {"str", "text bytes"} & {*now}):
        return f"`{name}` would be read in another encoding"
    if not _is_number(data) or "any" in now:
        return ""
    if not (numbers := NUMBERS.intersection(now)):
        times = times_from_numbers([before], now)
        is_unix_time = times == ["datetime"] and Decimal(str(data)) >= UNIX_TIME_MIN
        needs_unit = times and not is_unix_time and (times != ["timedelta"] or Decimal(str(data)))
        return f"the number in `{name}` has no unit, which a {times[0]} needs" if needs_unit else ""
    return loss_between(data, float(data) if numbers == {"float"} else Decimal(str(data)), name)


def loss_between(before: Any, after: Any, name: str) -> str:
    """Return the loss between a field's JSON data before and after its conversion, or an empty text."""
    if _is_rounded(before, after):
        return f"a number in `{name}` would be rounded"
    if _is_deduplicated(before, after):
        return f"duplicates in `{name}` would be lost"
    for old, new in _changed_scalars(before, after):
        if _is_read_as_seconds(old, new):
            return f"a number in `{name}` has no unit, and would be read as seconds"
        if type(old) is str and _is_number(new) and _PADDED_NUMBER.match(old):
            return f"a text in `{name}` would lose its leading zeros or its sign"
    return ""


def lost_paths(before: Any, after: Any, prefix: str) -> Iterator[str]:
    """Yield the dotted paths of the members that one JSON value has and the other lacks."""
    if type(before) is type(after) is dict:
        for name, each in before.items():
            if name in after:
                yield from lost_paths(each, after[name], f"{prefix}{name}.")
            elif not name.startswith("$"):
                yield prefix + name
    elif type(before) is type(after) is list:
        for pair in zip(before, after, strict=False):
            yield from lost_paths(*pair, prefix)


def _is_deduplicated(before: Any, after: Any) -> bool:
    """Return True if an array in JSON data has lost its repeated items."""
    if type(before) is type(after) is dict:
        return any(_is_deduplicated(each, after.get(name)) for name, each in before.items())
    if not (type(before) is type(after) is list):
        return False
    if len(before) != len(after):
        return len({*map(repr, before)}) == len(after)
    # A set may have another order.
    return sorted(map(repr, before)) != sorted(map(repr, after)) and any(map(_is_deduplicated, before, after))


def _is_rounded(before: Any, after: Any) -> bool:
    """Return True if an exact number in JSON data has become a float that neither equals it nor prints as it."""
    if type(before) is type(after) is dict:
        return any(_is_rounded(each, after.get(name)) for name, each in before.items())
    if type(before) is type(after) is list:
        # A set may have another order.
        floats = [each for each in after if type(each) is float]
        is_flat = len(floats) == len(after) > 0
        return any(map(_exceeds_float, before) if is_flat else map(_is_rounded, before, after))
    return type(after) is float and _exceeds_float(before)


def _changed_scalars(before: Any, after: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each number or numeric text in JSON data that has changed, with its replacement."""
    if type(before) is type(after) is dict:
        for name, each in before.items():
            yield from _changed_scalars(each, after.get(name))
    elif type(before) is type(after) is list:
        # A set may have another order.
        kept = {*map(repr, before)} & {*map(repr, after)}
        changed = ([each for each in items if repr(each) not in kept] for items in (before, after))
        # A tuple's other items may equal the one that has changed.
        for pair in chain(zip(*changed, strict=False), zip(before, after, strict=False)):
            if repr(pair[1]) not in kept:
                yield from _changed_scalars(*pair)
    elif before != after and _is_number(before):
        yield before, after


def _is_read_as_seconds(number: object, after: object) -> bool:
    """Return True if a text is the time that Pydantic makes of a number, and so no validator has given it a unit."""
    if type(after) is not str or _is_number(after):
        return False
    is_unix_time = Decimal(str(number)) >= UNIX_TIME_MIN
    for kind in (timedelta, time) if is_unix_time else (timedelta, time, date, datetime):
        with suppress(ValueError, ImportError):
            if _reader_of(kind)(number) == _reader_of(kind)(after):
                return True
    return False


@cache
def _reader_of(kind: type) -> Callable[[object], object]:
    return cast("Callable[[object], object]", import_module("pydantic").TypeAdapter(kind).validate_python)


def _is_number(data: object) -> bool:
    with suppress(ArithmeticError):
        return Decimal(str(data)).is_finite()
    return False


def _exceeds_float(data: object) -> bool:
    with suppress(ValueError, ArithmeticError):
        if isinstance(data, str | int):
            nearest = float(exact := Decimal(data))
            return exact not in (Decimal.from_float(nearest), Decimal(repr(nearest)))
    return False
