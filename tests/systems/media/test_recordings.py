"""A long recording is stored in chunks and read from its end, and plays as if it were stored and read whole."""

import asyncio
from functools import partial
from pathlib import Path
from random import Random

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core import encode_value
from ropewalk.systems.media import machine, publish_routes, recordings
from ropewalk.systems.media.cleanup import clean_up
from ropewalk.systems.media.limits import UNNAMED_S
from ropewalk.systems.media.machine import answer, check
from ropewalk.systems.media.messages import (
    ContinueRemoval,
    ForgetUnnamed,
    GetTitle,
    MediaList,
    PutFile,
    PutList,
    Removed,
    RemoveTitle,
    Value,
)
from ropewalk.systems.media.playlists import validation
from ropewalk.systems.media.playlists.parser import read
from ropewalk.systems.media.playlists.writer import write
from ropewalk.systems.media.service import titles_with
from tests.support.waiting import until
from tests.systems.media.serving import open_media
from tests.systems.media.test_edges import open_edges, open_publisher
from tests.systems.media.test_machine import Node, blob

PATH = "/match/index.m3u8"
HEAD = "#EXTM3U\n#EXT-X-TARGETDURATION:2\n"
TAGS = [
    '#EXT-X-KEY:METHOD=AES-128,URI="https://keys.example/{0}",IV=0x{0:032}',
    '#EXT-X-KEY:METHOD=SAMPLE-AES,URI="skd://{0}",KEYFORMAT="drm"',
    "#EXT-X-KEY:METHOD=NONE",
    '#EXT-X-MAP:URI="all.ts",BYTERANGE="1@{0}"',
    '#EXT-X-DATERANGE:ID="{0}",START-DATE="2026-01-01T00:00:01Z",DURATION=9',
    "#EXT-X-DISCONTINUITY",
    "#EXT-X-PROGRAM-DATE-TIME:2026-01-01T01:{0:02}:00Z",
    "#EXT-X-CUE-IN",
    "",
]


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"LONG_SEGMENTS": 6, "CHUNK_SEGMENTS": 3, "NEWEST_SEGMENTS": 2}.items():
        monkeypatch.setattr(recordings, name, value)
    monkeypatch.setattr(publish_routes, "LONG_SEGMENTS", 6)
    monkeypatch.setattr(machine, "_REMOVED_AT_ONCE", 3)


def external(count: int) -> str:
    return HEAD + "".join(f"#EXTINF:2,\nhttps://cdn.example/{number}.ts\n" for number in range(count))


@pytest.mark.usefixtures("small_chunks")
@pytest.mark.parametrize("seed", range(12))
def test_chunks_change_neither_a_playlist_nor_which_files_stay(seed: int) -> None:
    random, whole, chunked = Random(seed), Node(version=3), Node()
    for node in (whole, chunked):
        node.do(PutList("match", "index.m3u8", MediaList(2, (), playlist_type="EVENT" * (seed % 2))))
    for run in "abc":
        window, count = 99 if run == "a" else random.choice([1, 4, 9, 99]), random.randint(8, 20)
        for last in range(count):
            is_ended, leaves_file = last == count - 1 and random.random() < 0.5, random.random() < 0.2
            for node in (whole, chunked):
                node.encode(run, max(0, last + 1 - window), last, is_ended=is_ended)
                if leaves_file:
                    node.do(PutFile("match", "poster.jpg", blob(f"poster {run}{last}")))
                node.wait(UNNAMED_S // 2)
                node.do(ForgetUnnamed("match"))
            check(chunked.state)
            paths = {key: value for key, value in chunked.state.items() if not recordings.is_internal(key)}
            paths["match/index.m3u8"] = recordings.joined(chunked.state, "match", "index.m3u8", chunked.match)
            assert paths == whole.state
            assert answer(chunked.state, GetTitle("match")) == answer(whole.state, GetTitle("match"))
        assert run != "a" or chunked.match.earlier is not None
    assert chunked.do(RemoveTitle("match")) == whole.do(RemoveTitle("match"))
    chunked.wait(UNNAMED_S)
    assert chunked.state == {}


@pytest.mark.usefixtures("small_chunks")
@pytest.mark.parametrize(("kind", "newline"), [("#EXT-X-PLAYLIST-TYPE:EVENT\n", "\n"), ("", "\r\n")])
def test_players_get_the_same_text_through_keys_dates_restarts_and_ends(
    tmp_path: Path, kind: str, newline: str
) -> None:
    random, whole = Random(kind), Node(version=3)

    async def run() -> None:
        async with open_media(tmp_path) as client:
            for content in ("a" * 99, "b" * 99):
                whole.do(PutFile("match", "all.ts", blob(content)))
                await client.put("/match/all.ts", content=content)
                text = f"{HEAD}{kind}#EXT-X-PROGRAM-DATE-TIME:2026-01-01T00:00:00Z\n"
                for number in range(40):
                    text += f"#EXTINF:2,\n#EXT-X-BYTERANGE:1{'' if number else '@0'}\nall.ts\n"
                    text += "#EXT-X-ENDLIST" if number == 39 else random.choice(TAGS).format(number) + "\n"
                    whole.do(
                        PutList("match", "index.m3u8", read("match", "index.m3u8", validation.check(text.encode())))
                    )
                    statuses = [
                        (await client.put(PATH, content=text.replace("\n", newline))).status_code for _ in range(2)
                    ]
                    assert statuses == [201, 200]
                    assert (await client.get(PATH)).text == write(whole.match, "index.m3u8")

    asyncio.run(run())


def test_only_the_end_is_parsed_and_an_error_has_its_true_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    monkeypatch.setattr(publish_routes, "check", lambda text: sizes.append(len(text)) or validation.check(text))

    async def run() -> None:
        async with open_media(tmp_path) as client:
            for count in range(300, 304):
                (await client.put(PATH, content=external(count))).raise_for_status()
            assert max(sizes[-2:]) < 300
            refused = await client.put(PATH, content=external(303) + "more.ts\n")
            assert [each["line"] for each in refused.json()["errors"]] == [609]

    asyncio.run(run())


def test_an_edge_node_plays_all_segments_and_an_older_one_gets_no_chunks(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 1) as [edge]:

            async def lists(count: int) -> bool:
                return (await edge.get(PATH)).text.count("#EXTINF") == count

            for count in (1, 300, 400):
                (await publisher.put(PATH, content=external(count))).raise_for_status()
                await until(partial(lists, count))
            _, _, values, _ = msgspec.msgpack.decode((await publisher.get("/following?behind=")).content)
            assert [key for key, _ in values] == ["match/index.m3u8"]

    asyncio.run(run())


def recorded(count: int) -> Node:
    node = Node()
    node.do(PutList("match", "index.m3u8", MediaList(2, (), playlist_type="EVENT")))
    for number in range(count):
        node.encode("a", number, number)
    return node


@pytest.mark.usefixtures("small_chunks")
def test_a_stored_recording_goes_on() -> None:
    node, stored = Node(), (Path(__file__).parent / "stored" / "chunks.msgpack").read_bytes()
    node.state = msgspec.msgpack.decode(stored, type=dict[str, Value])
    assert encode_value(node.state) == stored
    node.encode("a", 7, 7)
    assert node.state == recorded(8).state


@pytest.mark.usefixtures("small_chunks")
@pytest.mark.parametrize(
    "command", [ContinueRemoval("match"), RemoveTitle("match", in_steps=True), RemoveTitle("match")]
)
@pytest.mark.parametrize("count", [12, 13, 14])
def test_a_removal_in_steps_ends_as_one_at_once(command: object, count: int) -> None:
    whole, stepped = recorded(count), recorded(count)
    for node in (whole, stepped):
        node.do(PutFile("match", "-poster.jpg", blob("sorts before the chunks")))
        node.wait(2 * UNNAMED_S)
    steps = [stepped.do(RemoveTitle("match", in_steps=True))]
    assert (steps, answer(stepped.state, GetTitle("match"))) == ([Removed("match", 1, has_more=True)], None)
    while steps[-1].has_more:
        assert stepped.do(PutFile("match", "0.ts", blob("new"))).reason == "being_removed"
        stepped.do(ForgetUnnamed("match"))
        check(stepped.state)
        steps.append(stepped.do(command))
    assert command == RemoveTitle("match") or max(each.files for each in steps) == 3
    assert sum(each.files for each in steps) == whole.do(RemoveTitle("match")).files
    assert (stepped.state, stepped.timers) == (whole.state, whole.timers)
    stepped.encode("b", 0, 0)
    assert (stepped.do(ContinueRemoval("match")), stepped.content()) == (Removed("match", 0), ["b0"])


@pytest.mark.usefixtures("small_chunks")
def test_version_4_removes_a_recording_at_once() -> None:
    node = recorded(12)
    node.version = 4
    assert node.do(RemoveTitle("match", in_steps=True)) == Removed("match", 13)


@pytest.mark.usefixtures("small_chunks")
def test_a_stored_removal_goes_on_while_its_files_expire() -> None:
    node, stored = Node(), (Path(__file__).parent / "stored" / "removal.msgpack").read_bytes()
    node.state = msgspec.msgpack.decode(stored, type=dict[str, Value])
    assert encode_value(node.state) == stored
    for _ in range(9):
        node.do(ContinueRemoval("match"))
        node.wait(60)
    assert node.state == {}


@pytest.mark.usefixtures("small_chunks")
def test_a_long_recording_can_be_published_again_once_its_removal_is_answered(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_media(tmp_path) as client:
            for _ in range(2):
                for count in (1, 40):
                    assert (await client.put(PATH, content=external(count))).status_code == 201
                assert (await client.delete("/match/")).json() == {"type": "Removed", "title": "match", "files": 1}

    asyncio.run(run())


@pytest.mark.usefixtures("small_chunks")
def test_the_cleanup_finishes_a_removal_after_a_restart(tmp_path: Path) -> None:
    first, longer = (
        PutList("match", "index.m3u8", read("match", "index.m3u8", validation.check(external(count).encode())))
        for count in (1, 40)
    )

    async def run() -> None:
        async with open_node(titles_with(), open_engine(f"sqlite:{tmp_path}")) as node:
            for command in (first, longer, RemoveTitle("match", in_steps=True)):
                await node.call(command)
        async with open_node(titles_with(), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.call(first)).value.reason == "being_removed"
            await clean_up(node, retention_days=None)
            assert (await node.call(first)).value.is_new

    asyncio.run(run())
