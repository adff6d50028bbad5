"""Descriptions of functions that change when their results may change.

Checked by: tests/app/test_deploys.py
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from operator import attrgetter, itemgetter, methodcaller
from textwrap import dedent
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from ropewalk.core.codec import checksum

_CONSTANTS: Final = (str, bytes, int, float, Decimal, UUID, date, time, timedelta, tzinfo, Enum, re.Pattern, range)
_GETTERS: Final = (attrgetter, itemgetter, methodcaller)
_HOOKS: Final = ("__post_init__", "model_post_init")
_ADDRESS: Final = re.compile(r" at 0x\w+")


class Behavior(NamedTuple):
    """A checksum of functions and all that they refer to, and the words in them, which include the fields used."""

    checksum: str
    words: frozenset[str]


def behavior_of(
    functions: Iterable[object],
    row_type: type = object,
    *,
    with_mutable: bool = True,
    only_bodies: bool = False,
    read_source: Callable[[Any], str] | None = None,
) -> Behavior:
    """Describe functions with the constants, helper functions and methods of `row_type` that they name."""
    seen: set[int] = set()
    guard = _CycleGuard()
    text_of = _body_of if only_bodies else read_source or source_of

    def describe(value: Any, names: list[str], folder: str) -> Any:
        if value is None or isinstance(value, _CONSTANTS + _GETTERS):
            return _ADDRESS.sub("", repr(value))
        inner = partial(describe, names=names, folder=folder)
        if isinstance(value, tuple):
            return list(map(inner, value))
        if isinstance(value, frozenset):
            return sorted(map(inner, sorted(value, key=_class_name)), key=repr)
        if id(value) in seen or (isinstance(value, list | set | dict) and not with_mutable):
            return ""
        if isinstance(value, type | ModuleType):
            is_own = isinstance(value, type) or not _is_foreign(getattr(value, "__file__", None) or "<", folder)
            members = [inspect.getattr_static(value, name, None) for name in names if is_own]
            if not guard.enter(value, names, len(seen)):
                return ""
            parts = [inner(each) for each in members if each is not None and not isinstance(each, type | ModuleType)]
            guard.leave()
            return parts
        seen.add(id(value))
        if isinstance(value, list | set | dict):
            return inner(
                frozenset(value) if isinstance(value, set) else (*getattr(value, "items", value.__iter__)(),)
            )
        if isinstance(value, partial):
            return inner((value.func, value.args, value.keywords))
        if isinstance(value, property | cached_property):
            return inner(value.fget if isinstance(value, property) else value.func)
        if not inspect.isroutine(value) or not inspect.isfunction(function := inspect.unwrap(value)):
            return ""
        if type(code := function.__code__) is not CodeType:
            # A mock only claims to be a function.
            return ""
        if folder and _is_foreign(code.co_filename, folder):
            return function.__qualname__
        names = sorted(set(_names_in(code)))
        cells = [each.cell_contents for each in function.__closure__ or () if each != type(each)()]
        used = (*cells, function.__defaults__, row_type, *(function.__globals__.get(name) for name in names))
        return [text_of(function), names, describe(used, names, folder or code.co_filename.rpartition("/")[0])]

    text = msgspec.json.encode([describe(each, [], "") for each in functions])
    return Behavior(checksum(text).hex(), frozenset(re.findall(r"\w+", text.decode())))


def _class_name(value: object) -> str:
    """Return the key that orders a set's classes, whose own order depends on their addresses."""
    return f"{value.__module__}.{value.__qualname__}" if isinstance(value, type) else ""


class _CycleGuard:
    """A bound on the walk through classes that refer to each other, as one that lists its subclasses in a tuple does.

    Until a cycle is found, a class is described each time that it is reached: stored checksums depend on that.
    """

    def __init__(self) -> None:
        self._path: list[tuple[int, int]] = []
        """The classes that are being described, each with the number of objects that had been seen before."""
        self._visited: set[tuple[int, tuple[str, ...]]] = set()
        """All classes that were entered, each with the names that were looked up in it."""
        self._has_cycle = False

    def enter(self, value: object, names: Iterable[str], seen_count: int) -> bool:
        """Return False if a class or module must be skipped. Otherwise, call `leave` after describing it."""
        step, visit = (id(value), seen_count), (id(value), tuple(names))
        self._has_cycle |= step in self._path
        if self._has_cycle and visit in self._visited:
            return False
        self._path.append(step)
        self._visited.add(visit)
        return True

    def leave(self) -> None:
        self._path.pop()


def hooks_of(row_type: type, words: frozenset[str], fields: Iterable[str]) -> list[object]:
    """Return the hooks of a class that may derive an attribute which is among these words, and is not a field."""
    hooks = [hook for name in _HOOKS if inspect.isfunction(hook := getattr(row_type, name, None))]
    return [each for each in hooks if words.intersection(each.__code__.co_names).difference(fields)]


def source_of(function: Callable[..., object] | None) -> str:
    """Return a text that changes with a function's code, and if possible not with the version of Python."""
    if function is None:
        return ""
    try:
        return "".join(inspect.getsource(function).split())
    except (OSError, TypeError):
        code = getattr(function, "__code__", None)
        if code is None:
            return getattr(function, "__qualname__", type(function).__qualname__)
        constants = [each for each in code.co_consts if isinstance(each, str | int | float)]
        return repr((code.co_code, code.co_names, constants))


def _body_of(function: Callable[..., object]) -> str:
    """Return a function's statements without comments, docstring and formatting, or else its `source_of`."""
    with suppress(OSError, TypeError, SyntaxError):
        match ast.parse(dedent(inspect.getsource(function))).body:
            case [ast.FunctionDef(body=body) as node]:
                return "\n".join(map(ast.unparse, body if ast.get_docstring(node) is None else body[1:]))
    return source_of(function)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)


def _is_foreign(file: str, own_folder: str) -> bool:
    """Return True for the file of a library, whose update should rebuild no index."""
    return ("/lib/python" in file and not file.startswith(f"{own_folder}/")) or file == "<"
