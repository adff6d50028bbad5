"""A reverse proxy that forwards requests unchanged to one of several nodes, for edge nodes and `ropewalk proxy`.

    async with forwarding("proxy", ["http://10.0.0.1:8080"]) as forwarder:
        forwarder.change_targets(["http://10.0.0.1:8080", "http://10.0.0.2:8080"])
        response = await forwarder.answer(passed, deadline_s=30.0)

If a node is unreachable, overloaded or shutting down, the request fails over to another. If it may have taken effect,
that requires a GET or an Idempotency-Key. Every other response goes to the caller unchanged.

Promise:    a write without a key is sent once, unless it certainly did not arrive. The bodies held at a time have at
            most `bytes_max` bytes together.
Checked by: tests/http/test_reverse_proxy.py, tests/http/test_body_buffer.py
"""

import asyncio
import logging
import random
import ssl
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import msgspec
from starlette.requests import Request
from starlette.types import Receive, Scope, Send

from ropewalk.core.callers import Caller
from ropewalk.core.limits import COMMAND_BYTES_MAX, DEADLINE_MAX_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.http.budgets import EXEMPT_PATHS, admit
from ropewalk.http.clients.transport import check_url
from ropewalk.http.disconnect import unless_disconnected
from ropewalk.http.limits import FORWARDED_BYTES_MAX, FORWARDED_RUNNING_MAX, HELD_BYTES_MAX
from ropewalk.http.long_polls import LongPolls
from ropewalk.http.problems import problem_response
from ropewalk.http.public_urls import headers_to_forward
from ropewalk.http.requests import deadline_s_of, header, stream_of
from ropewalk.http.responses import respond
from ropewalk.net.happy_eyeballs import connect, resolve
from ropewalk.net.http_client.connection import HttpConnection, Response
from ropewalk.net.resilience.bulkhead import Bulkhead
from ropewalk.net.resilience.client import Client
from ropewalk.net.resilience.deadlines import Deadline
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.resilience.retries import Idempotency
from ropewalk.net.retry_after import parse_retry_after
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.urls import without_password
from ropewalk.runtime.partition.resilience_metrics import RESILIENCE
from ropewalk.runtime.service.operations import DEADLINE, IDEMPOTENCY_KEY
from ropewalk.text.decoding import decode

LOG = logging.getLogger("ropewalk")

_SILENT_S: Final = 5.0
"""How long a node may be silent before another is tried too.

Some responses, such as a payment's, take seconds.
"""

_IDLE_MAX: Final = 256
_TRUSTED_S: Final = 1.0
"""How long after its last response a connection is trusted with a request that can't be retried."""

_HEADER: Final = DEADLINE.lower().encode()
_KEY: Final = IDEMPOTENCY_KEY.lower().encode()
_OF_ONE_CONNECTION: Final = frozenset(
    {
        *(b"connection", b"keep-alive", b"proxy-connection", b"te", b"trailer", b"transfer-encoding", b"upgrade"),
        *(b"content-length", b"expect", _HEADER),
    }
)
"""Headers that are not forwarded: hop-by-hop ones (RFC 9110, 7.6.1), and those the proxy rewrites.

`Connection` may name more.
"""


class ForwardedRequest(msgspec.Struct, frozen=True):
    """A request to forward. `target` is its raw path and query.

    `is_peer` marks this node's own requests. Under access control only those get the node credential.
    """

    method: str
    target: bytes
    headers: Sequence[tuple[bytes, bytes]] = ()
    body: bytes = b""
    wait_s: float = 0.0
    has_choice: bool = False
    is_peer: bool = False

    @property
    def nature(self) -> Idempotency:
        """The request's idempotency: whether it is safe to send twice."""
        if self.method == "GET":
            return Idempotency.READ
        return Idempotency.REPEATABLE_WRITE if any(name == _KEY for name, _ in self.headers) else Idempotency.WRITE


class _Busy(NotAccepted):
    """A node responded that it is overloaded or shutting down."""

    def __init__(self, response: Response) -> None:
        pause_s = parse_retry_after(response.header(b"retry-after"), now_s=time.time())
        super().__init__("The node has no room", retry_after_s=1.0 if pause_s is None else pause_s)
        self.response = response


class _Unsure(OutcomeUnknown):
    """A node responded that the request's outcome is unknown (status 504)."""

    def __init__(self, response: Response) -> None:
        super().__init__("The node does not know the outcome")
        self.response = response


class Upstream:
    """An upstream node at a URL, with its keep-alive connections.

    With an `access` folder, its authority is trusted. Gossip names nodes by their addresses, so a certificate for the
    first of its `hosts` is accepted too.
    """

    def __init__(self, url: str, access: AccessFolder | None = None) -> None:
        check_url(url)
        self.name = without_password(url.rstrip("/"))
        parts = urlsplit(url.rstrip("/"))
        self._host = parts.hostname or ""
        self._access = access
        self._tls = self._new_context() if parts.scheme == "https" else None
        self._tls_name = self._host
        self._has_warned = False
        self._port = parts.port or (443 if self._tls else 80)
        self._place = parts.netloc.rpartition("@")[2].encode()
        hosts = [each.lower() for each in access.settings.hosts] if access else []
        if hosts and self._host not in hosts:
            # Nodes refuse other names in the Host header.
            self._place = (f"[{hosts[0]}]" if ":" in hosts[0] else hosts[0]).encode()
        self._above = parts.path.encode()
        self._idle: list[tuple[HttpConnection, float]] = []
        self._now_s = asyncio.get_running_loop().time

    async def send(self, request: ForwardedRequest, *, deadline: Deadline) -> Response:
        """Forward a request and return the response.

        Unreachable     nothing listens there
        NotAccepted     this node is overloaded, and there are others to try
        OutcomeUnknown  no complete response came, or the node does not know the outcome
        """
        written = self._written(request, deadline)
        response = await self._ask(written, request.nature)
        if not response.status or response.why:
            raise OutcomeUnknown(
                f"The answer of {self.name} was lost ({response.why}). The request may have taken effect."
            )
        if request.has_choice and response.status == HTTPStatus.SERVICE_UNAVAILABLE:
            raise _Busy(response)
        if request.has_choice and response.status == HTTPStatus.GATEWAY_TIMEOUT:
            raise _Unsure(response)
        return response

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop()[0].close()

    async def _ask(self, written: bytes, nature: Idempotency) -> Response:
        while self._idle:
            connection, answered_at_s = self._idle.pop()
            if not connection.is_idle:
                continue
            if nature is Idempotency.WRITE and self._now_s() - answered_at_s > _TRUSTED_S:
                connection.close()
                continue
            response = await self._ask_on(connection, written)
            if response is not None:
                return response
            if nature is Idempotency.WRITE:
                return Response(0, [], b"", "the connection closed")
            # The node closed it while nothing was asked, as it may.
        try:
            connection = await self._connect()
        except OSError as error:
            raise Unreachable(f"No service answers at {self.name}.") from error
        return await self._ask_on(connection, written) or Response(0, [], b"", "the connection closed")

    async def _connect(self) -> HttpConnection:
        names = [self._tls_name, self._host, *(self._access.settings.hosts[:1] if self._access else ())]
        failures: list[ssl.SSLCertVerificationError] = []
        for name in dict.fromkeys(names):
            try:
                connected = await connect(await resolve(self._host, self._port))
                connection = await HttpConnection.open(
                    connected, tls=self._tls, tls_name=name or self._host, body_bytes_max=FORWARDED_BYTES_MAX
                )
            except ssl.SSLCertVerificationError as error:
                failures.append(error)
            else:
                self._tls_name, self._has_warned = name, False
                return connection
        if not self._has_warned:
            self._has_warned = True
            advice = "Check ca.pem and `hosts`." if self._access else "If it runs with --access, use that here too."
            LOG.warning(
                "The certificate of %s is not trusted (%s). %s", self._host, failures[0].verify_message, advice
            )
        raise failures[0]

    def _new_context(self) -> ssl.SSLContext:
        access = self._access
        return ssl.create_default_context() if access is None else access.tls_files.reloading(access.client_context)

    async def _ask_on(self, connection: HttpConnection, written: bytes) -> Response | None:
        try:
            return await connection.ask(written)
        finally:
            if connection.is_idle and len(self._idle) < _IDLE_MAX:
                self._idle.append((connection, self._now_s()))
            else:
                connection.close()

    def _written(self, request: ForwardedRequest, deadline: Deadline) -> bytes:
        lines = [b"%b %b%b HTTP/1.1" % (request.method.encode(), self._above, request.target)]
        lines += [b"%b: %b" % header for header in request.headers]
        if not any(name == b"host" for name, _ in request.headers):
            lines.append(b"host: %b" % self._place)
        if request.is_peer and self._access is not None:
            lines.append(b"authorization: Bearer %b" % self._access.node_credentials()[0].encode())
        if request.body or request.method != "GET":
            lines.append(b"content-length: %d" % len(request.body))
        lines.append(b"%b: %b" % (_HEADER, deadline.header(self._now_s()).encode()))
        return b"\r\n".join([*lines, b"", request.body])


def _bulkhead() -> Bulkhead:
    return Bulkhead(running_max=FORWARDED_RUNNING_MAX)


class Forwarder:
    """Forwards requests to a changing set of nodes, with failover. Create it with `forwarding`."""

    def __init__(self, name: str, urls: Sequence[str], access: AccessFolder | None = None) -> None:
        self.access = access
        self._nodes = {url: Upstream(url, access) for url in urls}
        self._client = Client([*self._nodes.values()], draw=random.random, bulkhead=_bulkhead)
        RESILIENCE.watch_client(name, self._client)

    @property
    def urls(self) -> list[str]:
        """The URLs of the current upstream nodes."""
        return list(self._nodes)

    def change_targets(self, urls: Sequence[str]) -> None:
        """Replace the upstream nodes. Requests in flight finish on their current node."""
        if list(urls) == self.urls:
            return
        nodes = {url: self._nodes.get(url) or Upstream(url, self.access) for url in urls}
        self._client.change_targets([*nodes.values()])
        for url, node in self._nodes.items():
            if url not in nodes:
                node.close()
        self._nodes = nodes

    async def answer(self, request: ForwardedRequest, *, deadline_s: float) -> Response:
        """Forward a request and return a node's response. If none responds, raise as `Client.call` does."""
        headers = _passed_on(request.headers)
        asked = msgspec.structs.replace(request, headers=headers, has_choice=len(self._nodes) > 1)
        try:
            return await self._client.call(
                asked, nature=asked.nature, deadline_s=deadline_s, silent_s=asked.wait_s + _SILENT_S
            )
        except (_Busy, _Unsure) as error:
            return error.response

    def close(self) -> None:
        """Close all idle connections."""
        for node in self._nodes.values():
            node.close()


@asynccontextmanager
async def forwarding(name: str, urls: Sequence[str], access: AccessFolder | None = None) -> AsyncIterator[Forwarder]:
    """Open a `Forwarder` to the nodes at `urls` until the block ends. `name` labels its metrics.

    Raises Rejected if a URL is invalid.
    """
    forwarder = Forwarder(name, urls, access)
    try:
        yield forwarder
    finally:
        forwarder.close()


def passed_of(request: Request, body: bytes) -> ForwardedRequest:
    """Convert an incoming request to a `ForwardedRequest`."""
    scope = request.scope
    # Ask for a HEAD as a GET; the server leaves out the body.
    method = "GET" if scope["method"] == "HEAD" else scope["method"]
    return ForwardedRequest(method, target_of(scope), headers_to_forward(scope), body, _wait_s(request, body))


class ReverseProxy:
    """An ASGI application that forwards every request. It buffers at most `bytes_max` of bodies in total.

    `check` may refuse a request, by raising an error before its body is read.
    """

    def __init__(
        self, forwarder: Forwarder, *, bytes_max: int = HELD_BYTES_MAX, check: Callable[[Scope], None] | None = None
    ) -> None:
        self._check = check
        self._forwarder = forwarder
        self._bodies = BodyBuffer(bytes_max)
        self._waiting = LongPolls()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        request, claim = Request(scope, receive), None
        try:
            if scope["path"] not in EXEMPT_PATHS:
                # Only the node verifies a credential. A wrong one gets a short answer at once.
                credential = header(request, b"authorization")
                claim = admit(scope, Caller(f"forwarded:{credential}") if credential else None)
            if (answer := await self._answer(request)) is not None:
                if claim is not None:
                    claim.hold_response(len(answer.body), has_effect=scope["method"] not in ("GET", "HEAD"))
                    send = partial(claim.send, send)
                await respond(scope, send, answer.status, passed_back(answer.headers), answer.body)
        except RopewalkError as error:
            await problem_response(error)(scope, receive, send)
        finally:
            if claim is not None:
                claim.close()

    async def _answer(self, request: Request) -> Response | None:
        """Forward a request and return the node's response, or None if the caller has disconnected."""
        if self._check is not None:
            self._check(request.scope)
        async with self._bodies.body_of(request) as body:
            passed = passed_of(request, body)
            deadline_s = deadline_s_of(request)
            if header(request, _HEADER) is None:
                # As of the node itself: the usual time is for what is done after any waiting.
                deadline_s = min(DEADLINE_MAX_S, deadline_s + passed.wait_s)
            with self._waiting.one(changes=passed.method != "GET") if passed.wait_s else nullcontext():
                return await unless_disconnected(
                    self._forwarder.answer(passed, deadline_s=deadline_s), request.receive
                )

    def close(self) -> None:
        """Abort long polls. Other requests are still answered."""
        self._waiting.close()


def target_of(scope: Scope) -> bytes:
    """Return a request's raw path and query."""
    path: bytes = scope["raw_path"]
    query: bytes = scope["query_string"]
    return b"%b?%b" % (path, query) if query else path


class _Waiting(msgspec.Struct):
    """The body field that gives a request's long-poll time."""

    wait_s: float | None = None


def _wait_s(request: Request, body: bytes) -> float:
    """Return a request's long-poll time, from `wait_s` in its query or body."""
    given: float | str | None = None
    try:
        if b"wait_s=" in request.scope["query_string"]:
            given = request.query_params.get("wait_s")
        elif len(body) <= COMMAND_BYTES_MAX and b'"wait_s"' in body:
            given = msgspec.json.decode(decode(body), type=_Waiting).wait_s
        return min(DEADLINE_MAX_S, max(0.0, float(given or 0)))
    except ValueError, RecursionError:
        # The node will say what is wrong with it.
        return 0.0


def passed_back(headers: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return the response headers to forward to the caller: all but `Date` and hop-by-hop ones."""
    return [header for header in _passed_on(headers) if header[0] != b"date"]


def _passed_on(headers: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return the headers without the hop-by-hop ones."""
    left_out = set(_OF_ONE_CONNECTION)
    for name, value in headers:
        if name == b"connection":
            left_out.update([each.strip().lower() for each in value.split(b",")])
    return [header for header in headers if header[0] not in left_out]


# A shared memory limit for the request bodies that a proxy holds until their responses arrive.
#
#     held = BodyBuffer(HELD_BYTES_MAX)
#     async with held.body_of(request) as body:
#         ...                                     counts until the block ends
#
# Large bodies may use only half of the limit, so slow uploads never lock out small requests.


class BodyBuffer:
    """The request bodies that one server holds, up to `bytes_max` in total."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0

    @asynccontextmanager
    async def body_of(self, request: Request) -> AsyncIterator[bytes]:
        """Hold the whole body of a request until the block ends.

        Problem         413: it has more than `FORWARDED_BYTES_MAX` bytes
        NotAccepted     there is no room for it now
        """
        pieces, size = list[bytes](), 0
        try:
            async for piece in stream_of(request, bytes_max=FORWARDED_BYTES_MAX):
                is_large = size + len(piece) > COMMAND_BYTES_MAX
                if self._bytes + len(piece) > (self._bytes_max // 2 if is_large else self._bytes_max):
                    raise NotAccepted("Too many large requests are under way. Retry later.", retry_after_s=1.0)
                pieces.append(piece)
                size += len(piece)
                self._bytes += len(piece)
            body = b"".join(pieces)
            pieces.clear()
            yield body
        finally:
            self._bytes -= size
