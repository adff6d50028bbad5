"""The direct path of single commands: from the HTTP parser to the partitions and back, in batches and without ASGI.

    the requests of one loop turn ──► a batch for each service and terms ──► `Dispatch` ──► responses
                                   └─ anything unusual or invalid: the application handles the request

An ASGI request costs a task, a dozen coroutines and several objects, which together take longer than a simple command
itself. Here a batch shares its check of the credential, its admission, its callback and the head of its responses.
Only a command that must be sent again, after a change of leader or in a split, gets a task. A process that is under
load and forwards commands gathers them for longer than a turn, so that each RPC carries more.

Promise:    the response is the one that the application would send; a declined request has had no effect; one
            request's error is not another's.
Checked by: tests/http/test_direct_commands.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextvars import copy_context
from http import HTTPStatus
from itertools import chain
from time import monotonic, time_ns
from typing import Any, Final, Protocol

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response
from starlette.types import Scope

from ropewalk.core.callers import Caller
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID, AttributedRequest, Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import OutcomeUnknown, RopewalkError
from ropewalk.host.linger import Linger
from ropewalk.http.authorization import RECEIVED, VERIFIED, WHO, WITHHELD
from ropewalk.http.cross_site import BROWSER_HEADERS
from ropewalk.http.public_urls import BELOW
from ropewalk.http.request_cycle import INVALID_IN_VALUE
from ropewalk.http.requests import deadline_s_of, priority_of, request_id_for
from ropewalk.net.disconnects import ClientConnection
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.observability.span_recorder import Sampler, note_request
from ropewalk.observability.trace_buffer import SLOW_NS
from ropewalk.runtime.arguments import as_logged_caller
from ropewalk.runtime.dispatch import Dispatch, Outcomes, Rerouting
from ropewalk.runtime.guard import Guard
from ropewalk.runtime.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.operations import DEADLINE, IDEMPOTENCY_KEY, JSON, PRIORITY, STAMP, TOKEN

UNUSUAL_HEADERS: Final = BROWSER_HEADERS | {b"transfer-encoding", b"expect", b"traceparent", b"if-match"}
"""A request with one of these headers is left to the application."""

_KEY, _DEADLINE, _PRIORITY, _TOKEN = (name.lower().encode() for name in (IDEMPOTENCY_KEY, DEADLINE, PRIORITY, TOKEN))
_STAMP: Final = STAMP.lower().encode()
_TERM_HEADERS: Final = (b"host", b"authorization", WHO.lower().encode(), _DEADLINE, _PRIORITY)
"""The headers that decide a request's caller, deadline and priority."""

_AWAITED_DIGITS_MAX: Final = 4
"""Many clients send the body after the headers. One of less than 10,000 bytes is waited for."""

_RPC_REQUESTS: Final = 16
"""Gathering ends at this many requests for each remote leader. An RPC then costs a small part of its commands."""

_GATHERED_SHARE: Final = 0.5
"""Gathering also ends at this share of the callers, so that the others keep the leaders busy."""

_LINGERS: Final = 3
"""The longest wait, in multiples of a record's. The requests are divided among several leaders."""

_CROWD: Final = 16
_UNTRACED_REQUESTS: Final = 1_000
"""With a crowd of callers, so many requests pass between samples. A traced one leaves its batch, and costs twenty."""

_OK, _SERVER_ERROR = int(HTTPStatus.OK), int(HTTPStatus.INTERNAL_SERVER_ERROR)


class CommandHandler(msgspec.Struct, frozen=True):
    """The handler of an operation that submits one command, with its steps for the direct path.

    - `handle` is the ordinary handler.
    - `parse` returns the command for a body, or for `empty_body`. It has no effect, and may raise.
    - `router` returns the function that now gives a command's partition number, or None if that is always 0.
    - `result` returns the JSON of a reply, given it and its request id, or raises the error to send. It is skipped
      for a reply that is the byte `json_prefix` and the JSON.
    - `rerouting`, and whether `parse` also `vets` as the machine would, are the same for all commands of a service.

    An operation whose handler is replaced or wrapped loses the direct path, so no check can be bypassed.
    """

    handle: Callable[[Any, HttpRequest], Awaitable[Response]]
    parse: Callable[[bytes], Any]
    router: Callable[[ServiceHandle], Callable[[Any], int] | None]
    encode: Callable[[Any], bytes]
    result: Callable[[bytes | None, bytes], bytes]
    empty_body: bytes = b""
    json_prefix: bytes | None = None
    rerouting: Callable[[ServiceHandle], Rerouting] | None = None
    vets: bool = False
    parse_stamped: Callable[[bytes, str], Any] | None = None
    """Replaces `parse` for a request that has the header `STAMP`."""

    def __call__(self, node: Any, request: HttpRequest) -> Awaitable[Response]:
        """Handle a request that came through the application."""
        return self.handle(node, request)


class DirectRoute(msgspec.Struct, eq=False):
    """The direct path of one operation, whose `path` begins with the prefix `below`.

    `admits` checks a request's credential if there is a `guard`. `error_response` logs and formats an exception.
    """

    path: str
    below: str
    node: ServiceHandle
    handler: CommandHandler
    guard: Guard | None
    admits: Callable[[Scope], bool] | None
    samples: Sampler | None
    error_response: Callable[[HttpRequest, Exception], Response]
    method: str = "POST"


class Responder(Protocol):
    """The connection of a direct command."""

    client: ClientConnection

    def scope_for(self, headers: list[tuple[bytes, bytes]]) -> Scope:
        """Return the ASGI scope of a request with these headers, without its request line."""
        ...

    def respond(self, status: int, rest: bytes) -> None:
        """Send a complete response, given its own headers and its body. If those are empty, close the connection."""
        ...

    def decline(self, request: "DirectRequest") -> None:
        """Pass a request to the application after all."""
        ...


class DirectRequest(msgspec.Struct):
    """A request to a direct route, with no repeated or unusual header."""

    route: DirectRoute
    responder: Responder
    headers: dict[bytes, bytes]
    body: bytes = b""
    query_string: bytes = b""

    def scope(self) -> Scope:
        """Return a new ASGI scope for the request, whose body has arrived."""
        scope, path = self.responder.scope_for(list(self.headers.items())), self.route.path
        scope.update({RECEIVED: True}, method=self.route.method, path=path, raw_path=path.encode())
        scope["query_string"] = self.query_string
        return scope

    def may_wait_for_body(self) -> bool:
        """Return False for a large body or an unknown caller, which the application refuses without waiting."""
        length, admits = self.headers.get(b"content-length", b""), self.route.admits
        return length.isdigit() and len(length) <= _AWAITED_DIGITS_MAX and (admits is None or admits(self.scope()))


class _Terms(msgspec.Struct, frozen=True):
    """What requests with the same `_TERM_HEADERS` share. `scope` is that of the first."""

    scope: Scope
    caller: Caller | None = None
    logged_caller: Caller | None = None
    deadline_s: float = DEADLINE_DEFAULT_S
    priority: Priority = DEFAULT_PRIORITY


class DirectCommands:
    """The direct requests of one server. `start_task` runs work in a task that the server's shutdown waits for."""

    def __init__(self, start_task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"]) -> None:
        self.start_task, self._loop, self._context = start_task, asyncio.get_running_loop(), copy_context()
        self._arrived: list[DirectRequest] = []
        self._linger = Linger()
        self._timer: asyncio.TimerHandle | None = None
        self.unanswered = 0
        self._callers = self._remote_leaders = 0
        """The recent peaks of the requests in progress, and of the remote leaders that one submission reached."""
        self._enough = 0.0
        self._untraced = _UNTRACED_REQUESTS

    def add(self, request: DirectRequest) -> None:
        """Submit a complete request together with the others of this turn, or under load of the next few."""
        if not self._arrived:
            if self._remote_leaders and self.unanswered and (wait_s := self._linger.seconds(self._callers)):
                self._timer = self._loop.call_later(wait_s * _LINGERS, self._submit, context=self._context)
            else:
                self._loop.call_soon(self._submit, context=self._context)
        self._arrived.append(request)
        if self._timer is not None and len(self._arrived) >= self._enough:
            self._timer.cancel()
            self._timer = None
            self._loop.call_soon(self._submit, context=self._context)

    def _submit(self) -> None:
        arrived, self._arrived, self._timer = self._arrived, [], None
        self._untraced += len(arrived)
        may_trace = self.unanswered + len(arrived) < _CROWD or self._untraced >= _UNTRACED_REQUESTS
        if may_trace and (samples := arrived[-1].route.samples) is not None and samples.is_due:
            traced, self._untraced = arrived.pop(), 0
            traced.responder.decline(traced)
        known: dict[object, tuple[_Batch, Sequence[PartitionHandle], Callable[[Any], int] | None]] = {}
        batches: dict[object, _Batch] = {}
        for each in arrived:
            route, headers = each.route, each.headers
            if each.query_string:
                each.responder.decline(each)
                continue
            handler, stated = route.handler, tuple(map(headers.get, _TERM_HEADERS))
            try:
                if (shared := known.get((route, stated))) is None:
                    batch = batches.setdefault((route.node, stated), _Batch(self, _terms_of(each), defaultdict(list)))
                    shared = known[route, stated] = batch, route.node.partitions, handler.router(route.node)
                batch, partitions, home_of = shared
                request_id = request_id_for(headers[_KEY], batch.terms.caller) if _KEY in headers else NO_ID
                if _STAMP in headers and handler.parse_stamped is not None:
                    command = handler.parse_stamped(each.body or handler.empty_body, headers[_STAMP].decode())
                else:
                    command = handler.parse(each.body or handler.empty_body)
                partition, encoded = partitions[0 if home_of is None else home_of(command)], handler.encode(command)
            except BaseException:  # noqa: BLE001 - the application finds the same fault, and reports it
                each.responder.decline(each)
                continue
            batch.routed[partition].append(len(batch.received))
            batch.received.append(each)
            if (caller := batch.terms.logged_caller) is None:
                batch.requests.append(Request(request_id, encoded))
            else:
                batch.requests.append(AttributedRequest(request_id, encoded, caller))
        remote_leaders = 0
        for batch in batches.values():
            if batch.received:
                self.unanswered += len(batch.received)
                remote_leaders += batch.submit().remote_leaders
        self._callers = max(self.unanswered, self._callers * 3 // 4)
        self._remote_leaders = max(remote_leaders, self._remote_leaders * 7 // 8)
        self._enough = min(self._callers * _GATHERED_SHARE, self._remote_leaders * _RPC_REQUESTS)


def _terms_of(request: DirectRequest) -> _Terms:
    """Return a request's terms. Raises if they are invalid, or if only the application can check the credential."""
    admits, headers = request.route.admits, request.headers
    if admits is None and _DEADLINE not in headers and _PRIORITY not in headers:
        return _Terms({})
    http = HttpRequest(scope := request.scope())
    if admits is not None and not admits(scope):
        raise PermissionError
    caller = scope.get(VERIFIED)
    return _Terms(scope, caller, caller and as_logged_caller(caller)[0], deadline_s_of(http), priority_of(http))


class _Batch(msgspec.Struct):
    """Requests with the same service and terms, between their submission and their responses."""

    owner: DirectCommands
    terms: _Terms
    routed: defaultdict[PartitionHandle, list[int]]
    received: list[DirectRequest] = []
    requests: list[Request] = []
    scope: Scope = {}
    """The scope by which the guard reviews the credential of all of them."""
    start_s: float = msgspec.field(default_factory=monotonic)
    responded: int = 0
    aborted: OutcomeUnknown | None = None

    def submit(self) -> Dispatch:
        terms, route = self.terms, self.received[0].route
        connections = [each.responder.client for each in self.received]
        dispatch = Dispatch(
            self.requests, connections, terms.deadline_s, terms.priority, self._respond, self.owner.start_task
        )
        dispatch.is_vetted = route.handler.vets
        if route.handler.rerouting is not None:
            dispatch.rerouting = route.handler.rerouting(route.node)

        def abort(reason: RopewalkError) -> None:
            self.aborted = OutcomeUnknown(f"{reason} The request may have taken effect.")
            dispatch.cancel()
            if WITHHELD in self.scope:
                self.scope.pop(WITHHELD).set()

        if (guard := route.guard) is not None:
            self.scope.update(terms.scope)
            guard.open_requests[id(self.scope)] = self.scope, abort
        dispatch.submit(self.routed)
        return dispatch

    def _respond(self, partition: PartitionHandle, outcomes: Outcomes) -> None:
        if WITHHELD in self.scope:
            self.owner.start_task(self._respond_when_released(partition, outcomes))
            return
        responses, position, template, envelope_bytes = [], None, b"", 0
        errors: dict[object, tuple[int, bytes]] = {}
        for number, outcome in outcomes:
            each = self.received[number]
            try:
                if self.aborted is not None:
                    outcome = self.aborted
                if isinstance(outcome, Exception):
                    if (alike := (id(outcome), each.route, each.headers.get(b"accept"))) not in errors:
                        errors[alike] = _error_response(each, outcome)
                    responses.append((each, *errors[alike]))
                    continue
                handler, reply = each.route.handler, outcome.replies[0]
                if reply and reply[:1] == handler.json_prefix:
                    result = reply[1:].strip()
                else:
                    result = handler.result(reply, self.requests[number].id)
                if outcome.position != position:
                    template, envelope_bytes = _template(partition.token(outcome.position))
                    position = outcome.position
                responses.append((each, _OK, template % (len(result) + envelope_bytes, result)))
            except Exception as error:  # noqa: BLE001 - `error_response` logs it
                responses.append((each, *_error_response(each, error)))
        route, took_ns = self.received[0].route, int((monotonic() - self.start_s) * 1e9)
        self.responded += len(outcomes)
        self.owner.unanswered -= len(outcomes)
        if route.guard is not None and self.responded == len(self.received):
            del route.guard.open_requests[id(self.scope)]
        for each, status, rest in responses:
            each.responder.respond(status, rest)
            if (status >= _SERVER_ERROR or took_ns >= SLOW_NS) and route.samples is not None:
                failed = str(status) if status >= _SERVER_ERROR else ""
                note_request(f"POST {each.route.path}", start_ns=time_ns() - took_ns, failed=failed)

    async def _respond_when_released(self, partition: PartitionHandle, outcomes: Outcomes) -> None:
        while WITHHELD in self.scope:
            await self.scope[WITHHELD].wait()
        self._respond(partition, outcomes)


def _template(token: VectorClock) -> tuple[bytes, int]:
    """Return a response with places for its length and its result, and the length of its body without a result."""
    text = str(token)
    start, end = b'{"reply":', b',"token":%b}' % msgspec.json.encode(text)
    head = b"\r\ncontent-type: %b\r\n%b: %b\r\n\r\n%b" % (JSON.encode(), _TOKEN, text.encode("latin-1"), start)
    return b"content-length: %d" + head.replace(b"%", b"%%") + b"%b" + end.replace(b"%", b"%%"), len(start + end)


def _error_response(request: DirectRequest, error: Exception) -> tuple[int, bytes]:
    route, http = request.route, HttpRequest(request.scope())
    if route.below:
        http.scope[BELOW] = route.below
    try:
        response = route.error_response(http, error)
    except Exception as mistake:  # noqa: BLE001 - a service's problem may not be encodable
        response = route.error_response(http, mistake)
    # An error's headers may hold any text.
    if INVALID_IN_VALUE.search(b"".join(chain(*response.raw_headers))):
        return response.status_code, b""
    return response.status_code, b"\r\n".join([*map(b": ".join, response.raw_headers), b"", response.body])
