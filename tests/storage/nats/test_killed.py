"""Payments on three nodes and three NATS servers. The six are killed in turn under load, and the books balance."""

import asyncio
import signal
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from ropewalk.cli.launch.local_cluster import LocalCluster
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.systems.payments.demo.cluster import Burst
from tests.cli.running import Running, running
from tests.storage.nats import conftest
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, pause_up_to

TRANSFERS = 10_000
"""How many are acknowledged while one of the six is gone."""

BETWEEN_BATCHES_S = 0.6
"""The longest pause of a caller. Together they send some 10,000 transfers a second."""


class Nodes:
    """Three nodes, each with its server as the first that it asks."""

    def __init__(self, servers: LocalServers, folder: Path, stack: ExitStack) -> None:
        self._addresses = servers.addresses
        self._folder = folder
        self._stack = stack
        self.urls = [""] * 3
        self.processes: dict[int, Running] = {}

    def start(self, number: int) -> None:
        hosts = ",".join(self._addresses[number:] + self._addresses[:number])
        engine = f"nats://{hosts}?monitor=off&name=node-{number}&folder={self._folder / str(number)}"
        self.processes[number] = self._stack.enter_context(running("up", "payments", "--engine", engine))
        self.urls[number] = self.processes[number].url

    def kill(self, number: int) -> None:
        self.processes[number].process.kill()
        self.processes[number].process.wait()

    def as_cluster(self, http: httpx.AsyncClient) -> LocalCluster:
        nodes: list[dict[str, Any]] = [
            {"name": f"node-{number}", "url": url, "pid": 1} for number, url in enumerate(self.urls)
        ]
        return LocalCluster({"servers": self._addresses, "nodes": nodes}, http)


async def is_whole(http: httpx.AsyncClient, servers: LocalServers) -> None:
    """Return when every server has all that the others have."""
    for monitor in servers.monitors:
        wait = Wait()
        while not (await http.get(f"http://{monitor}/healthz")).is_success:
            await wait.pause()


@pytest.mark.third_tier
def test_every_server_and_node_is_killed_under_load_and_the_books_balance(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    async def scenario(servers: LocalServers, nodes: Nodes) -> None:
        is_over = False

        async def call(burst: Burst) -> None:
            while not is_over:
                await burst.send_batch()
                await pause_up_to(BETWEEN_BATCHES_S)

        async with httpx.AsyncClient(timeout=5.0) as http, asyncio.timeout(400):
            burst = Burst(http, nodes.urls)
            await burst.open_accounts()
            async with asyncio.TaskGroup() as tasks:
                for _ in range(4):
                    tasks.create_task(call(burst))
                for number in range(3):
                    await burst.wait_for(TRANSFERS)
                    servers.signal(number, signal.SIGKILL)
                    await burst.wait_for(TRANSFERS)
                    servers.start(number)
                    await servers.wait_ready()
                    await is_whole(http, servers)
                    nodes.kill(number)
                    await burst.wait_for(TRANSFERS)
                    await asyncio.to_thread(nodes.start, number)
                await burst.wait_for(TRANSFERS)
                is_over = True
            accounts = await burst.balances()
            assert burst.wrong(accounts) == 0, "nothing acknowledged is lost, and nothing is doubled"
            assert accounts["debits_posted_low"].sum() == accounts["credits_posted_low"].sum() > 0
            assert await nodes.as_cluster(http).are_equal()

    with contextmanager(conftest.running)(tmp_path_factory, 3) as servers, ExitStack() as stack:
        nodes = Nodes(servers, tmp_path, stack)
        for number in range(3):
            nodes.start(number)
        asyncio.run(scenario(servers, nodes))
