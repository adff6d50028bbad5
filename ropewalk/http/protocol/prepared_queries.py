"""The server's side of `ropewalk.http.frames`: the requests that one connection may repeat.

Promise:    a connection's memory for them is bounded; only a request that has succeeded gets a handle.
Checked by: tests/http/test_frames.py
"""

import secrets
from typing import Final

from ropewalk.http.frames import ARGUMENT_BYTES_MAX, EMPTY_LINE, FRAMES, HANDLE_BYTES, QUERY_HEAD
from ropewalk.http.problems import bad_request
from ropewalk.http.protocol.direct_queries import is_plain
from ropewalk.http.protocol.direct_requests import (
    DirectRequest,
    DirectRoute,
    DirectTerms,
    QueryHandler,
    Responder,
    terms_of,
)

_NOT_REPEATED: Final = b"connection", b"content-length"

_ROOM_BYTES: Final = 65_536
_HEADER_BYTES: Final = 128
"""The memory for a connection's requests, and that for a header besides its text. About fifty usual ones fit."""


class PreparedQueries:
    """A connection's plain queries by their handles, without arguments. Once it is full, others get no handle."""

    def __init__(self) -> None:
        self._requests: dict[bytes, tuple[DirectRoute, dict[bytes, bytes], DirectTerms | None]] = {}
        self._room_bytes = _ROOM_BYTES

    def offer(self, request: DirectRequest) -> bytes:
        """Return the header line with a new handle for a request, or nothing if frames can't repeat it."""
        route = request.route
        if route.method != "POST" or not (isinstance(route.handler, QueryHandler) and is_plain(request)):
            return b""
        headers = {name: value for name, value in request.headers.items() if name not in _NOT_REPEATED}
        size = sum(len(name) + len(value) + _HEADER_BYTES for name, value in headers.items())
        if size > self._room_bytes:
            return b""
        self._room_bytes -= size
        handle = secrets.token_hex(HANDLE_BYTES // 2).encode()
        # A credential may end at any time.
        self._requests[handle] = route, headers, terms_of(request) if route.admits is None else None
        return b"%b: %b\r\n" % (FRAMES, handle)

    def request_in(self, frame: bytes, responder: Responder) -> DirectRequest | None:
        """Return the request that a frame stands for, or None if more of it must arrive. Raises Problem."""
        if len(frame) < QUERY_HEAD.size:
            return None
        _, handle, length, end = QUERY_HEAD.unpack_from(frame)
        prepared, arguments = self._requests.get(handle), frame[QUERY_HEAD.size :]
        if prepared is None or end != EMPTY_LINE or not len(arguments) <= length <= ARGUMENT_BYTES_MAX:
            raise bad_request("This is neither an HTTP request, nor one frame with a handle of this connection.")
        if len(arguments) < length:
            return None
        route, headers, terms = prepared
        return DirectRequest(route, responder, headers, arguments, terms=terms)
