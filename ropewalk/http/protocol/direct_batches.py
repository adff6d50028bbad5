"""The accepted requests of the direct path, from their submission to their responses.

    requests with the same service and terms ──► `DirectBatch` ──► `pipeline.submit` ──► responses
    a lone Strong query, if its replica is current ──► `answer_alone`, without a batch or a task

While a request waits, it counts in its own caller's budget, and the guard reviews its own credential. A large
response counts until the client has read it, so the application sends that one.

Promise:    the response is the one that the application would send; no call runs on both paths; a revoked credential
            ends only its own requests.
Checked by: tests/http/test_mixed_callers.py, tests/http/test_direct_queries.py, tests/http/test_lone_queries.py
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from contextvars import Context, copy_context
from functools import lru_cache, partial
from http import HTTPStatus
from itertools import chain
from time import monotonic, time_ns
from typing import Any, Final, Protocol

import msgspec
from opentelemetry import context as otel_context
from opentelemetry import trace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.errors import RopewalkError
from ropewalk.http.authorization import PREPARED, VERIFIED, WITHHELD, aborted
from ropewalk.http.budgets import CLAIM, Claim, has_room
from ropewalk.http.cors import add_cors_headers, cors_headers
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.http.problems import Problem
from ropewalk.http.protocol.direct_requests import DirectRequest
from ropewalk.http.protocol.request_cycle import INVALID_IN_VALUE
from ropewalk.http.public_urls import BELOW
from ropewalk.http.responses import Headers, whole_response
from ropewalk.observability.span_recorder import note_request
from ropewalk.observability.trace_buffer import SLOW_NS
from ropewalk.observability.traces import answered
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.placed_partition import relief_of
from ropewalk.runtime.calls.read_dispatch import ReadDispatch
from ropewalk.runtime.partition.relief import CROWD
from ropewalk.runtime.service.handles import ReadAnswer
from ropewalk.runtime.service.operations import JSON, TOKEN

_OK, _SERVER_ERROR = int(HTTPStatus.OK), int(HTTPStatus.INTERNAL_SERVER_ERROR)
_TOKEN: Final = TOKEN.lower().encode()


class BatchOwner(Protocol):
    """The source of a server's batches, which counts their `unanswered` requests."""

    unanswered: int
    callers: int
    """The recent peak of the requests in progress."""
    start_task: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]


def answer_alone(request: DirectRequest) -> bool:
    """Answer a query at once, or return False if it needs a batch: to wait, or for a large response or an error."""
    start_s, call = monotonic(), request.call
    if not has_room(request.responder.scope_for([]), request.caller):
        return False
    # As in a task, the context variables that a query sets must not outlast it.
    request.begun = read = _context_of(request).run(pipeline.read_at_once, call, request.terms)
    if type(read) is not ReadAnswer or (monotonic() - start_s) * 1e9 >= SLOW_NS:
        return False
    response = None
    with suppress(Exception):
        response = _success(request, read.answer, str(call.partition.token(read.position)))
    if type(response) is not bytes:
        return False
    _respond(request, _OK, response)
    return True


class DirectBatch(msgspec.Struct, eq=False):
    """Commands, or queries, with the same service and terms. Each has its `claim` until it is answered."""

    owner: BatchOwner
    start_s: float
    requests: list[DirectRequest] = []
    _dispatch: Dispatch | ReadDispatch | None = None
    _unanswered: int = 0

    def submit(self) -> int:
        """Send the requests to their partitions, and return how many of those another process leads."""
        self._unanswered = len(self.requests)
        self.owner.unanswered += self._unanswered
        if (guard := self.requests[0].route.guard) is not None:
            guard.before_review.add(self._register)
        terms = self.requests[0].terms
        if delay_s := self._delay_s():
            later = msgspec.structs.replace(terms, deadline_s=terms.deadline_s - delay_s)
            asyncio.get_running_loop().call_later(delay_s, self._submit_late, later)
            return 0
        return self._submit_now(terms)

    def _delay_s(self) -> float:
        """Return how long the requests give way to those of followers: see `runtime.partition.relief`."""
        first = self.requests[0]
        if self.owner.callers < CROWD or (relief := relief_of(first.route.node.partitions)) is None:
            return 0.0
        return relief.delay_s(self.owner.callers, first.terms.deadline_s, first.terms.priority)

    def _submit_late(self, terms: pipeline.Terms) -> None:
        self.requests = [each for each in self.requests if each.claim is not None]
        if self.requests:
            self._submit_now(terms)

    def _submit_now(self, terms: pipeline.Terms) -> int:
        requests, first = self.requests, self.requests[0]
        # A query's log lines name its trace, also if that isn't recorded.
        has_contexts = first.route.traces_all and not first.call.procedure.changes
        dispatch = pipeline.submit(
            first.route.node,
            [each.call for each in requests],
            terms,
            self._receive,
            self.owner.start_task,
            clients=[each.responder.client for each in requests],
            contexts=[*map(_context_of, requests)] if has_contexts else (),
            begun=first.begun,
        )
        first.begun = None
        if self._unanswered:
            self._dispatch = dispatch
        return dispatch.remote_leaders

    def _receive(self, outcomes: pipeline.Outcomes) -> None:
        is_slow = (monotonic() - self.start_s) * 1e9 >= SLOW_NS
        failures: dict[object, tuple[int, bytes]] = {}
        token, token_text = None, ""
        for number, outcome in outcomes:
            request = self.requests[number]
            if request.claim is None:
                # The guard has aborted it.
                continue
            response: bytes | Response
            if isinstance(outcome, Exception):
                status, response = _shared_failure(request, outcome, failures)
            else:
                if outcome[1] is not token:
                    token, token_text = outcome[1], str(outcome[1])
                try:
                    status, response = _OK, _success(request, outcome[0], token_text)
                    if isinstance(response, Response):
                        request.claim = request.claim.split()
                        request.claim.hold_response(len(response.body), has_effect=request.call.procedure.changes)
                except Exception as error:  # noqa: BLE001 - `error_response` logs it
                    status, response = _failure(request, error)
            if is_slow or status >= _SERVER_ERROR:
                self._note(request, status)
            if request.reviewed is not None and WITHHELD in request.reviewed:
                self.owner.start_task(self._end_when_released(request, status, response))
            else:
                self._end(request, status, response)

    def _note(self, request: DirectRequest, status: int) -> None:
        """Show a slow or failed request in the console, unless it has a trace."""
        if request.route.samples is not None and request.span is None:
            start_ns = time_ns() - int((monotonic() - self.start_s) * 1e9)
            failed = str(status) if status >= _SERVER_ERROR else ""
            note_request(f"{request.route.method} {request.route.path}", start_ns=start_ns, failed=failed)

    def _register(self) -> None:
        """Have the guard review the credential of each request that still waits."""
        for request in self.requests:
            guard, is_public = request.route.guard, request.route.operation.needs == "public"
            if guard is not None and request.claim is not None and request.reviewed is None and not is_public:
                request.reviewed = scope = {**request.scope(), VERIFIED: request.caller}
                guard.open_requests[id(scope)] = scope, partial(self._abort, request)

    def _abort(self, request: DirectRequest, reason: RopewalkError) -> None:
        """End a request whose credential has ended. Its command is withdrawn if it still waits."""
        if self._dispatch is not None:
            self._dispatch.withdraw(self.requests.index(request))
        self._end(request, *_failure(request, aborted(request.route.operation, reason)))
        if request.reviewed is not None and WITHHELD in request.reviewed:
            request.reviewed.pop(WITHHELD).set()

    async def _end_when_released(self, request: DirectRequest, status: int, response: bytes | Response) -> None:
        scope = request.reviewed or {}
        while WITHHELD in scope:
            await scope[WITHHELD].wait()
        if request.claim is not None:
            self._end(request, status, response)

    def _end(self, request: DirectRequest, status: int, response: bytes | Response) -> None:
        claim: Claim = request.claim  # type: ignore[assignment]
        request.claim = None
        guard = request.route.guard
        if guard is not None and request.reviewed is not None:
            del guard.open_requests[id(request.reviewed)]
        self.owner.unanswered -= 1
        self._unanswered -= 1
        if not self._unanswered:
            # The dispatch refers to this batch, which only the garbage collector would free.
            self._dispatch = None
            if guard is not None:
                guard.before_review.remove(self._register)
        if type(response) is bytes:
            claim.release()
        if type(response) is bytes and request.span is None:
            request.responder.respond(status, response)
        else:
            _respond(request, status, response, claim)


def _context_of(request: DirectRequest) -> Context:
    """Return a new context, in which the request's span is the current one."""
    context = copy_context()
    if request.span is not None:
        context.run(otel_context.attach, trace.set_span_in_context(request.span))
    return context


def _respond(request: DirectRequest, status: int, response: bytes | Response, claim: Claim | None = None) -> None:
    """Write a small response, or pass a large one to the application with its `claim`. End the request's span."""
    if (span := request.span) is not None:
        request.span = None
        # The connection may begin its next request now, which is no part of this trace.
        with trace.use_span(trace.INVALID_SPAN):
            _respond(request, status, response, claim)
        answered(span, status, is_error=status >= _SERVER_ERROR)
        span.end()
    elif type(response) is bytes:
        request.responder.respond(status, response)
    else:
        scope = {**request.scope(), PREPARED: response, CLAIM: claim}
        if request.caller is not None:
            scope[VERIFIED] = request.caller
        request.responder.decline(scope, request.body)


def _success(request: DirectRequest, reply: bytes | None, token: str) -> bytes | Response:
    """Return a small response's headers and body, or a large response. Raises the error that the reply holds."""
    route = request.route
    handler, origins = route.handler, route.operation.origins
    result = handler.result(reply, request.call.message)
    origin = request.headers.get(b"origin") if origins else None
    head, start, end = _envelope(handler.procedure.changes, token, handler.headers, origins, origin)
    if (size := len(start) + len(result) + len(end)) <= UNCOUNTED_BYTES:
        return b"content-length: %d\r\n%b%b%b%b" % (size, head, start, result, end)
    response = whole_response(start + result + end, JSON)
    response.raw_headers += [(_TOKEN, token.encode("latin-1")), *handler.headers]
    return response


@lru_cache(maxsize=64)
def _envelope(
    changes: bool, token: str, last: Headers, origins: frozenset[str], origin: bytes | None
) -> tuple[bytes, bytes, bytes]:
    """Return the headers of a success after its length, and the parts of its body before and after its result."""
    headers = [(b"content-type", JSON.encode()), (_TOKEN, token.encode("latin-1")), *last]
    if origins:
        headers += cors_headers(origin, origins, [b"content-length", *dict(headers)])
    head = b"".join([b"%b: %b\r\n" % each for each in headers]) + b"\r\n"
    return head, b'{"reply":' if changes else b'{"answer":', b',"token":%b}' % msgspec.json.encode(token)


def _shared_failure(
    request: DirectRequest, error: Exception, known: dict[object, tuple[int, bytes]]
) -> tuple[int, bytes]:
    """Format an error once for the requests that it has ended together. A problem may differ for each caller."""
    if isinstance(error, Problem):
        return _failure(request, error)
    key = id(error), request.route, request.headers.get(b"accept"), request.headers.get(b"origin")
    if key not in known:
        known[key] = _failure(request, error)
    return known[key]


def _failure(request: DirectRequest, error: Exception) -> tuple[int, bytes]:
    """Return the status, and the headers and body, of an error's response."""
    route, http = request.route, HttpRequest(request.scope())
    if route.below:
        http.scope[BELOW] = route.below
    if request.caller is not None:
        http.scope[VERIFIED] = request.caller
    with nullcontext() if request.span is None else trace.use_span(request.span):
        try:
            response = route.error_response(http, error)
        except Exception as mistake:  # noqa: BLE001 - a service's problem may not be encodable
            response = route.error_response(http, mistake)
    if route.operation.origins:
        add_cors_headers(response, http, route.operation.origins)
    # An error's headers may hold any text.
    if INVALID_IN_VALUE.search(b"".join(chain(*response.raw_headers))):
        return response.status_code, b""
    return response.status_code, b"\r\n".join([*map(b": ".join, response.raw_headers), b"", response.body])
