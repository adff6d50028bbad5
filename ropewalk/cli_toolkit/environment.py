"""The environment of commands that start services of their own.

Checked by: tests/cli/test_processes.py
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_ACCESS_VARIABLES: Final = ("ROPEWALK_ACCESS", "ROPEWALK_API_KEY", "ROPEWALK_CA", "ROPEWALK_CLIENT_CERT")

_DATABASE_VARIABLES: Final = ("ROPEWALK_LINK", "ROPEWALK_MIRROR")
"""These are left blank, so that an app's module doesn't load them from its .env file."""


@contextmanager
def without_access(*, opens_consoles: bool = False) -> Iterator[None]:
    """Hide the access folder, credentials and databases in the environment from this process and its children.

    They belong to the user's own service, and not to those that a demonstration or a test starts. With
    `opens_consoles`, the consoles of those can be viewed without a key.
    """
    own = dict.fromkeys(_DATABASE_VARIABLES, "") | ({"ROPEWALK_CONSOLE": "open"} if opens_consoles else {})
    before = {name: os.environ.pop(name) for name in (*_ACCESS_VARIABLES, *own) if name in os.environ}
    os.environ.update(own)
    try:
        yield
    finally:
        for name in own:
            os.environ.pop(name, None)
        os.environ.update(before)
