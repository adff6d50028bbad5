"""The stored form of each type: plain JSON, with a tag only where the declared type leaves the value open.

    Deposit | Withdrawal    {"$ropewalk": "Withdrawal", "cents": 5}
    Any                     {"$ropewalk": "Decimal", "$value": "1.10"}

Promise:    `decode(encode(value))` is equal to the value and has its type. These forms are stored.
Checked by: tests/app/database/rows/test_row_types.py
"""

import math
import re
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from ropewalk.app.database.limits import DECIMAL_EXPONENT_MAX, NESTING_MAX
from ropewalk.app.database.rows.models.classes import adapter_of, declared_fields

TAG: Final = "$ropewalk"
VALUE: Final = "$value"
EXACT: Final = "exact"
"""The tag of a pattern or a URL that its text alone would not give back."""

MISSING: Final = "missing"
"""The tag of Pydantic's `MISSING`, where it is not its field's default."""

NATIVE: Final[frozenset[type]] = frozenset((str, int, bool, type(None)))
"""Types that JSON keeps as they are."""

SCALARS: Final = NATIVE | {float, Decimal, bytes, date, datetime, time, timedelta, UUID}

INTEGER_LENGTH_MAX: Final = 4_300
"""Characters of the longest integer that msgspec reads. It counts the sign only then, so it writes longer ones."""

_INTEGER_MIN: Final[int] = 1 - 10 ** (INTEGER_LENGTH_MAX - 1)
_INTEGER_MAX: Final[int] = 10**INTEGER_LENGTH_MAX - 1


class WrongType(ValueError):
    """A value, or its JSON, is not of a form's type."""


class Form:
    """The stored form of one type. This base class is that of scalars. Both directions raise ValueError.

    If it `is_simple`, the library's own decoder reads untagged JSON to the same value.
    """

    is_simple = True

    def __init__(self, cls: Any, *inner: Form) -> None:
        self.cls, self.inner = cls, inner
        # Names are stored, and Python 3.14 has renamed this class.
        self.class_name: str = "UnionType" if cls is UnionType else cls.__name__
        self.name: str = self.class_name + (f"[{','.join(each.name for each in inner)}]" if inner else "")

    def encode(self, value: Any) -> Any:
        """Return a value as JSON data."""
        if type(value) is not self.cls:
            raise self.mismatch(value)
        if (self.cls is float and not math.isfinite(value)) or (self.cls is Decimal and not value.is_finite()):
            return tagged("text", str(value))
        return msgspec.to_builtins(value)

    def decode(self, data: Any) -> Any:
        """Return the value of JSON data."""
        return self.cls(data[VALUE]) if tag_of(data) == "text" else msgspec.convert(data, self.cls)

    def mismatch(self, value: Any) -> WrongType:
        """Return the error for a value of another type."""
        return WrongType(f"Expected `{self.name}`, got `{type(value).__name__}`")

    def reachable(self, seen: set[Form]) -> Iterator[Form]:
        """Yield this form and all inside it."""
        if self not in seen:
            seen.add(self)
            yield self
            for each in self.inner:
                yield from each.reachable(seen)


class ClockForm(Form):
    """A datetime or time. It has the name of its `ZoneInfo`, and any offset that JSON's usual form can't hold."""

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise self.mismatch(value)
        offset, zone = value.utcoffset(), value.tzinfo
        if zone is None or (
            offset is not None
            and not (isinstance(zone, ZoneInfo) and zone.key)
            and not offset.seconds % 60
            and (type(zone) is timezone or value == value.replace(tzinfo=timezone(offset)))
        ):
            return msgspec.to_builtins(value)
        if offset is None and not isinstance(zone, ZoneInfo):
            raise TypeError("The zone of a time must be a ZoneInfo or a fixed offset")
        return tagged("zoned", value.isoformat()) | {"zone": getattr(zone, "key", None), "fold": value.fold}

    def decode(self, data: Any) -> Any:
        if tag_of(data) != "zoned":
            return msgspec.convert(data, self.cls)
        value: datetime | time = self.cls.fromisoformat(data[VALUE])
        if not data["zone"]:
            return value
        zoned = value.replace(tzinfo=ZoneInfo(data["zone"]), fold=data["fold"])
        # If the zone's rules have changed since, the moment stays, as it does in indexes.
        if isinstance(value, datetime) and zoned.utcoffset() != value.utcoffset():
            return value.astimezone(zoned.tzinfo)
        return zoned


class ZoneForm(Form):
    """A `ZoneInfo`, by its name."""

    is_simple = False

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise self.mismatch(value)
        return zone_name(value)

    def decode(self, data: Any) -> Any:
        return zone_named(data)


class TextBytesForm(Form):
    """Bytes in one of Pydantic's types: text if they are UTF-8, else Base64."""

    is_simple = False

    def encode(self, value: Any) -> Any:
        base64 = super().encode(value)
        try:
            return value.decode()
        except UnicodeDecodeError:
            return tagged("base64", base64)

    def decode(self, data: Any) -> Any:
        return super().decode(data[VALUE]) if tag_of(data) == "base64" else msgspec.convert(data, str).encode()


class ChoiceForm(Form):
    """An enum or a `Literal`, by value."""

    def __init__(self, cls: Any, choices: Any) -> None:
        super().__init__(cls)
        self.choices = tuple(choices)
        self._choices = {msgspec.json.encode(each): each for each in choices}
        self.is_simple = all(type(getattr(each, "value", each)) in NATIVE for each in choices)

    def encode(self, value: Any) -> Any:
        if type(value) is self.cls or any(
            type(one) is type(value) and one == value for one in self._choices.values()
        ):
            return msgspec.to_builtins(value)
        raise self.mismatch(value)

    def decode(self, data: Any) -> Any:
        with suppress(KeyError):
            return self._choices[msgspec.json.encode(data)]
        with suppress(ValueError, TypeError):
            return self.cls(data)
        raise WrongType(f"Invalid enum value {data!r:.40}")


class ConvertedForm(Form):
    """A value that is stored as another: a secret as its content, a named tuple as a tuple."""

    is_simple = False

    def __init__(self, cls: Any, inner: Form, unwrap: Callable[[Any], Any], wrap: Callable[[Any], Any]) -> None:
        super().__init__(cls, inner)
        self._unwrap, self._wrap = unwrap, wrap

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise self.mismatch(value)
        return self.inner[0].encode(self._unwrap(value))

    def decode(self, data: Any) -> Any:
        return self._wrap(self.inner[0].decode(data))


class AdaptedForm(Form):
    """A type whose content only Pydantic knows, such as a URL. Each value is read back before it is accepted."""

    is_simple = False

    def __init__(self, cls: Any, hint: Any) -> None:
        super().__init__(cls)
        self._adapter = adapter_of(hint)

    def encode(self, value: Any) -> Any:
        again: Any = ...
        for write in self._written, self._exact:
            with suppress(ValueError, TypeError, AttributeError):
                if type(again := self.decode(data := write(value))) is type(value) and (
                    again == value or type(value).__eq__ is object.__eq__  # type: ignore[comparison-overlap]
                ):
                    return data
        if type(value) is not self.cls:
            raise self.mismatch(value)
        result = "can't be read back" if again is ... else f"would be read back as {again!r:.80}"
        raise WrongType(f"{value!r:.80} {result} from the JSON that Pydantic writes for it")

    def decode(self, data: Any) -> Any:
        if tag_of(data) != EXACT:
            return self._adapter.validate_json(msgspec.json.encode(data))
        text = data[VALUE]
        if self.cls is re.Pattern:
            return re.compile(text.encode("latin-1") if data["is_bytes"] else text, data["flags"])
        return _url_adapter(self.cls, text.partition(":")[0]).validate_python(text)

    def _written(self, value: Any) -> Any:
        return self._adapter.dump_python(value, mode="json", round_trip=True, warnings=False)

    def _exact(self, value: Any) -> Any:
        """Return a pattern with its flags, or a URL that only the settings of its model have let pass as it is."""
        if type(value) is not self.cls:
            raise self.mismatch(value)
        if self.cls is not re.Pattern:
            return tagged(EXACT, str(value))
        is_bytes = type(value.pattern) is bytes
        text = value.pattern.decode("latin-1") if is_bytes else value.pattern
        return tagged(EXACT, text) | {"flags": value.flags, "is_bytes": is_bytes}


@lru_cache(256)
def _url_adapter(cls: Any, scheme: str) -> Any:
    """Return an adapter that leaves a normalized URL as it is. Raises TypeError if the class is not that of a URL."""
    limits = {"allowed_schemes": [scheme], "max_length": sys.maxsize, "host_required": False}
    return adapter_of(Annotated[cls, sys.modules["pydantic"].UrlConstraints(preserve_empty_path=True, **limits)])


class ArrayForm(Form):
    """A collection of one type. Sets are sorted, so that equal ones have equal JSON."""

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise self.mismatch(value)
        [item] = self.inner
        is_native = item.cls in NATIVE and set(map(type, value)) <= {item.cls}
        items = list(value if is_native else map(item.encode, value))
        if self.cls is deque and value.maxlen is not None:
            return tagged("bounded", items) | {"maxlen": value.maxlen}
        return (
            sorted(items, key=None if is_native else msgspec.json.encode) if self.cls in (set, frozenset) else items
        )

    def decode(self, data: Any) -> Any:
        if tag_of(data) == "bounded":
            items = self.decode(data[VALUE])
            return deque(items, data["maxlen"]) if self.cls is deque else items
        if type(data) is not list:
            raise self.mismatch(data)
        return self.cls(map(self.inner[0].decode, data))


class TupleForm(Form):
    """A tuple with a type for each position."""

    def encode(self, value: Any) -> Any:
        if type(value) is not tuple or len(value) != len(self.inner):
            raise self.mismatch(value)
        return [form.encode(each) for form, each in zip(self.inner, value, strict=True)]

    def decode(self, data: Any) -> Any:
        if type(data) is not list or len(data) != len(self.inner):
            raise self.mismatch(data)
        return tuple(form.decode(each) for form, each in zip(self.inner, data, strict=True))


class MappingForm(Form):
    """A dict: an object if its keys survive as text, else pairs. `members` are the types of a TypedDict."""

    def __init__(self, cls: Any, keys: Form, values: Form) -> None:
        super().__init__(cls, keys, values)
        self.members: dict[str, Form] = {}
        self.extra_items: Any = None
        """The type of a TypedDict's other keys, if it declares one. They are stored as in `Any`."""
        self.build = cls
        self.is_simple = cls is dict and keys.cls in (str, int)

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise self.mismatch(value)
        keys, values = self.inner[:2]
        items = [self.members.get(key, values).encode(each) for key, each in value.items()]
        encoded = list(map(keys.encode, value))
        names = [each if type(each) is str else msgspec.json.encode(each).decode() for each in encoded]
        if TAG not in names and (
            names == encoded or (EXACT not in map(tag_of, encoded) and list(map(self._key, names)) == list(value))
        ):
            return dict(zip(names, items, strict=True))
        return tagged("pairs", list(map(list, zip(encoded, items, strict=True))))

    def decode(self, data: Any) -> Any:
        if type(data) is not dict:
            raise self.mismatch(data)
        keys, values = self.inner[:2]
        pairs, key_of = (data[VALUE], keys.decode) if tag_of(data) == "pairs" else (data.items(), self._key)
        return self.build({(key := key_of(name)): self.members.get(key, values).decode(each) for name, each in pairs})

    def _key(self, name: str) -> Any:
        try:
            return self.inner[0].decode(name)
        except ValueError:
            return self.inner[0].decode(msgspec.json.decode(name))


class OptionalForm(Form):
    """A value or None."""

    def encode(self, value: Any) -> Any:
        if value is None:
            return None
        data = self.inner[0].encode(value)
        return tagged("present", None) if data is None else data

    def decode(self, data: Any) -> Any:
        return None if data is None else self.inner[0].decode(None if tag_of(data) == "present" else data)


def tagged(tag: str, data: Any) -> dict[str, Any]:
    """Return JSON data with a tag."""
    is_inline = type(data) is dict and TAG not in data and VALUE not in data
    return {TAG: tag, **data} if is_inline else {TAG: tag, VALUE: data}


def tag_of(data: Any) -> Any:
    """Return the tag of JSON data, or None."""
    return data.get(TAG) if type(data) is dict else None


def untagged(data: dict[str, Any]) -> Any:
    """Return the data that `tagged` was given."""
    return data[VALUE] if VALUE in data else {name: each for name, each in data.items() if name != TAG}


def without_tags(data: Any) -> Any:
    """Return JSON data as other programs expect it."""
    if tag_of(data) == "pairs":
        pairs = without_tags(data[VALUE])
        return {key if type(key) is str else msgspec.json.encode(key).decode(): each for key, each in pairs}
    if tag_of(data):
        return without_tags(untagged(data))
    if type(data) is dict:
        return {name: without_tags(each) for name, each in data.items() if not _stands_for_missing(each)}
    return list(map(without_tags, data)) if type(data) is list else data


def _stands_for_missing(data: Any) -> bool:
    # A union adds a tag of its own.
    return (tag := tag_of(data)) is not None and (tag == MISSING or _stands_for_missing(data.get(VALUE)))


def contents(value: Any) -> list[Any] | None:
    """Return the values directly inside a collection or a row, or None for a scalar."""
    if type(value) in SCALARS:
        return None
    if isinstance(value, Mapping):
        return [each for pair in value.items() for each in pair]
    if isinstance(value, list | tuple | set | frozenset | deque):
        return list(value)
    if (names := declared_fields(type(value))) is None:
        return None
    extras = getattr(value, "__pydantic_extra__", None) or {}
    return [*(getattr(value, name, None) for name in names), *extras.values()]


def zone_name(zone: ZoneInfo) -> str:
    """Return the name of a time zone. Raises TypeError if it has none."""
    if zone.key is None:
        raise TypeError("A ZoneInfo that was read from a file has no name")
    return zone.key


def zone_named(name: Any) -> ZoneInfo:
    """Return the time zone with a name. Raises WrongType if there is none."""
    with suppress(LookupError, ValueError, TypeError, OSError, RecursionError):
        return ZoneInfo(name)
    raise WrongType('Expected the name of a time zone, such as "Europe/Berlin"')


def is_missing(value: Any) -> bool:
    """Return True for Pydantic's `MISSING`."""
    return type(value) is sentinel and value is getattr(sys.modules.get("pydantic_core"), "MISSING", None)


def plain_scalar(value: Any) -> Any:
    """Return the text or number in an instance of a subclass, whatever methods it overrides. Others stay."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float.__float__(value)
    return int.__int__(value) if isinstance(value, int) and not isinstance(value, bool) else value


def same(one: Any, other: Any) -> bool:
    """Return True for equal values of equal types, whatever `__eq__` the rows in them have."""
    if one is other or type(one) is not type(other):
        return one is other
    if isinstance(one, datetime | time):
        return bool(one == other) and (one.utcoffset(), not one.tzinfo) == (other.utcoffset(), not other.tzinfo)
    if (ours := contents(one)) is None:
        return bool(one == other) and (not isinstance(one, Decimal) or str(one) == str(other))
    theirs = contents(other) or []
    if isinstance(one, set | frozenset):
        twins = dict(zip(theirs, theirs, strict=True))
        return one == other and all(same(each, twins[each]) for each in ours)
    if isinstance(one, deque) and one.maxlen != other.maxlen:
        return False
    return len(ours) == len(theirs) and all(map(same, ours, theirs))


def has_named_zone(value: Any) -> bool:
    """Return True if a value has a datetime with a `ZoneInfo`. JSON has only its offset, which `same` accepts."""
    if isinstance(value, datetime):
        return isinstance(value.tzinfo, ZoneInfo)
    return any(map(has_named_zone, contents(value) or ()))


def differences(one: Any, other: Any, within: str = "") -> set[str]:
    """Return the innermost fields in which two values differ, as `Class.field`. Outside any class, that is ""."""
    if same(one, other):
        return set()
    kind, ours, theirs = type(one), contents(one), contents(other)
    # By name, since a class that a workflow function defines is another one in each replay.
    if ours is None or theirs is None or len(ours) != len(theirs) or kind.__name__ != type(other).__name__:
        return {within}
    names = [f"{kind.__name__}.{each}" for each in declared_fields(kind) or ()]
    names += [within] * (len(ours) - len(names))
    return set().union(*map(differences, ours, theirs, names))


def check_limits(value: Any, depth: int = 0) -> None:
    """Raise ValueError if a value is nested too deeply, or has a number that is not finite or is out of range."""
    if isinstance(value, float | Decimal):
        if not (value.is_finite() if isinstance(value, Decimal) else math.isfinite(value)):
            raise ValueError("A number must be finite, not NaN or infinity")
        if isinstance(value, Decimal) and abs(value.adjusted()) > DECIMAL_EXPONENT_MAX:
            raise ValueError(f"The exponent of a Decimal is over the limit of {DECIMAL_EXPONENT_MAX}")
    elif isinstance(value, int):
        if not _INTEGER_MIN <= value <= _INTEGER_MAX:
            raise ValueError(f"An integer is longer than the limit of {INTEGER_LENGTH_MAX} characters")
    elif (inner := contents(value)) is not None:
        if depth >= NESTING_MAX:
            raise ValueError(f"A value is nested deeper than the limit of {NESTING_MAX} levels")
        for each in inner:
            check_limits(each, depth + 1)
