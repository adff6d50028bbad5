"""The protocol of a link: one connection that carries all requests from a router to a process of a node.

    router                                           node
    PREFACE and a credential                  ──►                     only on TCP, where it uses the HTTP port
    ToNode: parsed requests, and signals      ──►
                                              ◄──    ToRouter: pieces of HTTP responses, and the status if it is new

A frame is a length and a MessagePack array. Later releases may append fields, and add kinds of signals. An empty
`ToRouter` is a heartbeat. Each request has its own flow control, so a slow client delays no other.

The preface is not HTTP, on purpose. A proxy would pass an `Upgrade` on, and the link would then bypass its rules.

Checked by: tests/app/node/router/test_answers.py, tests/app/node/router/test_trust.py
"""

import hmac
from typing import Any, Final

import msgspec

from ropewalk.app.database.key_placement.routing import RoutingRule
from ropewalk.core.partitioning import Partitioning
from ropewalk.core.release_skew import RELEASE, UNREPORTED_RELEASE
from ropewalk.errors import RopewalkError
from ropewalk.http.problems import problem_response
from ropewalk.http.protocol.request_cycle import STATUS_LINES
from ropewalk.http.public_urls import PublicUrl
from ropewalk.net.security.access_folder import AccessFolder

PREFACE: Final = b"\0ropewalk-link/1 "

TICK_S: Final = 0.1
"""How often both ends check a link. They count ticks, so a pause of their own is not blamed on the peer."""

WINDOW_BYTES: Final = 262_144
"""A response pauses when so much of it is unacknowledged. The router acknowledges at half of this."""

_LENGTH_BYTES: Final = 4
_ARRAY_16: Final = b"\xdc"
"""MessagePack's tag of an array whose length has 16 bits."""

# The kinds of `Signal`.
BODY: Final = 0
BODY_END: Final = 1
ACKNOWLEDGE: Final = 2
CLIENT_EOF: Final = 3
CLIENT_LOST: Final = 4

# The kinds of `Output`. The first three end a response, and say what becomes of the client's connection.
KEEP_ALIVE: Final = 0
CLOSE: Final = 1
ABORT: Final = 2
MORE: Final = 3
NEXT_BODY: Final = 4


class Peer(msgspec.Struct, frozen=True, array_like=True):
    """A client's connection, as the router sees it. `common_name` is that of a verified certificate."""

    client: tuple[str, int] | None
    server: tuple[str, int] | None
    scheme: str
    common_name: str
    public_url: PublicUrl | None


class RoutedRequest(msgspec.Struct, array_like=True, gc=False):
    """A request. `peer` is an encoded `Peer`. If `body` is None, it follows in signals, one for each `NEXT_BODY`."""

    number: int
    peer: bytes
    has_certificate: bool
    method: bytes
    path: bytes
    query_string: bytes
    version: str
    headers: list[tuple[bytes, bytes]]
    body: bytes | None


class Signal(msgspec.Struct, array_like=True, gc=False):
    """A later event of a request, with a piece of its body or the size to acknowledge."""

    number: int
    kind: int
    data: bytes = b""
    size: int = 0


class ToNode(msgspec.Struct, array_like=True):
    """A router's frame. If the router `is_closing`, the node ends its long polls and streams."""

    requests: list[RoutedRequest]
    signals: list[Signal]
    is_closing: bool
    release: str = UNREPORTED_RELEASE


class Output(msgspec.Struct, array_like=True, gc=False):
    """Bytes for the client of a request."""

    number: int
    kind: int
    data: bytes


class AppRoutes(msgspec.Struct, frozen=True, array_like=True):
    """An app's rules by path, its newest map, and the partitions that the sender leads.

    A leader that `is_crowded` wants its calls spread over the nodes: see `runtime.partition.relief`.
    """

    commands: dict[bytes, RoutingRule]
    queries: dict[bytes, RoutingRule]
    partitioning: Partitioning
    leads: list[int]
    is_crowded: bool = False


class ProcessStatus(msgspec.Struct, frozen=True, array_like=True):
    """The state of worker number `worker` of a node's `workers`. With a `refusal`, it closes the link."""

    apps: dict[str, AppRoutes] = {}
    worker: int = 0
    workers: int = 1
    is_closing: bool = False
    refusal: str = ""
    release: str = UNREPORTED_RELEASE


class ToRouter(msgspec.Struct, array_like=True):
    """A node's frame."""

    outputs: list[Output]
    status: ProcessStatus | None = None


def encode_frame(message: ToNode | ToRouter) -> bytes:
    """Return a message with its length."""
    encoded = msgspec.msgpack.encode(message)
    return len(encoded).to_bytes(_LENGTH_BYTES) + encoded


def encode_batch(count: int, requests: bytearray, signals: list[Signal], *, is_closing: bool) -> bytes:
    """Return the frame of a `ToNode` whose requests are already encoded."""
    listed: Any = msgspec.Raw(_ARRAY_16 + count.to_bytes(2) + requests)
    return encode_frame(ToNode(listed, signals, is_closing, RELEASE))


def take_frame(buffer: bytearray) -> bytearray | None:
    """Remove the first frame from a buffer and return its message, or return None if it is incomplete."""
    end = _LENGTH_BYTES + int.from_bytes(buffer[:_LENGTH_BYTES])
    if len(buffer) < end:
        return None
    message = buffer[_LENGTH_BYTES:end]
    del buffer[:end]
    return message


def link_credentials(access: AccessFolder | None) -> list[bytes]:
    """Return the credentials of routers. Send the first, and accept all.

    A router vouches for client certificates, which edge nodes may not. So these also depend on the data key.
    """
    if access is None:
        return [b""]
    keys = access.derived_keys("router link")
    return [hmac.digest(key, access.data_key or b"", "sha256").hex().encode() for key in keys]


def encode_error(error: RopewalkError, request: RoutedRequest, date_line: bytes) -> bytes:
    """Return the whole HTTP response that fails a request."""
    response = problem_response(error)
    lines = [*map(b": ".join, response.raw_headers), b"", b"" if request.method == b"HEAD" else response.body]
    return STATUS_LINES[response.status_code] + date_line + b"\r\n".join(lines)
