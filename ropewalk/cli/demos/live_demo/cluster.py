"""Replicated logs for a live demonstration: three NATS servers, and a service's three nodes on them.

Checked by: tests/systems/payments/demo/test_cluster.py, tests/systems/payments/demo/test_regions.py
"""

import asyncio
import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import urlencode

from ropewalk.cli.demos.live_demo.nodes import DemoNode, NodeProgram
from ropewalk.cli.demos.live_demo.runner import LiveDemo
from ropewalk.cli.launch.launcher import node_name
from ropewalk.cli.launch.local_cluster import LocalCluster
from ropewalk.console.demo_charts import Meter
from ropewalk.console.demo_diagram import Arrow, Tier
from ropewalk.core.placement import REPLICAS
from ropewalk.host.ports import claim_ports
from ropewalk.storage.ports.cache_budget import resolve_cache_mb

_POLL_S: Final = 0.5


class DemoLogs:
    """Three NATS servers, each with a copy of every log. Start `servers` together, since they wait for a quorum."""

    def __init__(self, demo: LiveDemo, regions: Sequence[str] = ()) -> None:
        # Imported here: the client of NATS is an extra.
        from ropewalk.storage.nats.local_servers import LocalServers, Ports, environment_of

        ports = [Ports(client, route, monitor) for client, route, monitor in map(claim_ports, [3] * REPLICAS)]
        self._folder = demo.folder
        self._nats = LocalServers(demo.folder, ports, regions=regions)
        self.servers: list[DemoNode] = []
        for number, each in enumerate(ports):
            server = DemoNode(f"server-{number}", each.monitor, demo.folder / f"server-{number}.log")
            command = partial(self._nats.prepare, number)
            environment = environment_of(REPLICAS, os.environ)
            server.programs.append(
                NodeProgram(command, b"Server is ready", environment, partial(self._joined, number))
            )
            self.servers.append(server)

    def engine(self, name: str, number: int, **options: str) -> str:
        """Return the engine URL of the node `name`, which prefers the server with this number."""
        own = number % REPLICAS
        addresses = self._nats.addresses
        query = {
            "folder": self._folder / name,
            "name": name,
            "replicas": REPLICAS,
            "monitor": self._nats.monitors[own],
        }
        return f"nats://{','.join(addresses[own:] + addresses[:own])}?{urlencode({**query, **options})}"

    def erase(self, name: str, number: int) -> None:
        """Delete all data of a killed node and its killed server."""
        shutil.rmtree(self._folder / name)
        shutil.rmtree(self._nats.folder_of(number))

    async def _joined(self, number: int) -> None:
        from ropewalk.storage.nats.connection import is_ready

        while not await is_ready(self._nats.urls_from(number)[0]):
            await asyncio.sleep(_POLL_S)


class DemoCluster:
    """Three nodes that run `ropewalk WORDS`, with `words(number)`. The diagram follows the partition `log`.

    With `regions`, each node is named after its region. With `kills_servers`, a node's NATS server dies with it, as
    when a machine is lost.
    """

    def __init__(
        self,
        demo: LiveDemo,
        words: Callable[[int], Sequence[str]],
        *,
        log: str,
        regions: Sequence[str] = (),
        kills_servers: bool = True,
        environment: Mapping[str, str] = {},
    ) -> None:
        self._demo = demo
        self._log = log
        self._logs = DemoLogs(demo, regions)
        names = regions or [node_name(number) for number in range(REPLICAS)]
        cache_mb = resolve_cache_mb(None, workers=REPLICAS)

        def command(number: int) -> list[str]:
            engine = self._logs.engine(names[number], number)
            region = ["--region", regions[number]] if regions else []
            return [*words(number), *region, "--engine", engine, "--cache-mb", str(cache_mb)]

        self.nodes = [demo.add(name, partial(command, at), environment=environment) for at, name in enumerate(names)]
        self._separate_servers = self._logs.servers
        if kills_servers:
            self._separate_servers = []
            for node, server in zip(self.nodes, self._logs.servers, strict=True):
                node.programs[:0] = server.programs
        members = [{"name": node.name, "url": node.url, "pid": 0} for node in self.nodes]
        self._status = LocalCluster({"servers": [], "nodes": members}, demo.http)
        self._positions = {node.name: Meter() for node in self.nodes}
        self._leader: DemoNode | None = None
        self._term = -1

    async def start(self) -> None:
        """Start the servers and the nodes, and begin to watch who leads."""
        await self._demo.start(*self._separate_servers)
        await self._demo.start(*self.nodes)
        self._demo.every(_POLL_S, self._look)

    def any_url(self) -> str:
        """Return the URL of a node, one that is up if possible."""
        return next((node for node in self.nodes if node.is_up), self.nodes[0]).url

    async def leader(self) -> DemoNode:
        """Wait until a node leads the partition, and return it."""
        return await self._demo.until(f"a leader of {self._log}", self._look)

    async def led_by(self, node: DemoNode) -> list[str]:
        """Return all partitions that a node leads."""
        return (await self._status.led_by()).get(node.name, [])

    async def are_equal(self) -> bool:
        """Wait until each partition has three replicas, and return whether they are equal."""
        return await self._status.are_equal()

    def erase(self, node: DemoNode) -> None:
        """Delete the disk of a killed machine."""
        self._logs.erase(node.name, self.nodes.index(node))
        self._positions[node.name].follow(0)

    def tier(self, name: str, roles: Sequence[str]) -> Tier:
        """Return the nodes as a tier of the diagram, each with a line on its role."""
        has_quorum = self._has_quorum()
        boxes = []
        for node, role in zip(self.nodes, roles, strict=True):
            position = self._positions[node.name].total
            badge = "leader" if has_quorum and node is self._leader else ""
            boxes.append(node.box(role, f"at record {position:,}" if position else "empty disk", badge=badge))
        is_halted = self._leader is not None and not has_quorum
        return Tier(boxes, name, warning="Too few nodes: requests wait for a quorum" if is_halted else "")

    def _has_quorum(self) -> bool:
        """Return True if calls can be answered. That takes one node, and most of the NATS servers."""
        up = [node for node in self.nodes if node.is_up]
        servers = self._separate_servers or self.nodes
        if not up or sum(server.state == "down" for server in servers) > REPLICAS // 2:
            return False
        # A starting machine's server joins long before its node is up. New records show that it has.
        is_writing = any(self._positions[node.name].rate for node in up)
        return is_writing or sum(server.is_up for server in servers) > REPLICAS // 2

    def replication(self) -> list[Arrow]:
        """Return an arrow from the leader to each follower."""
        leader = self._leader or self.nodes[0]
        followers = [node.name for node in self.nodes if node is not leader]
        return [Arrow(leader.name, name, self._positions[name].rate, "records", "replication") for name in followers]

    async def _look(self) -> DemoNode | None:
        """Update the replicas' positions, and return the leader, if there is one."""
        url = self.any_url()
        self._demo.links["Console"] = f"{url}/console"
        members = (await self._demo.http.get(f"{url}/cluster")).raise_for_status().json()["members"]
        replicas = {
            member["name"]: each for member in members for each in member["partitions"] if each["log"] == self._log
        }
        leader = None
        for node in self.nodes:
            if node.is_up and (replica := replicas.get(node.name)):
                self._positions[node.name].follow(replica["position"])
                if replica["leads"] and replica["term"] >= self._term:
                    leader = node
                    self._term = replica["term"]
        if leader is not None and leader is not self._leader:
            self._leader = leader
            self._demo.record(f"{leader.name} leads {self._log}.")
        return leader
