"""Steps that a test has replaced with `unittest.mock`.

A mock has no return annotation by which its result could be read back. So the result stays in this process's memory,
and the journal has a reference to it.

Checked by: tests/app/callables/workflows/test_mocked_steps.py
"""

import os
import sys
from typing import Any, Final

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.database.rows.models.origins import copy_of
from ropewalk.coordination.workflows.limits import STEPS_MAX

MOCK_RESULTS: Final[dict[bytes, object]] = {}
"""The newest results of mocks, by their references."""


def mock_in(function: object) -> Any:
    """Return the mock that an object is, or that `autospec` has wrapped in a function, or else None."""
    if (module := sys.modules.get("unittest.mock")) is not None:
        for each in function, getattr(function, "mock", None):
            if isinstance(each, module.NonCallableMock):
                return each
    return None


def mocked_name(function: object, code: Registry) -> str:
    """Return the name of the function that a mock replaces, so that its steps keep their names and keys."""
    if name := mock_in(function)._mock_name:
        return str(name)
    modules = [getattr(each.function, "__globals__", {}) for each in code.workflows.values()]
    return next((name for names in modules for name, value in names.items() if value is function), "mock")


def recorded(result: object) -> bytes:
    """Return the JSON that the journal stores for a mock's result."""
    if len(MOCK_RESULTS) >= STEPS_MAX:
        del MOCK_RESULTS[next(iter(MOCK_RESULTS))]
    reference = to_json({"$mock": os.urandom(8).hex()})
    MOCK_RESULTS[reference] = copy_of(result)
    return reference
