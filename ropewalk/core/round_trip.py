"""Checks that an encoded command or value can be decoded again."""

import gc
from functools import lru_cache
from typing import Any, Final

import msgspec
import msgspec.inspect

from ropewalk.core.limits import COMMAND_NESTING_MAX, VALUE_NESTING_MAX

UNREADABLE: Final = (ValueError, RecursionError)
"""Errors of decoding with msgspec: its own, invalid UTF-8, and too deep nesting."""

UNWRITABLE: Final = (*UNREADABLE, TypeError, OverflowError, AttributeError)
"""Decoding errors plus those of encoding: unknown types, integers beyond 64 bits, and non-string keys."""

_PLAIN: Final = msgspec.msgpack.Decoder()

_OPENS_NOTHING: Final = bytes((*range(0x80), *range(0xA0, 0xDC), *range(0xE0, 0x100)))
"""The bytes that can't begin an array or a map of MessagePack."""


def check_nesting(encoded: bytes, levels_max: int = COMMAND_NESTING_MAX) -> None:
    """Raise one of `UNREADABLE` if an encoded command or value has too many levels.

    msgspec goes as deep as the thread's stack allows. So what it decodes here may fail where a record is applied.
    """
    if len(encoded) <= levels_max or len(encoded.translate(None, _OPENS_NOTHING)) <= levels_max:
        return
    try:
        level = [_PLAIN.decode(encoded)]
    except TypeError, ValueError:
        # Only its own type can decode it, such as a map whose keys are structs.
        return
    for _ in range(levels_max):
        # The items of all containers of a level, without a loop in Python.
        if not (level := gc.get_referents(*level)):
            return
    if any(isinstance(each, list | tuple | dict) for each in level):
        raise ValueError(f"It is nested deeper than the limit of {levels_max:,} levels.")


def check_value_nesting(encoded: bytes, decoder: msgspec.msgpack.Decoder[Any]) -> None:
    """Do as `check_nesting` for what `apply` has returned, unless the decoder's type bounds its depth."""
    if len(encoded) > VALUE_NESTING_MAX and _has_any_depth(decoder):
        check_nesting(encoded, VALUE_NESTING_MAX)


@lru_cache(256)
def _has_any_depth(decoder: msgspec.msgpack.Decoder[Any]) -> bool:
    return _is_unbounded(msgspec.inspect.type_info(decoder.type), {})


def _is_unbounded(described: object, classes: dict[type, bool]) -> bool:
    """Return True if a type has `Any` or `object` in it, or contains itself."""
    match described:
        case msgspec.inspect.AnyType() | msgspec.inspect.CustomType():
            return True
        case (
            msgspec.inspect.StructType(cls, fields)
            | msgspec.inspect.DataclassType(cls, fields)
            | msgspec.inspect.TypedDictType(cls, fields)
            | msgspec.inspect.NamedTupleType(cls, fields)
        ):
            if cls not in classes:
                # This is the answer if one of its own fields reaches it.
                classes[cls] = True
                classes[cls] = _is_unbounded([field.type for field in fields], classes)
            return classes[cls]
        case msgspec.inspect.Type():
            return _is_unbounded(msgspec.structs.astuple(described), classes)
        case list() | tuple():
            return any(_is_unbounded(each, classes) for each in described)
    return False
