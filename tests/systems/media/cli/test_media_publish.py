"""`ropewalk up media`, and what `ropewalk media` asks it: a title is published whole, listed, played and removed."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import CommandClient, NoService
from ropewalk.storage.local.files import FolderLock
from ropewalk.systems.media.limits import PART_BYTES
from tests.cli.running import Running, asked, ropewalk, running
from tests.support import patient_httpx as httpx

MASTER = "#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nhd/index.m3u8\n"
LIST = "#EXTM3U\n#EXT-X-TARGETDURATION:6\n#EXTINF:6,\npart one.ts\n#EXT-X-ENDLIST\n"


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    folder = tmp_path_factory.mktemp("media")
    with running("up", "media", "--engine", f"sqlite:{folder}") as started:
        yield started


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "hd").mkdir()
    (tmp_path / "index.m3u8").write_text(MASTER)
    (tmp_path / "hd/index.m3u8").write_text(LIST)
    (tmp_path / "hd/part one.ts").write_bytes(b"video")
    return tmp_path


def test_a_title_is_published_listed_played_and_removed(service: Running, folder: Path) -> None:
    publish = ("media", "publish", str(folder), "--name", "my holiday")
    assert asked(service, *publish) == [{"title": "my holiday", "files": 3, "new": 3, "bytes": 127}]
    assert asked(service, *publish)[0]["new"] == 0
    [title] = asked(service, "media", "list")
    assert (title["title"], title["files"], title["duration_ms"]) == ("my holiday", 1, 6000)
    url = f"{service.url}/{quote('my holiday')}/hd/"
    [segment] = [line for line in httpx.get(f"{url}index.m3u8").text.splitlines() if not line.startswith("#")]
    assert httpx.get(url + segment).content == b"video"
    assert asked(service, "media", "remove", "my holiday") == [{"type": "Removed", "title": "my holiday", "files": 3}]
    assert asked(service, "media", "remove", "my holiday", code=1)[0]["files"] == 0
    assert asked(service, "media", "list") == []


def test_a_publisher_is_warned_of_tags_that_players_do_not_get(service: Running, folder: Path) -> None:
    (folder / "hd/index.m3u8").write_text(
        LIST.replace("#EXTINF", "#EXT-X-SERVER-CONTROL:CAN-BLOCK-RELOAD=YES\n#EXTINF")
    )
    done = ropewalk("media", "publish", str(folder), "--name", "warned", "--url", service.url)
    assert done.returncode == 0, done.stderr
    assert done.stderr == "Warning: Players don't get these tags of hd/index.m3u8: #EXT-X-SERVER-CONTROL.\n"
    asked(service, "media", "remove", "warned")


def test_data_and_lists_that_only_a_tag_names_are_published_too(service: Running, folder: Path) -> None:
    (folder / "pictures.m3u8").write_text(LIST.replace("part one.ts", "1.jpg"))
    (folder / "1.jpg").write_bytes(b"picture")
    tags = '#EXT-X-SESSION-DATA:DATA-ID="a",URI="data.json"\n#EXT-X-IMAGE-STREAM-INF:URI="pictures.m3u8"\n'
    (folder / "index.m3u8").write_text(MASTER + tags)
    publish = ("media", "publish", str(folder), "--name", "more", "--url", service.url)
    assert "index.m3u8 names data.json, which is missing." in ropewalk(*publish).stderr
    (folder / "data.json").write_text("{}")
    assert asked(service, *publish[:-2])[0]["files"] == 6
    assert httpx.get(f"{service.url}/more/data.json").text == "{}"
    asked(service, "media", "remove", "more")


def test_a_multivariant_playlist_is_the_main_one_whatever_its_name(service: Running, folder: Path) -> None:
    (folder / "film.m3u8").write_text(MASTER.replace("hd/", ""))
    (folder / "index.m3u8").write_text(LIST.replace("part one", "hd/part one"))
    done = CliRunner().invoke(main, ["media", "publish", str(folder), "--name", "named", "--url", service.url])
    assert "were not published, because film.m3u8 does not name them: hd/index.m3u8." in done.stderr
    assert 'data-playlist="film.m3u8"' in httpx.get(f"{service.url}/named/").text
    asked(service, "media", "remove", "named")


def test_a_damaged_master_playlist_is_reported(service: Running, folder: Path) -> None:
    (folder / "hd/master.m3u8").touch()
    done = CliRunner().invoke(main, ["media", "publish", str(folder / "hd"), "--url", service.url])
    assert (done.exit_code, "master.m3u8, line 1: This is empty" in done.stderr) == (1, True)


def test_the_publisher_chooses_among_several_main_playlists(service: Running, folder: Path) -> None:
    (folder / "index.m3u8").rename(folder / "a.m3u8")
    (folder / "b.m3u8").write_text(MASTER)
    publish = ["media", "publish", str(folder), "--name", "chosen", "--url", service.url]
    assert "--playlist: a.m3u8, b.m3u8." in CliRunner().invoke(main, publish).stderr
    done = CliRunner().invoke(main, [*publish, "--playlist", "b.m3u8", "--json"])
    assert '"left_out_playlists":["a.m3u8"]' in done.stdout
    asked(service, "media", "remove", "chosen")


def test_a_large_file_of_byte_ranges_is_published_in_parts(service: Running, tmp_path: Path) -> None:
    starts = [4, 14, PART_BYTES, 5 * PART_BYTES]
    ranges = "".join(f"#EXTINF:6,\n#EXT-X-BYTERANGE:10@{start}\nall.mp4\n" for start in starts)
    head = '#EXTM3U\n#EXT-X-TARGETDURATION:6\n#EXT-X-MAP:URI="all.mp4",BYTERANGE="4@0"\n'
    (tmp_path / "index.m3u8").write_text(f"{head}{ranges}#EXT-X-ENDLIST\n")
    with (tmp_path / "all.mp4").open("wb") as file:
        for start in starts:
            file.seek(start)
            file.write(b"%10d" % start)
    publish = ["media", "publish", str(tmp_path), "--name", "single", "--url", service.url]
    assert [CliRunner().invoke(main, publish).exit_code for _ in range(2)] == [0, 0]
    played = []
    for offset, uri in re.findall(r"BYTERANGE:10@(\d+)\n(.+)", httpx.get(f"{service.url}/single/index.m3u8").text):
        wanted = {"range": f"bytes={offset}-{int(offset) + 9}"}
        played.append(int(httpx.get(f"{service.url}/single/{uri}", headers=wanted).text))
    assert played == starts
    asked(service, "media", "remove", "single")


def test_lists_that_break_a_rule_together_are_refused(service: Running, folder: Path) -> None:
    (folder / "index.m3u8").write_text(MASTER + '#EXT-X-I-FRAME-STREAM-INF:BANDWIDTH=1,URI="hd/index.m3u8"\n')
    done = ropewalk("media", "publish", str(folder), "--url", service.url)
    assert (done.returncode, "index.m3u8, line 4: hd/index.m3u8 must have" in done.stderr) == (1, True)
    assert asked(service, "media", "list") == []


def test_a_title_that_names_a_missing_file_is_refused_whole(service: Running, folder: Path) -> None:
    (folder / "hd/part one.ts").unlink()
    done = ropewalk("media", "publish", str(folder), "--url", service.url)
    assert done.returncode == 1
    assert "hd/index.m3u8 names hd/part one.ts, which is missing." in done.stderr
    assert asked(service, "media", "list") == []


def test_a_hash_in_a_files_name_is_named_with_its_escape(service: Running, folder: Path) -> None:
    (folder / "hd/part one.ts").rename(folder / "hd/part #1.ts")
    playlist = folder / "hd/index.m3u8"
    text = playlist.read_text().replace("%20", " ")
    playlist.write_text(text.replace("part one.ts", "part #1.ts"))
    assert (
        "`#` ends a file's name. Write %23" in ropewalk("media", "publish", str(folder), "--url", service.url).stderr
    )
    playlist.write_text(text.replace("part one.ts", "part%20%231.ts"))
    assert asked(service, "media", "publish", str(folder), "--name", "parts")[0]["files"] == 3
    asked(service, "media", "remove", "parts")


def test_a_title_with_a_name_of_the_node_is_refused(service: Running, folder: Path) -> None:
    done = ropewalk("media", "publish", str(folder), "--name", "health", "--url", service.url)
    assert (done.returncode, "/health is a path of the node itself" in done.stderr) == (1, True)
    done = ropewalk("media", "publish", str(folder), "--name", "console", "--url", service.url)
    assert (done.returncode, "Give the title another name" in done.stderr) == (1, True)


def test_a_title_is_not_published_with_the_files_of_somebody_else(
    service: Running, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    upload = CommandClient.upload

    def with_another_publisher(client: CommandClient, path: str, *more: Any, **how: Any) -> object:
        if ".m3u8" in path:
            httpx.put(f"{service.url}/shared/hd/part%20one.ts", content=b"other", timeout=60).raise_for_status()
        return upload(client, path, *more, **how)

    monkeypatch.setattr(CommandClient, "upload", with_another_publisher)
    done = CliRunner().invoke(main, ["media", "publish", str(folder), "--name", "shared", "--url", service.url])
    assert (done.exit_code, "were replaced while it was being published" in done.stderr) == (1, True)
    assert asked(service, "media", "list") == []


@pytest.mark.parametrize(("name", "message"), [("a/b", "Invalid title"), ("blobs", "a path of the node itself")])
def test_a_name_that_no_title_can_have_is_refused(service: Running, folder: Path, name: str, message: str) -> None:
    (folder / "index.m3u8").write_text(LIST)
    (folder / "part one.ts").write_bytes(b"video")
    done = CliRunner().invoke(main, ["media", "publish", str(folder), "--name", name, "--url", service.url])
    assert (done.exit_code, message in done.stderr) == (1, True)
    assert asked(service, "media", "list") == []


def test_nothing_is_sent_of_a_title_with_an_empty_playlist(service: Running, folder: Path) -> None:
    (folder / "empty.m3u8").touch()
    (folder / "index.m3u8").write_text(MASTER + "#EXT-X-STREAM-INF:BANDWIDTH=2\nempty.m3u8\n")
    done = CliRunner().invoke(main, ["media", "publish", str(folder), "--name", "empty", "--url", service.url])
    assert (done.exit_code, "empty.m3u8, line 1: This is empty" in done.stderr) == (1, True)
    assert httpx.get(f"{service.url}/empty/hd/part%20one.ts", timeout=60).status_code == 404


def test_another_folder_adds_no_lists_to_a_recorded_title(service: Running, folder: Path) -> None:
    publish = ["media", "publish", "--name", "taken", "--url", service.url]
    assert CliRunner().invoke(main, [*publish, str(folder / "hd")]).exit_code == 0
    done = CliRunner().invoke(main, [*publish, str(folder)])
    assert (done.exit_code, "Remove it before" in done.stderr) == (1, True)
    assert httpx.get(f"{service.url}/titles/taken", timeout=60).json()["lists"] == ["index.m3u8"]
    asked(service, "media", "remove", "taken")


def test_an_edge_node_does_not_start_in_a_folder_that_is_in_use(service: Running, tmp_path: Path) -> None:
    lock = FolderLock(tmp_path)
    done = ropewalk("up", "media", "--origin", service.url, "--engine", f"sqlite:{tmp_path}", "--port", "0")
    lock.release()
    assert (done.returncode, "is in use by process" in done.stderr) == (1, True)


def test_where_exits_with_75_if_a_node_does_not_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    def get(_: CommandClient, path: str, __: object) -> object:
        if path == "/copies":
            return {"nodes": []}
        raise NoService("No service answers.")

    monkeypatch.setattr(CommandClient, "get", get)
    assert CliRunner().invoke(main, ["media", "where", "holiday"]).exit_code == 75
