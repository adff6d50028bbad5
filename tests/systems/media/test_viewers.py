"""Places for viewers: who plays goes first, and newcomers don't wait for long."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, cast

import pytest
from starlette.requests import Request
from starlette.types import Message

from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted
from ropewalk.runtime.service.handles import Reply
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import BlobHasher, BlobReader, BlobRef
from ropewalk.storage.ports.read_levels import ANY_STALENESS, ReadLevel
from ropewalk.systems.media import viewers as module
from ropewalk.systems.media.messages import File, GetTitle, Title, Version
from ropewalk.systems.media.playback_routes import Playing
from ropewalk.systems.media.viewers import Viewers
from tests.systems.media.serving import open_media, publish


class Known:
    """A title that needs so many bytes per second."""

    def __init__(self, bytes_per_s: int = 1_000_000) -> None:
        self._bytes_per_s = bytes_per_s

    async def get(self, key: str, *, level: ReadLevel = ANY_STALENESS) -> Reply:
        raise AssertionError(f"nobody asks for {key}, {level}")

    async def ask(self, query: GetTitle, *, level: ReadLevel = ANY_STALENESS) -> Reply:
        assert level is ANY_STALENESS
        title = Title(query.title, ["index.m3u8"], False, 2, 12_000_000, 12_000, self._bytes_per_s)
        return Reply(title, VectorClock())


def request_of(connection: str) -> Request:
    return Request({"type": "http", "client": (connection, 1)})


def test_a_connection_that_plays_gets_the_next_free_place() -> None:
    order = []

    async def view(viewers: Viewers, connection: str) -> None:
        async with viewers.place(Known(), "holiday", request_of(connection)):
            order.append(connection)

    async def run() -> None:
        viewers, busy = Viewers(1), AsyncExitStack()
        await view(viewers, "old")
        await busy.enter_async_context(viewers.place(Known(), "holiday", request_of("other")))
        async with asyncio.TaskGroup() as tasks:
            for connection in ("new", "old"):
                tasks.create_task(view(viewers, connection))
            await asyncio.sleep(0)
            await busy.aclose()

    asyncio.run(run())
    assert order == ["old", "old", "new"]


def test_a_newcomer_is_sent_away_if_no_place_gets_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "NEWCOMER_WAITS_S", 0.01)

    async def run() -> None:
        viewers = Viewers(1)
        async with viewers.place(Known(), "holiday", request_of("a")):
            with pytest.raises(NotAccepted):
                await viewers.place(Known(), "holiday", request_of("b")).__aenter__()

    asyncio.run(run())


def test_a_viewer_who_leaves_before_the_first_byte_frees_the_place(tmp_path: Path) -> None:
    segment = BlobHasher()
    segment.add(b"segment")
    file = File((Version(segment.ref()),))

    class Store:
        """A segment that is being fetched, and does not arrive."""

        async def open(self, ref: BlobRef) -> BlobReader:
            return FileBlobs(tmp_path).begin(ref).reader()

        @property
        def blobs(self) -> Store:
            return self

    class Titles(Known):
        async def get(self, key: str, *, level: ReadLevel = ANY_STALENESS) -> Reply:
            assert (key, level) == ("holiday/1.ts", ANY_STALENESS)
            return Reply(file, VectorClock())

    async def leave() -> Message:
        return {"type": "http.disconnect"}

    async def run() -> None:
        viewers = Viewers(1)
        _, play, _ = Playing(cast(Any, Store()), viewers).operations()
        scope = {"type": "http", "method": "GET", "client": ("a", 1), "headers": [], "query_string": b""}
        request = Request({**scope, "path_params": {"title": "holiday", "path": "1.ts"}}, leave)
        with pytest.raises(NotAccepted, match="has left"):
            await play.handler(Titles(), request)
        async with viewers.place(Known(), "holiday", request_of("b")):
            pass

    asyncio.run(run())


def test_after_its_first_segment_a_connection_gets_four_times_what_the_title_needs() -> None:
    async def run() -> None:
        viewers = Viewers()
        rates = []
        for connection in ("a", "a", "b"):
            async with viewers.place(Known(), "holiday", request_of(connection)) as rate:
                rates.append(rate)
        assert rates == [None, 4_000_000, None]

    asyncio.run(run())


def test_a_title_gets_as_much_as_it_can_take_if_nobody_knows_what_it_needs() -> None:
    async def run() -> None:
        viewers = Viewers()
        for _ in range(2):
            async with viewers.place(Known(0), "holiday", request_of("a")) as rate:
                assert rate is None

    asyncio.run(run())


def test_closed_connections_keep_no_newcomer_out(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_media(tmp_path, viewers=2) as client:
            path = await publish(client)
            answers = [await client.get(path, headers={"Connection": "close"}) for _ in range(20)]
            assert [answer.status_code for answer in answers] == [200] * 20

    asyncio.run(run())
