"""Real players: ffmpeg publishes live and counts the frames, and Chromium plays on when its node is killed."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from time import sleep

import pytest

from ropewalk.systems.media.page.page import library
from tests.cli.running import Running, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.systems.logistics.map.browser import opened

_PLAY = """
    function player(urls) {
        const video = document.createElement("video");
        const playing = {video, node: 0};
        video.muted = true;
        function play(begin) {
            const hls = new Hls({enableWorker: false, startPosition: begin});
            hls.on(Hls.Events.ERROR, (_, error) => {
                if (error.type !== Hls.ErrorTypes.NETWORK_ERROR) return;
                const time = video.currentTime;
                hls.destroy();
                playing.node = (playing.node + 1) % urls.length;
                setTimeout(play, 100, time || begin);
            });
            hls.loadSource(urls[playing.node]);
            hls.attachMedia(video);
            video.play().catch(() => {});
        }
        play(-1);
        return playing;
    }
"""
"""What a page does that plays with hls.js, and goes on at the next of some URLs when one is gone."""

_WATCH = """
    function watch(video) {
        const watched = {longest: 0, played: 0};
        let before = video.currentTime, moved = performance.now();
        setInterval(() => {
            const ahead = video.currentTime - before, now = performance.now();
            before += ahead;
            watched.longest = Math.max(watched.longest, now - moved);
            // Neither going back nor a jump is playing.
            if (ahead > 0 && ahead < 1) {
                watched.played += ahead;
                moved = now;
            }
        }, 20);
        return watched;
    }
"""
"""Measures for how many milliseconds a picture stood still at most, and how many seconds were played."""

_LONG_S = 4
_LONG_MS = _LONG_S * 1_000
"""How long a segment is in the titles whose players are watched: no picture may stand still for longer."""

_TRIES = 3
"""How often a player is watched: an overloaded machine can stop any picture for that long."""

_RATE = 10
_PICTURE = f"testsrc2=size=160x90:rate={_RATE}"


def encoder(seconds: int, *output: str, speed: Sequence[str] = (), segment_s: int = 1) -> list[str]:
    """Return the command that makes segments."""
    video = ["-f", "lavfi", "-i", _PICTURE, "-t", str(seconds), "-c:v", "libx264", "-preset", "ultrafast"]
    form = ["-g", str(_RATE), "-f", "hls", "-hls_time", str(segment_s), *output]
    return ["ffmpeg", "-loglevel", "error", *speed, *video, *form]


def encode(seconds: int, *output: str, segment_s: int = 1) -> None:
    """Make segments."""
    subprocess.run(encoder(seconds, *output, segment_s=segment_s), check=True, stdin=subprocess.DEVNULL)


@contextmanager
def live(url: str) -> Iterator[None]:
    """Publish a live title at a URL until the block ends. It has three segments at once, so that players begin."""
    encode(3 * _LONG_S, "-hls_flags", "omit_endlist", "-method", "PUT", url, segment_s=_LONG_S)
    goes_on = ["-start_number", "3", "-output_ts_offset", str(3 * _LONG_S)]
    command = encoder(600, *goes_on, "-method", "PUT", url, speed=["-re"], segment_s=_LONG_S)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def frames(url: str) -> int:
    """Count the frames that ffmpeg gets of a title."""
    count = ["-count_frames", "-select_streams", "v", "-show_entries", "stream=nb_read_frames", "-of", "json"]
    done = subprocess.run(["ffprobe", "-v", "error", *count, url], check=True, capture_output=True)
    return int(json.loads(done.stdout)["streams"][0]["nb_read_frames"])


@pytest.fixture(scope="module")
def publisher() -> Iterator[Running]:
    with running("up", "media", "--engine", "memory:") as started:
        yield started


def test_ffmpeg_publishes_live_and_plays_every_frame(publisher: Running) -> None:
    for _ in range(2):
        # The second time the encoder starts again, and the first list has not ended.
        encode(
            3, "-hls_list_size", "0", "-hls_flags", "omit_endlist", "-method", "PUT", f"{publisher.url}/a/index.m3u8"
        )
    encode(1, "-hls_list_size", "0", "-method", "PUT", f"{publisher.url}/a/index.m3u8")
    assert frames(f"{publisher.url}/a/index.m3u8") == 7 * _RATE


def test_ffmpeg_is_stopped_and_started_again_and_the_page_plays_on(publisher: Running) -> None:
    put = ("-hls_playlist_type", "event", "-method", "PUT", f"{publisher.url}/again/index.m3u8")
    encode(2, *put)
    with opened(f"{publisher.url}/again/") as page:
        page.wait("video.ended")
        encode(3, "-vf", "negate", "-hls_flags", "omit_endlist", *put)
        page.wait("isLive && video.currentTime > 2.5")
        page.wait("told.innerText.includes('interrupted')")
    encode(1, *put)
    assert frames(f"{publisher.url}/again/index.m3u8") == 6 * _RATE


def test_short_first_segments_of_ffmpeg_lose_no_frame(publisher: Running) -> None:
    lengths = ["-g", "1000", "-force_key_frames", "0,1,2,6,10", "-hls_list_size", "0"]
    encode(14, *lengths, "-method", "PUT", f"{publisher.url}/grows/index.m3u8")
    assert frames(f"{publisher.url}/grows/index.m3u8") == 14 * _RATE


def test_the_page_plays_past_a_gap_and_says_why_it_cannot_play(publisher: Running, tmp_path: Path) -> None:
    encode(3, "-hls_playlist_type", "vod", str(tmp_path / "index.m3u8"))
    playlist = (tmp_path / "index.m3u8").read_text().replace("index1.ts", "#EXT-X-GAP\nindex1.ts")
    with httpx.Client(base_url=publisher.url, timeout=60) as client:
        for name in ("index0.ts", "index2.ts"):
            client.put(f"/gap/{name}", content=(tmp_path / name).read_bytes())
            client.put(f"/noise/{name}", content="no video " * 100)
        for title in ("gap", "noise"):
            client.put(f"/{title}/index.m3u8", content=playlist).raise_for_status()
        with opened(f"{publisher.url}/gap/") as page:
            page.wait("video.ended && notice.hidden")
            # As in a browser without Media Source Extensions.
            source = "for (const name of ['', 'Managed', 'WebKit']) delete window[name + 'MediaSource']"
            page.ask("Page.enable")
            added = page.ask("Page.addScriptToEvaluateOnNewDocument", source=source)
            page.ask("Page.navigate", url=f"{publisher.url}/noise/")
            page.wait("document.title === 'noise' && /can't (be loaded|play HLS)/.test(document.body?.innerText)")
            page.ask("Page.removeScriptToEvaluateOnNewDocument", **added)
            page.ask("Page.navigate", url=f"{publisher.url}/noise/?again")
            page.wait("""document.body?.innerText.includes("can't be decoded")""")
            client.delete("/noise/")
            page.run("retry.click()")
            page.wait("told.innerText.includes('was removed')")
            assert all(url.startswith((publisher.url, "blob:", "data:")) for url in page.requests)


def test_a_multivariant_title_of_ffmpeg_with_subtitles_plays_every_frame(publisher: Running, tmp_path: Path) -> None:
    (tmp_path / "text.srt").write_text("1\n00:00:00,000 --> 00:00:02,000\nHello\n")
    streams = ["-map", "1", "-map", "0", "-c:s", "webvtt", "-b:v", "100k", "-var_stream_map", "v:0,s:0,sgroup:text"]
    lists = ["-master_pl_name", "index.m3u8", "-hls_playlist_type", "vod", str(tmp_path / "v%v/list.m3u8")]
    command = encoder(2, *streams, *lists, speed=["-i", str(tmp_path / "text.srt")])
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
    done = ropewalk("media", "publish", str(tmp_path), "--name", "subtitled", "--url", publisher.url)
    assert done.returncode == 0, done.stderr
    assert frames(f"{publisher.url}/subtitled/index.m3u8") == 2 * _RATE


def test_players_go_on_behind_a_segment_that_is_too_long(publisher: Running) -> None:
    """The third one lasts 3 s, and the target duration is twice the first segment."""
    keyframes = ["-g", "1000", "-force_key_frames", "0,1,2,5,6"]
    encode(7, *keyframes, "-hls_list_size", "0", "-method", "PUT", f"{publisher.url}/skips/index.m3u8")
    assert frames(f"{publisher.url}/skips/index.m3u8") == 4 * _RATE
    with opened(f"{publisher.url}/skips/") as page:
        page.wait("video.ended")


@pytest.mark.parametrize("form", [("-hls_segment_type", "fmp4"), ("-hls_segment_type", "mpegts")])
def test_a_published_folder_plays_every_frame(publisher: Running, form: tuple[str, str], tmp_path: Path) -> None:
    encode(3, "-hls_playlist_type", "vod", *form, str(tmp_path / "index.m3u8"))
    done = ropewalk("media", "publish", str(tmp_path), "--name", form[1], "--url", publisher.url)
    assert done.returncode == 0, done.stderr
    assert frames(f"{publisher.url}/{form[1]}/index.m3u8") == 3 * _RATE


def publish(publisher: Running, folder: Path) -> None:
    """Publish a recorded title that players can't read as a whole in advance."""
    encode(120, "-hls_playlist_type", "vod", str(folder / "index.m3u8"), segment_s=_LONG_S)
    done = ropewalk("media", "publish", str(folder), "--name", "film", "--url", publisher.url)
    assert done.returncode == 0, done.stderr


@contextmanager
def slow_node() -> Iterator[str]:
    """Run a node that answers later than a page expects."""

    class Answer(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            sleep(1.5)
            # The page may have stopped waiting.
            with suppress(ConnectionError):
                self.send_response(HTTPStatus.OK)
                self.send_header("access-control-allow-origin", "*")
                self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Answer) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.third_tier
def test_chromium_plays_recorded_and_live_titles_on_within_a_segment_when_their_node_is_killed(
    publisher: Running, tmp_path: Path
) -> None:
    publish(publisher, tmp_path)
    join = ("up", "media", "--engine", "memory:", "--origin", publisher.url)

    def stall_ms() -> float:
        with (
            running(*join) as first,
            running(*join),
            opened(f"{first.url}/film/") as film,
            opened(f"{first.url}/match/") as match,
        ):
            for page in (film, match):
                page.wait("nodes.length >= 3 && video.currentTime > 0")
                page.run(f"{_WATCH}; const watched = watch(video)")
            first.process.kill()
            first.process.wait()
            # Nothing has been read in advance there.
            film.run("video.currentTime = 110")
            for page in (film, match):
                page.wait(f"new URL(hls.url).origin !== '{first.url}'")
                page.run("watched.played = 0")
                page.wait("watched.played > 1")
            return max(page.run("watched.longest") for page in (film, match))

    with live(f"{publisher.url}/match/index.m3u8"):
        assert any(stall_ms() < _LONG_MS for _ in range(_TRIES))


def test_a_node_that_answers_late_is_not_left(publisher: Running, tmp_path: Path) -> None:
    encode(1, "-hls_playlist_type", "vod", str(tmp_path / "index.m3u8"))
    done = ropewalk("media", "publish", str(tmp_path), "--name", "short", "--url", publisher.url)
    assert done.returncode == 0, done.stderr
    with slow_node() as slow, opened(f"{publisher.url}/short/") as page:
        page.wait("video.ended")
        page.run(f"nodes = ['{slow}', '{publisher.url}']; node = 0; checkNode()")
        assert page.run("nodes[node]") == slow


def test_hls_js_plays_live_and_recorded_titles_on_when_a_node_is_killed(publisher: Running, tmp_path: Path) -> None:
    hls_js = library().decode()
    publish(publisher, tmp_path)
    join = ("up", "media", "--engine", "memory:", "--origin", publisher.url)

    def stall_ms() -> float:
        with running(*join) as first, opened(f"{publisher.url}/health") as page:
            page.run(hls_js)
            nodes = first, publisher
            titles = [[f"{node.url}/{title}/index.m3u8" for node in nodes] for title in ("film", "live")]
            page.run(f"{_PLAY}; const players = {json.dumps(titles)}.map(player);")
            page.wait("players.every(each => each.video.currentTime > 0.5)")
            page.run(f"{_WATCH}; const watched = players.map(each => watch(each.video));")
            first.process.kill()
            first.process.wait()
            page.wait("players.every(each => each.node === 1)")
            page.run("watched.forEach(each => each.played = 0)")
            page.wait("watched.every(each => each.played > 1)")
            return page.run("Math.max(...watched.map(each => each.longest))")

    with live(f"{publisher.url}/live/index.m3u8"):
        assert any(stall_ms() < _LONG_MS for _ in range(_TRIES))
