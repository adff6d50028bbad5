"""Real NATS servers: one, and a cluster of three, each started once for the tests of a file.

They don't run for longer: servers spend processor time on every stream that they have, used or not.
"""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports


def running(factory: pytest.TempPathFactory, count: int) -> Iterator[LocalServers]:
    ports = iter(claim_ports(3 * count))
    servers = LocalServers(
        factory.mktemp("nats"), [Ports(next(ports), next(ports), next(ports)) for _ in range(count)]
    )
    try:
        asyncio.run(servers.start_all())
        yield servers
    finally:
        servers.stop_all()


@pytest.fixture(scope="module")
def one_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalServers]:
    yield from running(tmp_path_factory, 1)


@pytest.fixture(scope="module")
def three_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalServers]:
    yield from running(tmp_path_factory, 3)


@contextmanager
def configured(folder: Path, settings: str) -> Iterator[LocalServers]:
    """Run one server with further settings, which may keep a client without TLS or a login out."""

    class Configured(LocalServers):
        def config_of(self, number: int) -> str:
            return f"{super().config_of(number)}{settings}\n"

    def wait_listening() -> None:
        while True:
            assert server.is_running(0), (server.folder_of(0) / "log").read_text()
            with socket.socket() as probe:
                if not probe.connect_ex((ports.host, ports.client)):
                    return

    client, route, monitor = claim_ports(3)
    ports = Ports(client, route, monitor)
    server = Configured(folder, [ports])
    try:
        server.start(0)
        wait_listening()
        yield server
    finally:
        server.stop_all()
