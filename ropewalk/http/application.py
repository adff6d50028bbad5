"""The ASGI application of a service: its operations, health, metrics and documentation.

    POST /commands/…  GET /state/…  POST /queries/…    what a typed service is asked (`ropewalk.http.typed_routes`)
    …                                                  the service's own operations
    GET /events  /health  /metrics  /openapi.json …    what every service has

Several services on one port have these paths below their names, `/orders/commands/…`.

A request meets one dictionary, its budget and its handler: no middleware, and no span unless tracing is on. Under
access control, its caller is identified and its permission is checked here, before its body is read. Single commands
and queries take a shorter way, which calls the same checks: `ropewalk.http.protocol.direct_commands`.

Promise:    every error is a problem (RFC 9457) that says whether anything happened.
Checked by: tests/http/test_edge.py, tests/observability/test_traces.py, tests/access/test_route_table.py
"""

import logging
import re
import traceback
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from importlib.metadata import version
from time import time_ns
from typing import Any, Final, cast

import msgspec
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import compile_path
from starlette.types import Receive, Scope, Send

from ropewalk.core.callers import ANONYMOUS
from ropewalk.errors import Failed, InvalidResult, OutcomeUnknown, Rejected, RopewalkError, described
from ropewalk.host.linger import current_load
from ropewalk.http.authorization import (
    ALLOWED,
    KEY_IN_QUERY,
    OWN_CREDENTIAL,
    PREPARED,
    VERIFIED,
    authorize,
    has_local_key,
    needs_local_key,
    not_signed_in,
    offer_basic,
    permission_of,
    verified_caller,
)
from ropewalk.http.budgets import CLAIM, EXEMPT_PATHS, admit
from ropewalk.http.builtin_routes.backup_routes import BACKUP_OPERATIONS
from ropewalk.http.builtin_routes.cluster_routes import CLUSTER_OPERATIONS
from ropewalk.http.builtin_routes.dead_letter_routes import ASIDE_OPERATIONS
from ropewalk.http.builtin_routes.event_routes import FOLLOWING_OPERATIONS
from ropewalk.http.builtin_routes.health import Health
from ropewalk.http.builtin_routes.purge_routes import PURGE_OPERATIONS
from ropewalk.http.builtin_routes.reader_routes import READER_OPERATIONS
from ropewalk.http.builtin_routes.split_routes import SPLIT_OPERATIONS
from ropewalk.http.builtin_routes.swagger_ui import documentation, folder, overview
from ropewalk.http.builtin_routes.worker_reports import node_health, node_metrics, whole_node_health
from ropewalk.http.cors import ORIGINS, add_cors_headers, is_allowed, preflight_response
from ropewalk.http.cross_site import READING_METHODS, foreign_page_problem
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.http.long_polls import LONG_POLLS, LongPolls
from ropewalk.http.openapi import Document, openapi
from ropewalk.http.problems import ERROR_RESPONSE, MEDIA_TYPE, Problem, no_such_path, problem_response
from ropewalk.http.protocol.connections import FastPath
from ropewalk.http.protocol.direct_requests import CallHandler, DirectRoute
from ropewalk.http.protocol.guarded_requests import answer_while_permitted, guarded_fast_path
from ropewalk.http.public_urls import BELOW, MOUNTED, public_url_of, service_link
from ropewalk.http.requests import CLOSING, check_query, header, json_response
from ropewalk.http.responses import ASKS, send_response
from ropewalk.http.typed_routes import typed_operations
from ropewalk.net.disconnects import CALLER
from ropewalk.observability.exception_log import is_reported
from ropewalk.observability.metrics import access_refused
from ropewalk.observability.span_recorder import Sampler, note_request, samples_of_callers
from ropewalk.observability.trace_buffer import SLOW_NS
from ropewalk.observability.traces import TRACEPARENT, answered, is_sampled, is_tracing, request_span, traces_all
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import ACCESS_OPERATIONS, FALLBACK_OPERATIONS
from ropewalk.runtime.service.guard import Guard
from ropewalk.runtime.service.operations import IN_HANDLER, JSON, Operation
from ropewalk.runtime.service.service import Service

LOG = logging.getLogger("ropewalk")

_Methods = dict[str, Operation]

_PARAMETER: Final = "{"

_OF_OPERATORS: Final = ("sql", "backup", "admin")
_CALLS: Final = ("commands", "queries", "job-runs", "workflow-runs")
"""The first path segments of a service's own functions, which are open without access control."""

_QUIET: Final = "operation"
"""The group of operations that operators' tools poll.

Tracing them would evict all other stored traces.
"""


class Application:
    """An ASGI application that routes requests to operations, whose handlers receive `handle`.

    `below` is the path prefix. `hint` is the advice given for an unknown path. With a `guard`, every request needs a
    caller and a permission.
    """

    def __init__(
        self,
        handle: object,
        operations: Iterable[Operation],
        *,
        below: str = "",
        hint: str = "",
        guard: Guard | None = None,
    ) -> None:
        self._guard = guard
        self._handle = handle
        self._below = below
        self._hint = hint or f"All paths are listed at {below}/docs."
        self._waiting = LongPolls()
        self._logged_origins: set[object] = set()
        self._is_tracing = traces_all()
        nodes = (lambda: handle.cluster.size) if isinstance(handle, Node) else lambda: 1
        self._samples = Sampler(nodes=nodes, load=current_load) if is_tracing() and not self._is_tracing else None
        self._of_callers = samples_of_callers()
        self._exact: dict[str, _Methods] = {}
        self._patterns: dict[str, tuple[re.Pattern[str], _Methods]] = {}
        for operation in operations:
            self._methods_at(operation.path)[operation.method] = operation
        # A pattern that begins with a parameter would also match the paths of others.
        self._patterns = dict(sorted(self._patterns.items(), key=lambda each: each[0].startswith(f"/{_PARAMETER}")))
        # The patterns that can match a path with each number of slashes. `{name:path}` matches any number.
        self._of_any_depth = [route for path, route in self._patterns.items() if ":" in path]
        self._by_depth = {
            depth: [route for path, route in self._patterns.items() if ":" in path or path.count("/") == depth]
            for depth in {path.count("/") for path in self._patterns}
        }

    @property
    def at_hand(self) -> FastPath | None:
        """Return the fast path that serves requests without a task, or None if absent or all are traced."""
        operations = [each for _, methods in self._patterns.values() for each in methods.values()]
        paths = [(each.at_hand, permission_of(each)) for each in operations if each.at_hand is not None]
        if self._is_tracing or not paths:
            return None
        return paths[0][0] if self._guard is None else guarded_fast_path(self._guard, paths)

    @property
    def direct_routes(self) -> Sequence[DirectRoute]:
        """Return the routes of the calls that can be served without ASGI."""
        return [
            DirectRoute(
                each.method,
                self._below + each.path,
                self._below,
                cast(Node, self._handle),
                each,
                each.handler,
                self._guard,
                partial(self.error_response, each),
                self._is_tracing,
                None if each.waits else self._samples,
                self._of_callers,
            )
            for methods in self._exact.values()
            for each in methods.values()
            if isinstance(each.handler, CallHandler) and _may_skip_asgi(each, each.handler)
        ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        CALLER.set(scope.get(ASKS))
        request = Request(scope, receive)
        operation = self._operation(scope)
        # Browsers send a preflight request without credentials.
        response = preflight_response(request) if operation.origins and is_allowed(scope, operation.origins) else None
        claim = None
        try:
            if response is None:
                if PREPARED in scope:
                    claim, answering = scope[CLAIM], _send_page(scope.pop(PREPARED), None, request)
                else:
                    if self._guard is not None:
                        operation = await self._permitted(self._guard, operation, scope)
                    elif _is_for_operators(operation, scope) and not _is_operator(request):
                        operation = _refusing(operation, needs_local_key(), is_reported=False)
                    if problem := foreign_page_problem(operation, scope):
                        operation = _refusing(operation, problem)
                    if _needs_budget(operation):
                        try:
                            claim = admit(scope, scope.get(VERIFIED))
                        except RopewalkError as error:
                            operation = _refusing(operation, error, is_reported=False)
                    is_traced = self._is_tracing or self._samples is not None
                    answering = (self._perhaps_traced if is_traced else self._answered)(operation, request)
                if claim is not None:
                    send = partial(claim.send, send)
                if self._guard is not None and operation.needs != "public":
                    await answer_while_permitted(self._guard, answering, operation, request, send)
                    return
                response = await answering
            if operation.origins:
                add_cors_headers(response, request, operation.origins)
            await send_response(response, scope, receive, send)
        finally:
            if claim is not None:
                claim.close()

    async def _permitted(self, guard: Guard, operation: Operation, scope: Scope) -> Operation:
        """Identify the caller, and return the operation if the caller may use it, else one that refuses."""
        if operation.key_in_query:
            scope[KEY_IN_QUERY] = True
        if operation.credential is not None:
            scope[OWN_CREDENTIAL] = partial(operation.credential, self._handle)
        is_routed = not isinstance(operation.handler, _Refusal)
        try:
            caller = await guard.identify(scope, is_public=is_routed and operation.needs == "public")
            scope[VERIFIED] = caller
            if is_routed:
                authorize(caller, operation, scope)
            elif caller.name == ANONYMOUS:
                raise not_signed_in()
        except Problem as problem:
            access_refused.labels(problem.name).inc()
            offer_basic(problem, scope)
            if operation.refusal_page is not None and (page := operation.refusal_page(Request(scope), problem)):
                return msgspec.structs.replace(_refusing(None, problem), handler=partial(_send_page, page))
            # Only a known caller's attempt may reach an audit trail: anybody could fill it otherwise.
            return _refusing(operation, problem, is_reported=problem.name == "may_not")
        return operation

    def close(self) -> None:
        """Abort long polls. Other requests are still answered."""
        self._waiting.close()

    async def _handled(self, operation: Operation, request: Request) -> Response:
        if request.scope["query_string"] and (
            known := [each.name for each in operation.parameters if each.place == "query"]
        ):
            try:
                check_query(request, known)
            except RopewalkError as error:
                return await _refusing(operation, error).handler(self._handle, request)
        if not operation.waits:
            return await operation.handler(self._handle, request)
        # A router's link has its own, which also end when that router stops.
        waiting = request.scope.setdefault(LONG_POLLS, self._waiting)
        request.scope[CLOSING] = lambda: waiting.is_closing
        with waiting.one(changes=operation.changes and operation.method != "GET"):
            return await operation.handler(self._handle, request)

    async def _answered(self, operation: Operation, request: Request) -> Response:
        request.scope[ERROR_RESPONSE] = self.error_response
        try:
            response = await self._handled(operation, request)
            if (size := len(getattr(response, "body", b""))) > UNCOUNTED_BYTES and CLAIM in request.scope:
                request.scope[CLAIM].hold_response(size, has_effect=operation.changes and operation.method != "GET")
        except Exception as error:  # noqa: BLE001 - `error_response` logs it
            return self.error_response(operation, request, error)
        return response

    def error_response(self, operation: Operation, request: Request, error: Exception) -> Response:
        """Return the response for an error that an operation raised, and log an unexpected one."""
        # Clients that accept problem details get them: ours classify errors by them.
        told = problem_response if operation.errors is None or _reads_problems(request) else operation.errors
        if not isinstance(error, RopewalkError):
            # The supervisor: what a handler raises by mistake is its caller's answer, and stops nobody else.
            LOG.error("%s %s", request.scope["method"], request.scope["path"], exc_info=error)
            return told(_internal(error, changes=operation.changes and operation.method != "GET"))
        if isinstance(error, Failed) and error.__cause__ is not None and not is_reported(error.__cause__):
            self._log_cause(request, error.__cause__)
        if isinstance(error, Problem) and error.more.get("documentation") == "/docs":
            error.more = {**error.more, "documentation": service_link(request.scope, "/docs")}
        if isinstance(error, Problem) and error.more_for is not None:
            more = error.more | error.more_for(request)
            error = Problem(error.status, error.name, str(error), more=more, headers=error.headers)
        return _with_headers(told(error), error)

    def _log_cause(self, request: Request, cause: BaseException) -> None:
        """Log an exception of the service's code. Only the first from each source line gets a traceback."""
        method, path = request.scope["method"], request.scope["path"]
        lines = [(frame.f_code.co_filename, number) for frame, number in traceback.walk_tb(cause.__traceback__)]
        origin = type(cause).__name__, tuple(lines[-1:])
        if origin in self._logged_origins:
            LOG.error("%s %s: %s (its traceback was logged before)", method, path, described(cause))
        else:
            self._logged_origins.add(origin)
            LOG.error("%s %s", method, path, exc_info=cause)

    async def _perhaps_traced(self, operation: Operation, request: Request) -> Response:
        """Serve a request, tracing it if all are traced, its caller traces it, or it is sampled.

        Untraced requests that are slow or fail are recorded too.
        """
        if self._samples is None:
            return await self._traced(operation, request)
        if operation.waits or operation.group == _QUIET:
            return await self._answered(operation, request)
        if is_sampled(dict(request.scope["headers"]).get(TRACEPARENT), self._samples, self._of_callers):
            return await self._traced(operation, request)
        start_ns = time_ns()
        response = await self._answered(operation, request)
        has_failed = response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR
        if has_failed or time_ns() - start_ns >= SLOW_NS:
            name = f"{operation.method} {self._below}{operation.path}"
            note_request(name, start_ns=start_ns, failed=str(response.status_code) if has_failed else "")
        return response

    async def _traced(self, operation: Operation, request: Request) -> Response:
        scheme = public_url_of(request.scope).scheme
        with request_span(operation.method, self._below + operation.path, request.headers, scheme=scheme) as span:
            response = await self._answered(operation, request)
            answered(span, response.status_code, is_error=response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR)
            return response

    def _methods_at(self, path: str) -> _Methods:
        if _PARAMETER not in path:
            return self._exact.setdefault(path, {})
        return self._patterns.setdefault(path, (path_pattern(path), {}))[1]

    def _operation(self, scope: Scope) -> Operation:
        path = scope["path"].removeprefix(self._below)
        methods = self._exact.get(path)
        if methods is None:
            methods = self._matched(scope, path)
        if methods is None:
            return _refusing(None, no_such_path(scope["path"], self._hint))
        operation = methods.get("GET" if scope["method"] == "HEAD" else scope["method"])
        if operation is None:
            allow = ", ".join(sorted(methods))
            detail = f"{scope['path']} accepts {allow}, not {scope['method']}."
            problem = Problem(HTTPStatus.METHOD_NOT_ALLOWED, "method_not_allowed", detail, allow=allow)
            # Told as all errors of this path are.
            return _refusing(next(iter(methods.values())), problem)
        return operation

    def _matched(self, scope: Scope, path: str) -> _Methods | None:
        for pattern, methods in self._by_depth.get(path.count("/"), self._of_any_depth):
            matched = pattern.match(path)
            if matched is not None:
                scope["path_params"] = matched.groupdict()
                return methods
        return None


def path_pattern(path: str) -> re.Pattern[str]:
    """Compile a route's path. Starlette's own pattern stops at a line break in `{name:path}`, or drops a last one."""
    return re.compile(compile_path(path)[0].pattern.removesuffix("$") + r"\Z", re.DOTALL)


class Edge(Application):
    """The ASGI application of one service."""

    def __init__(self, node: Node, *, below: str = "", more: Sequence[Operation] = ()) -> None:
        service = node.service
        guard = guard_of({node.name: node})
        pages = documentation(service.name, partial(document_of, service, below=below, is_guarded=guard is not None))
        if not below:
            more = [*more, *_access_operations(guard, {node.name: node})]
        own = all_operations_of(service)
        others = _without(more, map(_first_part, own))
        if guard is not None:
            own = [*own, *ACCESS_OPERATIONS.of(service)(guard.access)]
        # The service's own come last: one may take the place of a page.
        super().__init__(node, [*others, *pages, *own], below=below, guard=guard)


class SharedEdge:
    """The application of several services: each under its name as a path prefix, plus a few node-wide paths.

    Raises Rejected if a service's name collides with a node-wide path. Operations in `more` whose path starts with a
    service's name are left out.
    """

    at_hand: FastPath | None = None

    def __init__(self, nodes: Mapping[str, Node], *, more: Sequence[Operation] = ()) -> None:
        operations = [
            _health_of_all(nodes),
            METRICS,
            *CLUSTER_OPERATIONS,
            *SPLIT_OPERATIONS,
            *BACKUP_OPERATIONS,
            *overview(list(nodes)),
        ]
        for operation in operations:
            if operation.path.removeprefix("/") in nodes:
                raise Rejected(f"{operation.path} is a path of the whole node. Rename the service, or run it alone.")
        paths = " or ".join(f"/{name}" for name in nodes)
        hint = f"This node runs several services, so add the name of one to its URL. Their paths begin with {paths}."
        # What the cluster is asked, and for all data of the node, any of them answers.
        guard = guard_of(nodes)
        others = [*_without(more, nodes), *_access_operations(guard, nodes)]
        self._whole = Application(
            next(iter(nodes.values())), [*others, *operations, *map(folder, nodes)], hint=hint, guard=guard
        )
        self._services = {name: Edge(node, below=f"/{name}") for name, node in nodes.items()}
        self.direct_routes = [route for edge in self._services.values() for route in edge.direct_routes]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        name, slash, _ = scope["path"].removeprefix("/").partition("/")
        application = self._services.get(name) if slash else None
        if application is not None:
            scope[BELOW] = f"/{name}"
        await (application or self._whole)(scope, receive, send)

    def close(self) -> None:
        """Abort long polls. Other requests are still answered."""
        for edge in (self._whole, *self._services.values()):
            edge.close()


def edge_of(nodes: Mapping[str, Node], *, more: Sequence[Operation] = ()) -> Edge | SharedEdge:
    """Return the application for the services on one node. A single service gets no path prefix.

    `more` are node-wide operations, absent from the OpenAPI documents. Any whose first path segment a service uses is
    left out.
    """
    return Edge(*nodes.values(), more=more) if len(nodes) == 1 else SharedEdge(nodes, more=more)


def guard_of(nodes: Mapping[str, Node]) -> Guard | None:
    """Return the guard of a node's services. Raises Rejected if one has an access folder but no guard."""
    for node in nodes.values():
        if node.access is not None and node.guard is None:
            raise Rejected(f"{node.name} can't be served without its guard. Open it with `open_guarded_nodes`.")
    return next((node.guard for node in nodes.values() if node.guard is not None), None)


def _access_operations(guard: Guard | None, nodes: Mapping[str, Node]) -> Sequence[Operation]:
    if guard is None:
        return () if takes(nodes, "access") else PURGE_OPERATIONS
    if takes(nodes, "access"):
        raise Rejected("Access control needs the paths below /access, but a service has some. Rename them.")
    return guard.operations()


def takes(nodes: Mapping[str, Node], first_part: str) -> bool:
    """Return True if a service uses the first path segment `first_part`, so node-wide routes can't."""
    if len(nodes) > 1:
        return first_part in nodes
    return any(_first_part(each) == first_part for node in nodes.values() for each in all_operations_of(node.service))


def _without(more: Sequence[Operation], taken: Iterable[str]) -> list[Operation]:
    """Return the operations whose first path segment is not in `taken`."""
    names = {*taken}
    return [each for each in more if _first_part(each) not in names]


def _first_part(operation: Operation) -> str:
    return operation.path.split("/")[1]


def _with_headers(response: Response, error: RopewalkError) -> Response:
    """Add a problem's headers, such as the challenge of a 401, to an error response of another format."""
    for name, value in error.headers.items() if isinstance(error, Problem) else ():
        response.headers.setdefault(name, value)
    return response


def _reads_problems(request: Request) -> bool:
    return MEDIA_TYPE in (header(request, b"accept") or "")


def _internal(error: Exception, *, changes: bool) -> RopewalkError:
    """Return the error to report to the caller for an unexpected exception."""
    told = f"Internal error ({type(error).__name__})."
    if isinstance(error, InvalidResult):
        told = f"{told} {error.mistake}"
    if changes:
        return OutcomeUnknown(f"{told} The request may have taken effect.")
    return Failed(f"{told} Nothing was changed.")


class _Refusal(msgspec.Struct, frozen=True):
    """A handler that raises `problem`, after it has told `report`."""

    problem: RopewalkError
    report: Callable[[Any, Request, RopewalkError], Awaitable[None]] | None

    async def __call__(self, handle: object, request: Request) -> Response:
        if self.report is not None:
            await self.report(handle, request, self.problem)
        raise self.problem


def _is_for_operators(operation: Operation, scope: Scope) -> bool:
    """Return True if a request needs the local key on a node without access control."""
    if MOUNTED in scope:
        # The console checks for itself, since it also admits users who have signed in. So does `health_response`.
        return str(scope["path"]).split("/")[1] != "console" and scope["path"] != "/health"
    if (
        operation.needs == "operate"
        and operation.method not in READING_METHODS
        and _first_part(operation) == "webhooks"
    ):
        # A node on loopback sends webhooks to private addresses too, and a proxy's visitor looks like a local caller.
        return True
    return operation.needs in _OF_OPERATORS and _first_part(operation) not in _CALLS


def _may_skip_asgi(operation: Operation, handler: CallHandler) -> bool:
    """Return False if a program has given a call's operation a rule that only the application knows."""
    if operation.credential is not None or {*operation.owner.values()} - {IN_HANDLER}:
        return False
    if _is_for_operators(operation, {}) or (operation.waits and handler.procedure.changes):
        return False
    return operation.method == ("POST" if handler.arguments_in_url is None else "GET")


def _is_operator(request: Request) -> bool:
    return ALLOWED in request.scope or has_local_key(request)


def _needs_budget(operation: Operation) -> bool:
    """Return False for health checks, and for refusals that don't wait for an audit trail."""
    if isinstance(operation.handler, _Refusal):
        return operation.handler.report is not None
    return operation.path not in EXEMPT_PATHS


async def _send_page(page: Response, _: object, __: Request) -> Response:
    return page


def _refusing(like: Operation | None, problem: RopewalkError, *, is_reported: bool = True) -> Operation:
    """Return an operation that refuses every request with `problem`, in the error format of `like`."""
    if like is None:
        return Operation(
            method="GET", path="", summary="", handler=_Refusal(problem, None), group=_QUIET, needs="public"
        )
    return Operation(
        method="GET",
        path=like.path,
        summary="",
        handler=_Refusal(problem, like.refused if is_reported else None),
        errors=like.errors,
        origins=like.origins,
        group="" if is_reported else _QUIET,
        needs="public",
    )


def document_of(service: Service, *, below: str = "", is_guarded: bool = False) -> Document:
    """Return the OpenAPI document of a service served under the path prefix `below`."""
    document = openapi(service.name, version("ropewalk"), all_operations_of(service), is_guarded=is_guarded)
    return {**document, "servers": [{"url": below}]} if below else document


def all_operations_of(service: Service) -> Sequence[Operation]:
    """Return the operations of a service, and those that every service has."""
    fallbacks = FALLBACK_OPERATIONS.of(service)
    taken = {(each.method, each.path) for each in service.operations if each not in fallbacks}
    own = [
        *typed_operations(service),
        *(each for each in service.operations if each not in fallbacks or (each.method, each.path) not in taken),
        *(FOLLOWING_OPERATIONS if service.shows_events else ()),
    ]
    if origins := ORIGINS.of(service):
        own = [msgspec.structs.replace(each, origins=each.origins | origins) for each in own]
    return [
        *own,
        *ASIDE_OPERATIONS,
        *READER_OPERATIONS,
        *CLUSTER_OPERATIONS,
        *SPLIT_OPERATIONS,
        *BACKUP_OPERATIONS,
        *_OF_EVERY_SERVICE,
    ]


def health_response(request: Request, health: object, *, serves: bool) -> Response:
    """Return a health report. A mount's visitor, or a caller without `monitor`, learns only `serves`."""
    caller, status = verified_caller(request), HTTPStatus.OK if serves else HTTPStatus.SERVICE_UNAVAILABLE
    if caller is None and MOUNTED in request.scope and not _is_operator(request):
        brief = json_response({"serves": serves}, status=status)
        # RFC 9110, 11.6.1: any response may say that a credential would change it.
        brief.headers.update(needs_local_key().headers)
        return brief
    shown = health if caller is None or (caller.may("monitor") and not caller.only) else {"serves": serves}
    return json_response(shown, status=status)


async def _health(node: Node, request: Request) -> Response:
    health = await node_health(node)
    return health_response(request, health, serves=health.serves)


def _health_of_all(nodes: Mapping[str, Node]) -> Operation:
    async def handle(_: Node, request: Request) -> Response:
        health = await whole_node_health(nodes)
        return health_response(request, health, serves=health.serves)

    return Operation(
        method="GET", path="/health", summary="The state of each service", handler=handle, needs="public"
    )


async def _metrics(node: Node, _: Request) -> Response:
    return Response(await node_metrics(node), media_type=CONTENT_TYPE_LATEST)


METRICS: Final = Operation(
    method="GET",
    path="/metrics",
    summary="Metrics for Prometheus",
    handler=_metrics,
    answer={"text/plain": str},
    needs="monitor",
    group="operation",
)
_OF_EVERY_SERVICE: Final[Sequence[Operation]] = (
    Operation(
        method="GET",
        path="/health",
        summary="The state of each partition, also of companions: 200 if all accept writes, otherwise 503",
        handler=_health,
        answer={JSON: Health},
        needs="public",
        group="operation",
    ),
    METRICS,
)
