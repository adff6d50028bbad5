"""The settings that an index's functions read: attributes of objects, and environment variables.

Checked by: tests/app/database/rows/test_index_settings.py
"""

import dis
import inspect
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from types import CodeType, FunctionType, MappingProxyType, MethodType
from typing import Any, Final

from ropewalk.core.signatures import signature_of

_ENVIRONMENT: Final = frozenset(("environ", "getenv"))


def attributes_loaded(codes: Sequence[CodeType]) -> tuple[str, ...]:
    """Return the names of the attributes that functions load, except those of the first one's row."""
    names = set()
    row = codes[0].co_varnames[0] if codes and codes[0].co_argcount == 1 else ""
    for at, outer in enumerate(codes):
        for code in _with_inner(outer):
            for before, instruction in pairwise(dis.get_instructions(code)):
                # One instruction may have two variables.
                loaded = before.argval[-1:] if type(before.argval) is tuple else (before.argval,)
                is_of_row = at == 0 and row != "self" and before.opname != "LOAD_ATTR" and loaded == (row,)
                if instruction.opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR") and not is_of_row:
                    names.add(instruction.argval)
    return tuple(sorted(each for each in names if not each.startswith("__")))


def variables_read(codes: Sequence[CodeType]) -> Iterator[str]:
    """Yield each environment variable that the functions name, with its value."""
    for code in (inner for each in codes for inner in _with_inner(each)):
        if not _ENVIRONMENT.isdisjoint(code.co_names):
            names = [each.argval for each in dis.get_instructions(code) if each.opname == "LOAD_CONST"]
            yield from (ascii((name, value)) for name, value in os.environ.items() if name in names)


def values_behind(holder: Any, name: str) -> list[object]:
    """Return an object's attribute if it has it, or for an empty name what a call or a lookup would use."""
    if holder is os.environ:
        return []
    # A property or a factory may raise anything. The index's function then fails too, and its rows are named.
    with suppress(Exception):
        if name:
            return [] if inspect.isroutine(holder) else [getattr(holder, name)]
        if type(holder) is MappingProxyType:
            return [dict(holder)]
        if type(holder) is MethodType:
            return [holder.__func__, holder.__self__]
        if hasattr(type(holder), "cache_info") and not signature_of(holder).parameters:
            # Such as the cached `get_settings()` of FastAPI's manual.
            return [holder()]
        if callable(holder) and type(call := type(holder).__call__) is FunctionType:
            return [call]
    return []


def _with_inner(code: CodeType) -> Iterator[CodeType]:
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _with_inner(each)
