"""Detection of renamed fields, where a stored value has an unknown field and lacks a defaulted one.

    stored   {"balance": 100}
    type     class Account(Struct): credits: int = 0
    read     Account(credits=0)

Decoding succeeds, so nothing else notices. Removing one field and adding another looks the same, so a class lists
the fields that it has lost on purpose, as `removed_fields = ("balance",)`.

Checked by: tests/runtime/service/test_renamed_fields.py
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence

import msgspec


class Renamed(msgspec.Struct, frozen=True, order=True):
    """A type whose stored values have the fields `unknown`, and lack the fields `defaulted`."""

    type_name: str
    unknown: tuple[str, ...]
    defaulted: tuple[str, ...]


def renamed_in(stored: object, read: object) -> Iterator[Renamed]:
    """Yield the likely field renames at any depth, by comparing a raw stored value with its decoded form."""
    fields, tag = _fields_of(read)
    if fields is not None and isinstance(stored, dict):
        known = {*fields, tag, *_removed_from(type(read))}
        unknown = tuple(sorted([str(name) for name in stored if name not in known]))
        defaulted = tuple([name for name in fields if name not in stored])
        # Ropewalk's own classes are tested with the data of each release.
        if unknown and defaulted and not type(read).__module__.startswith("ropewalk."):
            yield Renamed(type(read).__name__, unknown, defaulted)
        pairs = [(stored[name], value) for name, value in fields.items() if name in stored]
    elif fields is not None and isinstance(stored, list):
        pairs = list(zip(stored[1:] if tag else stored, fields.values(), strict=False))
    elif isinstance(stored, dict) and isinstance(read, Mapping):
        pairs = list(zip(stored.values(), read.values(), strict=False))
    elif isinstance(stored, list) and isinstance(read, list | tuple):
        pairs = list(zip(stored, read, strict=False))
    elif isinstance(stored, list) and isinstance(read, set | frozenset):
        # A set has no order, but its elements are alike.
        pairs = [(each, next(iter(read))) for each in stored] if len({type(each) for each in read}) == 1 else []
    else:
        return
    for stored_part, read_part in pairs:
        yield from renamed_in(stored_part, read_part)


def _removed_from(kind: type) -> Sequence[str]:
    names = getattr(kind, "removed_fields", ())
    return names if isinstance(names, list | tuple) else ()


def _fields_of(value: object) -> tuple[Mapping[str, object] | None, str | None]:
    """Return the fields of a struct or dataclass by their stored names, and the name of its tag."""
    if isinstance(value, msgspec.Struct):
        fields = dict(zip(value.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True))
        return fields, value.__struct_config__.tag_field
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}, None
    return None, None
