"""The HTTP server of a node, started and stopped by the node's owner.

    async with open_node(service, engine) as node, serving(node, port=8080) as url:
        ...

    async with open_nodes(services, engine) as nodes, serving(nodes, port=8080) as url:
        ...                                     with several services the paths of each begin with its name

Promise:    when the block ends, no new connection is accepted, and complete requests are answered before it returns;
            long polls are told to retry.
Checked by: tests/http/test_server.py
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

from msgspec.structs import replace
from starlette.types import Receive, Scope, Send

from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.host.tasks import open_tasks
from ropewalk.http.application import edge_of
from ropewalk.http.builtin_routes.worker_reports import reporting_to_workers
from ropewalk.http.host_check import HostCheck
from ropewalk.http.problems import problem_response
from ropewalk.http.protocol.connections import ConnectionBounds, Connections, FastPath
from ropewalk.http.protocol.direct_requests import DirectRoute
from ropewalk.http.protocol.zero_copy import FileResponsePlan
from ropewalk.http.public_urls import parse_public_url
from ropewalk.net.acceptor import Acceptor
from ropewalk.net.listener import check_exposure, open_listener
from ropewalk.net.security.local_key import announced_key
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import Operation

DEFAULT_HOST: Final = "127.0.0.1"
PORT: Final = 8080


@asynccontextmanager
async def serving(
    node: Node | Mapping[str, Node],
    *,
    host: str = DEFAULT_HOST,
    port: int = PORT,
    bounds: ConnectionBounds | None = None,
    more: Sequence[Operation] = (),
    public_url: str = "",
    no_access: bool = False,
) -> AsyncIterator[str]:
    """Serve HTTP on `host` and `port` (0 picks a free one) until the block ends, and yield the URL.

    `more` adds node-wide operations. Links begin with `public_url`, if it is given: see `ropewalk.http.public_urls`.
    A `host` beyond loopback needs a node with access control, or `no_access`.
    Raises Rejected if it can't listen there, or the services can't share a port.
    """
    nodes = {node.name: node} if isinstance(node, Node) else node
    hosts = host_check_of(nodes, host, public_url, no_access=no_access)
    async with node_connections(nodes, bounds or ConnectionBounds(), more, public_url, hosts) as (edge, connections):
        listener = open_listener(host, port, is_shared=next(iter(nodes.values())).cluster.worker is not None)
        async with accepting(listener, partial(connections.connection, edge), connections, edge.close):
            with reachable_at(nodes, listening_url(listener.getsockname(), connections), hosts) as url:
                yield url


def host_check_of(nodes: Mapping[str, Node], host: str, public_url: str, *, no_access: bool) -> HostCheck | None:
    """Return the check of a listener that relies on loopback. Raises Rejected if it would be open by mistake."""
    is_decided = no_access or next(iter(nodes.values())).access is not None
    check_exposure(host, is_decided=is_decided)
    return None if is_decided else HostCheck(public_url)


@contextmanager
def reachable_at(nodes: Mapping[str, Node], url: str, hosts: HostCheck | None) -> Iterator[str]:
    """Tell the cluster a node's URL, and keep its local key for this user's commands during the block."""
    if hosts is not None:
        hosts.port = urlsplit(url).port or 0
    for each in nodes.values():
        each.cluster.url = url
    first = next(iter(nodes.values()))
    is_first = first.cluster.worker is None or first.cluster.worker.number == 0
    with announced_key(url, is_guarded=first.access is not None) if is_first else nullcontext():
        yield url


@asynccontextmanager
async def node_connections(
    nodes: Mapping[str, Node],
    bounds: ConnectionBounds,
    more: Sequence[Operation],
    public_url: str,
    hosts: HostCheck | None,
) -> AsyncIterator[tuple[Closing, Connections]]:
    """Yield the application of a node's services, and the connections of its server, which doesn't listen yet."""
    edge, access = edge_of(nodes, more=more), next(iter(nodes.values())).access
    public, tls = parse_public_url(public_url) if public_url else None, access.server_context if access else None
    routes = [replace(each, hosts=hosts) for each in edge.direct_routes]
    application: Closing = edge if hosts is None else _HostChecking(edge, hosts)
    at_hand = edge.at_hand
    if hosts is not None and at_hand is not None:
        at_hand = partial(_at_own_host, at_hand, hosts)
    async with reporting_to_workers(nodes):
        yield application, Connections(bounds, at_hand, public, tls, routes)


def _at_own_host(
    at_hand: FastPath, hosts: HostCheck, target: bytes, headers: Sequence[tuple[bytes, bytes]]
) -> bytes | FileResponsePlan | None:
    return None if hosts.problem(headers) else at_hand(target, headers)


class _HostChecking:
    def __init__(self, application: Closing, hosts: HostCheck) -> None:
        self._application, self._hosts = application, hosts

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Coroutine[Any, Any, None]:
        problem = self._hosts.problem(scope["headers"])
        return (self._application if problem is None else problem_response(problem))(scope, receive, send)

    def close(self) -> None:
        self._application.close()


class Closing(Protocol):
    """An ASGI application that can abort its long polls."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        ...

    def close(self) -> None:
        """Abort long polls. Other requests are still answered."""
        ...


@asynccontextmanager
async def serving_application(
    application: Closing,
    *,
    host: str = DEFAULT_HOST,
    port: int = PORT,
    bounds: ConnectionBounds | None = None,
    at_hand: FastPath | None = None,
    public_url: str = "",
    tls: ssl.SSLContext | None = None,
    shares_port: bool = False,
    direct_routes: Sequence[DirectRoute] = (),
) -> AsyncIterator[str]:
    """Serve any ASGI application until the block ends, and yield its URL, as `serving` does.

    `at_hand` and `direct_routes` answer requests without calling the application. With `tls`, it serves HTTPS.
    With `shares_port`, the node's other workers listen there too.
    """
    connections = Connections(
        bounds or ConnectionBounds(),
        at_hand,
        parse_public_url(public_url) if public_url else None,
        tls,
        direct_routes,
    )
    listener = open_listener(host, port, is_shared=shares_port)
    async with accepting(listener, partial(connections.connection, application), connections, application.close):
        yield listening_url(listener.getsockname(), connections)


@asynccontextmanager
async def accepting(
    listener: socket.socket,
    accept: Callable[[], asyncio.Protocol],
    connections: Connections,
    end_long_polls: Callable[[], None],
) -> AsyncIterator[None]:
    """Accept connections until the block ends. Then close the listener, and answer the complete requests."""
    acceptor = Acceptor(listener, accept, connections.room)
    await acceptor.start()
    async with open_tasks() as tasks:
        sweeping = tasks.create_task(connections.sweep())
        try:
            yield
        finally:
            end_long_polls()
            within_s = 0.0
            try:
                await acceptor.close()
                # Else an error of the block would cut off those who wait for an answer.
                within_s = DEADLINE_MAX_S
            finally:
                listener.close()
                await connections.close(within_s=within_s)
            sweeping.cancel()


def listening_url(address: tuple[str, int], connections: Connections) -> str:
    """Return the URL of a server, given its socket's address."""
    (host, port), scheme = address[:2], "http" if connections.tls is None else "https"
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"
