"""The check in tests that a command or query does no I/O: no network, writes to files, processes or sleep.

A profile function sees each call of a built-in before it happens, however the name was imported, and also on a
socket that was opened earlier. Imports, logging and debuggers may do what they need. A regular file may be read, as
libraries do to fill their caches. Only an audit hook sees how a file is opened.

Not given:  I/O that a C extension does by itself, writes to a file that is already open, and any check while a
            profiler runs.
Checked by: tests/app/callables/test_mistakes.py
"""

import os
import socket
import stat
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from types import FrameType
from typing import Any, Final

from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError, line_of_frames

_NETWORK: Final = "use the network"
_FILES: Final = "use files, except to read a regular one"
_PROCESSES: Final = "start a process"
_BY_MODULE: Final = {
    (time.sleep.__module__, "sleep"): "sleep",
    (open.__module__, "open"): _FILES,
    ("_sqlite3", "connect"): _FILES,
    ("_posixsubprocess", "fork_exec"): _PROCESSES,
    **{(os.name, name): _PROCESSES for name in ("system", "fork", "posix_spawn")},
    **{(os.name, name): _FILES for name in ("open", "remove", "unlink", "rename", "replace", "mkdir", "rmdir")},
    **{("_socket", name): _NETWORK for name in ("getaddrinfo", "gethostbyname")},
}
_SOCKET_METHODS: Final = frozenset(
    ("connect", "connect_ex", "bind", "_accept", "send", "sendall", "sendto", "sendmsg", "recv", "recv_into")
)
_NAMES: Final = _SOCKET_METHODS | {name for _, name in _BY_MODULE}
_ALLOWED: Final = (
    *("importlib", "_frozen_importlib", "zipimport", "logging", "warnings", "linecache", "weakref"),
    *("bdb", "pdb", "pydevd", "_pydev", "debugpy", "coverage"),
    "ropewalk.app.database.reports.client",
)
"""The beginnings of the names of modules whose I/O is not the app's."""

_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


class _Opening(threading.local):
    """The error for the `open` that this thread is about to call, and the list of its block's errors."""

    pending: tuple[AppUsageError, list[AppUsageError]] | None = None


_OPENING: Final = _Opening()


@contextmanager
def forbidding_io() -> Iterator[None]:
    """Raise AppUsageError in, and again after, a command or query that does I/O in this block and thread."""
    found: list[AppUsageError] = []

    def watch(frame: FrameType, event: str, called: Any) -> None:
        if event == "c_call" and called.__name__ in _NAMES and (error := _error_for(called, frame)):
            if called.__name__ == "open":
                _add_audit_hook()
                _OPENING.pending = error, found
            else:
                found.append(error)
                raise error
        elif event == "c_exception" and called.__name__ == "open":
            _OPENING.pending = None

    if sys.getprofile() is not None:
        yield
        return
    sys.setprofile(watch)
    try:
        yield
    finally:
        sys.setprofile(None)
        _OPENING.pending = None
        if found:
            # The app's code may have caught it.
            raise found[0] from None


@cache
def _add_audit_hook() -> None:
    # It can't be removed, so only a process in which a command opens a file pays for it.
    sys.addaudithook(_check_opening)


def _check_opening(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "open" and (pending := _OPENING.pending) is not None:
        _OPENING.pending = None
        (error, found), (path, _, flags) = pending, arguments
        if flags & _WRITING or _is_special(path):
            found.append(error)
            raise error


def _is_special(path: Any) -> bool:
    """Return True for a file whose reads may block."""
    with suppress(OSError):
        mode = os.stat(path).st_mode
        return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))
    return False


def _error_for(called: Any, frame: FrameType | None) -> AppUsageError | None:
    if isinstance(called.__self__, socket.SocketType):
        action = _NETWORK if called.__name__ in _SOCKET_METHODS else None
    else:
        action = _BY_MODULE.get((called.__module__, called.__name__))
    if action is None or CURRENT.get() is None:
        return None
    frames = []
    while (
        frame is not None
        and (module := frame.f_globals.get("__name__", "")) != "ropewalk.app.state_machine.execution.evaluation"
    ):
        if module.startswith(_ALLOWED) or frame.f_code.co_name == "__del__":
            return None
        frames.append((frame.f_code, frame.f_lineno))
        frame = frame.f_back
    later = " To wait, use `other.using(after=…).enqueue(…)`." if action == "sleep" else ""
    return AppUsageError(
        f"A command or query must not {action}: all other calls would wait, and a command may run again after a "
        f"failover. Do that before or after the call.{later}",
        where=line_of_frames(frames[::-1]),
    )
