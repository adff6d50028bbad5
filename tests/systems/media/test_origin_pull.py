"""Titles of another web server: played as they are now, fetched once, and played on when that server is gone."""

import asyncio
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from starlette.types import Receive, Scope, Send

from ropewalk.errors import NotAccepted
from ropewalk.http.server import serving_application
from ropewalk.replication.blobs.limits import FROM_ORIGIN_MAX
from ropewalk.systems.media import edges, origin_pull
from ropewalk.systems.media.edges import open_media_edge
from ropewalk.systems.media.origin_pull import Outside, OutsideTitles
from ropewalk.systems.media.store import Store
from ropewalk.systems.media.titles import title_of
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.blobs.nodes import PUBLISHER, Nodes, passed
from tests.storage.conformance.blobs import read_all
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.media.serving import LIST, SEGMENT

pytestmark = pytest.mark.usefixtures("unpaced")


class WebServer:
    """A web server that has two files, and counts what it is asked."""

    def __init__(self) -> None:
        self.files = {"/videos/holiday/index.m3u8": LIST.encode(), "/videos/holiday/0.ts": SEGMENT}
        self.asked: Counter[str] = Counter()
        self.is_failing = False
        self.logins: set[bytes | None] = set()

    async def __call__(self, scope: Scope, _: Receive, send: Send) -> None:
        content = self.files.get(scope["path"])
        self.logins.add(dict(scope["headers"]).get(b"authorization"))
        self.asked[f"{scope['method']} {scope['path']}"] += 1
        headers = [(b"content-length", b"%d" % len(content or b"")), (b"etag", b'"%d"' % hash(content))]
        status = 502 if self.is_failing else 404 if content is None else 200
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content or b""})

    def close(self) -> None:
        """Nothing waits."""


def test_a_title_of_another_web_server_is_fetched_once_and_plays_on_without_it(tmp_path: Path, monkeypatch) -> None:
    async def run() -> None:
        server = WebServer()
        alone = serving_application(server, port=0)
        url = await alone.__aenter__()
        async with (
            open_media_edge(f"{url}/videos", tmp_path) as node,
            httpx.AsyncClient(base_url=node, timeout=60) as client,
        ):
            assert (await client.get("/holiday/index.m3u8")).text == LIST
            first, *others = await asyncio.gather(*[client.get("/holiday/0.ts") for _ in range(20)])
            assert [each.content == SEGMENT for each in (first, *others)] == [True] * 20
            assert server.asked["GET /videos/holiday/0.ts"] == 1
            assert 'data-playlist="index.m3u8"' in (await client.get("/holiday/")).text
            assert [(await client.get(path)).status_code for path in ("/other/", "/other")] == [404, 404]
            server.files["/videos/news/main.m3u8"] = LIST.encode()
            assert (await client.get("/news")).headers["location"] == "news/"
            server.files["/videos/film/master.m3u8"] = LIST.encode()
            assert 'data-playlist="master.m3u8"' in (await client.get("/film/")).text
            part = await client.get("/holiday/0.ts", headers={"Range": "bytes=-5"})
            assert (part.status_code, part.content) == (206, SEGMENT[-5:])
            assert (await client.get("/holiday/1.ts")).status_code == 404
            assert (await client.put("/holiday/1.ts", content=b"1")).status_code == 405

            monkeypatch.setattr(origin_pull, "OUTSIDE_S", 0.0)
            server.files["/videos/holiday/0.ts"] = SEGMENT[::-1]
            assert (await client.get("/holiday/0.ts")).content == SEGMENT[::-1]

            await alone.__aexit__(None, None, None)
            assert (await client.get("/holiday/index.m3u8")).text == LIST
            assert (await client.get("/holiday/0.ts")).content == SEGMENT[::-1]
            assert (await client.get("/other/0.ts")).status_code == 503

    asyncio.run(run())


def test_the_password_of_an_origin_is_sent_to_it_and_not_to_viewers(tmp_path: Path) -> None:
    async def run() -> None:
        server = WebServer()
        async with (
            serving_application(server, port=0) as url,
            open_media_edge(f"{url.replace('//', '//edge:s%40cret@')}/videos", tmp_path) as node,
            httpx.AsyncClient(base_url=node, timeout=60) as client,
        ):
            for path in ("/other/", "/other/0.ts"):
                assert f"{url}/videos{path}" in (await client.get(path)).json()["detail"]
            assert server.logins == {b"Basic " + b64encode(b"edge:s@cret")}

    asyncio.run(run())


def test_a_title_plays_on_while_its_server_answers_with_errors(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(origin_pull, "OUTSIDE_S", 0.0)

    async def run() -> None:
        server = WebServer()
        async with (
            serving_application(server, port=0) as url,
            open_media_edge(f"{url}/videos", tmp_path) as node,
            httpx.AsyncClient(base_url=node, timeout=60) as client,
        ):
            for is_failing in (False, True):
                server.is_failing = is_failing
                assert (await client.get("/holiday/index.m3u8")).text == LIST
                assert (await client.get("/holiday/0.ts")).content == SEGMENT
            assert (await client.get("/holiday/1.ts")).status_code == 503

    asyncio.run(run())


def test_an_edge_that_starts_before_its_web_server_plays_when_that_answers(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(edges, "_FIRST_S", 0.0)

    async def run() -> None:
        server = WebServer()
        server.is_failing = True
        async with (
            serving_application(server, port=0) as url,
            open_media_edge(f"{url}/videos", tmp_path) as node,
            httpx.AsyncClient(base_url=node, timeout=60) as client,
        ):

            async def is_healthy() -> bool:
                return (await client.get("/health")).is_success

            assert not await is_healthy()
            server.is_failing = False
            await until(is_healthy)
            assert (await client.get("/holiday/0.ts")).content == SEGMENT

    asyncio.run(run())


def test_an_edge_plays_what_another_one_reads_from_a_web_server(tmp_path: Path) -> None:
    async def run() -> None:
        server = WebServer()
        async with (
            serving_application(server, port=0) as url,
            open_media_edge(f"{url}/videos", tmp_path / "first") as first,
            open_media_edge(first, tmp_path / "second") as second,
            httpx.AsyncClient(timeout=60) as client,
        ):
            for node in (second, first):
                assert (await client.get(f"{node}/holiday/index.m3u8")).text == LIST
                assert (await client.get(f"{node}/holiday/0.ts")).content == SEGMENT
            assert server.asked["GET /videos/holiday/0.ts"] == 1

    asyncio.run(run())


def test_a_list_of_another_server_is_cached_for_half_a_segment_at_most(tmp_path: Path) -> None:
    async def run() -> None:
        server = WebServer()
        server.files["/match/index.m3u8"] = b"#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:1,\n0.ts\n"
        async with (
            serving_application(server, port=0) as url,
            open_media_edge(url, tmp_path) as node,
            httpx.AsyncClient(base_url=node, timeout=60) as client,
        ):
            assert (await client.get("/match/index.m3u8")).headers["cache-control"] == "public, max-age=0"
            assert (await client.get("/other/")).json()["detail"].startswith(f"{url}/other/ has none")

    asyncio.run(run())


class Packager:
    """A web server whose paths include their queries. It has redirects, and may lack HEAD and Content-Length."""

    def __init__(self, files: dict[str, str], *, is_plain: bool = False) -> None:
        self.files = files
        self.redirects: dict[str, str] = {}
        self.asked: list[dict[bytes, bytes]] = []
        self._is_plain = is_plain

    async def __call__(self, scope: Scope, _: Receive, send: Send) -> None:
        target = f"{scope['raw_path'].decode()}?{scope['query_string'].decode()}".removesuffix("?")
        self.asked.append(dict(scope["headers"]))
        content = self.files.get(target, "").encode()
        status, headers = 200 if content else 404, [(b"set-cookie", b"viewer=1")]
        if content.startswith(b"#EXTM3U"):
            headers.append((b"content-type", b"application/x-mpegURL; charset=utf-8"))
        if target in self.redirects:
            status, headers = 302, [(b"location", self.redirects[target].encode())]
        if not self._is_plain:
            headers.append((b"content-length", b"%d" % len(content)))
        elif scope["method"] == "HEAD":
            status = 405
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content})

    def close(self) -> None:
        """Nothing waits."""


@asynccontextmanager
async def edge_of(server: Packager, folder: Path, **options: Any) -> AsyncIterator[httpx.AsyncClient]:
    """Yield a client of an edge node whose origin is /videos at a server, with a password."""
    async with (
        serving_application(server, port=0) as url,
        open_media_edge(f"{url.replace('//', '//edge:secret@')}/videos", folder, **options) as node,
        httpx.AsyncClient(base_url=node, timeout=60) as client,
    ):
        yield client


async def played(client: httpx.AsyncClient, path: str) -> list[str]:
    """Return the content of a playlist's segments."""
    playlist = (await client.get(path)).raise_for_status()
    assert playlist.headers["content-type"] == "application/vnd.apple.mpegurl"
    uris = [line for line in playlist.text.splitlines() if not line.startswith("#")]
    return [(await client.get(playlist.url.join(uri))).text for uri in uris]


@pytest.mark.parametrize("is_plain", [False, True])
def test_the_query_is_part_of_a_name_with_or_without_head(tmp_path: Path, is_plain: bool) -> None:
    playlist = LIST.replace("0.ts", "seg?n=0&t=a%2Fb\n#EXTINF:6,\nseg?n=1")
    files = {"/videos/a/list?t=1": playlist, "/videos/a/seg?n=0&t=a%2Fb": "zero", "/videos/a/seg?n=1": "one!"}
    server = Packager(files, is_plain=is_plain)

    async def run() -> None:
        async with edge_of(server, tmp_path) as client:
            assert await played(client, "/a/list?t=1") == ["zero", "one!"]
            assert (await client.get("/a/list?t=2")).status_code == 404
            assert not any(b"cookie" in headers for headers in server.asked)

    asyncio.run(run())


@pytest.mark.parametrize("folder", ["/videos/a", "/videos/b/today", "/elsewhere"])
def test_a_redirected_playlist_names_the_files_of_its_new_place(tmp_path: Path, folder: str) -> None:
    server = Packager({"/videos/a/0.ts": "old", f"{folder}/new.m3u8": LIST, f"{folder}/0.ts": "new"})
    server.redirects["/videos/a/index.m3u8"] = f"{folder}/new.m3u8"

    async def run() -> None:
        async with edge_of(server, tmp_path) as client:
            assert await played(client, "/a/index.m3u8") == ["new"]

    asyncio.run(run())


def test_a_loop_of_redirects_ends(tmp_path: Path) -> None:
    server = Packager({})
    server.redirects["/videos/a/0.ts"] = "0.ts"

    async def run() -> None:
        async with edge_of(server, tmp_path) as client:
            assert "redirected more than 5 times" in (await client.get("/a/0.ts")).json()["detail"]

    asyncio.run(run())


def test_a_redirect_reaches_a_private_server_only_if_listed_and_without_the_password(tmp_path: Path) -> None:
    server, other = Packager({}), Packager({"/index.m3u8": LIST, "/0.ts": "other"})

    async def run() -> None:
        async with serving_application(other, port=0) as url:
            server.redirects["/videos/a/index.m3u8"] = f"{url}/index.m3u8"
            async with edge_of(server, tmp_path / "a") as client:
                assert "--redirect-network" in (await client.get("/a/index.m3u8")).json()["detail"]
                assert other.asked == []
            async with edge_of(server, tmp_path / "b", redirect_networks=[ip_network("127.0.0.1")]) as client:
                assert await played(client, "/a/index.m3u8") == ["other"]
                assert not any(b"authorization" in headers for headers in other.asked)
                signed = (await client.get("/a/index.m3u8")).text.splitlines()[3].removeprefix("..")
                wrong = f"/a/~{'0' * 32}.{signed.partition('.')[2]}"
                assert (await client.get(wrong)).status_code == 404

    asyncio.run(run())


class SlowServer:
    """A web server that says it can begin anywhere in its files, and needs ten seconds for each.

    The first answers can be cut off: without a Content-Length they seem to be whole.
    """

    content = bytes(range(250)) * 1_000

    def __init__(self, *, can_begin_anywhere: bool, cuts_off: int = 0) -> None:
        self._can_begin_anywhere = can_begin_anywhere
        self._cuts_off = cuts_off
        self.headers = {"etag": '"1"', "accept-ranges": "bytes", "content-length": str(len(self.content))}
        self.begun_at: set[int] = set()

    async def answer(self, request: httpx.Request) -> httpx.Response:
        if request.method == "HEAD":
            return httpx.Response(200, headers=self.headers)
        wanted = request.headers.get("range", "bytes=0-") if self._can_begin_anywhere else "bytes=0-"
        start = int(wanted.removeprefix("bytes=").removesuffix("-"))
        self.begun_at.add(start)
        return httpx.Response(206 if start else 200, content=self._parts(start))

    async def _parts(self, start: int) -> AsyncIterator[bytes]:
        self._cuts_off -= 1
        for part in range(start, len(self.content) // (1 if self._cuts_off < 0 else 2), 25_000):
            await passed(1.0)
            yield self.content[part : part + 25_000]

    def fetch(self, folder: Path, *rounds: str) -> list[list[object]]:
        """Return what many readers get at the same time, and then others."""

        async def main() -> list[list[object]]:
            async with (
                Nodes(folder).running(PUBLISHER) as [copied],
                httpx.AsyncClient(transport=httpx.MockTransport(self.answer), base_url="http://a.example") as http,
            ):
                there = Outside(http, cast("Store", SimpleNamespace(copied=copied)))

                async def get(path: str) -> bytes:
                    return await read_all(await there.open("film", path, await there.file("film", path)))

                return [
                    await asyncio.gather(
                        *[get(f"{each}{number}.ts") for number in range(2 * FROM_ORIGIN_MAX)], return_exceptions=True
                    )
                    for each in rounds
                ]

        return run_virtual(main())


def test_a_title_needs_what_its_segments_have(tmp_path: Path) -> None:
    subtitles = LIST.replace("6", "3600").encode()
    files = {"/a/index.m3u8": LIST.encode(), "/a/text.m3u8": subtitles, "/a/0.ts": bytes(60_000)}

    async def run() -> None:
        transport = httpx.MockTransport(lambda request: httpx.Response(200, content=files[request.url.path]))
        async with httpx.AsyncClient(transport=transport, base_url="http://a.example") as http:
            there = Outside(http, Store(tmp_path))
            titles = OutsideTitles(there)
            assert await title_of(titles, "a") is None
            await there.playlist("a", "index.m3u8")
            await there.playlist("a", "text.m3u8")
            await there.file("a", "0.ts")
            found = await title_of(titles, "a")
            assert found is not None
            assert (found.lists, found.bytes_per_s) == (("index.m3u8", "text.m3u8"), 10_000)

    asyncio.run(run())


def test_files_that_take_turns_go_on_where_they_were(tmp_path: Path) -> None:
    server = SlowServer(can_begin_anywhere=True)
    [got] = server.fetch(tmp_path, "a")
    assert got == [server.content] * len(got)
    assert len(server.begun_at) > 1


def test_files_take_no_turns_if_the_server_does_not_go_on_where_they_were(tmp_path: Path) -> None:
    server = SlowServer(can_begin_anywhere=False)
    _, got = server.fetch(tmp_path, "a", "b")
    assert got == [server.content] * len(got)


def test_an_answer_that_was_cut_off_is_not_kept(tmp_path: Path) -> None:
    server = SlowServer(can_begin_anywhere=False, cuts_off=2 * FROM_ORIGIN_MAX)
    del server.headers["accept-ranges"]
    cut_off, got = server.fetch(tmp_path, "a", "a")
    assert [type(each) for each in cut_off] == [NotAccepted] * len(cut_off)
    assert got == [server.content] * len(got)
