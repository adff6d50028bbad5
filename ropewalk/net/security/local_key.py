"""The local key, which makes its holder an operator of a node without access control.

    ropewalk-1000/8080.key        the key of the node on port 8080, in the temporary folder while the node runs

Only the node's user can read that file. As in tmux, the folder must belong to this user and be closed to everyone
else. ROPEWALK_LOCAL_KEY replaces the random key, for callers that can't read the file.

Promise:    a key from a file is sent only to the address on which its node listens.
Checked by: tests/console/test_local_key.py, tests/http/test_operators.py
"""

import asyncio
import fcntl
import logging
import os
import secrets
import socket
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from ropewalk.errors import Rejected

LOG = logging.getLogger("ropewalk")

LOCAL_KEY_VARIABLE: Final = "ROPEWALK_LOCAL_KEY"
LOCAL_KEY_HEADER: Final = "Ropewalk-Local-Key"
"""The request header with the key. A refusal for want of the key has the same word as its `WWW-Authenticate`."""

_RANDOM_KEY: Final = secrets.token_urlsafe(32)
"""Made at import, so that forked workers share it."""

_KEY_CHARS_MIN: Final = 16
_WATCH_S: Final = 5.0
_PORTS: Final = {"http": 80, "https": 443}
_HERE: Final = ("127.0.0.1", "localhost", "::1")
_EVERYWHERE: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""Maps each wildcard listening address to its loopback address."""


class NodeKey(NamedTuple):
    """A node's local key, and a URL that is known to reach that node and no other program."""

    url: str
    key: str


def configured_key() -> str | None:
    """Return the key in ROPEWALK_LOCAL_KEY, or None if that is unset. Raises Rejected for an empty or weak one."""
    key = os.environ.get(LOCAL_KEY_VARIABLE)
    if key is None:
        return None
    key = key.strip()
    if len(key) < _KEY_CHARS_MIN or not (key.isascii() and key.isprintable()):
        raise Rejected(
            f"Invalid {LOCAL_KEY_VARIABLE}. Use at least {_KEY_CHARS_MIN} random ASCII characters, as `openssl rand "
            "-hex 32` prints, or unset the variable."
        )
    return key


def own_key() -> str:
    """Return the local key of this process's nodes."""
    return configured_key() or _RANDOM_KEY


def share_key() -> None:
    """Give this process's key to its children, so that a link to their console outlives their restarts."""
    os.environ[LOCAL_KEY_VARIABLE] = own_key()


@contextmanager
def announced_key(url: str, *, is_guarded: bool) -> Iterator[None]:
    """Let this user's commands find the key of the node at `url` during the block. A guarded node has none."""
    with ExitStack() as stack:
        if is_guarded:
            forget_key(url)
        else:
            key = own_key()
            try:
                stack.enter_context(kept_key(url, key))
            except (OSError, Rejected) as error:
                LOG.warning("Commands such as `ropewalk backup` need %s for this node: %s", LOCAL_KEY_VARIABLE, error)
        yield


def folder() -> Path:
    """Return the folder of this user's keys, which may not exist yet."""
    return Path(tempfile.gettempdir()) / f"ropewalk-{os.getuid()}"


@contextmanager
def kept_key(url: str, key: str) -> Iterator[None]:
    """Store the key of the node at `url` during the block. Raises Rejected or OSError if that is unsafe."""
    parts = urlsplit(url)
    key_file = _KeyFile(folder() / f"{parts.port or 0}.key", f"{parts.hostname} {key}")
    try:
        key_file.write()
        key_file.watch()
        yield
    finally:
        key_file.close()


class _KeyFile:
    """A key's file, which outlasts the cleaners of the temporary folder."""

    def __init__(self, path: Path, content: str) -> None:
        self._path, self._content = path, content
        self._folder_lock = ExitStack()
        self._timer: asyncio.TimerHandle | None = None

    def write(self) -> None:
        """Write the file, and lock its folder, which systemd-tmpfiles then skips. Raises Rejected or OSError."""
        place = self._path.parent
        place.mkdir(mode=0o700, exist_ok=True)
        _check(place)
        self._folder_lock.close()
        self._folder_lock.callback(os.close, descriptor := os.open(place, os.O_RDONLY))
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        # Under another name first: who reads it finds a whole key.
        fresh = self._path.with_suffix(f".{secrets.token_hex(8)}")
        with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as opened:
            opened.write(self._content)
        fresh.replace(self._path)

    def watch(self) -> None:
        """Write the file again whenever it is missing, for as long as the running event loop lasts."""
        with suppress(OSError, Rejected):
            if not self._path.exists():
                self.write()
        with suppress(RuntimeError):
            self._timer = asyncio.get_running_loop().call_later(_WATCH_S, self.watch)

    def close(self) -> None:
        """Delete the file, unless another node has this port by now."""
        if self._timer is not None:
            self._timer.cancel()
        self._folder_lock.close()
        with suppress(OSError):
            if self._path.read_text() == self._content:
                self._path.unlink()


def forget_key(url: str) -> None:
    """Delete the key that an earlier node at `url` left behind, if any."""
    parts = urlsplit(url)
    with suppress(OSError):
        file = folder() / f"{parts.port or 0}.key"
        if file.read_text().startswith(f"{parts.hostname} "):
            file.unlink()


def key_at(url: str) -> NodeKey:
    """Return the key of the node at `url`.

    Raises Rejected if this user has no key for it, or if the URL might reach another program.
    """
    parts = urlsplit(url)
    port = parts.port or _PORTS.get(parts.scheme, 0)
    try:
        file = folder() / f"{port}.key"
        _check(file.parent)
        host, _, key = file.read_text().partition(" ")
    except OSError as error:
        where = "Run this on the node's own machine, as the user that runs it."
        where += f" Or give the node and this command the same {LOCAL_KEY_VARIABLE}."
        raise Rejected(f"There is no key for a node at port {port}. {where}") from error
    given, own = parts.hostname or "", _EVERYWHERE.get(host, host)
    if _is_own(given, host):
        own = given
    elif given != host and not (given in _HERE and own in _HERE):
        told = f"The node at port {port} of this machine listens on {host}, not on {given}."
        raise Rejected(f"{told} Use --url {_url(own, port)}.")
    return NodeKey(_url(own, port), key)


def _url(host: str, port: int) -> str:
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"


def _is_own(given: str, host: str) -> bool:
    """Return True if `host` is a wildcard address and `given` is a local address that it covers."""
    # A node that listens on :: is not reached over IPv4.
    if given in _EVERYWHERE or host not in _EVERYWHERE or (":" in given) != (":" in host):
        return False
    try:
        with socket.socket(socket.AF_INET6 if ":" in given else socket.AF_INET) as tried:
            tried.bind((ip_address(given).compressed, 0))
    except OSError, ValueError:
        return False
    return True


def _check(place: Path) -> None:
    found = place.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise Rejected(f"{place} is not safe: other users can open it. Remove it, and start the node again.")
