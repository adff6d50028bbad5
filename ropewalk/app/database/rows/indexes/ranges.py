"""The keys that begin with some values, or are between two bounds.

Keys sort by type first, so a value of another type would select all rows or none. It is converted or refused. The
type is the field's. For a computed value, and for whether datetimes have a zone, it is that of the indexed values.

Promise:    as in SQL, a row is in no range whose bound would be compared with its None.
Checked by: tests/app/database/rows/test_ranges.py
"""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple, cast
from uuid import UUID

import msgspec

from ropewalk.app.database.rows.models.classes import needs_pydantic
from ropewalk.app.database.rows.models.forms import ArrayForm, ChoiceForm, Form, OptionalForm, TupleForm
from ropewalk.app.database.rows.serialization.records import Forms, RecordForm, UnionForm
from ropewalk.app.database.store.keys import END, descending, encode_key
from ropewalk.app.errors import Refuse, user_line

FirstKey = Callable[[bytes, bytes], bytes | None]
"""A function that returns an index's first key from a start to a stop, or None."""


class KeyRange(NamedTuple):
    """The keys from `start` to before `stop`, except those that begin with one of `gaps`."""

    start: bytes
    stop: bytes
    gaps: tuple[bytes, ...] = ()


class _Kind(NamedTuple):
    """Values that can be compared with each other, and the first bytes of their keys."""

    name: str
    classes: tuple[type, ...]
    tags: bytes


def _kind(name: str, *samples: object) -> _Kind:
    return _Kind(name, tuple(map(type, samples)), bytes({encode_key(each)[0] for each in samples}))


_NAIVE: Final = _kind("datetimes without a time zone", datetime.combine(date.min, time.min))
_AWARE: Final = _kind("datetimes with a time zone", datetime.combine(date.min, time.min, UTC))
_KINDS: Final = (
    _kind("numbers", Decimal(-1), 0, 1.0, True),
    _kind("text", ""),
    _kind("bytes", b""),
    _kind("dates", date.min),
    _kind("times", time.min),
    _NAIVE,
    _AWARE,
    _kind("durations", timedelta(0)),
    _kind("UUIDs", UUID(int=0)),
    _kind("sequences", (), []),
)
_BY_TAG: Final = {tag: kind for kind in _KINDS for tag in kind.tags}
_DATETIMES: Final = (_NAIVE, _AWARE)

_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]{0,999})(\.[0-9]{1,1000})?")
"""A text that stands for a number. A code such as "007" or "1e3" doesn't."""


class RangeField(NamedTuple):
    """One of an index's values. `kinds` is empty if its type is not declared."""

    label: str
    is_descending: bool = False
    kinds: tuple[_Kind, ...] = ()

    def ordered(self, encoded: bytes) -> bytes:
        """Return an encoded value as the index has it, or the reverse."""
        return descending(encoded) if self.is_descending else encoded


def key_range(
    low: Sequence[object], high: Sequence[object], fields: Sequence[RangeField], first_key: FirstKey
) -> KeyRange:
    """Return the range that includes both bounds. Raises Refuse for a bound of the wrong type, or InvalidKey."""
    gaps: set[bytes] = set()
    ends: list[list[bytes]] = []
    for bound, other, is_high in (low, high, False), (high, low, True):
        parts: list[bytes] = []
        for at, (value, field) in enumerate(zip(bound, fields, strict=False)):
            prefix, null = b"".join(parts), field.ordered(encode_key(None))
            if value is not None:
                gaps.add(prefix + null)
                parts.append(field.ordered(_encoded(value, field, prefix, first_key, is_high=is_high)))
            elif not any(each is not None for each in bound[at:]) and bound[: at + 1] != other[: at + 1]:
                break
            else:
                parts.append(null)
        ends.append(parts)
    shared = next((at for at, (one, two) in enumerate(zip(*ends, strict=False)) if one != two), min(map(len, ends)))
    if shared < len(fields) and fields[shared].is_descending:
        ends.reverse()
    start, stop = b"".join(ends[0]), b"".join(ends[1]) + END
    # A gap at an open end is cut off, so that its rows are not even read.
    if start + encode_key(None) in gaps:
        start += encode_key(None) + END
    if (last := stop[:-1] + descending(encode_key(None))) in gaps:
        stop = last
    return KeyRange(start, stop, tuple(gap for gap in gaps if start < gap + END and gap < stop))


@lru_cache(maxsize=1_024)
def declared_field(row_type: type, name: str, is_descending: bool, *, of_elements: bool = False) -> RangeField:
    """Describe an indexed field of a row type, or the elements of one that is a list."""
    forms = [_form_of(row_type, name)]
    if of_elements:
        forms = [element for each in _alternatives(forms[0]) for element in each.inner]
    return RangeField(f"{row_type.__name__}.{name}", is_descending, _kinds_of_all(forms))


class LookupTypes:
    """The types of values that a table or index can look up as they are, without `lookup_prefix`."""

    def __init__(self, row_type: type, names: Sequence[str], list_field: str | None = None) -> None:
        self._row_type, self._names, self._list_field = row_type, names, list_field
        self._known: dict[tuple[type, ...], bool] = {}

    def include(self, values: Sequence[object]) -> bool:
        """Return True if valid key values have their fields' declared types, and none is a datetime."""
        if (types := tuple(map(type, values))) not in self._known:
            self._known[types] = len(values) <= len(self._names) and all(
                _is_declared(value, declared_field(self._row_type, name, False, of_elements=name == self._list_field))
                for name, value in zip(self._names, values, strict=False)
            )
        return self._known[types]


def lookup_prefix(
    values: Sequence[object], fields: Sequence[RangeField], first_key: FirstKey, sample: FirstKey
) -> bytes:
    """Encode valid key values in their fields' types, where that is exact. Other texts and ids find nothing.

    `sample` reads only the own partition, which usually shows that a type is right. Raises Refuse for any other
    value, and for a date or datetime that doesn't say which of the indexed datetimes it means.
    """
    prefix = b""
    for value, field in zip(values, fields, strict=False):
        encoded = encode_key(value)
        if not (
            _is_declared(value, field)
            or _indexed_kind(field, prefix, sample) is _BY_TAG[encoded[0]]
            or first_key(start := prefix + field.ordered(encoded), start + END)
        ):
            encoded = _lookup_key(value.value if isinstance(value, Enum) else value, field, prefix, first_key)
        prefix += field.ordered(encoded)
    return prefix


def is_list_field(row_type: type, name: str) -> bool:
    """Return True if a field is declared as a list, tuple or set, which may be optional."""
    form = _form_of(row_type, name)
    return all(isinstance(each, ArrayForm | TupleForm) for each in _alternatives(form))


def is_optional_field(row_type: type, name: str) -> bool:
    """Return True if a field is declared with `| None`."""
    return isinstance(_form_of(row_type, name), OptionalForm)


@lru_cache(maxsize=1_024)
def declared_classes(row_type: type, name: str, *, of_elements: bool = False) -> tuple[object, ...]:
    """Return the classes other than None that a field is declared with, or those of a list's elements."""
    return tuple(each.cls for each in _declared_forms(row_type, name, of_elements))


def is_text_field(row_type: type, name: str) -> bool:
    """Return True if a field is declared as a text, a choice of texts, or a list of these. It may be optional."""
    return all(
        all(isinstance(choice, str) for choice in each.choices)
        if isinstance(each, ChoiceForm)
        else isinstance(each.cls, type) and issubclass(each.cls, str)
        for each in _declared_forms(row_type, name, is_list_field(row_type, name))
    )


def _declared_forms(row_type: type, name: str, of_elements: bool) -> list[Form]:
    forms = _alternatives(_form_of(row_type, name))
    if of_elements:
        return [member for each in forms for element in each.inner for member in _alternatives(element)]
    return forms


def _form_of(row_type: type, name: str) -> Form:
    return cast(RecordForm, Forms(keeps_unset=False).of(row_type, needs_pydantic(row_type))).fields[name]


def _alternatives(form: Form) -> list[Form]:
    is_union = isinstance(form, OptionalForm | UnionForm)
    return [each for member in form.inner for each in _alternatives(member)] if is_union else [form]


def _kinds_of_all(forms: Iterable[Form]) -> tuple[_Kind, ...]:
    members = list(map(_kinds_of, forms))
    return tuple(dict.fromkeys(kind for each in members for kind in each)) if all(members) else ()


def _kinds_of(form: Form) -> tuple[_Kind, ...]:
    if isinstance(form, OptionalForm | UnionForm):
        return _kinds_of_all(form.inner)
    classes = {tuple if isinstance(form, RecordForm) else form.cls}
    if isinstance(form.cls, type) and issubclass(form.cls, Enum):
        classes = {type(each.value) for each in form.cls}
    return tuple(kind for kind in _KINDS if not classes.isdisjoint(kind.classes))


def _is_declared(value: object, field: RangeField) -> bool:
    own = _BY_TAG.get(encode_key(value)[0])
    return own is None or (own in field.kinds and own not in _DATETIMES)


def _indexed_kind(field: RangeField, prefix: bytes, first_key: FirstKey) -> _Kind | None:
    # Any key but None, which is 0x01, or 0xfe when descending.
    key = first_key(prefix + b"\x02", prefix + b"\xfe")
    return _BY_TAG.get(field.ordered(key[len(prefix) :])[0]) if key else None


def _is_indexed(kind: _Kind, field: RangeField, prefix: bytes, first_key: FirstKey) -> bool:
    tags = field.ordered(kind.tags)
    return first_key(prefix + bytes([min(tags)]), prefix + bytes([max(tags) + 1])) is not None


def _lookup_key(value: object, field: RangeField, prefix: bytes, first_key: FirstKey) -> bytes:
    """Encode a lookup's value, which equals no key as it is, in the type of its field."""
    encoded, kinds = encode_key(value), field.kinds
    own = _BY_TAG[encoded[0]]
    if not kinds:
        if not (indexed := _indexed_kind(field, prefix, first_key)) or _is_indexed(own, field, prefix, first_key):
            return encoded
        kinds = _DATETIMES if indexed in _DATETIMES else (indexed,)
    for kind in () if own in kinds else kinds:
        with suppress(ValueError):
            encoded = encode_key(_exactly(value, kind))
            own = _BY_TAG[encoded[0]]
            break
    names = " or ".join(kind.name for kind in kinds)
    if _AWARE in kinds and (own in _DATETIMES or (date in own.classes and own not in kinds)):
        stored = [kind for kind in _DATETIMES if _is_indexed(kind, field, prefix, first_key)]
        if stored and own not in stored:
            advice = "Convert the value." if own in _DATETIMES else "For a whole day, use an index's `between`."
            detail = f"{field.label} has {stored[0].name}, which can't be compared with {own.name} ({user_line()})."
            raise Refuse("invalid_key", f"{detail} {advice}", 422)
    elif field.kinds and own not in kinds and not isinstance(value, str):
        # A computed index has no `kinds`, and may have values of several types.
        detail = f"{field.label} has {names}, which can't be compared with this {type(value).__name__}"
        raise Refuse("invalid_key", f"{detail} ({user_line()}). Convert the value.", 422)
    return encoded


def _exactly(value: object, kind: _Kind) -> object:
    """Return the value of a kind that another value stands for. Raises ValueError if there is none."""
    cls = kind.classes[0]
    match value:
        case str() if cls is bytes:
            return value.encode()
        case str() if cls is not Decimal or _NUMBER.fullmatch(value):
            is_day = cls is datetime and len(value) == len("2026-01-31")
            return msgspec.convert(str.__str__(value), date if is_day else cls)
        case bytes() if cls is str:
            return value.decode()
        case datetime():
            if cls is date and value.utcoffset() is None and value.time() == time.min:
                return value.date()
        case int() if cls is str and not isinstance(value, bool):
            return int.__repr__(value)
        case UUID() | date() | Decimal() if cls is str:
            return str(value)
    raise ValueError(f"It has no equal among {kind.name}")


def _encoded(value: object, field: RangeField, prefix: bytes, first_key: FirstKey, *, is_high: bool) -> bytes:
    """Encode a value of a bound in the type of its field, whose keys follow `prefix`."""
    encoded, kinds = encode_key(value), field.kinds
    own = _BY_TAG.get(encoded[0])
    if own is None or (own in kinds and own not in _DATETIMES):
        return encoded
    if not kinds or _AWARE in kinds:
        indexed = _indexed_kind(field, prefix, first_key)
        if indexed is own or (_is_indexed(own, field, prefix, first_key) if indexed else not kinds or own in kinds):
            return encoded
        if indexed and own in kinds and indexed not in _DATETIMES:
            return encoded
        kinds = (indexed,) if indexed else kinds
    for kind in kinds:
        with suppress(ValueError):
            if (converted := encode_key(_converted(value, kind, is_high=is_high)))[0] in kind.tags:
                return converted
    names = " or ".join(kind.name for kind in kinds)
    detail = f"{field.label} has {names}, which can't be compared with {own.name} ({user_line()}). Convert the bound."
    raise Refuse("invalid_key", detail, 422)


def _converted(value: object, kind: _Kind, *, is_high: bool) -> object:
    if isinstance(value, str) and bytes not in kind.classes:
        is_day = datetime in kind.classes and len(value) == len("2026-01-31")
        value = msgspec.convert(str.__str__(value), date if is_day else kind.classes[0])
    if type(value) is date and datetime in kind.classes:
        return datetime.combine(value, time.max if is_high else time.min, UTC if kind is _AWARE else None)
    return value
