"""Edge nodes: each plays all titles, and goes on when other nodes are gone."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from ropewalk.http.server import serving
from ropewalk.net.resilience.retries import RetryPolicy
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.service.extensions import SERVERS
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.media import publish_routes
from ropewalk.systems.media.edges import open_media_edge
from ropewalk.systems.media.pending_uploads import Arriving
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.media.serving import LIST, SEGMENT, overtake, publish

pytestmark = pytest.mark.usefixtures("unpaced")


@asynccontextmanager
async def open_publisher(folder: Path) -> AsyncIterator[httpx.AsyncClient]:
    """Run a publisher as the command line does, and yield a client of it."""
    service = media_with(Store(folder / "blobs"))
    async with (
        open_node(service, SqliteEngine(folder)) as node,
        serving(node, port=0) as url,
        SERVERS.of(service)["gossip"](node),
        httpx.AsyncClient(base_url=url, timeout=60) as client,
    ):
        yield client


@asynccontextmanager
async def open_edges(
    publisher: httpx.AsyncClient, folder: Path, count: int
) -> AsyncIterator[list[httpx.AsyncClient]]:
    """Run edge nodes, and yield a client of each when every node knows all."""
    async with AsyncExitStack() as stack:
        urls = [
            await stack.enter_async_context(open_media_edge(str(publisher.base_url), folder / f"edge-{number}"))
            for number in range(count)
        ]

        edges = [await stack.enter_async_context(httpx.AsyncClient(base_url=url, timeout=60)) for url in urls]

        async def all_are_known() -> bool:
            answers = [await node.get("/edges") for node in (publisher, *edges)]
            return all(len(answer.json()["edges"]) == count for answer in answers)

        await until(all_are_known)
        yield edges


def test_every_edge_plays_each_title_also_without_the_publisher(tmp_path: Path) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            alone = await stack.enter_async_context(AsyncExitStack())
            publisher = await alone.enter_async_context(open_publisher(tmp_path / "origin"))
            edges = await stack.enter_async_context(open_edges(publisher, tmp_path, 3))
            path = await publish(publisher)
            for edge in edges:

                async def has_title(edge: httpx.AsyncClient = edge) -> bool:
                    return (await edge.get("/holiday/index.m3u8")).status_code == 200

                await until(has_title)
            await alone.aclose()
            answers = [await edge.get(path) for edge in edges]
            assert [answer.content == SEGMENT for answer in answers] == [True] * 3
            assert {answer.headers["cache-status"].rpartition("=")[2] for answer in answers} <= {"disk", "peer"}
            assert len({answer.headers["etag"] for answer in answers}) == 1
            assert (await edges[0].put("/holiday/1.ts", content=b"1")).status_code == 503

    asyncio.run(run())


def test_what_is_published_at_an_edge_is_on_all_nodes(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 2) as edges:
            path = await publish(edges[0])
            again = await publisher.put("/holiday/0.ts", content=SEGMENT)
            assert again.json() == {"type": "Put", "path": "0.ts", "is_new": False}
            for node in (publisher, *edges):

                async def has_segment(node: httpx.AsyncClient = node) -> bool:
                    return (await node.get(path)).content == SEGMENT

                await until(has_segment)
            assert [title["title"] for title in (await edges[1].get("/titles")).json()["items"]] == ["holiday"]
            assert (await edges[1].delete("/holiday/")).status_code == 200

            async def is_gone() -> bool:
                return (await edges[0].get("/holiday/index.m3u8")).status_code == 404

            await until(is_gone)

    asyncio.run(run())


def test_an_edge_passes_on_what_an_encoder_sends_without_waiting_for_answers(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 1) as [edge]:

            async def has(path: str) -> bool:
                return (await publisher.get(path)).status_code == 200

            for path, content in (("/match/0.ts", b"video"), ("/match/index.m3u8", LIST.encode())):
                _, writer = await asyncio.open_connection(edge.base_url.host, edge.base_url.port)
                writer.write(f"PUT {path} HTTP/1.1\r\nhost: a\r\ncontent-length: {len(content)}\r\n\r\n".encode())
                writer.write(content)
                writer.close()
                await writer.wait_closed()
                await until(partial(has, path))
            assert "0.ts?v=" in (await publisher.get("/match/index.m3u8")).text

    asyncio.run(run())


def test_a_list_does_not_overtake_its_segment_at_an_edge(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 1) as [edge]:
            await publisher.put("/match/0.ts", content=b"from before the encoder started again")
            await overtake(edge)
            assert f"0.ts?v={sha256(SEGMENT).hexdigest()[:16]}" in (await publisher.get("/match/index.m3u8")).text

    asyncio.run(run())


def test_an_edge_names_the_publisher_that_is_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            alone = await stack.enter_async_context(AsyncExitStack())
            publisher = await alone.enter_async_context(open_publisher(tmp_path / "origin"))
            [edge] = await stack.enter_async_context(open_edges(publisher, tmp_path, 1))
            await alone.aclose()
            monkeypatch.setattr(RetryPolicy, "pause_s", lambda *_, **__: None)
            # The first ones find no connection. Then the breaker is open, and nothing is tried.
            for _ in range(12):
                refused = await edge.put("/holiday/0.ts", content=b"0")
                assert (refused.status_code, "retry-after" in refused.headers) == (503, True)
                assert f"The publisher at {publisher.base_url} is down" in refused.json()["detail"]

    asyncio.run(run())


def test_a_multivariant_playlist_does_not_overtake_its_list_at_an_edge(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publish_routes, "FILE_LATE_S", 0.0)

    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 1) as [edge]:
            sent: list[asyncio.Task[httpx.Response]] = []

            async def send() -> None:
                is_there, wait = asyncio.Event(), Arriving.wait

                async def waiting(*given: Any, within_s: float) -> None:
                    is_there.set()
                    await wait(*given, within_s=within_s)

                with monkeypatch.context() as patched:
                    patched.setattr(Arriving, "wait", waiting)
                    text = "#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nindex.m3u8\n"
                    sent.append(tasks.create_task(edge.put("/match/master.m3u8", content=text)))
                    await is_there.wait()

            async with asyncio.TaskGroup() as tasks:
                await overtake(edge, send)
            assert sent[0].result().status_code == 201

    asyncio.run(run())
