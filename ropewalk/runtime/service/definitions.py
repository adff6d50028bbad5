"""Validation of a service's functions and types, so that mistakes are raised at the definition.

Checked by: tests/runtime/service/test_wrong_values.py
"""

import inspect
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.errors import Rejected, invalid

SECONDS_MAX: Final = 9 * 10**9
"""The longest duration. A timer that far ahead still fits into 64 bits of nanoseconds."""

_DECODED: Final = (dict, list, str, bytes, int, float, bool, type(None))
"""The types that untyped MessagePack decodes to. msgspec also accepts their base classes."""


def check_functions(owner: str, **functions: object) -> None:
    """Raise Rejected unless each of `functions` is a synchronous function or None."""
    for name, function in functions.items():
        if function is None:
            continue
        if not callable(function):
            raise invalid(f"`{name}` of {owner}:", function, "a function")
        for each in (function, type(function).__call__):
            if inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each):
                raise Rejected(
                    f"`{name}` of {owner} is async. Use a plain `def`: it runs again when the log is replayed, so it "
                    "can't wait for anything. Do I/O in the caller, in a workflow or in a subscriber."
                )


def check_types(owner: str, **types: object) -> None:
    """Raise Rejected if msgspec can't decode one of `types`."""
    for name, given in types.items():
        if isinstance(given, list | tuple | set | dict):
            raise invalid(f"`{name}` of {owner}:", given, "a type, or a union such as Add | Reset")
        try:
            described, custom_types = _inspected(given) if _is_hashable(given) else _inspected.__wrapped__(given)
        except TypeError, NameError:
            # An annotation may name a class that is defined later. The start reports what is still wrong then.
            continue
        for kind in custom_types:
            if hasattr(kind, "__pydantic_fields__") or hasattr(kind, "__fields__"):
                raise Rejected(
                    f"`{name}` of {owner} uses the Pydantic model {kind.__name__}, which can't be stored. Define it "
                    "as a msgspec.Struct, and convert with msgspec.convert(model, TheStruct, from_attributes=True)."
                )
        if isinstance(described, msgspec.inspect.CustomType) and not _is_readable(described.cls):
            raise invalid(f"`{name}` of {owner}:", given, "a msgspec.Struct, a dataclass, or a built-in type")


@lru_cache(maxsize=256)
def _inspected(given: object) -> tuple[msgspec.inspect.Type, tuple[type, ...]]:
    """Describe a type, and list its custom types. That takes milliseconds for the commands that all apps share."""
    described = msgspec.inspect.type_info(given)
    return described, tuple(_custom_types(described, set()))


def _is_hashable(given: object) -> bool:
    try:
        hash(given)
    except TypeError:
        return False
    return True


def _is_readable(kind: object) -> bool:
    try:
        return isinstance(kind, type) and any(issubclass(each, kind) for each in _DECODED)
    except TypeError:
        return False


def _custom_types(described: object, seen: set[int]) -> Iterator[type]:
    """Yield the classes nested in a type that msgspec does not support."""
    if isinstance(described, msgspec.inspect.CustomType):
        yield described.cls
    elif isinstance(described, msgspec.inspect.Type | msgspec.inspect.Field) and id(described) not in seen:
        seen.add(id(described))
        yield from _custom_types(msgspec.structs.astuple(described), seen)
    elif isinstance(described, tuple):
        for part in described:
            yield from _custom_types(part, seen)
