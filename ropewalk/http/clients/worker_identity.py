"""The header in which a worker of `serve --workers` names itself to a client that is connected to it directly.

    Connection: ropewalk-worker    ──►
                                   ◄──    Ropewalk-Worker: 5f0c11d2 3/8

A proxy removes the request's `Connection` header (RFC 9110, 7.6.1), so its clients get no name. Address translation
and TCP load balancers keep it, and they also keep a connection with one worker.

Checked by: tests/app/node/client/test_leader_routing.py
"""

import re
import zlib
from functools import lru_cache
from typing import Final, NamedTuple

WORKER: Final = "ropewalk-worker"
"""The name of the response header, and the connection option that asks for it."""

_VALUE: Final = re.compile(r"(\w{1,32}) ([0-9]{1,3})/([1-9][0-9]{0,2})")


class WorkerId(NamedTuple):
    """Worker `number` of a node's `workers`. It is the same after a restart."""

    node: str
    number: int
    workers: int


def worker_header(node_name: str, number: int, workers: int) -> tuple[bytes, bytes]:
    """Return the response header. It has a checksum in place of the node's name, which may be any text."""
    return WORKER.encode(), b"%08x %d/%d" % (zlib.crc32(node_name.encode(errors="replace")), number, workers)


@lru_cache(maxsize=1_024)
def worker_in(value: str) -> WorkerId | None:
    """Parse the header's value, or return None if it is empty or invalid."""
    parts = _VALUE.fullmatch(value)
    return WorkerId(parts[1], int(parts[2]), int(parts[3])) if parts else None
