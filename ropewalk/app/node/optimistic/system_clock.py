"""Whether a command reads the system's clock. Only the leader runs such a command, so its times rise along the log.

Not given:  noticing a clock that only a library's code reads, unless that function has a clock's name.
Checked by: tests/app/node/optimistic/test_system_clock.py
"""

import dis
import inspect
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final

from ropewalk.app.database.transactions.tables import Table
from ropewalk.host.lazy_imports import variable_of
from ropewalk.runtime.determinism.code_fingerprint import reached_objects

_CALENDARS: Final = frozenset(("now", "utcnow", "today", "localdate", "localtime", "uuid1", "uuid6", "uuid7"))
_TIME_FUNCTIONS: Final = frozenset(("time", "time_ns", "monotonic", "monotonic_ns", "gmtime", "strftime"))
"""Functions of the module `time`. Elsewhere, these names mean other things."""


def reads_system_clock(function: object) -> bool:
    """Return True if a function, its helpers or the classes of its rows may read the system's clock."""
    roots, known = [function], {id(function): function}
    while roots:
        reached, roots = list(reached_objects(*roots)), []
        for value, is_own in reached:
            if _is_clock(value) if not is_own else isinstance(value, FunctionType) and _calls_clock(value):
                return True
            roots += [each for each in _hidden_in(value, is_own=is_own) if id(each) not in known]
            known |= {id(each): each for each in roots}
    return False


def _hidden_in(value: Any, *, is_own: bool) -> Iterator[object]:
    """Yield the code behind a table or a class that a fingerprint leaves out."""
    if issubclass(type(value), Table):
        yield from (each.cls for each in value.definition.codec.forms)
    elif issubclass(type(value), type):
        yield from (each.default_factory for each in getattr(value, "__pydantic_fields__", {}).values())
        yield from (getattr(each, "factory", None) for each in getattr(value, "__struct_defaults__", ()))
        if is_own:
            yield from (each for each in vars(value).values() if type(each) in (property, cached_property))


def _is_clock(value: Any) -> bool:
    if not inspect.isroutine(value) or (module := getattr(value, "__module__", None) or "").startswith("ropewalk."):
        return False
    name = getattr(value, "__name__", "")
    return name in _CALENDARS or (module == "time" and name in _TIME_FUNCTIONS)


def _calls_clock(function: FunctionType) -> bool:
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):
            variables[name] = cell.cell_contents
    for owner, name in _attributes_in(function.__code__):
        value = variables[owner] if owner in variables else variable_of(function.__globals__, owner)
        is_app = owner in ("app", ".app") or type(value).__module__.startswith("ropewalk.")
        is_time = owner == "time" or (inspect.ismodule(value) and value.__name__ == "time")
        if (name in _CALENDARS and not is_app) or (name in _TIME_FUNCTIONS and is_time):
            return True
    return False


def _attributes_in(code: CodeType) -> Iterator[tuple[str, str]]:
    """Yield each attribute that code loads, after its owner's name, which begins with a dot for an attribute."""
    for before, instruction in pairwise(each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"):
        if instruction.opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR"):
            # One instruction may have two variables.
            owner = (
                before.argval[-1] if before.opcode in dis.haslocal and type(before.argval) is tuple else before.argval
            )
            yield "." * (before.opname == "LOAD_ATTR") + str(owner), instruction.argval
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _attributes_in(each)
