"""Callers in each test host's region, each on a thread that connects from that host's network.

Checked by: tests/cli/chaos/test_regions.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from threading import Thread
from typing import Any, Final, TypeVar

from ropewalk.cli.proving.chaos.hosts import TrialHosts
from ropewalk.storage.nats.connection import Connection, connect
from ropewalk.storage.nats.rpc import NatsRpcTransport
from ropewalk.testing.cluster.clients import Callers
from ropewalk.testing.cluster.hosts import Hosts

T = TypeVar("T")

_CONNECT_S: Final = 10.0


@asynccontextmanager
async def callers_in(
    regions: Sequence[str], hosts: TrialHosts, network: Hosts, new_callers: Callable[..., Callers] = Callers
) -> AsyncIterator[Sequence[Callers]]:
    """Yield one group of callers per host for the duration of the block. Host n is in `regions[n]`."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(_callers_on(number, region, hosts, network, new_callers))
            for number, region in enumerate(regions)
        ]


@asynccontextmanager
async def _callers_on(
    number: int, region: str, hosts: TrialHosts, network: Hosts, new_callers: Callable[..., Callers]
) -> AsyncIterator[Callers]:
    there = _There(network, number)
    try:
        connection = await there.run(
            connect(hosts.servers.urls_from(number), name=f"callers-{number}", timeout_s=_CONNECT_S)
        )

        async def connected() -> Connection:
            return connection

        switchboard = NatsRpcTransport(connected)
        try:
            yield new_callers(switchboard, [hosts.nodes[number].url], region=region, runs=there.run)
        finally:
            await there.run(switchboard.close())
            await there.run(connection.close())
    finally:
        there.close()


class _There:
    """An event loop on a thread that is inside one host's network."""

    def __init__(self, network: Hosts, number: int) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = Thread(target=self._stay, args=(network, number), daemon=True)
        self._thread.start()

    async def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the host's thread, and return its result."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(coroutine, self._loop))

    def close(self) -> None:
        """Stop the event loop and join its thread."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _stay(self, network: Hosts, number: int) -> None:
        with network.visiting(number):
            self._loop.run_forever()
