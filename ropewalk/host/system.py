"""The system's clock and randomness, to inject into code that takes them as arguments."""

import ctypes
import errno
import fcntl
import hashlib
import itertools
import os
import random
import signal
import socket
import sys
import sysconfig
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

_PR_SET_PDEATHSIG: Final = 1

_SERVER_PORTS: Final = range(10_000, 32_768)
"""Ports below the ephemeral range, which starts at 32,768 on Linux and at 49,152 on other systems."""

_CLAIMED_PORTS: Final = deque[int]()
"""The last ports that this process has claimed. They look free while their servers start or restart."""

_CLAIMED_PORTS_MAX: Final = 2_000
"""A tenth of the server ports, so that a long-lived process leaves enough for the others."""

_PORT_LOCKS: Final = f"/var/tmp/ropewalk-ports-{os.getuid()}.lock"
"""An empty file, in which a lock on byte N claims port N. Not in TMPDIR, which differs between processes."""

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
    """Return `count` free local ports.

    They are below the ephemeral range, so no outgoing connection can take one before a server binds it. Other calls
    return different ports, in this user's other processes too.
    """
    # Not the common generator: processes that were given the same seed would try the same ports.
    candidates = random.SystemRandom().sample(_SERVER_PORTS, len(_SERVER_PORTS))
    return list(itertools.islice(filter(claim_port, candidates), count))


def claim_port(port: int) -> bool:
    """Keep other callers from choosing a local port. Return False if it is claimed or in use.

    Any server can still bind the port. The claim ends with this process, or when it is the oldest of too many.
    """
    # The lock comes first, because the probe would make the bind of another process's server fail.
    if port in _CLAIMED_PORTS or not _lock_port(port, fcntl.LOCK_EX | fcntl.LOCK_NB):
        return False
    try:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        _lock_port(port, fcntl.LOCK_UN)
        return False
    _CLAIMED_PORTS.append(port)
    if len(_CLAIMED_PORTS) > _CLAIMED_PORTS_MAX:
        _lock_port(_CLAIMED_PORTS.popleft(), fcntl.LOCK_UN)
    return True


def _lock_port(port: int, operation: int) -> bool:
    """Lock or unlock a port's byte. Return False only if another process holds it: locks are best-effort."""
    try:
        if (descriptor := _open_port_locks()) is not None:
            fcntl.lockf(descriptor, operation, 1, port)
    except OSError as error:
        return error.errno not in (errno.EACCES, errno.EAGAIN)
    return True


@cache
def _open_port_locks() -> int | None:
    """Open the lock file for the life of the process, since closing it would release every lock."""
    with suppress(OSError):
        return os.open(_PORT_LOCKS, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    return None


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
