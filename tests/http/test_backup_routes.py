"""Any node hands out a backup over HTTP, while it serves."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import msgspec
import pytest

from ropewalk import open_node
from ropewalk.errors import Damaged
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_nodes
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.transfer.backup_format import Head, read_frames
from tests.runtime.backups.test_backup import restored
from tests.runtime.town import Fill, town
from tests.support import patient_httpx as httpx
from tests.support.waiting import until


def run(body: Callable[[Node, str, httpx.AsyncClient], Awaitable[None]]) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60), httpx.AsyncClient() as http, open_node(town(2), MemoryEngine()) as node:
            await node.call(Fill("ada", 5))
            async with serving(node, port=0) as url:
                await body(node, url, http)

    asyncio.run(scenario())


async def amount_in(backup: bytes) -> object:
    async with open_node(town(2), await restored(backup, MemoryEngine()), check=False) as node:
        return (await node.get("ada")).value


def test_a_backup_is_an_answer_of_every_service() -> None:
    async def body(_: Node, url: str, http: httpx.AsyncClient) -> None:
        answer = await http.post(f"{url}/backup")
        assert (answer.status_code, answer.headers["content-type"]) == (200, "application/octet-stream")
        assert await amount_in(answer.content) == 5
        assert (await http.get(f"{url}/backup")).status_code == 405
        described = (await http.get(f"{url}/openapi.json")).json()["paths"]["/backup"]["post"]
        assert "application/octet-stream" in described["responses"]["200"]["content"]

    run(body)


def test_any_node_of_a_cluster_answers() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with (
            httpx.AsyncClient() as http,
            open_node(town(2), shared.engine()) as one,
            open_node(town(2), shared.engine()) as other,
            serving(other, port=0) as url,
        ):
            await one.call(Fill("ada", 7))
            assert await amount_in((await http.post(f"{url}/backup")).content) == 7

    asyncio.run(scenario())


def test_services_on_one_port_have_one_backup() -> None:
    async def scenario() -> None:
        other = msgspec.structs.replace(town(1), name="village")
        async with (
            httpx.AsyncClient() as http,
            open_nodes([town(2), other], MemoryEngine(), check=False) as nodes,
            serving(nodes, port=0) as url,
        ):
            await nodes["town"].call(Fill("ada", 5))
            for path in ("backup", "town/backup", "village/backup"):
                content = (await http.post(f"{url}/{path}")).content
                head = next(read_frames(iter([content]), where="it"))
                assert isinstance(head, Head)
                assert list(head.partitions) == ["town/0", "town/1", "village/0"]
                assert await amount_in(content) == 5

    asyncio.run(scenario())


def test_a_partition_that_has_stopped_is_a_problem_and_not_half_a_backup() -> None:
    async def body(node: Node, url: str, http: httpx.AsyncClient) -> None:
        await node.replicas[0].stop()
        answer = await http.post(f"{url}/backup")
        assert (answer.status_code, answer.json()["detail"]) == (503, "town/0 has stopped.")

    run(body)


def test_a_stop_does_not_wait_for_whoever_reads_a_backup() -> None:
    async def scenario() -> None:
        async with (
            asyncio.timeout(60),
            httpx.AsyncClient() as http,
            open_node(town(1), MemoryEngine(), check=False) as node,
            AsyncExitStack() as edge,
        ):
            for number in range(20):
                await node.call(Fill(f"{number}{'x' * 1_000_000}", 5))
            url = await edge.enter_async_context(serving(node, port=0))
            async with http.stream("POST", f"{url}/backup") as answer, asyncio.TaskGroup() as tasks:
                pieces = answer.aiter_raw()
                read = [await anext(pieces)]
                closed = tasks.create_task(edge.aclose())
                await asyncio.sleep(0)
                read += [piece async for piece in pieces]
                await closed
            with pytest.raises(Damaged, match="is incomplete: The node was shutting down"):
                list(read_frames(iter(read), where="it"))

    asyncio.run(scenario())


def test_who_goes_away_keeps_nothing_from_being_forgotten() -> None:
    async def body(node: Node, url: str, http: httpx.AsyncClient) -> None:
        for number in range(20):
            await node.call(Fill(f"{number}{'x' * 1_000_000}", 5))
        checkpoints = [leader.replica.checkpoints for leader in node.replicas]
        async with http.stream("POST", f"{url}/backup"):
            assert [each.is_read for each in checkpoints] == [True, True]
        await until(lambda: not any(each.is_read for each in checkpoints), every_s=0)

    run(body)
