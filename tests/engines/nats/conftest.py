"""Real NATS servers: one, and a cluster of three, each started once for the tests of a file.

They don't run for longer: servers spend processor time on every stream that they have, used or not.
"""

import asyncio
from collections.abc import Iterator

import pytest

from ropewalk.engines.nats.servers import LocalServers, Ports
from ropewalk.engines.system import free_ports


def running(factory: pytest.TempPathFactory, count: int) -> Iterator[LocalServers]:
    ports = iter(free_ports(3 * count))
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
