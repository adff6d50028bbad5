"""Media under access control: publishers limited to a title, players, edge nodes and signed links."""

import asyncio
import json
import logging
import os
import secrets
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from ropewalk import open_engine, open_node
from ropewalk.access import AccessFolder, is_valid_link, open_guarded_nodes, sign_link
from ropewalk.errors import Rejected
from ropewalk.http import serving
from ropewalk.runtime.service.extensions import SERVERS
from ropewalk.systems.media.edges import open_media_edge
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from tests.access.secured import Secured, access_folder, bearer, problem, running, secured, trusting
from tests.access.test_edge_nodes import answers, rewrite
from tests.harness.requirements import require
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.logistics.map.browser import opened
from tests.systems.media.serving import LIST, SEGMENT, open_media
from tests.systems.media.test_fast_path import becomes_at_hand
from tests.systems.media.test_players import encode, frames

pytestmark = pytest.mark.usefixtures("unpaced")


@asynccontextmanager
async def publisher_in(folder: Path) -> AsyncIterator[Secured]:
    """Run a publisher with the titles holiday and wedding, each with one segment."""
    service = media_with(Store(folder / "blobs"))
    async with secured(service, folder / "acc") as media, SERVERS.of(service)["gossip"](media.node):
        for title, content in (("holiday", SEGMENT), ("wedding", b"private")):
            for name, body in (("0.ts", content), ("index.m3u8", LIST)):
                (await media.http.put(f"/{title}/{name}", content=body, headers=media.admin)).raise_for_status()
        yield media


@asynccontextmanager
async def with_edge(folder: Path) -> AsyncIterator[tuple[Secured, str]]:
    async with (
        publisher_in(folder) as media,
        open_media_edge(media.url, folder / "edge", access=AccessFolder(folder / "acc" / "edge")) as edge,
    ):
        await answers(media.http, f"{edge}/wedding/0.ts", 200, media.admin)
        await answers(media.http, f"{edge}/holiday/0.ts", 200, media.admin)
        yield media, edge


async def segment_of(media: Secured, title: str) -> str:
    playlist = await media.http.get(f"/{title}/index.m3u8", headers=media.admin)
    return next(line for line in playlist.text.splitlines() if not line.startswith("#"))


async def raw_status(url: str, target: str) -> int:
    """Send a target as it is: HTTP clients would resolve its dot segments."""
    reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
    writer.write(f"GET {target} HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n".encode())
    line = await reader.readline()
    writer.transport.abort()
    return int(line.split()[1])


def test_playing_needs_a_credential_for_each_request_at_nodes_and_edges(tmp_path: Path) -> None:
    async def run() -> None:
        # Under TLS no segment takes the fast path.
        access_folder(tmp_path / "acc", tls="false")
        async with with_edge(tmp_path) as (media, edge):
            guest, monitor = await media.key("guest", "guest"), await media.key("monitor", "monitor")
            segment = f"/holiday/{await segment_of(media, 'holiday')}"
            blob = f"/blobs/{sha256(SEGMENT).hexdigest()}"
            for url in (media.url, edge):
                async with httpx.AsyncClient(base_url=url, headers=guest) as player:
                    await until(partial(becomes_at_hand, player, segment))
                for path in (segment, "/holiday/index.m3u8", "/holiday/"):
                    response = await media.http.get(url + path, headers=guest)
                    assert response.status_code == 200
                    assert response.headers["cache-control"].startswith("private")
                    # On the same connection.
                    assert problem(await media.http.get(url + path)) == (401, "not_signed_in")
                    assert problem(await media.http.get(url + path, headers=monitor)) == (403, "may_not")
                    assert (await media.http.get(url + path, headers=bearer("rwk_x"))).status_code == 401
                assert (await media.http.get(url + segment, headers=guest)).content == SEGMENT
                for path in (blob, "/following?behind=", "/edges", "/copies/holiday", "/titles", "/metrics"):
                    assert (await media.http.get(url + path)).status_code == 401
                    assert (await media.http.get(url + path, headers=guest)).status_code == 403
            (await media.http.post("/access/callers/key:guest/revoke", headers=media.admin)).raise_for_status()
            await answers(media.http, edge + segment, 401, guest)

    asyncio.run(run())


def test_a_publisher_is_limited_to_its_title(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        async with with_edge(tmp_path) as (media, edge):
            http, own = media.http, await media.key("camera", "client", only={"title": "holiday"})
            key = own["authorization"].removeprefix("Bearer ")
            for number, url in enumerate((media.url, edge)):
                assert (await http.put(f"{url}/holiday/a{number}.ts", content=b"1", auth=("", key))).is_success
                assert (await http.put(f"{url}/holiday/b{number}.ts?api_key={key}", content=b"1")).is_success
                outside = LIST.replace("0.ts", f"../0.ts?api_key={key}")
                assert (await http.put(f"{url}/holiday/x.m3u8", content=outside, headers=own)).status_code == 422
                assert (await http.put(f"{url}/holiday/c.ts", content=b"1")).status_code == 401
                assert (await http.put(f"{url}/wedding/c.ts", content=b"1", headers=own)).status_code == 403
                assert (await http.delete(f"{url}/wedding/", headers=own)).status_code == 403
                assert (await http.put(f"{url}/access/c.ts", content=b"1", headers=media.admin)).status_code == 422
                for path in ("/titles/wedding", "/copies/wedding", "/events", "/state", "/wedding", "/wedding/0.ts"):
                    assert (await http.get(url + path, headers=own)).status_code == 403
                assert (await http.get(f"{url}/holiday/0.ts", headers=own)).content == SEGMENT
                for headers, query, titles in (
                    (own, "", ["holiday"]),
                    (own, "?after=holiday", []),
                    (media.admin, "", ["holiday", "wedding"]),
                ):
                    page = (await http.get(f"{url}/titles{query}", headers=headers)).json()
                    assert [each["title"] for each in page["items"]] == titles
            assert "is not in the folder" in caplog.text
            assert key not in caplog.text

    asyncio.run(run())


def test_a_link_plays_its_title_and_nothing_else(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        access_folder(tmp_path / "acc", tls="false")
        async with with_edge(tmp_path) as (media, edge):
            http, own = media.http, await media.key("camera", "client", only={"title": "holiday"})
            for headers, body, status in (
                ({}, {"title": "holiday"}, 401),
                (await media.key("viewer", "viewer"), {"title": "holiday"}, 403),
                (own, {"title": "wedding"}, 403),
                (own, {"title": "holiday", "expires": 86_401}, 422),
                (own, {"title": "holiday", "expires": 0}, 422),
                (media.admin, {"title": "nothing"}, 404),
            ):
                assert (await http.post("/access/links", json=body, headers=headers)).status_code == status
            link = (await http.post(f"{edge}/access/links", json={"title": "holiday"}, headers=own)).json()
            token = link["url"].split("/")[-3]
            assert link["url"] == f"{edge}/access/play/{token}/holiday/index.m3u8"
            root, segment, other = (
                f"/access/play/{token}",
                await segment_of(media, "holiday"),
                await segment_of(media, "wedding"),
            )
            expires, signature = token.split("-")
            invalid = (
                sign_link(media.node.access, "holiday", -2),
                sign_link(media.node.access, "holiday", 2 * 86_400),
                f"{int(expires) + 1}-{signature}",
                f"0{token}",
                token[:-1] + ("1" if token.endswith("0") else "0"),
            )
            for url in (media.url, edge):
                async with httpx.AsyncClient(base_url=url) as player:
                    await until(partial(becomes_at_hand, player, f"{root}/holiday/{segment}"))
                for path in (segment, "0.ts", "index.m3u8", ""):
                    response = await http.get(f"{url}{root}/holiday/{path}")
                    assert response.status_code == 200
                    assert response.headers["cache-control"].startswith("private")
                    for each in invalid:
                        response = await http.get(f"{url}/access/play/{each}/holiday/{path}")
                        assert problem(response) == (401, "bad_credential")
                assert edge in (await http.get(f"{edge}{root}/holiday/.player/nodes")).json()["nodes"]
                for path, status in (
                    (f"wedding/{other}", 401),
                    (f"holiday/../wedding/{other}", 404),
                    (f"holiday/%2e%2e/wedding/{other}", 404),
                    (f"holiday%2f..%2fwedding/{other}", 404),
                    (f"holiday/0.ts?{other.partition('?')[2]}", 404),
                    (f"holiday/../blobs/{sha256(b'private').hexdigest()}", 404),
                    (f"../../../wedding/{other}", 401),
                    (f"/wedding/{other}", 401),
                ):
                    assert await raw_status(url, f"{root}/{path}") == status, path
                assert not (await http.put(f"{url}{root}/holiday/1.ts", content=b"1", headers=media.admin)).is_success
                assert signature not in (await http.get(f"{url}/metrics", headers=media.admin)).text
            assert not [each for each in caplog.records if each.name == "ropewalk" and signature in each.getMessage()]

    caplog.set_level(logging.DEBUG, "ropewalk")
    asyncio.run(run())


def test_a_link_lasts_until_its_group_key_is_removed(tmp_path: Path) -> None:
    access = AccessFolder(access_folder(tmp_path) / "edge")
    file, token = access.path / "group.key", sign_link(access, "holiday", 3_600)
    old, new = file.read_text(), f"{secrets.token_hex(32)}\n"
    for keys, is_valid in ((new + old, True), (new, False)):
        rewrite(file, keys)
        access.refresh()
        assert is_valid_link(access, token, "holiday") is is_valid


def test_links_and_guarded_edges_need_a_publisher_with_access_control(tmp_path: Path) -> None:
    async def run() -> None:
        access = AccessFolder(access_folder(tmp_path / "acc", tls="false") / "edge")
        async with open_media(tmp_path / "blobs") as http:
            assert (await http.post("/access/links", json={"title": "holiday"})).status_code == 405
            with pytest.raises(Rejected, match="can't be enforced"):
                async with open_media_edge(str(http.base_url), tmp_path / "edge", access=access):
                    pass

    asyncio.run(run())


def test_an_edge_without_access_plays_nothing_of_a_guarded_publisher(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        access_folder(tmp_path / "acc", tls="false")
        async with publisher_in(tmp_path) as media, open_media_edge(media.url, tmp_path / "edge") as edge:
            token = sign_link(media.node.access, "holiday", 3_600)
            for path in ("/holiday/index.m3u8", "/holiday/0.ts", f"/access/play/{token}/holiday/0.ts"):
                assert (await media.http.get(edge + path, headers=media.admin)).status_code == 404
            assert (await media.http.get(f"{edge}/titles")).status_code == 401
            assert (await media.http.get(f"{edge}/health")).status_code == 503

    monkeypatch.setattr("ropewalk.systems.media.edges._FIRST_S", 0.0)
    asyncio.run(run())


@pytest.mark.parametrize("tls", ["false", "true"])
def test_an_open_edge_stops_playing_when_its_publisher_is_secured(tmp_path: Path, tls: str) -> None:
    async def run() -> None:
        access_folder(tmp_path / "acc", tls=tls)
        async with AsyncExitStack() as stack:
            http = await stack.enter_async_context(httpx.AsyncClient())
            service = media_with(Store(tmp_path / "open"))
            async with (
                open_node(service, open_engine("memory:")) as node,
                serving(node, port=0) as url,
                SERVERS.of(service)["gossip"](node),
            ):
                for name, body in (("0.ts", SEGMENT), ("index.m3u8", LIST)):
                    (await http.put(f"{url}/holiday/{name}", content=body)).raise_for_status()
                edge = await stack.enter_async_context(open_media_edge(url, tmp_path / "edge"))
                await answers(http, f"{edge}/holiday/0.ts", 200, {})
            guarded = open_guarded_nodes(
                [media_with(Store(tmp_path / "blobs"))], open_engine("memory:"), access=tmp_path / "acc" / "node"
            )
            async with guarded as nodes, serving(nodes, port=httpx.URL(url).port):
                for name in "0.ts", "index.m3u8":
                    await answers(http, f"{edge}/holiday/{name}", 404, {})

    asyncio.run(run())


def test_ffmpeg_publishes_with_a_key_and_plays_a_link_through_an_edge(tmp_path: Path) -> None:
    require("ffmpeg", "ffprobe")
    folder = access_folder(tmp_path / "acc")
    key = (folder / "admin.key").read_text().strip()
    with (
        running(tmp_path, "up", "media", "--access", "acc/node", "--edges", "1") as up,
        httpx.Client(verify=trusting(folder), headers=bearer(key)) as http,
    ):
        edge = up["beside"]["edge-1"]
        target = f"{edge.replace('://', f'://encoder:{key}@')}/clip/index.m3u8"
        encode(2, "-method", "PUT", "-hls_list_size", "0", target)

        async def has_ended() -> bool:
            return (
                "ENDLIST" in http.get(f"{edge}/clip/index.m3u8").text
                and http.get(f"{edge}/clip/index1.ts").is_success
            )

        asyncio.run(until(has_ended))
        command = [sys.executable, "-m", "ropewalk", "media", "link", "clip", "--expires", "600", "--json"]
        variables = {"ROPEWALK_URL": edge, "ROPEWALK_CA": str(folder / "ca.pem"), "ROPEWALK_API_KEY": key}
        link = json.loads(subprocess.check_output(command, env={**os.environ, **variables}))["url"]
        assert link.startswith(f"{edge}/access/play/")
        assert frames(link) == 20


def test_the_player_page_of_a_link_plays_and_finds_the_nodes(tmp_path: Path) -> None:
    require("ffmpeg")
    admin = bearer((access_folder(tmp_path / "acc", tls="false") / "admin.key").read_text().strip())
    encode(1, "-hls_playlist_type", "vod", str(tmp_path / "index.m3u8"))
    with (
        running(tmp_path, "up", "media", "--access", "acc/node") as up,
        httpx.Client(base_url=up["url"], headers=admin) as http,
    ):
        for name in ("index0.ts", "index.m3u8"):
            http.put(f"/clip/{name}", content=(tmp_path / name).read_bytes()).raise_for_status()
        link = http.post("/access/links", json={"title": "clip"}).json()
        with opened(link["page"]) as page:
            page.wait("video.ended && notice.hidden")
            assert f"{link['page']}.player/nodes" in page.requests
