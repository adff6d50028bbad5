"""The address of a leader's local reads, and the messages of a session.

    leader ──► the folder of its files             on an abstract Unix socket, between processes of one user
    reader ──► a descriptor of that folder         which proves that it can read the data anyway
    leader ──► descriptors of the ring and a pipe
    reader ──► Hello                               from here on in the frames of `net.unix_sockets`
    leader ──► an objection, or "" and the slices of its store
    reader ──► the counts of its reads             twice a second
    leader ──► Permit

Only processes with the same release of Ropewalk get past the hello.
"""

import os
import socket
import sys
from struct import Struct
from typing import Final

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.codec import checksum

IS_SUPPORTED: Final = sys.platform == "linux"

SILENCE_S: Final = 10.0
"""Each side ends a session whose other side has been silent for so long."""

_CREDENTIALS: Final = Struct("iII")
"""The `struct ucred` of <sys/socket.h>: a process, its user and its group."""

Headers = list[tuple[bytes, bytes]]


class Hello(msgspec.Struct, frozen=True):
    """A reader's `PortableQueries.fingerprint`. Its requests reach the address `host`, with these `headers`."""

    fingerprint: str
    permit_s: float
    """The longest time for which it wants each permit."""
    host: str = ""
    headers: Headers = []


class Permit(msgspec.Struct, frozen=True):
    """The `queries` that a reader may run as `caller`, for some time, and while the ring has these `revocations`."""

    queries: set[str] = set()
    caller: Caller | None = None
    for_s: float = 0.0
    revocations: int = 0


def address_of(app_name: str, *place: object) -> str:
    """Return the socket of an app at a port and path, or in a folder. Like a port, it is of one network namespace."""
    return f"\0ropewalk-{checksum(ascii((os.geteuid(), app_name, place)).encode()).hex()}"


def is_own_users(connection: socket.socket) -> bool:
    """Return True if a connection's peer is another process of this user."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    process, user, _ = _CREDENTIALS.unpack(credentials)
    return bool(user == os.geteuid() and process != os.getpid())
