"""What publishers send over HTTP: it is taken whole or not at all, and refused in words."""

import asyncio
from collections.abc import Awaitable, Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.runtime import SERVERS
from ropewalk.systems.media import publish_routes, store
from ropewalk.systems.media.machine import digest_of
from ropewalk.systems.media.messages import TOO_LONG
from ropewalk.systems.media.pending_uploads import Arriving
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.attention import ignored_notices
from tests.support.waiting import Wait
from tests.systems.media.serving import LIST, SEGMENT, open_media, overtake, publish

pytestmark = pytest.mark.usefixtures("unpaced")


def on_a_node(folder: Path, do: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def run() -> None:
        async with open_media(folder) as client:
            await do(client)

    asyncio.run(run())


def test_a_title_is_published_segments_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_routes, "FILE_LATE_S", 0.0)

    async def do(client: httpx.AsyncClient) -> None:
        refused = await client.put("/holiday/index.m3u8", content=LIST)
        assert (refused.status_code, refused.json()["type"]) == (409, "urn:ropewalk:problem:missing_file")
        assert (await client.get("/holiday/index.m3u8")).status_code == 404
        assert (await client.put("/holiday/0.ts", content=SEGMENT)).status_code == 201
        assert (await client.put("/holiday/index.m3u8", content=LIST)).status_code == 201
        assert (await client.put("/holiday/index.m3u8", content=LIST)).status_code == 200
        [title] = (await client.get("/titles")).json()["items"]
        assert title == {
            "multivariant": [],
            "title": "holiday", "lists": ["index.m3u8"], "is_live": False, "files": 1, "bytes": len(SEGMENT),
            "duration_ms": 6000, "bytes_per_s": len(SEGMENT) // 6,
        }  # fmt: skip

    on_a_node(tmp_path, do)


def test_a_publisher_is_told_which_tags_players_do_not_get(tmp_path: Path) -> None:
    parts = '#EXT-X-VERSION:9\n#EXT-X-PART-INF:PART-TARGET=1\n#EXT-X-PART:DURATION=1,URI="a.ts"\n'

    async def do(client: httpx.AsyncClient) -> None:
        await client.put("/match/0.ts", content=SEGMENT)
        answer = await client.put("/match/index.m3u8", content=LIST.replace("#EXTINF", f"{parts}#EXTINF"))
        left_out = ["EXT-X-PART-INF", "EXT-X-PART"]
        assert answer.json() == {"type": "Put", "path": "index.m3u8", "is_new": True, "left_out": left_out}
        assert "EXT-X-PART" not in (await client.get("/match/index.m3u8")).text
        assert ignored_notices((await client.get("/health")).json()) == ["HLS A tag of a media playlist"]

    on_a_node(tmp_path, do)


def test_a_playlist_without_segments_chooses_the_target_duration(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        await client.put("/match/index.m3u8", content="#EXTM3U\n#EXT-X-TARGETDURATION:7\n")
        await client.put("/match/0.ts", content=SEGMENT)
        await client.put("/match/index.m3u8", content=LIST.replace("#EXT-X-ENDLIST\n", ""))
        players_get = (await client.get("/match/index.m3u8")).text
        assert ("#EXT-X-TARGETDURATION:7\n" in players_get, "0.ts" in players_get) == (True, True)

    on_a_node(tmp_path, do)


def test_a_segment_that_is_too_long_is_left_out_and_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    live = LIST.replace("#EXT-X-ENDLIST\n", "")
    longer = live.replace(":6\n", ":13\n") + "#EXTINF:13,\n1.ts\n"

    async def do(client: httpx.AsyncClient) -> None:
        for path in ("0.ts", "1.ts", "2.ts"):
            await client.put(f"/match/{path}", content=SEGMENT)
        await client.put("/match/index.m3u8", content=live)
        for playlist in (longer, f"{longer}#EXTINF:6,\n2.ts\n"):
            assert (await client.put("/match/index.m3u8", content=playlist)).json()["too_long"] == ["1.ts"]
        players_get = await client.get("/match/index.m3u8")
        assert players_get.headers["cache-control"] == "public, max-age=3"
        lines = players_get.text.splitlines()
        assert "#EXT-X-TARGETDURATION:12" in lines
        assert [line.partition("?")[0] for line in lines if ".ts" in line] == ["0.ts", "2.ts"]

    on_a_node(tmp_path, do)
    warnings = [each.getMessage() for each in caplog.records if "Players" in each.getMessage()]
    assert warnings == [f"Players don't get 1.ts of match: {TOO_LONG}"]


def test_refused_uploads_are_logged_once_for_their_title(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        await client.put("/film/0.ts", content=SEGMENT)
        await client.put("/film/index.m3u8", content=LIST)
        for _ in range(2):
            assert (await client.put("/film/0.ts", content=b"other")).status_code == 409

    on_a_node(tmp_path, do)
    [warning] = [each.getMessage() for each in caplog.records if "upload" in each.getMessage()]
    assert warning.startswith("The upload of 'film/0.ts' failed: film/0.ts is part of a title that has ended.")


@pytest.mark.anyio
async def test_a_failed_upload_needs_attention(tmp_path):
    service = media_with(Store(tmp_path))
    async with client_of(service) as (client, node), SERVERS.of(service)["gossip"](node):
        assert "failed uploads" not in (await client.get("/health")).text
        await client.put("/film/index.m3u8", content="no playlist")
        assert "Titles with failed uploads: 1." in (await client.get("/health")).text


def test_a_multivariant_playlist_is_checked_together_with_its_lists(tmp_path: Path) -> None:
    first = '#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\na.m3u8\n#EXT-X-I-FRAME-STREAM-INF:BANDWIDTH=1,URI="{}.m3u8"\n'

    async def do(client: httpx.AsyncClient) -> None:
        await client.put("/holiday/0.ts", content=SEGMENT)
        await client.put("/holiday/a.m3u8", content=LIST)
        await client.put("/holiday/i.m3u8", content=LIST.replace("#EXTINF", "#EXT-X-I-FRAMES-ONLY\n#EXTINF"))
        refused = await client.put("/holiday/index.m3u8", content=first.format("a"))
        message = "a.m3u8 must have #EXT-X-I-FRAMES-ONLY, because #EXT-X-I-FRAME-STREAM-INF names it."
        assert (refused.status_code, refused.json()["errors"]) == (422, [{"line": 4, "message": message}])
        assert (await client.put("/holiday/index.m3u8", content=first.format("i"))).status_code == 201

    on_a_node(tmp_path, do)


@pytest.mark.parametrize("has_older", [False, True])
def test_a_list_waits_for_a_segment_that_is_sent_at_the_same_time(tmp_path: Path, *, has_older: bool) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        if has_older:
            await client.put("/match/0.ts", content=b"from before the encoder started again")
        await overtake(client)
        assert f"0.ts?v={sha256(SEGMENT).hexdigest()[:16]}" in (await client.get("/match/index.m3u8")).text

    on_a_node(tmp_path, do)


def test_a_list_is_not_accepted_while_a_segment_that_it_names_stalls() -> None:
    async def run() -> None:
        arriving = Arriving()
        with arriving.file("match", "0.ts"):
            await arriving.wait("match", "1.ts".__eq__, within_s=0)
            await arriving.wait("other", "0.ts".__eq__, within_s=0)
            with pytest.raises(NotAccepted, match="still being uploaded"):
                await arriving.wait("match", "0.ts".__eq__, within_s=0)

    asyncio.run(run())


def test_a_multivariant_playlist_waits_for_a_list_that_is_sent_at_the_same_time(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        async def position() -> int:
            return (await client.get("/health")).json()["partitions"][0]["position"]

        await client.put("/match/0.ts", content=SEGMENT)
        before = await position()
        async with asyncio.TaskGroup() as tasks:
            text = "#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nhd.m3u8\n"
            first = tasks.create_task(client.put("/match/index.m3u8", content=text))
            wait = Wait()
            while await position() == before:
                await wait.pause(0)
            await client.put("/match/hd.m3u8", content=LIST)
        assert first.result().status_code == 201

    on_a_node(tmp_path, do)


def test_a_multivariant_playlist_waits_for_a_list_whose_segment_is_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The time for what is not arriving has passed when the segment is stored, and its list is not in the log yet.
    monkeypatch.setattr(publish_routes, "FILE_LATE_S", 0.0)

    async def do(client: httpx.AsyncClient) -> None:
        has_list, was_missed = asyncio.Event(), asyncio.Event()

        async def held(*_: Any, **__: Any) -> None:
            has_list.set()
            await was_missed.wait()

        async def position() -> int:
            return (await client.get("/health")).json()["partitions"][0]["position"]

        monkeypatch.setattr(Arriving, "wait", held)
        await client.put("/match/0.ts", content=SEGMENT)
        before = await position()
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            tasks.create_task(client.put("/match/hd.m3u8", content=LIST))
            await has_list.wait()
            text = "#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nhd.m3u8\n"
            first = tasks.create_task(client.put("/match/index.m3u8", content=text))
            wait = Wait()
            while await position() == before:
                await wait.pause(0)
            was_missed.set()
        assert first.result().status_code == 201

    on_a_node(tmp_path, do)


def test_an_invalid_playlist_is_refused_with_the_line_of_each_error(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        refused = await client.put("/holiday/index.m3u8", content=LIST + "a.ts\nb.ts\n")
        assert refused.status_code == 422
        assert [error["line"] for error in refused.json()["errors"]] == [6, 7]
        assert refused.json()["detail"].startswith("holiday/index.m3u8, line 6: ")

    on_a_node(tmp_path, do)


@pytest.mark.parametrize("title", ["docs", "health", "console", "titles", "commands", "%0A", "x" * 256])
def test_some_names_are_refused(tmp_path: Path, title: str) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        assert (await client.put(f"/{title}/0.ts", content=b"0")).status_code in (405, 422)

    on_a_node(tmp_path, do)


def test_names_may_have_spaces_and_any_letters(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        for path in ("/Été 🎬/0.ts", "/.a/0.ts", "/a&b=c/0.ts"):
            title = path.split("/")[1]
            segment = await publish(client, title)
            assert (await client.get(segment)).content == SEGMENT

    on_a_node(tmp_path, do)


def test_a_segment_that_is_too_large_is_refused_before_it_is_sent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publish_routes, "SEGMENT_BYTES_MAX", len(SEGMENT) - 1)

    async def do(client: httpx.AsyncClient) -> None:
        refused = await client.put("/holiday/0.ts", content=SEGMENT)
        assert (refused.status_code, "Make shorter segments." in refused.json()["detail"]) == (413, True)

        async def pieces():
            yield SEGMENT[:1_000]
            yield SEGMENT[1_000:]

        assert (await client.put("/holiday/0.ts", content=pieces())).status_code == 413
        assert list(tmp_path.iterdir()) == []

    on_a_node(tmp_path, do)


def test_with_a_full_disk_publishing_stops_and_playing_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        segment = await publish(client)
        monkeypatch.setattr(store, "DISK_LEFT_BYTES", 2**63)
        assert (await client.put("/holiday/1.ts", content=SEGMENT)).status_code == 503
        assert (await client.get(segment)).content == SEGMENT

    on_a_node(tmp_path, do)


def test_a_title_is_removed_whole_and_a_file_alone_stays(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        segment = await publish(client)
        assert (await client.delete("/holiday/0.ts")).status_code == 204
        assert (await client.get(segment)).status_code == 200
        assert (await client.delete("/holiday/")).json()["files"] == 2
        assert (await client.get("/holiday/index.m3u8")).status_code == 404
        assert (await client.get(segment)).status_code == 200
        assert (await client.get("/titles")).json()["items"] == []

    on_a_node(tmp_path, do)


def test_only_playlists_may_be_sent_with_post(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        assert (await client.post("/match/0.ts", content=SEGMENT)).status_code == 405
        await client.put("/match/0.ts", content=SEGMENT)
        assert (await client.post("/match/text.m3u8", content=LIST)).status_code == 201
        assert "0.ts?v=" in (await client.get("/match/text.m3u8")).text

    on_a_node(tmp_path, do)


def test_a_list_is_refused_if_another_publisher_has_replaced_its_files(tmp_path: Path) -> None:
    async def do(client: httpx.AsyncClient) -> None:
        statuses = []
        for content in (b"first", b"second"):
            await client.put("/holiday/0.ts", content=content)
        for content in (b"first", b"second"):
            uploaded = digest_of({"0.ts": sha256(content).hexdigest()})
            statuses.append((await client.put(f"/holiday/index.m3u8?uploaded={uploaded}", content=LIST)).status_code)
        assert statuses == [409, 201]

    on_a_node(tmp_path, do)
