"""A running router: it keeps a link to every process of its targets, and serves their clients on one port.

    async with open_router(["http://10.0.0.1:8080", "http://10.0.0.2:8080"], host="0.0.0.0", port=80) as url:
        ...

A target is a node's URL, or the socket of a worker on this machine. A node's workers share its port, so the router
connects again until it has met each.

Promise:    when the block ends, complete requests are answered, and long polls and streams are told to retry.
Checked by: tests/app/node/router/test_faults.py, tests/app/node/router/test_trust.py, tests/cli/test_routers.py
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import urlsplit

from ropewalk.app.node.router.connection import RouterConnection
from ropewalk.app.node.router.frames import PREFACE, TICK_S, link_credentials
from ropewalk.app.node.router.links import LinkTable, NodeLink
from ropewalk.core.release_skew import skew_problem
from ropewalk.errors import Rejected, reason_of
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.transport import check_url
from ropewalk.http.protocol.connections import ConnectionBounds, Connections
from ropewalk.http.public_urls import parse_public_url
from ropewalk.http.server import accepting, listening_url
from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.net.listener import open_listener
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.unix_sockets import short_address
from ropewalk.net.urls import without_password

LOG = logging.getLogger("ropewalk")

_CONNECT_S: Final = 10.0
_RETRY_S: Final = 0.25
_REFRESH_TICKS: Final = 10

_START_S: Final = 1.0
"""How long a router that has one link waits for the others, before it listens."""

_ATTEMPTS_PER_WORKER: Final = 8
"""So many connections miss a running worker once in 3,000 times. Further ones are made slowly."""


@asynccontextmanager
async def open_router(
    targets: Sequence[str | Path],
    *,
    host: str,
    port: int,
    bounds: ConnectionBounds | None = None,
    public_url: str = "",
    access: AccessFolder | None = None,
    shares_port: bool = False,
) -> AsyncIterator[str]:
    """Route requests until the block ends, and yield the URL. Raises Rejected if its targets refuse it."""
    table, tls = LinkTable(), None if access is None else access.server_context
    dialers = [_Dialer(each, table, access) for each in dict.fromkeys(targets)]
    public = parse_public_url(public_url) if public_url else None
    connections = Connections(bounds or ConnectionBounds(), None, public, tls)
    idle_parsers: list[Any] = []

    def accept() -> asyncio.Protocol:
        return connections.protocol_for(RouterConnection(connections, table, idle_parsers))

    try:
        async with background_tasks(_tick(table, access), *(each.run() for each in dialers)):
            await _wait_linked(dialers)
            listener = open_listener(host, port, is_shared=shares_port)
            async with accepting(listener, accept, connections, table.close):
                yield listening_url(listener.getsockname(), connections)
    finally:
        table.abort()


async def _tick(table: LinkTable, access: AccessFolder | None) -> None:
    for tick in count():
        await asyncio.sleep(TICK_S)
        table.tick()
        if access is not None and tick % _REFRESH_TICKS == 0:
            access.refresh()


async def _wait_linked(dialers: Sequence[_Dialer]) -> None:
    linked_s, step_s = 0.0, 0.01
    while linked_s < _START_S and not all(each.is_complete or each.problem for each in dialers):
        await asyncio.sleep(step_s)
        linked_s += step_s * any(each.links for each in dialers)
    # Nodes that are down may be about to start.
    if any(each.is_refused for each in dialers) and not any(each.links for each in dialers):
        raise Rejected("\n".join(each.problem for each in dialers))
    for each in dialers:
        each.is_logged = isinstance(each.target, str)  # A worker's supervisor reports its end.


class _Dialer:
    """The links to one target, by worker. `problem` says why the last attempt has failed."""

    def __init__(self, target: str | Path, table: LinkTable, access: AccessFolder | None) -> None:
        self.target, self._table, self._access = target, table, access
        self.links: dict[int, NodeLink] = {}
        self.problem, self.is_logged, self.is_refused = "", False, False
        self._workers, self._tls = 1, None
        if isinstance(target, Path):
            return
        check_url(target)
        url = urlsplit(target)
        if url.path.strip("/") or url.query or url.username:
            raise Rejected(f"Invalid URL {without_password(target)!r}. Use only a node's scheme, host and port.")
        if url.scheme == "https":
            if access is None:
                raise Rejected(f"{target} has TLS. Start the router with --access and the nodes' folder.")
            self._tls = access.tls_files.reloading(access.client_context)
        elif access is not None and access.settings.tls:
            raise Rejected(f"{target} would get credentials without encryption. Use https://.")

    @property
    def is_complete(self) -> bool:
        return len(self.links) >= self._workers

    async def run(self) -> None:
        attempts, logged = 0, ""
        while True:
            self.links = {
                worker: link
                for worker, link in self.links.items()
                if not (link.transport.is_closing() or link.status.is_closing)
            }
            if self.is_complete:
                attempts = 0
            else:
                problem = await self._add_link()
                self.problem = problem and f"Can't route to {self.target}. {problem}"
                attempts += not problem
            if self.is_logged and self.problem != logged:
                logged = self.problem
                LOG.warning("%s", self.problem or f"Routing to {self.target} again.")
            if self.is_complete or self.problem or attempts > _ATTEMPTS_PER_WORKER * self._workers:
                await asyncio.sleep(_RETRY_S)

    async def _add_link(self) -> str:
        """Connect once, and keep the link if its worker is new. Return the reason of a failure."""
        link = None
        try:
            async with asyncio.timeout(_CONNECT_S):
                link = await self._connect(partial(NodeLink, self._table))
                await link.greeted.wait()
            status = link.status
            refusal = status.refusal or skew_problem(status.release, "the node", "the router")
            self.is_refused = bool(refusal) and not status.is_closing
            if status.is_closing:
                return "It has closed the connection. Either it is stopping, or it needs https://."
            if not refusal and status.worker not in self.links:
                self._table.add(link)
                self._workers, self.links[status.worker], link = status.workers, link, None
        except TimeoutError:
            return f"It has not answered within {_CONNECT_S:g} s."
        except OSError as error:
            self.is_refused = isinstance(error, ssl.SSLError)
            return f"The connection has failed: {reason_of(error)}."
        finally:
            if link is not None:
                link.transport.abort()
        return refusal

    async def _connect(self, new_link: Callable[[], Any]) -> NodeLink:
        if isinstance(self.target, Path):
            with short_address(self.target) as address:
                _, link = await asyncio.get_running_loop().create_unix_connection(new_link, address)
            return cast(NodeLink, link)
        url = urlsplit(self.target)
        link = await open_connection(
            new_link, url.hostname or "", url.port or (443 if self._tls else 80), tls=self._tls
        )
        if not link.transport.is_closing():
            link.transport.write(PREFACE + link_credentials(self._access)[0])
        return cast(NodeLink, link)
