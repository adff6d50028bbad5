"""Warnings about the parts of a user's class or value that have no effect. Each is logged once, without values.

Checked by: tests/app/database/rows/test_ignored.py
"""

import dis
import inspect
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Any

from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.errors import AppUsageError

LOG = logging.getLogger("ropewalk")


@lru_cache(maxsize=4_096)
def warn_once(message: str) -> None:
    """Log a warning, unless this process has done so."""
    LOG.warning("%s", message)


def check_private_attributes(sent: Any, received: Any, function: Callable[..., Any], function_name: str) -> None:
    """Raise AppUsageError if a model in an argument loses a private attribute that is not a cache."""
    for old, new in zip(all_rows(sent), all_rows(received), strict=False):
        for name, value in (getattr(old, "__pydantic_private__", None) or {}).items():
            # The attribute may be any object, whose comparison may fail.
            with suppress(Exception):
                if same(value, getattr(new, name)):
                    continue
            model: type = type(new)
            if _is_unassigned(new, name) and (
                name not in _attributes_assigned(model) or name in _attributes_only_read(function, model)
            ):
                loss = f"The private attribute `{name}` of {type(old).__name__} is not sent to {function_name}."
                raise AppUsageError(f"{loss} Make it a field or another argument, or reset it before the call.")


@lru_cache(maxsize=1_024)
def _attributes_assigned(cls: type) -> set[str]:
    """Return the attributes that the methods and properties of a class assign."""
    members = [getattr(each, "fget", each) for base in cls.__mro__ for each in vars(base).values()]
    members = [each.func if isinstance(each, cached_property) else each for each in members]
    functions = [each for one in members if inspect.isfunction(one) for each in (one, inspect.unwrap(one))]
    return {each.argval for one in functions for each in dis.get_instructions(one) if each.opname == "STORE_ATTR"}


def _is_unassigned(model: Any, name: str) -> bool:
    """Return True unless a private attribute is derived, made by a factory, or a collection, which may be a cache."""
    declared = getattr(model, "__private_attributes__", {}).get(name)
    return declared is not None and getattr(model, name, declared.default) is declared.default


@lru_cache(maxsize=1_024)
def _attributes_only_read(function: Callable[..., Any], cls: type) -> set[str]:
    """Return the attributes that a function, and the methods of a class that it names, read but never assign."""
    read, assigned = set[str](), set[str]()
    codes = [getattr(inspect.unwrap(function), "__code__", None)]
    for code in filter(None, codes):
        codes += filter(inspect.iscode, code.co_consts)
        for each in dis.get_instructions(code):
            if each.opname == "STORE_ATTR":
                assigned.add(each.argval)
            elif each.opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR") and each.argval not in read:
                read.add(each.argval)
                member = inspect.getattr_static(cls, each.argval, None)
                codes.append(getattr(getattr(member, "fget", member), "__code__", None))
    return read - assigned
