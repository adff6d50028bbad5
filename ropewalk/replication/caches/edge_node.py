"""An edge node: it serves a service's paths without a log, answering reads from a cache and proxying the rest.

    GET /products/roses    from the cache, at most a second old
    GET /edges             the edge nodes; /health and /metrics are this node's own, too
    anything else          forwarded to the service, with its Idempotency-Key

A read that needs the newest state is forwarded: one with a `Ropewalk-Token`, a `level`, or `Cache-Control: no-cache`.
Each cached response has `Age` and `ETag`, and `Cache-Status` (RFC 9211) says how it was found. Downstream caches must
revalidate it (`Cache-Control: no-cache`), since they get no invalidations.

A response that depends on the caller is neither cached nor shared (RFC 9111, 3 and 4.1). Each caller's own request is
forwarded instead. Under access control, so is every request with a credential.

Checked by: tests/replication/caches/test_edge_node.py, tests/access/test_edge_nodes.py
"""

import re
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk.access.edge_guard import EdgeGuard, open_edge_guard
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.host.tasks import background_tasks, is_set_within, open_tasks
from ropewalk.http.application import METRICS, Application, health_response
from ropewalk.http.endpoints import operation_of
from ropewalk.http.problems import problem_response
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.requests import deadline_s_of
from ropewalk.http.responses import respond
from ropewalk.http.reverse_proxy import ForwardedRequest, Forwarder, ReverseProxy, forwarding, passed_back, target_of
from ropewalk.http.server import DEFAULT_HOST, serving_application
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.observability.metrics import edge_requests
from ropewalk.replication.caches.cached_reads import CachedReads, CacheStatus, Copy, Loaded
from ropewalk.replication.caches.group import Group, Role, edges_endpoint
from ropewalk.replication.caches.invalidation import InvalidationListener
from ropewalk.runtime.service.operations import DEADLINE, JSON, TOKEN, Operation
from ropewalk.storage.caches.port import Cache

_ABOUT_DATA: Final = (HTTPStatus.OK, HTTPStatus.NOT_FOUND)
"""Cacheable statuses. Any other describes the service's condition, or a fault in the request."""

_HEARS_S: Final = 5.0
"""After this long without a response from the change feed, the service counts as unreachable."""

_TOKEN: Final = TOKEN.lower().encode()
_DEADLINE: Final = DEADLINE.lower().encode()
_TAKES_NO_OLD: Final = re.compile(rb"(?:^|[\s,])(?:no-cache|no-store|max-age=0)(?:$|[\s,])", re.IGNORECASE)
_NOT_SHARED: Final = re.compile(rb"(?:^|[\s,])(?:private|no-store)(?:$|[\s,=])", re.IGNORECASE)
_LEVEL: Final = re.compile(rb"(?:^|&)level=")


_WRITTEN_HERE: Final = frozenset({b"age", b"cache-control", b"cache-status", b"etag", b"expires"})
"""Freshness headers that are dropped from a cached response, because the edge node sets its own."""

_DEPENDS_ON_CALLER: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


Headers = Sequence[tuple[bytes, bytes]]


class _OfOneCaller(Rejected):
    """The response to a read depends on the caller, so it can't be shared."""


class EdgeHealth(msgspec.Struct, frozen=True):
    """An edge node's health.

    It `serves` while it can reach the service; `heard_s_ago` is the time since then. Otherwise it has `reasons`.
    """

    serves: bool
    heard_s_ago: float | None
    reasons: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class EdgeNode:
    """The ASGI application of an edge node, created by `open_edge`."""

    def __init__(
        self,
        group: Group,
        service: Forwarder,
        hearing: InvalidationListener,
        reads: CachedReads,
        guard: EdgeGuard | None = None,
    ) -> None:
        self._guard = guard
        self._service = service
        self._hearing = hearing
        self._reads = reads
        self._own = Application(hearing, [operation_of(edges_endpoint(group)), _HEALTH, METRICS], guard=guard)
        self._passing_on = ReverseProxy(service, check=guard.check_forwarded if guard else None)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["method"] in ("GET", "HEAD"):
            path = scope["path"]
            if path in _OWN_PATHS:
                await self._own(scope, receive, send)
                return
            subject = self._hearing.paths.subject(path)
            headers, query = scope["headers"], scope["query_string"]
            if subject is not None and (asked := _asked(headers, query)) is not None:
                prefix = "" if self._guard is None else _cache_prefix(self._guard, headers, query)
                if prefix is not None:
                    await self._answer(scope, receive, send, subject=subject, known=asked, prefix=prefix)
                    return
        await self._pass_on(scope, receive, send)

    def close(self) -> None:
        """Abort long polls."""
        self._own.close()
        self._passing_on.close()

    def at_hand(self, target: bytes, headers: Headers) -> bytes | None:
        """Answer a GET from the in-process cache, or return None. `http.protocol.connections` has the format."""
        path, _, query = target.partition(b"?")
        prefix = "" if self._guard is None else _cache_prefix(self._guard, headers, query)
        if prefix is None or (self._guard is not None and self._guard.identify_at_once(headers) is None):
            return None
        known = _asked(headers, query)
        subject = None if known is None or b"%" in path else self._hearing.paths.subject(path.decode("latin-1"))
        copy = None if subject is None else self._reads.at_hand(prefix + target.decode("latin-1"), subject)
        if copy is None or known or copy.status != HTTPStatus.OK:
            return None
        _COUNTS[CacheStatus.HIT].inc()
        lines = [b"%b: %b\r\n" % header for header in self._headers(copy, CacheStatus.HIT)]
        return b"".join([*lines, b"content-length: %d\r\n\r\n" % len(copy.body), copy.body])

    def _headers(self, copy: Copy, how: CacheStatus) -> list[tuple[bytes, bytes]]:
        own = [(b"etag", copy.etag.encode()), (b"cache-control", b"no-cache"), (b"cache-status", _STATUS[how])]
        if how is CacheStatus.HIT or how is CacheStatus.JOINED:
            own.append((b"age", b"%d" % max(0, int(self._hearing.age_s))))
        return [*copy.headers, *own]

    async def _pass_on(self, scope: Scope, receive: Receive, send: Send) -> None:
        _PASSED_ON.inc()
        await self._passing_on(scope, receive, send)

    async def _answer(
        self, scope: Scope, receive: Receive, send: Send, *, subject: str, known: bytes, prefix: str
    ) -> None:
        target = target_of(scope)

        async def load() -> Loaded:
            # Without the caller's headers: all get the same answer.
            response = await self._service.answer(ForwardedRequest("GET", target), deadline_s=DEADLINE_DEFAULT_S)
            if response.status in _DEPENDS_ON_CALLER or _is_of_one_caller(response.headers):
                raise _OfOneCaller(f"The answer at {target.decode('latin-1')} depends on who asks.")
            headers = [header for header in passed_back(response.headers) if header[0] not in _WRITTEN_HERE]
            return Loaded(response.status, headers, response.body, response.status in _ABOUT_DATA)

        try:
            if self._guard is not None:
                # For the host and the rate. The node has decided what anonymous callers may read.
                await self._guard.check(scope, "public", {})
            deadline_s = deadline_s_of(Request(scope)) if _has(scope, _DEADLINE) else DEADLINE_DEFAULT_S
            copy, how = await self._reads.read(
                prefix + target.decode("latin-1"), subject, load, deadline_s=deadline_s
            )
        except _OfOneCaller:
            await self._pass_on(scope, receive, send)
            return
        except RopewalkError as error:
            await problem_response(error)(scope, receive, send)
            return
        _COUNTS[how].inc()
        headers = self._headers(copy, how)
        if known and copy.status == HTTPStatus.OK and _names(known, copy.etag.encode()):
            await respond(scope, send, HTTPStatus.NOT_MODIFIED, headers, b"")
        else:
            await respond(scope, send, copy.status, headers, copy.body)


@asynccontextmanager
async def open_edge(
    join: str,
    cache: Cache,
    *,
    host: str = DEFAULT_HOST,
    port: int = 0,
    bounds: ConnectionBounds | None = None,
    public_url: str = "",
    access: AccessFolder | None = None,
) -> AsyncIterator[str]:
    """Run an edge node and yield its URL.

    `join` is the URL of a node of the service, or of another edge node. It starts even if the service does not
    respond. When the block ends, it notifies the group and finishes its pending requests.

    With an `access` folder, it raises Rejected if the service turns out to have no access control.
    """
    group = Group(access)
    async with AsyncExitStack() as stack:
        service = await stack.enter_async_context(forwarding("service", [join.rstrip("/")], access))
        # With connections of its own: it is not to wait behind requests.
        log = await stack.enter_async_context(forwarding("log", [join.rstrip("/")], access))
        guard = await stack.enter_async_context(open_edge_guard(access, log))
        tasks = await stack.enter_async_context(open_tasks())
        hearing = InvalidationListener(log)
        await stack.enter_async_context(background_tasks(hearing.run()))
        await is_set_within(hearing.first_heard, _HEARS_S)
        edge = EdgeNode(group, service, hearing, CachedReads(cache, hearing, tasks), guard)
        tls = guard.server_context if guard else None
        url = await stack.enter_async_context(
            serving_application(
                edge, host=host, port=port, bounds=bounds, public_url=public_url, at_hand=edge.at_hand, tls=tls
            )
        )
        await stack.enter_async_context(group.joined(url, Role.EDGE, join=[join]))
        await stack.enter_async_context(background_tasks(follow_group(group, (Role.NODE,), service, log)))
        yield url


@asynccontextmanager
async def open_proxy(
    join: str,
    *,
    host: str = DEFAULT_HOST,
    port: int = 0,
    bounds: ConnectionBounds | None = None,
    public_url: str = "",
    access: AccessFolder | None = None,
) -> AsyncIterator[str]:
    """Run a proxy in front of all edge nodes in the group of the node at `join`, and yield its URL.

    While there are no edge nodes, requests go to the service itself. `access` is as for `open_edge`.
    """
    group = Group(access)
    async with (
        forwarding("edges", [join.rstrip("/")], access) as edges,
        open_edge_guard(access, edges) as guard,
        serving_application(
            ReverseProxy(edges, check=guard.check_forwarded if guard else None),
            host=host,
            port=port,
            bounds=bounds,
            public_url=public_url,
            tls=guard.server_context if guard else None,
        ) as url,
        group.joined(url, Role.PROXY, join=[join]),
        background_tasks(follow_group(group, (Role.EDGE, Role.NODE), edges)),
    ):
        yield url


async def follow_group(group: Group, roles: Sequence[Role], *forwarders: Forwarder) -> None:
    """Keep the forwarders pointed at the group's members with the first of `roles` that any member has.

    When all are gone, the last known ones are still tried.
    """

    def changed() -> None:
        if urls := next(filter(None, map(group.urls, roles)), []):
            for each in forwarders:
                each.change_targets(sorted(urls))

    await group.watch(changed)


def _asked(headers: Headers, query: bytes) -> bytes | None:
    """Return the If-None-Match value (empty if absent), or None if the request must bypass the cache."""
    known = b""
    for name, value in headers:
        if name == b"if-none-match":
            known = value
        elif name == _TOKEN or (name == b"cache-control" and _TAKES_NO_OLD.search(value)):
            return None
    return None if _LEVEL.search(query) else known


def _cache_prefix(guard: EdgeGuard, headers: Headers, query: bytes) -> str | None:
    """Return the prefix of a request's cache key, or None if the request must bypass the cache."""
    return guard.cache_prefix if guard.is_anonymous(headers, query) else None


def _is_of_one_caller(headers: Headers) -> bool:
    """Return True if response headers forbid shared caching: Set-Cookie, Vary, private or no-store."""
    return any(
        name in (b"set-cookie", b"vary") or (name == b"cache-control" and _NOT_SHARED.search(value))
        for name, value in headers
    )


def _has(scope: Scope, header: bytes) -> bool:
    return any(name == header for name, _ in scope["headers"])


def _names(known: bytes, etag: bytes) -> bool:
    """Return True if an If-None-Match names an ETag, by the weak comparison of RFC 9110, 8.8.3.2."""
    return known.strip() == b"*" or etag in [each.strip().removeprefix(b"W/") for each in known.split(b",")]


async def _health(hearing: InvalidationListener, request: Request) -> Response:
    heard = hearing.age_s
    health = EdgeHealth(heard < _HEARS_S, round(heard, 3) if heard < float("inf") else None)
    if not health.serves:
        health = msgspec.structs.replace(health, reasons=("This edge node can't reach its service.",))
    return health_response(request, health, serves=health.serves)


_HEALTH: Final = Operation(
    method="GET",
    path="/health",
    summary="Whether the service can be reached",
    handler=_health,
    answer={JSON: EdgeHealth},
    needs="public",
)
_OWN_PATHS: Final = frozenset({"/edges", _HEALTH.path, METRICS.path})
_COUNTS: Final = {how: edge_requests.labels(how.name.lower()) for how in CacheStatus}
_PASSED_ON: Final = edge_requests.labels("passed_on")
_STATUS: Final = {how: f"ropewalk; {how.value}".encode() for how in CacheStatus}
