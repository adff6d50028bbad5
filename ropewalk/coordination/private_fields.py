"""The masking of a service's `private` fields in the operators' routes for jobs and workflows.

Checked by: tests/console/test_runs.py, tests/coordination/jobs/test_operating.py
"""

from collections.abc import Collection
from typing import Final

from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service

HIDDEN: Final = "••••"

PRIVATE_MEANING: Final = "Show the values of private fields, which are masked otherwise."

_LEVELS_MAX: Final = 100


def private_names(node: ServiceHandle) -> Collection[str]:
    """Return the names of the fields to mask."""
    service = getattr(node, "service", None)
    return service.private if isinstance(service, Service) else ()


def without_private(value: object, private: Collection[str], levels: int = _LEVELS_MAX) -> object:
    """Mask the named fields anywhere in a JSON value."""
    if not private or not isinstance(value, dict | list | tuple):
        return value
    if not levels:
        return HIDDEN
    if not isinstance(value, dict):
        return [without_private(each, private, levels - 1) for each in value]
    return {
        name: HIDDEN if name in private and each not in (None, "") else without_private(each, private, levels - 1)
        for name, each in value.items()
    }
