"""Local test hosts for `prove --nodes`. Each runs a node and a NATS server, for faults to target.

Network partitions and full disks require each host to have its own network and disk
(`ropewalk.testing.cluster.hosts`). Otherwise all hosts share loopback and this machine's disk.

A node that exits is restarted automatically. A server that was killed, or that disabled JetStream because its disk
was full, is restarted by `recover`, as an operator would do.

Checked by: tests/cli/chaos/test_nodes.py
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import httpx
import msgspec

from ropewalk.cli.launch.launcher import launch_for_faults, node_engine
from ropewalk.cli.launch.local_cluster import LocalCluster, soon
from ropewalk.cli.launch.supervisor import Running
from ropewalk.cli.proving.chaos.access import TrialAccess
from ropewalk.errors import NotAccepted
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent
from ropewalk.http.clients.httpx_clients import async_http_client
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.testing.cluster.clients import Callers
from ropewalk.testing.cluster.clock_skew import ClockFile
from ropewalk.testing.cluster.hosts import Disk, Hosts

_DISK_BYTES: Final = 2 * 2**30
"""The size of each in-memory disk. Only written data uses memory."""

_ANSWER_S: Final = 10.0
_UNWELL_S: Final = 10.0
"""How long a NATS server gets to recover on its own before it is restarted."""

_START_S: Final = 60.0
"""How long a restarted NATS server gets to become healthy."""

_SERVERS_BACK_S: Final = 600.0
"""The overall timeout for all servers to recover, including any restarts."""

_LOOK_S: Final = 0.2


class TrialHosts:
    """The hosts of a run, numbered from 0. `network` is None if they share this machine's network."""

    def __init__(
        self,
        cluster: LocalCluster,
        servers: LocalServers,
        nodes: Sequence[Running],
        clocks: Sequence[ClockFile],
        network: Hosts | None,
        disks: Sequence[Disk],
        http: httpx.AsyncClient,
    ) -> None:
        self.cluster = cluster
        self.servers = servers
        self.nodes = nodes
        self.clocks = clocks
        self.network = network
        self.disks = disks
        self.callers: Sequence[Callers] = ()
        """The callers in the region of each host, if the hosts are in regions."""
        self._http = http

    def signal_node(self, number: int, sent: signal.Signals) -> None:
        """Send a signal to a node's process, unless it has just exited."""
        self.nodes[number].send(sent)

    async def recover(self) -> None:
        """Wait until all servers and nodes are healthy. Raises NotAccepted if they don't recover."""
        try:
            async with asyncio.timeout(_SERVERS_BACK_S):
                await asyncio.gather(*(self._recover_server(number) for number in range(len(self.nodes))))
        except TimeoutError:
            raise NotAccepted(f"A NATS server did not recover within {_SERVERS_BACK_S:.0f} s.") from None
        await soon(self._nodes_run)
        await self.cluster.wait_back()

    async def _recover_server(self, number: int) -> None:
        """Wait until a server is healthy. Restart it if it has exited or doesn't recover on its own."""
        now_s = asyncio.get_running_loop().time
        well_by_s = now_s() + _UNWELL_S
        while not await self._is_well(number):
            if self.servers.is_running(number) and now_s() > well_by_s:
                self.servers.signal(number, signal.SIGKILL)
            if not self.servers.is_running(number):
                self.servers.start(number)
                well_by_s = now_s() + _START_S
            await asyncio.sleep(_LOOK_S)

    async def _is_well(self, number: int) -> bool:
        with suppress(httpx.TransportError):
            return (await self._http.get(f"http://{self.servers.monitors[number]}/healthz")).is_success
        return False

    async def _nodes_run(self) -> bool | None:
        return all(node.pid for node in self.nodes) or None


@asynccontextmanager
async def trial_hosts(
    words: Sequence[str],
    folder: Path,
    count: int,
    *,
    network: Hosts | None,
    streams: int,
    regions: Sequence[str] = (),
    access: TrialAccess | None = None,
) -> AsyncIterator[TrialHosts]:
    """Run `ropewalk WORDS` on `count` hosts for the duration of the block.

    `streams` is the number of NATS streams per log, one or two. With `regions`, each host is in its own region.
    """
    async with AsyncExitStack() as stack:
        addresses = ["127.0.0.1"] * count if network is None else network.addresses
        free = iter(claim_ports(4 * count))
        ports = [Ports(next(free), next(free), next(free), address) for address in addresses]

        def entering(number: int) -> Callable[[], None] | None:
            return end_with_parent() if network is None else network.entering(number)

        servers = LocalServers(folder, ports, entering=entering, regions=regions)
        disks = []
        if network is not None:
            # A host's server and node share its disk.
            for number in range(count):
                disks.append(Disk(servers.folder_of(number), size_bytes=_DISK_BYTES))
                stack.callback(disks[-1].close)
        stack.callback(servers.stop_all)
        await servers.start_all()
        launcher = await stack.enter_async_context(launch_for_faults(folder))
        if access is not None:
            launcher.scheme, words = "https", [*words, "--access", str(access.folder.path)]
        else:
            # The hosts' network is the proof's own.
            words = [*words, "--no-access"]
        for number, host in enumerate(addresses):
            engine = f"{node_engine(servers, number, servers.folder_of(number) / 'node')}&streams={streams}"
            options = ["--engine", engine, "--host", host, *(["--region", regions[number]] if regions else [])]
            await launcher.start_node([*words, *options], next(free), host=host, enter=entering(number))
        http = await stack.enter_async_context(async_http_client(timeout=_ANSWER_S))
        admin = http if access is None else await stack.enter_async_context(access.client(timeout_s=_ANSWER_S))
        started = {"servers": servers.addresses, "nodes": msgspec.to_builtins(launcher.processes)}
        cluster = LocalCluster(started, admin)
        yield TrialHosts(cluster, servers, launcher.processes, launcher.clocks, network, disks, http)
