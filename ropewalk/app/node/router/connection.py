"""A client's connection to a router: that of any Ropewalk server, with a link in place of the application.

A small request is sent whole, so that its argument can select the link. Any other is sent as soon as its head has
arrived, and its body follows piece by piece. Neither needs a task or a timer. The node writes the response.

With hundreds of connections, most of a request's time goes to cache misses. So the usual path touches few objects of
its connection, and frees those of the request at once.

Promise:    a client gets the answers that it would get from a node, with the same limits and timeouts.
Checked by: tests/app/node/router/test_answers.py, tests/app/node/router/test_faults.py
"""

from typing import Any, Final, cast

import httptools
import msgspec

from ropewalk.app.node.router import links
from ropewalk.app.node.router.frames import (
    ABORT,
    ACKNOWLEDGE,
    BODY,
    BODY_END,
    CLIENT_EOF,
    CLIENT_LOST,
    KEEP_ALIVE,
    MORE,
    NEXT_BODY,
    WINDOW_BYTES,
    Peer,
    RoutedRequest,
    Signal,
    encode_error,
)
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.http.protocol import connections
from ropewalk.http.protocol.connections import parser_for
from ropewalk.http.protocol.request_cycle import STATUS_LINES, RequestCycle, ResponseState

_CLOSE: Final = b"\r\nconnection: close"
_CONTINUE: Final = STATUS_LINES[100]


class _SharedParser:
    """A parser that serves one `connection` at a time, and can change it between two requests."""

    def __init__(self) -> None:
        self.connection: Any = None
        self.parser = parser_for(self)

    def on_message_begin(self) -> None:
        self.connection.on_message_begin()

    def on_url(self, piece: bytes) -> None:
        self.connection.on_url(piece)

    def on_header(self, name: bytes, value: bytes) -> None:
        self.connection.on_header(name, value)

    def on_headers_complete(self) -> None:
        self.connection.on_headers_complete()

    def on_body(self, body: bytes) -> None:
        self.connection.on_body(body)

    def on_message_complete(self) -> None:
        self.connection.on_message_complete()


class _SmallCycle:
    """The `ResponseState` of a small request, in one piece of memory."""

    def __init__(self) -> None:
        self.scope, self.keep_alive = None, True
        self.response_started = self.response_complete = self.disconnected = False

    def disconnect(self) -> None:
        self.disconnected = True


class RouterConnection(connections.Connection):
    """One HTTP connection of a router. A request is open at a node while it has a `_link`.

    All connections share the list of `idle_parsers`, which begins empty.
    """

    def __init__(self, owner: connections.Connections, table: links.LinkTable, idle_parsers: list[Any]) -> None:
        self._table, self._idle_parsers = table, idle_parsers
        self._shared: _SharedParser | None = None
        connections.Connection.__init__(self, owner, None)
        self._small_cycle: Any = _SmallCycle()
        self._link: links.NodeLink | None = None
        self._small: RoutedRequest | None = None
        """The small request whose `_body` is being parsed."""
        self._upload: RequestCycle | None = None
        """The open request, until the end of its body is sent."""
        self._body = self._peer = self.encoded_request = b""
        self._may_upload = self._has_head = self._is_parser_clean = False
        self._number = self._unacknowledged = 0

    # Requests.

    def _new_parser(self) -> httptools.HttpRequestParser:
        shared: _SharedParser = self._idle_parsers.pop() if self._idle_parsers else _SharedParser()
        self._shared, shared.connection = shared, self
        return shared.parser

    def _parse(self, data: bytes | memoryview) -> None:
        if self._shared is None:
            self.parser = self._new_parser()
        connections.Connection._parse(self, data)
        if self._is_parser_clean and not self._is_refused and self._shared is not None:
            self._idle_parsers.append(self._shared)
            self._shared.connection = None
            self._shared = self.parser = None  # type: ignore[assignment]

    def on_message_begin(self) -> None:
        """Start receiving a request."""
        self._is_parser_clean = False
        connections.Connection.on_message_begin(self)

    def on_headers_complete(self) -> None:
        """Begin a small request, or leave the request to `_start`."""
        parser = self.parser
        is_free = self.cycle is None or self.cycle.response_complete
        headers = _headers_if_small(self.headers) if is_free and self.url.startswith(b"/") else None
        if headers is None or parser.should_upgrade() or self.is_write_paused:
            connections.Connection.on_headers_complete(self)
            return
        path, query_string = self.url, b""
        if not self._table.has_route(path):
            target = httptools.parse_url(path)
            path, query_string = target.path, target.query or b""
            path.decode("ascii")  # A node refuses any other path.
        version = parser.get_http_version()
        self._small_cycle.keep_alive = version == "1.1" and parser.should_keep_alive()
        self._small = self._new_request(parser.get_method(), path, query_string, version, headers)
        self.url, self.headers = b"", None  # type: ignore[assignment]

    def on_body(self, body: bytes) -> None:
        """Receive a piece of the body."""
        if self._small is None:
            connections.Connection.on_body(self, body)
            self._send_body()
        else:
            self._fields_bytes = -len(body)
            self._body += body

    def on_message_complete(self) -> None:
        """Send a small request, or the end of another's body."""
        request = self._small
        if request is None:
            connections.Connection.on_message_complete(self)
            self._send_body()
            return
        request.body, self._body, self._small, self._is_receiving = self._body, b"", None, False
        self.cycle = self._running = self._small_cycle
        self._small_cycle.response_complete = False
        self._is_parser_clean = self._small_cycle.keep_alive
        self._send(request)

    def _start(self, request: RequestCycle) -> None:
        self._running = self._upload = request
        if not self.is_write_paused:
            self._send_head(request)

    def _send_head(self, cycle: RequestCycle) -> None:
        scope, self._may_upload = cycle.scope, True
        method, headers = scope["method"].encode(), _end_to_end(scope["headers"])
        self._send(
            self._new_request(method, scope["raw_path"], scope["query_string"], scope["http_version"], headers)
        )
        self._send_body()

    def _new_request(
        self, method: bytes, path: bytes, query_string: bytes, version: str, headers: list[tuple[bytes, bytes]]
    ) -> RoutedRequest:
        if not self._peer:
            scope = self._common_scope
            peer = Peer(scope["client"], scope["server"], scope["scheme"], self._common_name, self._owner.public_url)
            self._peer = msgspec.msgpack.encode(peer)
        return RoutedRequest(
            0, self._peer, self._common_name != "", method, path, query_string, version, headers, None
        )

    def _send(self, request: RoutedRequest) -> None:
        self._has_head, self._unacknowledged = False, 0
        self._link = self._table.send(request, self)
        self._number = request.number
        if self._link is None:
            self._upload = None
            error = NotAccepted("The router has no node that can take the request. Retry.", retry_after_s=1.0)
            # The parser is still running, and a response may start the next request.
            self._owner.loop.call_soon(self.fail, request, error)

    def _send_body(self) -> None:
        cycle = self._upload
        if cycle is None or self._link is None or not self._may_upload or (cycle.more_body and not cycle.body):
            return
        piece, cycle.body, self._may_upload = bytes(cycle.body), bytearray(), False
        if not cycle.more_body:
            self._upload = None
        self._link.signal(Signal(self._number, BODY if cycle.more_body else BODY_END, piece))

    # Responses.

    def receive(self, kind: int, data: bytes) -> None:
        """Handle an `Output` of the open request."""
        is_alone = self._small_cycle.keep_alive and self.cycle is self._small_cycle and not self._is_refused
        if kind == KEEP_ALIVE and is_alone and not self.transport.is_closing():
            self._link, self.has_served, self.since_s = None, True, self._now_s()
            self._small_cycle.response_complete = True
            self.transport.write(data)
        elif kind == NEXT_BODY:
            self._may_upload = True
            self._send_body()
            self.flow.resume_reading()
        elif not (cycle := cast(ResponseState, self._running)).disconnected:
            self._write(cycle, data)
            if kind == MORE:
                self._unacknowledged += len(data)
                self._acknowledge()
            else:
                self._end(cycle, kind)

    def fail(self, request: RoutedRequest, error: RopewalkError) -> None:
        """Answer with an error, or cut off a response that has begun."""
        if self._has_head:
            self.receive(ABORT, b"")
        else:
            self.receive(KEEP_ALIVE, encode_error(error, request, self._owner.date_line))

    def _write(self, cycle: ResponseState, data: bytes) -> None:
        if data and not self._has_head and not data.startswith(_CONTINUE):
            self._has_head = cycle.response_started = True
            head, gap, body = data.partition(b"\r\n\r\n")
            if not cycle.keep_alive and _CLOSE not in head:
                data = b"".join((head, _CLOSE, gap, body))
        if not self.transport.is_closing():
            self.transport.write(data)

    def _acknowledge(self) -> None:
        if self._link is not None and self._unacknowledged >= WINDOW_BYTES // 2 and not self.is_write_paused:
            self._link.signal(Signal(self._number, ACKNOWLEDGE, size=self._unacknowledged))
            self._unacknowledged = 0

    def _end(self, cycle: ResponseState, kind: int) -> None:
        self._link = self._upload = None
        if kind != KEEP_ALIVE:
            cycle.keep_alive = False
        if kind == ABORT:
            self.transport.abort()
        if isinstance(cycle, RequestCycle):
            cycle.complete()
        else:
            cycle.response_complete = True
            if not cycle.keep_alive:
                self.transport.close()
            self.on_response_complete()

    # What the node must know of the client.

    def resume_writing(self) -> None:
        """Ask for more of the response, or send the request that has waited for room."""
        connections.Connection.resume_writing(self)
        if self._link is None and self._upload is not None:
            self._send_head(self._upload)
        self._acknowledge()

    def eof_received(self) -> bool:
        """Tell the node that the client has stopped sending."""
        stays_open = connections.Connection.eof_received(self)
        if stays_open and self._link is not None:
            self._link.signal(Signal(self._number, CLIENT_EOF))
        return stays_open

    def connection_lost(self, error: Exception | None) -> None:
        """Tell the node that the client has left."""
        connections.Connection.connection_lost(self, error)
        self._leave()

    def refuse(self, error: RopewalkError, *, why: str = "") -> None:
        """Refuse a request as any server does, and withdraw it if a part of it was sent."""
        connections.Connection.refuse(self, error, why=why)
        if self._running is not None and self._running.disconnected:
            self._leave()

    def _leave(self) -> None:
        if self._link is not None:
            # A body that has arrived whole is delivered: see `BufferedBody`.
            self._may_upload = self._upload is not None and not self._upload.more_body
            self._send_body()
            self._link.signal(Signal(self._number, CLIENT_LOST))
        self._link = self._upload = None


def _headers_if_small(headers: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]] | None:
    """Return the headers to pass on, or None unless there is one host, and any body is small and comes unasked."""
    hosts, passed = 0, headers
    for name, value in headers:
        if name == b"host":
            hosts += 1
        elif name == b"content-length":
            if len(value) > 4 and (len(value) > 5 or int(value) > UNCOUNTED_BYTES):
                return None
        elif name == b"connection" and passed is headers:
            passed = _end_to_end(headers)
        elif name in (b"transfer-encoding", b"expect"):
            return None
    return passed if hosts == 1 else None


def _end_to_end(headers: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    return [header for header in headers if header[0] != b"connection"]
