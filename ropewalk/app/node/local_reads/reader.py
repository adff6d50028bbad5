"""The local reads of one backend. A copy costs memory and applies all writes, so only a busy caller has one.

    the node answers ──many blocking reads──► a thread opens a session, and renews it ──► threads read the copy
            ▲                                                    │ the session ends, or is hardly used
            └────────────────────────────────────────────────────┘

Promise:    no caller waits for a session. A forked process has none of its parent's, and opens its own.
Checked by: tests/app/node/local_reads
"""

import logging
import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from ipaddress import ip_address
from math import inf
from time import monotonic
from typing import Final
from weakref import WeakSet

import httpx
import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.local_reads.portable_queries import PortableQueries
from ropewalk.app.node.local_reads.protocol import SILENCE_S, Headers, Hello, address_of
from ropewalk.app.node.local_reads.session import Declined, Session
from ropewalk.app.node.optimistic.shared_memory import ChangesLost
from ropewalk.app.state_machine.deploys.release_name import installed_packages

LOG = logging.getLogger("ropewalk")

_CLOSE_S: Final = 1.0
"""How long `close` waits for the last counts to reach the node."""


class Pace(msgspec.Struct, frozen=True):
    """A session begins after so many `reads` within `busy_s`, and ends after fewer within `idle_s`."""

    reads: int = 200
    busy_s: float = 10.0
    idle_s: float = 60.0
    renew_s: float = 0.5
    permit_s: float = 2.0
    """If the leader is silent for so long, calls go to it again, and get its deadlines and errors."""
    again_s: float = 1.0
    """The pause after a leader has ended a session."""
    declined_s: float = 10.0
    """The pause after any other failure."""


class LocalReader:
    """A process's `session` with the leader at an `address`. `introduce` returns the rest of its `Hello`."""

    def __init__(self, address: str, introduce: Callable[[], tuple[str, Headers]] = lambda: ("", [])) -> None:
        self._address, self._introduce = address, introduce
        self._packages = installed_packages()
        self._portable: PortableQueries | None = None
        self.pace = Pace()
        self._reset()
        _READERS.add(self)

    def _reset(self) -> None:
        self.session: Session | None = None
        self._reads, self._counted_since_s, self._paused_until_s = 0, monotonic(), -inf
        self._starting = threading.Lock()
        self._thread: threading.Thread | None = None
        self._connection: socket.socket | None = None
        self._stopping: threading.Event | None = None

    def note_read(self, code: Registry) -> None:
        """Count a read that the node has answered. Threads share the count without a lock."""
        self._reads += 1
        if self._reads < self.pace.reads:
            return
        now_s = monotonic()
        is_due = self._paused_until_s <= now_s <= self._counted_since_s + self.pace.busy_s
        self._reads, self._counted_since_s = 0, now_s
        if is_due and self._starting.acquire(False):
            # Only now, since gunicorn applies gevent's patches after the fork.
            self._stopping = stopping = threading.Event()
            arguments = self._follow, code, stopping
            self._thread = threading.Thread(target=Context().run, args=arguments, name="ropewalk reader", daemon=True)
            # The process may have no room for a thread, or be exiting.
            with suppress(RuntimeError):
                self._thread.start()

    def close(self) -> None:
        """End the session. The next one needs as many reads as the first."""
        self._reads = 0
        if self._stopping is not None and self._thread is not None:
            self._stopping.set()
            if self._thread.is_alive():
                self._thread.join(_CLOSE_S)

    def _follow(self, code: Registry, stopping: threading.Event) -> None:
        pause_s = self.pace.declined_s
        try:
            with socket.socket(socket.AF_UNIX) as self._connection:
                self._connection.settimeout(SILENCE_S)
                self._connection.connect(self._address)
                if (portable := self._portable) is None or not portable.is_current:
                    portable = self._portable = PortableQueries(code, self._packages)
                if not portable.names:
                    raise Declined("Its queries name settings, or other objects that may differ from the node's.")
                hello = Hello(portable.fingerprint, self.pace.permit_s, *self._introduce())
                session = Session(code, self._connection, hello, portable)
                try:
                    self._renew_while_used(session, stopping)
                except ConnectionError:
                    pause_s = self.pace.again_s
                finally:
                    self.session = None
                    session.close()
        except (Declined, ChangesLost, OSError) as error:
            LOG.debug("The node answers this process's reads of %s: %r", code.name, error)
        except Exception:
            # The supervisor: the node still answers.
            LOG.exception("This process can't read a local copy of %s.", code.name)
        finally:
            self._paused_until_s = monotonic() + pause_s
            self._starting.release()

    def _renew_while_used(self, session: Session, stopping: threading.Event) -> None:
        reads, judged_s = session.renew(), monotonic()
        self.session = session
        while not stopping.wait(self.pace.renew_s):
            reads += session.renew()
            if monotonic() >= judged_s + self.pace.idle_s:
                if reads < self.pace.reads:
                    break
                reads, judged_s = 0, monotonic()
        self.session = None
        session.renew()

    def _forget_parents(self) -> None:
        if self._connection is not None:
            self._connection.close()
        if self.session is not None:
            self.session.close(is_forked=True)
        self._reset()


def reader_of_url(app_name: str, url: str, headers: Callable[[], Headers]) -> LocalReader:
    """Return the reader for requests that go straight to a URL, with these headers."""
    parsed = httpx.URL(url)
    port = parsed.port or (443 if parsed.scheme == "https" else 80)

    def introduce() -> tuple[str, Headers]:
        # A name may have several addresses, and only a connection shows which of them requests reach.
        with socket.create_connection((parsed.host, port), SILENCE_S) as probe:
            own, peer = probe.getsockname()[0], probe.getpeername()[0]
        if own != peer and not ip_address(peer).is_loopback:
            raise Declined("The URL is another machine's.")
        given = headers()
        return peer, given if any(name == b"host" for name, _ in given) else [(b"host", parsed.netloc), *given]

    return LocalReader(address_of(app_name, port, parsed.path.rstrip("/")), introduce)


_READERS: Final[WeakSet[LocalReader]] = WeakSet()


def _after_fork() -> None:
    for each in _READERS:
        each._forget_parents()


os.register_at_fork(after_in_child=_after_fork)
