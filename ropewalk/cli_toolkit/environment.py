"""The environment of commands that start services of their own.

Checked by: tests/cli/test_processes.py
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_ACCESS_VARIABLES: Final = ("ROPEWALK_ACCESS", "ROPEWALK_API_KEY", "ROPEWALK_CA", "ROPEWALK_CLIENT_CERT")


@contextmanager
def without_access() -> Iterator[None]:
    """Hide the access folder and the credentials in the environment from this process and its children.

    They belong to the user's own service, and not to those that a demonstration or a test starts.
    """
    before = {name: os.environ.pop(name) for name in _ACCESS_VARIABLES if name in os.environ}
    try:
        yield
    finally:
        os.environ.update(before)
