"""The queries that any process with an equal fingerprint may run. A mistake on the safe side costs only time.

A fingerprint compares functions, classes and constants. It can't compare the environment, an object such as Django's
settings, or a cache that the node fills later. So a query that names any of these runs on the node.

Not given:  noticing a setting that only a library's code reads, or a later change of a container that has items.
Checked by: tests/app/node/local_reads/test_portable_queries.py
"""

import inspect
import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Final, get_args

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.state_machine.deploys.release_name import table_definitions
from ropewalk.runtime.determinism.code_fingerprint import CONSTANTS, names_in, reached_objects

_STATELESS_PACKAGES: Final = ("ropewalk", "typing")


def portable_queries(code: Registry) -> set[str]:
    """Return their names. A time limit would need a signal handler in the caller's process, so none has one."""
    if _names_state(table_definitions(code)):
        return set()
    return {name for name, each in code.queries.items() if each.timeout_s is None and not _names_state(each.function)}


def _names_state(root: object) -> bool:
    for value, is_own in reached_objects(root):
        if is_own and isinstance(value, FunctionType) and not _is_generated(value):
            names = {each for each in names_in(value.__code__) if not each.startswith("__")}
            if not all(_is_compared(each, names, set()) for each in _variables_of(value, names)):
                return True
    return False


def _is_generated(function: FunctionType) -> bool:
    """Return True for a method that a library has added to a class, as `dataclass` does."""
    return function.__code__.co_filename == "<string>" or function.__globals__.get("__name__") != function.__module__


def _variables_of(function: FunctionType, names: set[str]) -> Iterator[object]:
    yield from map(function.__globals__.get, names)
    for cell in function.__closure__ or ():
        with suppress(ValueError):
            yield cell.cell_contents


def _is_compared(value: object, names: set[str], seen: set[int]) -> bool:
    """Return True if a fingerprint covers all of a value. Of a module, only the attributes with these names count."""
    kind = type(value)
    if id(value) in seen or isinstance(value, (*CONSTANTS, type, logging.Logger)):
        return True
    seen.add(id(value))
    parts: list[object]
    if isinstance(value, dict | list | set):
        parts = [*value, *value.values()] if isinstance(value, dict) else [*value]
        if not parts:
            return False
    elif isinstance(value, tuple | frozenset):
        parts = [*value]
    elif isinstance(value, ModuleType):
        parts = [*map(vars(value).get, names)]
    elif kind.__module__.partition(".")[0] in _STATELESS_PACKAGES or get_args(value):
        return True
    elif isinstance(value, msgspec.Struct):
        parts = [*msgspec.structs.astuple(value)]
    else:
        return (kind is FunctionType or inspect.isbuiltin(value)) and value is not os.getenv
    return all(_is_compared(each, names, seen) for each in parts)
