"""The queries that give the same results in any process with an equal fingerprint. Leaving one out costs only time.

A fingerprint compares functions, classes and constants at one moment. So a query stays on the node if it names the
environment, a mutable object such as a dict or Django's settings, or a variable that a function declares `global`.
It also stays if it names a library that may read such state, or a file. Other code may still assign to a module or a
class, so both processes keep checking what each name refers to.

Checked by: tests/app/node/local_reads/test_portable_queries.py
"""

import decimal
import dis
import inspect
import locale
import logging
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property, partial
from operator import call, is_
from types import CellType, CodeType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final, get_args

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.state_machine.deploys.release_name import RELEASE_VARIABLE, table_definitions
from ropewalk.core.release_skew import RELEASE
from ropewalk.host.lazy_imports import variable_of
from ropewalk.runtime.determinism.code_fingerprint import CONSTANTS, code_fingerprint, names_in, reached_objects

_STATELESS_PACKAGES: Final = ("ropewalk", "typing")

_PURE_PACKAGES: Final = {
    *_STATELESS_PACKAGES, "abc", "base64", "binascii", "bisect", "_bisect", "builtins", "calendar", "collections",
    "contextlib", "copy", "dataclasses", "datetime", "decimal", "enum", "fractions", "functools", "_functools",
    "hashlib", "_hashlib", "heapq", "_heapq", "hmac", "ipaddress", "itertools", "json", "logging", "math", "msgspec",
    "numpy", "operator", "_operator", "pydantic", "pydantic_core", "re", "sqlmodel", "statistics", "string",
    "textwrap", "time", "types", "typing_extensions", "unicodedata", "uuid", "zoneinfo",
}  # fmt: skip
"""The libraries whose results depend on no variable or file of the process, apart from `_settings`."""

_LOOKUPS: Final = frozenset({"getattr", "globals", "hasattr", "open", "vars"})
"""The built-in functions that reach a variable or a file which no name in the code shows."""

_HOOK_NAMES: Final = ("default_factory", "factory", "func")
"""The attributes in which Pydantic and msgspec keep a field's factory, validator or serializer."""

_WRAPPERS_MAX: Final = 8

_Binding = tuple[Callable[[], object], object]
"""A function that returns a variable's value, and the value that it had."""


class PortableQueries:
    """The `names` of an app's portable queries, and their `fingerprint`.

    `packages` are the `installed_packages` at the process's start. All else is taken from memory, since a deploy may
    have replaced the files.
    """

    def __init__(self, code: Registry, packages: list[str]) -> None:
        inspection, tables, queries = _Inspection(), _with_hooks(table_definitions(code)), {}
        if inspection.admits(tables):
            for name, each in code.queries.items():
                # A time limit would need a signal handler in the caller's process.
                if each.timeout_s is None and inspection.admits(functions := _with_hooks(each.function)):
                    queries[name] = functions, each.needs, dict(each.owner)
        self.names = {*queries}
        self._variables = [variable for variable, _ in inspection.bindings.values()]
        self._values = [value for _, value in inspection.bindings.values()]
        # A fingerprint of the code alone lacks private attributes, and those of functions and of libraries' modules.
        constants = sorted(
            (name, code_fingerprint(value))
            for (_, name), (_, value) in inspection.bindings.items()
            if isinstance(value, (*CONSTANTS, tuple, frozenset, frozendict))
        )
        release = RELEASE, os.environ.get(RELEASE_VARIABLE), sys.version, sys.flags.optimize, packages
        self.fingerprint = code_fingerprint(
            queries, tables if queries else (), constants, code.chain.number, _settings(), release
        )

    @property
    def is_current(self) -> bool:
        """True while each name in these queries refers to the object that the fingerprint covers."""
        return all(map(is_, map(call, self._variables), self._values))


def _settings() -> tuple[object, ...]:
    """Return the standard library's settings. Django, for one, sets the time zone of its process."""
    numbers = decimal.getcontext()
    traps = [each.__name__ for each, is_set in numbers.traps.items() if is_set]
    return time.tzname, time.timezone, locale.setlocale(locale.LC_ALL), numbers.prec, numbers.rounding, traps


def _with_hooks(root: object) -> list[object]:
    """Return an object, and the code that it reaches but its fingerprint leaves out."""
    roots, known = [root], {id(root)}
    for each in roots:
        for value, is_own in reached_objects(each):
            for hook in _hooks_of(value, is_own=is_own):
                if id(hook) not in known:
                    known.add(id(hook))
                    roots.append(hook)
    return roots


def _hooks_of(value: object, *, is_own: bool) -> Iterator[object]:
    """Yield the functions that a field calls, the class of a constant, or the private code of a class."""
    if type(value).__module__.startswith(("pydantic.", "sqlmodel.", "msgspec.")):
        hooks = [getattr(value, name, None) for name in _HOOK_NAMES]
        yield from (hook for hook in hooks if isinstance(hook, FunctionType | partial))
    if issubclass(type(value), Enum | tuple | msgspec.Struct):
        yield type(value)
    elif is_own and isinstance(value, type):
        yield from getattr(value, "__private_attributes__", {}).values()
        for name, member in vars(value).items():
            if name.startswith("_") and not name.startswith("__"):
                is_wrapper = inspect.getattr_static(member, "__wrapped__", None) is not None
                if is_wrapper or issubclass(type(member), type | property | cached_property):
                    yield member


class _Inspection:
    """A walk over the variables that the user's code names. It keeps the `bindings` of all that it admits."""

    def __init__(self) -> None:
        self.bindings: dict[tuple[int, str], _Binding] = {}
        self._candidates: dict[tuple[int, str], _Binding] = {}
        self._assigned: dict[int, set[str]] = {}
        """The names that functions declare `global`, by the id of their namespace."""
        self._own_packages: set[str] = set()

    def admits(self, root: object) -> bool:
        """Return True if the code that an object reaches depends only on constants."""
        self._candidates, classes, names = {}, list[type](), set[str]()
        reached = [*reached_objects(root)]
        self._own_packages = {_package_of(value) for value, is_own in reached if is_own}
        for value, is_own in reached:
            if is_own and isinstance(value, type):
                classes.append(value)
            elif is_own and isinstance(value, FunctionType) and not _is_generated(value):
                names |= (used := {each for each in names_in(value.__code__) if not each.startswith("__")})
                if not self._admits_function(value, used):
                    return False
            elif type(value) is partial:
                parts = value.func, *value.args, *value.keywords.values()
                if not self._are_constant(parts, set(), set()):
                    return False
        for each in classes:
            # Descriptors are methods and fields.
            plain = [own for own in self._bound(id(each), vars(each), names) if not hasattr(type(own), "__get__")]
            if not self._are_constant([each, *plain], names, set()):
                return False
        self.bindings |= self._candidates
        return True

    def _admits_function(self, function: FunctionType, names: set[str]) -> bool:
        # What it imports is unknown before it runs.
        if [*_operands(function.__code__, "IMPORT_NAME")]:
            return False
        if not _LOOKUPS.isdisjoint(_operands(function.__code__, "LOAD_GLOBAL")):
            return False
        values = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        for cell in function.__closure__ or ():
            self._candidates[id(cell), ""] = partial(_content_of, cell), (value := _content_of(cell))
            values.append(value)
        # A fingerprint looks into a module only by a global name.
        if any(type(each) is ModuleType for each in values):
            return False
        seen = set[int]()
        return self._admits_module(function.__globals__, names, seen) and self._are_constant(values, names, seen)

    def _admits_module(self, namespace: dict[str, Any], names: set[str], seen: set[int]) -> bool:
        if id(namespace) not in self._assigned:
            codes = _codes_in(namespace.values(), namespace)
            self._assigned[id(namespace)] = {name for each in codes for name in _operands(each, "STORE_GLOBAL")}
        if not names.isdisjoint(self._assigned[id(namespace)]):
            return False
        imported = {name for name in names if variable_of(namespace, name) is not None or name in namespace}
        return self._are_constant(self._bound(id(namespace), namespace, imported), names, seen)

    def _bound(self, owner: int, namespace: Mapping[str, Any], names: set[str]) -> Iterator[object]:
        """Yield the values of those names that a namespace has, and note them."""
        for name in filter(namespace.__contains__, names):
            self._candidates[owner, name] = partial(namespace.get, name), (value := namespace[name])
            yield value

    def _are_constant(self, values: Iterable[object], names: set[str], seen: set[int]) -> bool:
        """Return True if no value can change. Of a module or a function, only attributes with these names count."""
        for value in values:
            if id(value) in seen or isinstance(value, (*CONSTANTS, logging.Logger)):
                continue
            seen.add(id(value))
            if isinstance(value, ModuleType):
                is_constant = self._admits_module(vars(value), names, seen)
            elif isinstance(value, type):
                is_constant = all(map(self._is_inspected_or_pure, value.__mro__))
            elif isinstance(value, FunctionType):
                attributes = self._bound(id(value), vars(value), names)
                is_constant = self._is_inspected_or_pure(value) and self._are_constant(attributes, names, seen)
            elif isinstance(value, tuple | frozenset):
                is_constant = self._are_constant(value, names, seen)
            elif isinstance(value, frozendict):
                is_constant = self._are_constant([*value, *value.values()], names, seen)
            elif isinstance(value, msgspec.Struct) and value.__struct_config__.frozen:
                is_constant = self._are_constant(msgspec.structs.astuple(value), names, seen)
            elif inspect.isbuiltin(value):
                # It may be a dict's `get`.
                is_constant = self._is_inspected_or_pure(value) and self._are_constant([value.__self__], set(), seen)
            else:
                is_constant = _package_of(type(value)) in _STATELESS_PACKAGES or bool(get_args(value))
            if not is_constant:
                return False
        return True

    def _is_inspected_or_pure(self, code: object) -> bool:
        return (package := _package_of(code)) in self._own_packages or package in _PURE_PACKAGES


def _package_of(code: Any) -> str:
    """Return the top package of a class or function. A built-in method names none."""
    return str(code.__module__ or "builtins").partition(".")[0]


def _is_generated(function: FunctionType) -> bool:
    """Return True for a method that the standard library has added to a class, as `dataclass` does."""
    if function.__globals__.get("__name__") in ("dataclasses", "reprlib"):
        return True
    return function.__code__.co_filename == "<string>" and function.__name__.startswith("__")


def _content_of(cell: CellType) -> object:
    with suppress(ValueError):
        return cell.cell_contents
    return None


def _codes_in(values: Iterable[object], namespace: dict[str, Any], depth: int = _WRAPPERS_MAX) -> Iterator[CodeType]:
    """Yield the code of a module's functions among some values, also inside classes and decorators."""
    for value in [*values] if depth else ():
        # Not `isinstance`, for which a lazy object would load its target.
        if type(value) is FunctionType and value.__globals__ is namespace:
            yield value.__code__
        if issubclass(type(value), type) and value.__module__ == namespace.get("__name__"):
            yield from _codes_in(vars(value).values(), namespace, depth - 1)
        elif isinstance(wrapped := inspect.getattr_static(value, "__wrapped__", None), MemberDescriptorType):
            yield from _codes_in([getattr(value, "__func__", None)], namespace, depth - 1)
        elif wrapped is not None:
            yield from _codes_in([wrapped], namespace, depth - 1)


def _operands(code: CodeType, operation: str) -> Iterator[str]:
    if dis.opmap[operation] in code.co_code[::2]:
        yield from (each.argval for each in dis.get_instructions(code) if each.opname == operation)
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _operands(each, operation)
