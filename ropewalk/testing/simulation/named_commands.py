"""Finds the commands that a step's code names, so that `ropewalk prove` knows what its stand-in leaves out.

It follows variables, their attributes, and the user's own helper functions, and runs none of them. The result only
turns a violation into a warning.

Checked by: tests/app/proving/test_prove_workflows.py
"""

import dis
import inspect
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from ropewalk.app.callables.calls.functions import Command, Function
from ropewalk.app.callables.registry import Registry
from ropewalk.host.lazy_imports import variable_of
from ropewalk.observability.tracebacks import is_library


class _Names(NamedTuple):
    variables: set[str]
    attributes: set[str]
    imported: set[str]


def named_commands(function: Any, code: Registry) -> list[str]:
    """Return the names of the app's commands to which a function, or one of its helpers, refers."""
    commands = set[str]()
    seen: dict[int, object] = {}
    pending = [function]
    while pending:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        # `isinstance` would evaluate a lazy proxy.
        kind = type(value)
        if kind is Command and value.code is code:
            commands.add(value.name)
        elif kind is partial:
            pending += [value.func, *value.args, *value.keywords.values()]
        elif kind in (MethodType, staticmethod, classmethod):
            pending.append(value.__func__)
        elif kind is FunctionType:
            pending.append(inspect.unwrap(value))
            if value is inspect.unwrap(function) or not is_library(value.__code__.co_filename):
                pending += _values_in(value, code)
    return sorted(commands)


def _values_in(function: FunctionType, code: Registry) -> Iterator[object]:
    names = _names_in(function.__code__)
    yield from (each for each in code.commands.values() if each.function.__name__ in names.imported)
    values = [variable_of(function.__globals__, each) for each in names.variables]
    for cell in function.__closure__ or ():
        with suppress(ValueError):
            values.append(cell.cell_contents)
    seen: dict[int, object] = {}
    while values:
        value = values.pop()
        if id(value) not in seen:
            seen[id(value)] = value
            yield value
            if type(value) is ModuleType:
                values += [variable_of(vars(value), each) for each in names.attributes]
            elif not issubclass(type(value), Function):
                values += [inspect.getattr_static(value, each, None) for each in names.attributes]


@lru_cache(1_024)
def _names_in(compiled: CodeType) -> _Names:
    names = _Names(set(), set(), set())
    for each in dis.get_instructions(compiled):
        if each.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            names.variables.add(each.argval)
        elif each.opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR"):
            names.attributes.add(each.argval)
        elif each.opname == "IMPORT_FROM":
            names.imported.add(each.argval)
        elif isinstance(each.argval, CodeType):
            for own, inner in zip(names, _names_in(each.argval), strict=True):
                own.update(inner)
    return names
