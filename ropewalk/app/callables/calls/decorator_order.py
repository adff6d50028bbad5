"""The check that no decorator wraps a function from above its `@app.command`, where routes and timers skip it.

Checked by: tests/app/callables/test_ordinary_definitions.py
"""

import inspect
import sys
from typing import Any

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.errors import AppUsageError


def check_decorator_order(function: Function[Any, Any]) -> None:
    """Raise AppUsageError if the function's name in its module holds a wrapper around it."""
    module = sys.modules.get(getattr(function.function, "__module__", ""))
    outer = vars(module).get(getattr(function.function, "__qualname__", "")) if module else None
    # A proxy passes for an instance of the class that it wraps. A mock has no `__wrapped__`.
    if not callable(outer) or issubclass(type(outer), Function):
        return
    if inspect.unwrap(outer, stop=lambda each: each is function) is function:
        raise AppUsageError(
            f"{function.name} has a decorator above the app's, which routes and enqueued calls would skip. Move it "
            "below the app's decorator.",
            where=function.line,
        )
