"""Fingerprints of reply and state schemas, so that digests are compared only between equal encodings.

Adding a field with a default needs no new `version`, but a replay by the new program then writes different bytes with
the same meaning.

Checked by: tests/core/test_schema_fingerprint.py
"""

import hashlib
from collections.abc import Callable, Hashable
from functools import lru_cache, partial
from typing import Final, get_origin

import msgspec

_BYTES: Final = 8
_WORDS: Final = ("title", "description", "default")
"""Schema keys that don't affect the encoding. A default that is a set even varies between processes."""

_BY_NAME: Final = ("properties", "$defs", "mapping")
"""Schema keys whose own keys are user-defined names."""

_IMMUTABLE: Final = (
    msgspec.inspect.NoneType, msgspec.inspect.BoolType, msgspec.inspect.IntType, msgspec.inspect.FloatType,
    msgspec.inspect.StrType, msgspec.inspect.BytesType, msgspec.inspect.EnumType, msgspec.inspect.LiteralType,
    msgspec.inspect.DecimalType, msgspec.inspect.UUIDType, msgspec.inspect.DateTimeType, msgspec.inspect.DateType,
    msgspec.inspect.TimeType, msgspec.inspect.TimeDeltaType,
)  # fmt: skip


def fingerprint(type_: object) -> bytes:
    """Return an 8-byte fingerprint of a type's encoding, or empty bytes if the type has no schema."""
    return _encoding_of(type_) if isinstance(type_, Hashable) else _encoding_of.__wrapped__(type_)


def fields_of(type_: object) -> bytes:
    """Return an 8-byte fingerprint of a type's fields, ignoring their order and encoding."""
    return _fields_of(type_) if isinstance(type_, Hashable) else _fields_of.__wrapped__(type_)


def field_names_of(type_: object) -> bytes:
    """Return an 8-byte fingerprint of the names and nesting of a type's fields. It needs no JSON schema."""
    return _digest(msgspec.json.encode(_field_names(msgspec.inspect.type_info(type_), [])))


def is_immutable(type_: object) -> bool:
    """Return True if every value that msgspec decodes as this type is deeply immutable."""
    return _is_immutable(msgspec.inspect.type_info(type_), set())


def has_class(type_: object, wanted: type) -> bool:
    """Return True if a type has the `wanted` struct at any depth."""
    classes: list[object] = []
    _field_names(msgspec.inspect.type_info(type_), classes)
    return wanted in classes


def module_of(function: Callable[..., object]) -> str:
    """Return the module that defines a function, looking through `partial`."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__module__", None) or type(function).__module__


def _is_immutable(described: msgspec.inspect.Type, seen: set[type]) -> bool:
    match described:
        case msgspec.inspect.StructType(cls, fields):
            if cls in seen:
                return True
            seen.add(cls)
            return _config_of(cls).frozen and all(_is_immutable(field.type, seen) for field in fields)
        case msgspec.inspect.UnionType(types) | msgspec.inspect.TupleType(types):
            return all(_is_immutable(each, seen) for each in types)
        case msgspec.inspect.VarTupleType(item) | msgspec.inspect.FrozenSetType(item):
            return _is_immutable(item, seen)
        case msgspec.inspect.Metadata(inner):
            return _is_immutable(inner, seen)
    return isinstance(described, _IMMUTABLE)


@lru_cache(1_024)
def _encoding_of(type_: object) -> bytes:
    schema = _schema_of(type_)
    if schema is None:
        return b""
    # Fields are encoded in their order. What is left out because it is the default stands in no schema.
    omits: dict[type, bool] = {}
    _note_omits(msgspec.inspect.type_info(type_), omits, set())
    return _digest(msgspec.json.encode((schema, list(omits.values()))))


@lru_cache(1_024)
def _fields_of(type_: object) -> bytes:
    schema = _schema_of(type_)
    return b"" if schema is None else _digest(msgspec.json.encode(schema, order="sorted"))


def _field_names(described: object, seen: list[object]) -> object:
    match described:
        case (
            msgspec.inspect.StructType(cls, fields)
            | msgspec.inspect.DataclassType(cls, fields)
            | msgspec.inspect.TypedDictType(cls, fields)
            | msgspec.inspect.NamedTupleType(cls, fields)
        ):
            if cls in seen:
                return seen.index(cls)
            seen.append(cls)
            types = {field.encode_name: field.type for field in fields}
            return {name: _field_names(types[name], seen) for name in sorted(types)}
        case msgspec.inspect.Type():
            return _field_names(msgspec.structs.astuple(described), seen)
        case tuple():
            return [names for part in described if (names := _field_names(part, seen)) != []]
    return []


def _schema_of(type_: object) -> object:
    try:
        return _without_words(msgspec.json.schema(type_))
    except TypeError, ValueError, NotImplementedError:
        return None


def _digest(described: bytes) -> bytes:
    return hashlib.sha256(described).digest()[:_BYTES]


def _note_omits(described: object, omits: dict[type, bool], seen: set[type]) -> None:
    """Record in `omits` whether each struct within a type has `omit_defaults` set."""
    match described:
        case msgspec.inspect.StructType(cls, fields):
            if cls not in omits:
                omits[cls] = _config_of(cls).omit_defaults
                _note_omits([field.type for field in fields], omits, seen)
        case (
            msgspec.inspect.DataclassType(cls, fields)
            | msgspec.inspect.TypedDictType(cls, fields)
            | msgspec.inspect.NamedTupleType(cls, fields)
        ):
            if cls not in seen:
                seen.add(cls)
                _note_omits(fields, omits, seen)
        case msgspec.inspect.Type():
            _note_omits(msgspec.structs.astuple(described), omits, seen)
        case list() | tuple():
            for part in described:
                _note_omits(part, omits, seen)
        case msgspec.inspect.Field():
            _note_omits(described.type, omits, seen)


def _config_of(cls: type) -> msgspec.structs.StructConfig:
    """Return a struct's configuration, also for a parameterized generic struct."""
    config: msgspec.structs.StructConfig = getattr(get_origin(cls) or cls, "__struct_config__")  # noqa: B009
    return config


def _without_words(schema: object) -> object:
    match schema:
        case dict():
            return {
                name: {each: _without_words(of) for each, of in part.items()}
                if name in _BY_NAME
                else _without_words(part)
                for name, part in schema.items()
                if name not in _WORDS
            }
        case list():
            return [_without_words(part) for part in schema]
    return schema
