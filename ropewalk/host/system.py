"""The system's clock and randomness, to inject into code that takes them as arguments."""

import ctypes
import hashlib
import itertools
import os
import random
import signal
import sys
import sysconfig
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from ropewalk.host.ports import claim_ports

_PR_SET_PDEATHSIG: Final = 1

_UPTIME: Final[int | None] = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""The clock that includes suspend. `time.monotonic` leaves that out on Linux and macOS."""


def now_ns() -> int:
    """Return the time in nanoseconds since 1970, UTC."""
    return time.time_ns()


def uptime_ns() -> int:
    """Return the nanoseconds since boot, including suspend. Setting the system clock doesn't affect it."""
    return time.monotonic_ns() if _UPTIME is None else time.clock_gettime_ns(_UPTIME)


def new_writer() -> bytes:
    """Return 16 random bytes that identify this process as a log writer."""
    return os.urandom(16)


def new_request_ids() -> Callable[[], bytes]:
    """Return a function that generates 16-byte request ids: a random 8-byte prefix and a counter."""
    prefix = os.urandom(8)
    counter = itertools.count(1)
    return lambda: prefix + next(counter).to_bytes(8, "big")


def random_bytes(count: int) -> bytes:
    """Return `count` cryptographically secure random bytes."""
    return os.urandom(count)


def random_below(bound: int) -> int:
    """Return a random integer from 0 to `bound` - 1. For jitter, not for secrets."""
    return int(random.random() * bound)


def free_ports(count: int) -> list[int]:
    """Return `count` unused local ports. Another process may take them: `claim_ports` prevents that."""
    return claim_ports(count, holds=False)


@cache
def release_digest() -> bytes:
    """Return an 8-byte digest of Ropewalk's source files, which differs between releases and checkouts."""
    state = hashlib.sha256()
    folder = Path(__file__).parents[1]
    for path in sorted(each for each in folder.rglob("*.p*") if each.suffix in (".py", ".pxd", ".pyx")):
        state.update(path.relative_to(folder).as_posix().encode() + b"\0" + path.read_bytes())
    return state.digest()[:8]


@cache
def program_digest(module: str) -> bytes:
    """Return an 8-byte digest of the user's loaded code: `module`'s package, and all uninstalled modules."""
    package, ropewalk = module.partition(".")[0], str(Path(__file__).parents[1])
    installed = (ropewalk, sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"), sysconfig.get_path("platlib"))
    files = {
        file
        for name, loaded in list(sys.modules.items())
        if (file := getattr(loaded, "__file__", None)) and file.endswith(".py")
        if name.partition(".")[0] == package or not file.startswith(installed)
    }
    contents = []
    for file in files:
        with suppress(OSError):
            contents.append(_digest_of(file, os.stat(file).st_mtime_ns))
    return hashlib.sha256(b"".join(sorted(contents))).digest()[:8]


@cache
def _digest_of(file: str, _changed_ns: int) -> bytes:
    """Return a file's digest. Cached, because every service of a program needs it."""
    return hashlib.sha256(Path(file).read_bytes()).digest()


def end_with_parent(parent: int | None = None) -> Callable[[], None] | None:
    """Return a pre-exec function that makes a child process end when its parent is killed.

    Returns None if the system does not support that. `parent` is the parent's process id, by default this process's.
    """
    started_by = parent or os.getpid()
    if not sys.platform.startswith("linux"):
        return None
    # Loaded here: between fork and exec nothing may take a lock.
    prctl = ctypes.CDLL(None).prctl

    def ask() -> None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)
        # It may have been killed before this was asked.
        if os.getppid() != started_by:
            os._exit(1)

    return ask
