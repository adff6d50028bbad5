"""Warnings about the parts of a user's class or value that have no effect. Each is logged once, without values.

Checked by: tests/app/test_ignored.py
"""

import logging
from collections import deque
from contextlib import suppress
from functools import lru_cache
from typing import Any

from ropewalk.app.rows.forms import contents, same
from ropewalk.app.rows.origins import all_rows

LOG = logging.getLogger("ropewalk")


@lru_cache(maxsize=4_096)
def warn_once(message: str) -> None:
    """Log a warning, unless this process has done so."""
    LOG.warning("%s", message)


def warn_of_private_attributes(sent: Any, received: Any, function_name: str) -> None:
    """Warn if a model in an argument arrives with other private attributes than it had."""
    for old, new in zip(all_rows(sent), all_rows(received), strict=False):
        for name, value in (getattr(old, "__pydantic_private__", None) or {}).items():
            # The attribute may be any object, whose comparison may fail.
            with suppress(Exception):
                if same(value, getattr(new, name)):
                    continue
            warn_once(
                f"The private attribute `{name}` of {type(old).__name__} is not sent to {function_name}. "
                "If the function needs its value, make it a field or another argument."
            )


def deque_bounds(value: Any) -> list[int]:
    """Return the `maxlen` of each bounded deque in a value."""
    own = [value.maxlen] if isinstance(value, deque) and value.maxlen is not None else []
    return own + [bound for each in contents(value) or () for bound in deque_bounds(each)]
