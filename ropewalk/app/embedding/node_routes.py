"""All HTTP routes of an embedded node, as `ropewalk serve` has them, for a server that is not Ropewalk's.

The console has a log and tasks of its own, so it starts only in programs that serve it.

Checked by: tests/app/embedding/test_web.py
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from ipaddress import ip_address
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from starlette.types import Receive, Scope, Send

from ropewalk.host.tasks import open_tasks
from ropewalk.net.security.local_key import announced_key
from ropewalk.net.urls import is_local_host
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.engine import Engine

if TYPE_CHECKING:
    from ropewalk.http.application import Edge


class NodeRoutes:
    """An ASGI application of a node, which is built at its first request or by `start`. Made by `open_routes`."""

    def __init__(self, node: Node, engine: Engine) -> None:
        self._node, self._engine = node, engine
        self._is_wanted, self._is_ready, self._is_over = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._edge: Edge
        self._keys = ExitStack()
        self._urls: dict[bool, str] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request, on the node's event loop."""
        await self.start()
        if url := _url_of(scope):
            # Only a request tells where the server listens, which is where commands look for the key.
            self.announce(url)
        await self._edge(scope, receive, send)

    async def start(self) -> None:
        """Start the console, whose charts begin now."""
        self._is_wanted.set()
        await self._is_ready.wait()

    def announce(self, url: str) -> None:
        """Let this user's commands find the local key at this URL. The first counts, and the first on loopback."""
        is_loopback = is_local_host(urlsplit(url).hostname or "")
        if True not in self._urls and is_loopback not in self._urls:
            self._urls[is_loopback] = url
            self._keys.enter_context(announced_key(url, is_guarded=self._node.access is not None))

    def close(self) -> None:
        """Abort the long polls of routes that have started."""
        self._edge.close()

    async def _run(self) -> None:
        await self._is_wanted.wait()
        if self._is_over.is_set():
            return
        from ropewalk.console.application import console_on, has_console
        from ropewalk.http.application import Edge

        async with AsyncExitStack() as stack:
            nodes = {self._node.name: self._node}
            console = await stack.enter_async_context(console_on(nodes, self._engine)) if has_console() else None
            edge = self._edge = Edge(self._node, more=console.operations() if console else ())
            stack.callback(edge.close)
            stack.enter_context(self._keys)
            self._is_ready.set()
            await self._is_over.wait()


def _url_of(scope: Scope) -> str:
    """Return the URL of the TCP socket that a request arrived at, or an empty string if there is none."""
    host, port = scope.get("server") or ("", None)
    if port is None:
        return ""
    try:
        return f"http://[{host}]:{port}" if ip_address(host).version == 6 else f"http://{host}:{port}"
    except ValueError:
        return ""


@asynccontextmanager
async def open_routes(node: Node, engine: Engine) -> AsyncIterator[NodeRoutes]:
    """Keep a node's routes available until the block ends."""
    routes = NodeRoutes(node, engine)
    async with open_tasks() as tasks:
        tasks.create_task(routes._run())
        yield routes
        routes._is_over.set()
        routes._is_wanted.set()
