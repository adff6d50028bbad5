"""What a node tells of itself: a partition that stopped is in test_edge.py."""

import asyncio
import gc
import os
from http import HTTPStatus
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from ropewalk import open_node
from ropewalk.cli.admin.cluster import status
from ropewalk.console.monitor import Monitor
from ropewalk.coordination.transactions.client import transact
from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.capacity import disk_warnings
from ropewalk.http.builtin_routes.health import Health, health_of
from ropewalk.http.companions import with_companions
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.ports.engine import Storage
from ropewalk.testing.workloads.transactions import Move, bank
from tests.runtime.served import Add, Break, client_of, counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import until


class FullDisk(MemoryLog):
    """Takes no record while it is full."""

    is_full = False

    async def append(self, payload: bytes) -> Position:
        if self.is_full:
            raise NotAccepted("the disk is full", retry_after_s=0.01)
        return await super().append(payload)


def test_a_partition_that_can_not_be_written_to_does_not_serve_until_it_can_and_is_told_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    disk = FullDisk()

    class Engine(MemoryEngine):
        async def open(self, service: str, partition: int) -> Storage:
            return (await super().open(service, partition))._replace(log=disk)

    async def main() -> None:
        async with open_node(counters(), Engine()) as node:
            assert health_of(node).serves
            disk.is_full = True
            for _ in range(3):
                with pytest.raises(NotAccepted, match="the disk is full"):
                    await node.call(Add("a", 1))
            ill = health_of(node)
            assert (ill.serves, ill.partitions[0].leads) == (False, True)
            assert ill.partitions[0].write_failure == "the disk is full"
            assert (ill.reasons, ill.attention) == (["Can't write the log of counters/0: the disk is full."], [])
            disk.is_full = False
            # Nobody sends a command: who balances load keeps away from a node that does not serve.
            async with asyncio.timeout(60):
                await until(lambda: health_of(node).serves, every_s=0)

    asyncio.run(main())
    told = [record.getMessage().partition(":")[0] for record in caplog.records]
    assert told == ["Can't write to counters/0", "Can write to counters/0 again"]


def test_a_service_beside_that_can_not_be_written_to_is_named_and_does_not_serve() -> None:
    disk = FullDisk()

    class Engine(MemoryEngine):
        async def open(self, service: str, partition: int) -> Storage:
            storage = await super().open(service, partition)
            return storage._replace(log=disk) if service == "bank-transactions" else storage

    async def health(url: str) -> tuple[int, Health]:
        async with httpx.AsyncClient(base_url=url) as http:
            answer = await http.get("/health")
            return answer.status_code, msgspec.json.decode(answer.content, type=Health)

    async def main() -> None:
        async with open_node(bank(1), Engine()) as node, serving(node, port=0) as url:
            assert (await health(url))[0] == HTTPStatus.OK
            disk.is_full = True
            with pytest.raises(NotAccepted, match="the disk is full"):
                await transact(node, Move("m1", "ada", "bob", 1))
            code, ill = await health(url)
            assert (code, ill.serves) == (HTTPStatus.SERVICE_UNAVAILABLE, False)
            assert [each.write_failure for each in ill.partitions] == [None]
            [coordinator] = ill.beside
            assert (coordinator.service, coordinator.serves) == ("bank-transactions", False)
            assert coordinator.partitions[0].write_failure == "the disk is full"

    asyncio.run(main())


def test_a_service_beside_whose_partition_stopped_is_named_and_does_not_serve() -> None:
    async def main() -> None:
        async with open_node(with_companions(bank(1), counters()), MemoryEngine()) as node:
            assert health_of(node).serves
            with pytest.raises(OutcomeUnknown):
                await node.companions["counters"].call(Break("a"))
            ill = health_of(node)
            assert (ill.serves, [each.leads for each in ill.partitions]) == (False, [True])
            stopped = {each.service: each.partitions[0].stopped_because for each in ill.beside if not each.serves}
            assert "a bug in the service" in str(stopped.pop("counters"))
            assert not stopped
            [reason] = ill.reasons
            assert reason.startswith("counters/0 takes no calls: ")
            assert "a bug in the service" in reason

    asyncio.run(main())


class SilentDisk(MemoryLog):
    """Stores nothing while it is silent, and does not say so."""

    is_silent = False

    async def append(self, payload: bytes) -> Position:
        if self.is_silent:
            raise OutcomeUnknown("the disk gives no answer")
        return await super().append(payload)


def test_a_partition_whose_append_is_repeated_without_an_answer_does_not_serve_until_there_is_one() -> None:
    disk = SilentDisk()

    class Engine(MemoryEngine):
        async def open(self, service: str, partition: int) -> Storage:
            return (await super().open(service, partition))._replace(log=disk)

    async def main() -> None:
        async with open_node(counters(), Engine()) as node, asyncio.TaskGroup() as tasks, asyncio.timeout(60):
            disk.is_silent = True
            call = tasks.create_task(node.call(Add("a", 1)))
            await until(lambda: not health_of(node).serves, every_s=0)
            assert health_of(node).partitions[0].write_failure == "the disk gives no answer"
            disk.is_silent = False
            assert (await call).value == 1
            assert health_of(node).serves

    asyncio.run(main())


def test_warnings_of_the_engine_and_the_node_reach_health_status_and_the_console() -> None:
    disk = FullDisk()

    class Engine(MemoryEngine):
        warnings = ("The store is nearly full. Enlarge it.",)

        async def open(self, service: str, partition: int) -> Storage:
            return (await super().open(service, partition))._replace(log=disk)

    async def main() -> None:
        async with open_node(counters(), Engine()) as node, serving(node, port=0) as url:
            node.cluster.attention.sources.append(lambda: ["The clock is wrong."])
            expected = [*Engine.warnings, "The clock is wrong."]
            assert (health_of(node).serves, health_of(node).warnings) == (True, expected)
            assert Monitor(node.cluster, folder=None, own=None).note().warnings == expected
            disk.is_full = True
            with pytest.raises(NotAccepted):
                await node.call(Add("a", 1))
            printed = (await asyncio.to_thread(CliRunner().invoke, status, ["--url", url])).output.splitlines()
            expected = [f"{each.text} Since {each.since:%FT%TZ}." for each in health_of(node).attention]
            expected.append("Can't write the log of counters/0: the disk is full")
            assert printed[-3:] == [f"Warning from {node.cluster.name}: {warning}" for warning in expected]
            disk.is_full = False

    asyncio.run(main())


def test_a_disk_with_too_little_free_space_is_warned_of(tmp_path: Path) -> None:
    [warning] = disk_warnings("node-1", tmp_path, free_share_min=1.0)
    assert warning.startswith("The disk of node-1 has only ")
    assert disk_warnings("node-1", tmp_path, free_share_min=0.0) == []


def test_a_disk_with_few_free_inodes_is_warned_of(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.statvfs", lambda _: os.statvfs_result((1, 1, 100, 90, 90, 100, 5, 5, 0, 255)))
    assert "5 of 100 inodes" in disk_warnings("node-1", tmp_path)[0]


def test_health_warns_before_descriptors_run_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with client_of(counters()) as (client, _):
            assert "descriptors" not in (await client.get("/health")).text
            gc.collect()
            limit = len(os.listdir("/dev/fd")) + 1
            monkeypatch.setattr("resource.getrlimit", lambda _: (limit, limit))
            response = await client.get("/health")
            assert (response.status_code, f"{limit:,} file descriptors" in response.text) == (200, True)

    asyncio.run(main())
