"""Three NATS servers of which the first can be cut off from the others, as by a dead switch. Not a test.

The routes between it and the others lead through relays of ours. A relay that is cut forwards nothing and closes
nothing, so both sides learn of it only by silence.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path

from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports

_ROUTES = """cluster {{
  name: ropewalk, listen: "127.0.0.1:{route}", no_advertise: true, pool_size: -1, routes: [{routes}]
}}
"""


class CutServers(LocalServers):
    """They know of each other only what their configuration says."""

    def __init__(self, folder: Path, ports: list[Ports], relays: list[int]) -> None:
        super().__init__(folder, ports)
        self._all, self._relays = ports, relays

    def config_of(self, number: int) -> str:
        """The first asks for the others at the relays; each of the others asks for the other one."""
        to = self._relays if number == 0 else [self._all[3 - number].route]
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in to)
        alone, _, _ = super().config_of(number).partition("cluster {")
        return alone + _ROUTES.format(route=self._all[number].route, routes=routes)


class Relays:
    """Ports that lead to others, in a thread of their own."""

    def __init__(self, targets: dict[int, int]) -> None:
        self._targets = targets
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))
        self._started = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        self._thread.start()
        self._started.wait()
        try:
            yield
        finally:
            self._do(self._is_over.set)
            self._thread.join()

    def cut(self) -> None:
        self._do(self._open.clear)

    def mend(self) -> None:
        self._do(self._open.set)

    def _do(self, act: Callable[[], None]) -> None:
        self._loop.call_soon_threadsafe(act)

    async def _serve(self) -> None:
        self._loop, self._open, self._is_over = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()
        self._open.set()
        relays: set[asyncio.Task[None]] = set()

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: int) -> None:
            task = asyncio.current_task()
            assert task is not None
            relays.add(task)
            with suppress(OSError, asyncio.CancelledError):
                await self._relay(reader, writer, target)
            relays.discard(task)

        servers = [
            await asyncio.start_server(partial(accept, target=target), "127.0.0.1", port)
            for port, target in self._targets.items()
        ]
        self._started.set()
        await self._is_over.wait()
        for server in servers:
            server.close()
        for task in relays:
            task.cancel()
        await asyncio.gather(*relays)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: int) -> None:
        async with ended(writer):
            await self._open.wait()
            there, back = await asyncio.open_connection("127.0.0.1", target)
            async with ended(back), asyncio.TaskGroup() as tasks:
                tasks.create_task(self._pump(reader, back))
                tasks.create_task(self._pump(there, writer))

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward what comes. When one side ends, the other one hears of it, and ends too."""
        with suppress(OSError):
            while data := await reader.read(65_536):
                await self._open.wait()
                writer.write(data)
                await writer.drain()
        writer.close()


@asynccontextmanager
async def ended(writer: asyncio.StreamWriter) -> AsyncIterator[None]:
    """Close a connection after the block, whatever becomes of it."""
    try:
        yield
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


@contextmanager
def cuttable(folder: Path) -> Iterator[tuple[CutServers, Relays]]:
    """Start the servers and the relays."""
    ports = iter(claim_ports(11))
    servers = [Ports(next(ports), next(ports), next(ports)) for _ in range(3)]
    relays = [next(ports), next(ports)]
    between = Relays({relay: server.route for relay, server in zip(relays, servers[1:], strict=True)})
    started = CutServers(folder, servers, relays)
    with between.running():
        try:
            asyncio.run(started.start_all())
            yield started, between
        finally:
            started.stop_all()
