"""One HTTP/1.1 request and its response, as the messages of ASGI (https://asgi.readthedocs.io, HTTP 2.3).

    a response with        is framed by (RFC 9112, 6.3)
    HEAD, 204 or 304       nothing: it has no body
    Content-Length         that length, which is enforced
    neither                chunks; for an HTTP/1.0 client, the end of the connection

Promise:    no header can add a line to a response; a response that is not completed ends its connection.
Checked by: tests/http/test_request_cycle.py, test_connections.py
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Iterable
from http import HTTPStatus
from http.client import responses
from typing import Final

from starlette.responses import PlainTextResponse
from starlette.types import Message, Scope

LOG = logging.getLogger("ropewalk")

STATUS_LINES: Final = {code: f"HTTP/1.1 {code} {responses.get(code, '')}\r\n".encode() for code in range(100, 600)}

INVALID_IN_VALUE: Final = re.compile(rb"[^\t -~\x80-\xff]")
"""A byte that no header value may have (RFC 9110, 5.5)."""

_TOKEN: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-z]+")
_WITHOUT_BODY: Final = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)

_UNREAD_BYTES_MAX: Final = 65_536
"""How much of a body may wait for the application before the connection stops reading."""


class BackPressure:
    """The flow control of a connection. `read_on` parses what is buffered, and returns True if there is room."""

    def __init__(self, transport: asyncio.Transport, read_on: Callable[[], bool]) -> None:
        self._transport = transport
        self._read_on = read_on
        self._is_reading = True
        self.read_paused = False
        self.writable = asyncio.Event()
        """Set while the write buffer has room, and after the connection has closed."""
        self.writable.set()

    def pause_reading(self) -> None:
        """Stop parsing and receiving."""
        self.read_paused = True
        if self._is_reading:
            self._is_reading = False
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Parse again, and receive again once the buffer is parsed."""
        if not self.read_paused:
            return
        self.read_paused = False
        if self._read_on() and not self._is_reading:
            self._is_reading = True
            self._transport.resume_reading()


class ResponseState:
    """The progress of a response. A fast path needs nothing more."""

    scope: Scope | None = None
    keep_alive = True
    response_started = response_complete = disconnected = False

    def disconnect(self) -> None:
        """Note that nobody will read the response."""
        self.disconnected = True


class RequestCycle(ResponseState):
    """A request that an application answers. `unsent` is the rest of the response's Content-Length, if it has one."""

    scope: Scope
    unsent: int | None = None
    more_body = True
    _is_chunked = _omits_body = _may_continue = False

    def __init__(
        self,
        scope: Scope,
        transport: asyncio.Transport,
        flow: BackPressure,
        date_line: bytes,
        on_complete: Callable[[], None],
    ) -> None:
        self.scope = scope
        self.body = bytearray()
        self._transport = transport
        self._flow = flow
        self._date_line = date_line
        self._on_complete = on_complete
        self._changed = asyncio.Event()

    async def run(self, answer: Callable[[RequestCycle], Awaitable[None]]) -> None:
        """Call the application. If it fails, answer 500, or close the connection if the response has begun."""
        try:
            await answer(self)
            if not (self.response_complete or self.disconnected):
                if self.response_started and not self._flow.writable.is_set():
                    # The application has given up on a client that doesn't read. Closing would wait for it.
                    self._transport.abort()
                    return
                LOG.error("The response to %s %s was not completed.", self.scope["method"], self.scope["path"])
        except BaseException:
            # Even a handler's `sys.exit` must not end the event loop, which runs the partitions.
            LOG.exception("Internal error in the response to %s %s.", self.scope["method"], self.scope["path"])
        if self.response_complete or self.disconnected:
            return
        self.keep_alive = False
        if self.response_started:
            self._transport.close()
        else:
            status = HTTPStatus.INTERNAL_SERVER_ERROR
            await PlainTextResponse(status.phrase, status)(self.scope, self.receive, self.send)

    # The request.

    def add_body(self, piece: bytes, *, is_last: bool = False) -> None:
        """Keep a piece of the body for the application, unless that has answered already."""
        if not self.response_complete:
            self.body += piece
            self.more_body = not is_last
            self._changed.set()
            if piece and len(self.body) > _UNREAD_BYTES_MAX:
                self._flow.pause_reading()

    def disconnect(self) -> None:
        """Note that nobody will read the response, and end the application's wait for the body."""
        self.disconnected = True
        self._changed.set()

    async def receive(self) -> Message:
        """Return the unread part of the body. After its end, wait until the exchange is over."""
        while not (self.disconnected or self.response_complete):
            self._flow.resume_reading()
            if not self._changed.is_set():
                self._invite_body()
                await self._changed.wait()
            elif not self.disconnected:
                self._changed.clear()
                piece, self.body = bytes(self.body), bytearray()
                return {"type": "http.request", "body": piece, "more_body": self.more_body}
        return {"type": "http.disconnect"}

    def _invite_body(self) -> None:
        """Send 100 (Continue) once, to a client that waits for it (RFC 9110, 10.1.1)."""
        if self._may_continue or self.response_started or not self.more_body or self._transport.is_closing():
            return
        self._may_continue = True
        expected = [value.lower() for name, value in self.scope["headers"] if name == b"expect"]
        if b"100-continue" in expected and self.scope["http_version"] == "1.1":
            self._transport.write(STATUS_LINES[HTTPStatus.CONTINUE] + b"\r\n")

    # The response.

    async def send(self, message: Message) -> None:
        """Write a part of the response when there is room. Raises RuntimeError if it would be invalid HTTP."""
        if not (self.disconnected or self._flow.writable.is_set()):
            await self._flow.writable.wait()
        if self.disconnected:
            return
        match message["type"], self.response_started, self.response_complete:
            case "http.response.start", False, False:
                self.response_started = True
                self._transport.write(self._head(message["status"], message.get("headers", ())))
            case "http.response.body", True, False:
                is_last = not message.get("more_body")
                if not self._omits_body:
                    self._transport.write(self._framed(message.get("body", b""), is_last=is_last))
                if is_last:
                    self.complete()
            case kind, _, _:
                raise RuntimeError(f"The ASGI message {kind!r} is out of order.")

    def complete(self) -> None:
        """End the response, and let the connection close or go on."""
        self.response_started = self.response_complete = True
        self._changed.set()
        # A close while the body still arrives would reset the connection, so the connection lingers instead.
        if not (self.keep_alive or self.more_body):
            self._transport.close()
        self._on_complete()

    def _head(self, status: int, headers: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Choose the body's framing, and return the status line and headers."""
        fields = [(name.lower(), value) for name, value in headers]
        for name, value in fields:
            if not _TOKEN.fullmatch(name) or INVALID_IN_VALUE.search(value):
                raise RuntimeError(f"The response header {name!r} has an invalid character.")
        named = dict(fields)
        if b"close" in named.get(b"connection", b"").lower():
            self.keep_alive = False
        elif not self.keep_alive:
            fields.append((b"connection", b"close"))
        lines = [b"%b: %b\r\n" % field for field in fields if field[0] != b"transfer-encoding"]
        self._omits_body = status in _WITHOUT_BODY or self.scope["method"] == "HEAD"
        if b"content-length" in named:
            self.unsent = int(named[b"content-length"])
        elif not self._omits_body and self.scope["http_version"] == "1.1":
            self._is_chunked = True
            lines.append(b"transfer-encoding: chunked\r\n")
        return b"".join([STATUS_LINES[status], self._date_line, *lines, b"\r\n"])

    def _framed(self, piece: bytes, *, is_last: bool) -> bytes:
        if self._is_chunked:
            chunk = b"%x\r\n%b\r\n" % (len(piece), piece) if piece else b""
            return chunk + b"0\r\n\r\n" if is_last else chunk
        if self.unsent is not None:
            self.unsent -= len(piece)
            if self.unsent < 0 or (is_last and self.unsent):
                raise RuntimeError(f"The response differs from its Content-Length by {-self.unsent} bytes.")
        return piece
