"""Local ports for servers that can't bind port 0, because their peers need the number before they start.

A claim is a socket that is bound but doesn't listen. The kernel refuses a second claim, from any thread, process or
user. It lets a server bind and listen with SO_REUSEADDR, as servers do. So a port is safe while its server starts or
restarts. The ports are below the ephemeral range, so no outgoing connection takes those of a stopped cluster.

Not given:  exclusion of other processes on systems that would refuse the server too, such as macOS.
Checked by: tests/host/test_ports.py
"""

import os
import random
import socket
import threading
from itertools import islice
from typing import Final

from ropewalk.errors import NotAccepted

_SERVER_PORTS: Final = range(10_000, 32_768)
"""The ephemeral range starts at 32,768 on Linux, and at 49,152 on other systems."""

CLAIMS_MAX: Final = 256
"""Each claim takes a file descriptor, of which a process commonly has 1,024."""

_claims: Final[dict[int, int | None]] = {}
"""The descriptor for each claimed port, oldest first."""
_lock: Final = threading.Lock()


def claim_ports(count: int, *, holds: bool = True) -> list[int]:
    """Claim `count` unused ports. Raises NotAccepted if there are too few."""
    # Not the common generator: processes that were given the same seed would try the same ports.
    candidates = random.Random().sample(_SERVER_PORTS, len(_SERVER_PORTS))
    ports = list(islice((port for port in candidates if claim_port(port, holds=holds)), count))
    if len(ports) < count:
        raise NotAccepted(f"Only {len(ports)} of {count} local ports could be bound. Stop some servers.")
    return ports


def claim_port(port: int, *, holds: bool = True) -> bool:
    """Claim a port, or return False if it is claimed or in use. Without `holds`, only this process avoids it.

    The claim ends with this process, or when it is the oldest of more than `CLAIMS_MAX`.
    """
    with _lock, socket.socket() as claim, socket.socket() as server:
        if port in _claims or not _binds(claim, port):
            return False
        for each in claim, server:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        _claims[port] = claim.detach() if holds and _binds(server, port) else None
        if len(_claims) > CLAIMS_MAX and (oldest := _claims.pop(next(iter(_claims)))) is not None:
            os.close(oldest)
        return True


def _binds(unbound: socket.socket, port: int) -> bool:
    try:
        unbound.bind(("127.0.0.1", port))
    except OSError, OverflowError:
        return False
    return True
