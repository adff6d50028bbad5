"""RPC transports between the processes of one machine.

With `UnixRpc`, one process at a time serves all names. In a `UnixMesh`, each serves some.

    request     [number, name, bytes], or [number, name, nil] to ask only whether the name is served
    response    [number, bytes], or [number, nil] if the name is not served

Promise:    that of `ropewalk.net.rpc`. A request ends as soon as its connection does.
Checked by: tests/runtime/node/test_shared_node.py, tests/runtime/replicas/test_workers.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

import msgspec

from ropewalk.errors import OutcomeUnknown, Rejected, reason_of
from ropewalk.host.tasks import Tasks, open_tasks
from ropewalk.net.listener import close_server
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Handler
from ropewalk.net.rpc_connection import RpcConnection, begin_answer
from ropewalk.net.unix_sockets import BACKLOG, short_address

_ROUTES_MAX: Final = 100_000
"""How many names a process remembers the server of. Each restart of another leaves some behind."""

_BUSY_S: Final = 2.0
"""The least time that a broadcast waits for a process that is connected, and so is running."""


_LENGTH_BYTES: Final = 4


class UnixConnection(RpcConnection):
    """A connection whose messages are a length and a MessagePack array. By default they are responses."""

    def __init__(self) -> None:
        super().__init__()
        self.is_open = True
        self._receive: Callable[..., None] = self.settle

    async def ask(self, name: str, request: bytes | None, *, deadline_s: float) -> bytes:
        """Send a request, and return its response. Raises as `RpcTransport.ask` does."""
        response = await super().ask(name, cast(bytes, request), deadline_s=deadline_s) if self.is_open else None
        if response is None:
            raise Unreachable(f"No process serves {name}.")
        return response

    def _send(self, *fields: object) -> None:
        message = msgspec.msgpack.encode(fields)
        self.write(len(message).to_bytes(_LENGTH_BYTES), message)

    def write_request(self, number: int, name: str, request: bytes) -> None:
        """Encode a request, and write it."""
        self._send(number, name, request)

    def parse(self, data: bytearray) -> int:
        """Handle the complete messages at the start of `data`, and return their length."""
        start, size = 0, len(data)
        while (body := start + _LENGTH_BYTES) <= size and (end := body + int.from_bytes(data[start:body])) <= size:
            self._receive(*msgspec.msgpack.decode(data[body:end]))
            start = end
        return start

    async def keep_open(self) -> None:
        """Wait until the connection ends. Cancelling this closes it."""
        try:
            await self.has_ended.wait()
        finally:
            self.close()


async def connect_rpc(path: Path) -> UnixConnection:
    """Connect to the socket at an absolute path. Raises OSError if nobody listens there."""
    with short_address(path) as address:
        return (await asyncio.get_running_loop().create_unix_connection(UnixConnection, address))[1]


class _Server(msgspec.Struct):
    handlers: dict[str, list[Handler]]
    tasks: Tasks
    connections: set[UnixConnection] = set()
    is_open: bool = True


class _IncomingConnection(UnixConnection):
    """The serving end of a connection."""

    def __init__(self, server: _Server) -> None:
        super().__init__()
        self._server, self._receive = server, self._answer

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._server.connections.add(self)
        if not self._server.is_open:
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._server.connections.discard(self)

    def _answer(self, number: int, name: str, request: bytes | None) -> None:
        handlers = self._server.handlers.get(name)
        if handlers and request is not None:
            begin_answer(name, handlers[0], self._server.tasks.create_task, request, partial(self._send, number))
        else:
            self._send(number, b"" if handlers else None)


class UnixRpc:
    """An `RpcTransport` that answers the names served in this process, and sends the others over `connection`."""

    def __init__(self) -> None:
        self.connection: UnixConnection | None = None
        self._handlers: dict[str, list[Handler]] = {}

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Send a request to the process that serves `name`, and return its response."""
        if handlers := self._handlers.get(name):
            return await handlers[0](request)
        if self.connection is None:
            raise Unreachable(f"No process serves {name}.")
        return await self.connection.ask(name, request, deadline_s=deadline_s)

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> Sequence[bytes]:
        """Return the response of the one process that serves `name`, if it arrives in time."""
        with suppress(Unreachable, OutcomeUnknown):
            return [await self.ask(name, request, deadline_s=wait_s)]
        return []

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        """Serve `name` with `handler` until the block ends."""
        handlers = self._handlers.setdefault(name, [])
        handlers.append(handler)
        try:
            yield
        finally:
            handlers.remove(handler)
            if not handlers:
                del self._handlers[name]

    def connection_to(self, name: str) -> RpcConnection | None:
        """Return the connection to the process that serves `name`, if that is another."""
        return None if name in self._handlers else self.connection

    @asynccontextmanager
    async def serving(self, path: Path) -> AsyncIterator[None]:
        """Answer other processes at an absolute path. When the block ends, cancel their requests.

        A socket that is already there is replaced, so the caller must hold a lock. Raises OSError if it can't listen.
        """
        path.unlink(missing_ok=True)
        async with open_tasks() as tasks:
            server = _Server(self._handlers, tasks)
            with short_address(path) as address:
                listener = await asyncio.get_running_loop().create_unix_server(
                    partial(_IncomingConnection, server), address, backlog=BACKLOG
                )
            try:
                yield
            finally:
                server.is_open = False
                path.unlink(missing_ok=True)
                for task in tasks.running:
                    task.cancel()
                for connection in [*server.connections]:
                    connection.close()
                await close_server(listener)


class UnixMesh(UnixRpc):
    """An `RpcTransport` between this process and those that listen at `peers`. Create it with `open_unix_mesh`.

    It connects when it needs to, and finds the server of a name by asking all.
    """

    def __init__(self, peers: Sequence[Path], tasks: Tasks) -> None:
        super().__init__()
        self._tasks = tasks
        self._connecting = {path: asyncio.Lock() for path in peers}
        self._connections: dict[Path, UnixConnection] = {}
        self._routes: dict[str, UnixConnection] = {}

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        """Send a request to the process that serves `name`, and return its response."""
        if handlers := self._handlers.get(name):
            try:
                async with asyncio.timeout(deadline_s):
                    return await handlers[0](request)
            except TimeoutError:
                raise OutcomeUnknown(f"{name} did not answer within {deadline_s:.3g} s.") from None
        if (route := self._routes.get(name)) is not None:
            try:
                return await route.ask(name, request, deadline_s=deadline_s)
            except Unreachable:
                self._routes.pop(name, None)
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + deadline_s
        route = await self._find(name, deadline_s)
        if len(self._routes) >= _ROUTES_MAX:
            self._routes.clear()
        self._routes[name] = route
        return await route.ask(name, request, deadline_s=ends_s - now_s())

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> Sequence[bytes]:
        """Return the responses of all processes that serve `name`, as soon as the last has arrived."""

        async def ask(path: Path | None) -> bytes | None:
            if path is None:
                return await handlers[0](request) if (handlers := self._handlers.get(name)) else None
            with suppress(Unreachable, OutcomeUnknown):
                return await (await self._connected(path)).ask(name, request, deadline_s=max(wait_s, _BUSY_S))
            return None

        return [each for each in await asyncio.gather(*map(ask, [None, *self._connecting])) if each is not None]

    def connection_to(self, name: str) -> RpcConnection | None:
        """Return the connection to the process that last served `name`, if one is known."""
        return self._routes.get(name)

    def close(self) -> None:
        """Close the connections to the peers."""
        for connection in self._connections.values():
            connection.close()

    async def _find(self, name: str, deadline_s: float) -> UnixConnection:
        """Return the connection to the server of `name`. A silent process delays that only if no other serves it."""

        async def probe(path: Path) -> UnixConnection | OutcomeUnknown | None:
            try:
                connection = await self._connected(path)
                await connection.ask(name, None, deadline_s=deadline_s)
            except Unreachable:
                return None
            except OutcomeUnknown as error:
                return error if connection.is_open else None
            return connection

        probes = [self._tasks.create_task(probe(path)) for path in self._connecting]
        silent: OutcomeUnknown | None = None
        for each in asyncio.as_completed(probes):
            result = await each
            if isinstance(result, UnixConnection):
                return result
            silent = silent or result
        raise silent or Unreachable(f"No worker serves {name} now. If its worker has ended, it is being restarted.")

    async def _connected(self, path: Path) -> UnixConnection:
        async with self._connecting[path]:
            connection = self._connections.get(path)
            if connection is None or not connection.is_open:
                try:
                    connection = self._connections[path] = await connect_rpc(path)
                except OSError as error:
                    raise Unreachable(f"No process listens at {path}.") from error
            return connection


@asynccontextmanager
async def open_unix_mesh(own: Path, peers: Sequence[Path]) -> AsyncIterator[UnixMesh]:
    """Serve at the absolute path `own`, and reach `peers`, until the block ends. Raises Rejected if it can't."""
    async with open_tasks() as tasks:
        mesh = UnixMesh(peers, tasks)
        async with AsyncExitStack() as stack:
            stack.callback(mesh.close)
            try:
                await stack.enter_async_context(mesh.serving(own))
            except OSError as error:
                raise Rejected(f"{own.parent} can't hold a socket: {reason_of(error)}. Use a local disk.") from error
            yield mesh
        for task in tasks.running:
            task.cancel()
