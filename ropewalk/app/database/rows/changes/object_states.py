"""The saved contents of rows and collections, from which a savepoint restores them in place.

Promise:    a restored value has the very objects that it had, so each reference to it or to a part of it stays valid.
Checked by: tests/app/database/transactions/test_nested_commands.py
"""

import builtins
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final

import msgspec

from ropewalk.app.database.rows.models.classes import has_fields
from ropewalk.app.database.store.keys import IMMUTABLE

States = dict[int, tuple[Any, list[Any]]]
"""Each mutable object with its contents, by its id."""

_UNSET: Final = object()


def states_of(values: Iterable[Any]) -> States:
    """Return the contents of all rows and collections among these values, at any depth."""
    states: States = {}
    pending = list(values)
    while pending:
        value = pending.pop()
        if type(value) in IMMUTABLE or id(value) in states:
            continue
        if (slots := _slots_of(type(value))) is not None:
            parts = [getattr(value, name, _UNSET) for name in slots]
            if type(value).__dictoffset__:
                pending.append(value.__dict__)
                parts.append(value.__dict__)
        elif isinstance(value, dict):
            parts = [*value, *value.values()]
        elif isinstance(value, builtins.frozendict):
            parts = list(value.values())
        elif isinstance(value, (list, tuple, set, deque, bytearray)):
            parts = list(value)
        else:
            continue
        states[id(value)] = value, parts
        pending += parts
    return states


def restore(states: States) -> None:
    """Give each object its saved contents, without running validators."""
    for value, parts in states.values():
        if (slots := _slots_of(type(value))) is not None:
            _restore_attributes(value, slots, parts)
        elif isinstance(value, dict):
            _restore_items(value, parts)
        elif isinstance(value, (list, bytearray)):
            value[:] = parts
        elif isinstance(value, set):
            value.intersection_update(parts)
            value.update(parts)
        elif isinstance(value, deque):
            value.clear()
            value.extend(parts)


def _restore_attributes(row: Any, slots: tuple[str, ...], parts: list[Any]) -> None:
    assign: Any = msgspec.structs.force_setattr if isinstance(row, msgspec.Struct) else object.__setattr__
    for name, part in zip(slots, parts, strict=False):
        if part is _UNSET:
            with suppress(AttributeError):
                delattr(row, name)
        else:
            assign(row, name, part)
    # Pydantic's `validate_assignment` replaces the whole dict.
    if len(parts) > len(slots) and row.__dict__ is not parts[-1]:
        object.__setattr__(row, "__dict__", parts[-1])


def _restore_items(mapping: dict[Any, Any], parts: list[Any]) -> None:
    count = len(parts) // 2
    # Unless its keys have changed, the caller may be looping over it.
    if list(mapping) != parts[:count]:
        mapping.clear()
    for key, part in zip(parts[:count], parts[count:], strict=True):
        mapping[key] = part


def _find_slots(cls: type) -> tuple[str, ...] | None:
    """Return the attributes of a row that are not in its `__dict__`, or None for another kind of class."""
    if not has_fields(cls):
        return None
    members = [each for base in cls.__mro__ for each in vars(base).values()]
    return tuple([each.__name__ for each in members if type(each) is MemberDescriptorType])


_slots_of: Final[Callable[[type], tuple[str, ...] | None]] = lru_cache(1_024)(_find_slots)
