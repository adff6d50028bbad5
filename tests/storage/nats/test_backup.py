"""A backup leads from a cluster into another engine, and from there into a cluster."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.nats.local_servers import LocalServers
from tests.runtime.backups.test_backup import (
    FULL,
    PURSES,
    at_rest,
    back_up,
    check_a_refused_restore_joins_nobody,
    fill,
    paying,
    restored,
)
from tests.runtime.town import Fill, town


def named(name: str) -> Service:
    return msgspec.structs.replace(town(4), name=name)


@pytest.mark.first_tier
def test_money_that_moves_between_nodes_is_in_it_once(one_server: LocalServers, tmp_path: Path) -> None:
    [host] = one_server.addresses
    service = named("hamlet")

    async def scenario() -> None:
        one, other = (open_engine(f"nats://{host}?monitor=off&replicas=1&folder={tmp_path / name}") for name in "ab")
        async with (
            asyncio.timeout(120),
            open_node(service, one) as first,
            open_node(service, other) as second,
        ):
            await first.cluster.move("hamlet/2", second.cluster.name)
            await fill(first)
            async with paying(first, second):
                backups = [await back_up(node) for node in (first, second)]
            assert await at_rest(first) == FULL * len(PURSES)
        for backup in backups:
            async with open_node(service, await restored(backup, MemoryEngine()), check=False) as node:
                assert await at_rest(node) == FULL * len(PURSES)

    asyncio.run(scenario())


def test_a_service_moves_into_a_cluster_and_its_nodes_copy_what_one_has(
    one_server: LocalServers, tmp_path: Path
) -> None:
    [host] = one_server.addresses
    service = named("village")

    async def scenario() -> None:
        async with asyncio.timeout(120):
            async with open_node(service, MemoryEngine(), check=False) as node:
                await node.call(Fill("ada", 5))
                backup = await back_up(node)
            engine = await restored(
                backup, open_engine(f"nats://{host}?monitor=off&replicas=1&folder={tmp_path / 'a'}")
            )
            await engine.close()
            one, other = (
                open_engine(f"nats://{host}?monitor=off&replicas=1&folder={tmp_path / name}") for name in "ab"
            )
            async with open_node(service, one) as first, open_node(service, other) as second:
                assert (await second.get("ada")).value == 5
                await second.call(Fill("ada", 1))
                assert (await first.get("ada")).value == 6

    asyncio.run(scenario())


def test_a_refused_restore_does_not_join_the_cluster(
    one_server: LocalServers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"nats://{one_server.addresses[0]}?monitor=off&replicas=1&namespace=refused&folder={tmp_path}/"
    asyncio.run(check_a_refused_restore_joins_nobody(lambda name: open_engine(url + name), caplog))
