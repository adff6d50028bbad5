"""Many viewers of media at once: those who read nothing, those who are paced, and a crowd at a new segment.

The crowd is at an edge node of a web server that sends half of the segment, and the rest only when every viewer has
begun to get it. So if the row ends, all got their first bytes before the last one was there.
"""

import asyncio
import json
import os
import subprocess
import sys
import urllib.request
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.processes import running

_VIEWERS: Final = 1_000
_PACED: Final = 100
_EDGES: Final = 5
_SEGMENTS: Final = 20
_SEGMENT_BYTES: Final = 1_000_000
_PACE: Final = 4
"""How many times as fast as it plays a title is sent: `ropewalk.systems.media.limits.PACE`."""

_SEGMENT_S: Final = 4
"""So a viewer is sent 1 MB/s."""


class _Node(NamedTuple):
    """A node's URL, and its process."""

    url: str
    pid: int


def run(setting: Setting) -> Result:
    """Measure each crowd in turn."""
    with ExitStack() as stack:
        publisher = stack.enter_context(_node(setting.folder / "publisher"))
        _publish(publisher.url, "film", _SEGMENTS)
        count = setting.scale.count(_VIEWERS)
        held = asyncio.run(_memory_of_silent(publisher, count))
        setting.tell(f"{count} viewers who read nothing: {held:.0f} MB")
        off = asyncio.run(_off_pace(publisher.url, setting.scale.count(_PACED)))
        setting.tell(f"paced viewers: {off:.1f} % off")
        edges = [
            stack.enter_context(_node(setting.folder / f"edge-{number}", "--origin", publisher.url))
            for number in range(_EDGES)
        ]
        from_peers = asyncio.run(_from_peers(publisher.url, [edge.url for edge in edges]))
        setting.tell(f"{from_peers:.0f} % of what edges lacked came from peers")
        reads = asyncio.run(_origin_reads(setting.folder / "outside", count))
    return Result(
        [
            Measure(f"media, {count:,} viewers who read nothing: memory", "MB", held, more_is_better=False, must=64),
            Measure("media, viewers paced to 1 MB/s: difference", "%", off, more_is_better=False, must=15),
            Measure(f"media, a new title at {_EDGES} edge nodes: bytes from peers", "%", from_peers, must=80),
            Measure(
                f"media, {count:,} viewers of a new segment: reads of the origin",
                "reads",
                reads,
                more_is_better=False,
                must=1,
            ),
        ]
    )


@contextmanager
def _node(folder: Path, *words: str) -> Iterator[_Node]:
    command = [
        sys.executable,
        "-m",
        "ropewalk",
        "up",
        "media",
        "--port",
        "0",
        "--json",
        "--engine",
        f"sqlite:{folder}",
    ]
    with running([*command, *words], stdout=subprocess.PIPE) as process:
        yield _Node(json.loads(process.stdout.readline() if process.stdout else b"")["url"], process.pid)


def _publish(url: str, title: str, segments: int) -> None:
    lines = ["#EXTM3U", f"#EXT-X-TARGETDURATION:{_SEGMENT_S}"]
    for number in range(segments):
        _put(f"{url}/{title}/{number}.ts", os.urandom(_SEGMENT_BYTES))
        lines += [f"#EXTINF:{_SEGMENT_S},", f"{number}.ts"]
    _put(f"{url}/{title}/index.m3u8", "\n".join([*lines, "#EXT-X-ENDLIST", ""]).encode())


def _put(url: str, content: bytes) -> None:
    with urllib.request.urlopen(urllib.request.Request(url, content, method="PUT")):
        pass


class _Viewer:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    @classmethod
    async def at(cls, url: str) -> _Viewer:
        place = urlsplit(url)
        return cls(*await asyncio.open_connection(place.hostname, place.port))

    def ask(self, path: str) -> None:
        self.writer.write(f"GET {path} HTTP/1.1\r\nHost: media\r\n\r\n".encode())

    async def head(self) -> dict[str, str]:
        """Return the headers of the answer, with its status as `status`."""
        first, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode("latin-1").strip().split("\r\n")
        return {
            "status": first.split()[1],
            **{name.lower(): text for name, text in (x.split(": ", 1) for x in lines)},
        }

    async def get(self, path: str) -> dict[str, str]:
        """Read a whole answer, and return its headers."""
        self.ask(path)
        head = await self.head()
        await self.rest(int(head["content-length"]))
        return head

    async def rest(self, count: int) -> None:
        await self._reader.readexactly(count)


async def _viewers(url: str, count: int) -> list[_Viewer]:
    return [await _Viewer.at(url) for _ in range(count)]


async def _memory_of_silent(node: _Node, count: int) -> float:
    """Return how many MB a node's memory grows by while viewers ask for a segment and read nothing."""
    viewers = await _viewers(node.url, count)
    before = _resident_mb(node.pid)
    for viewer in viewers:
        viewer.writer.transport.pause_reading()
        viewer.ask("/film/0.ts")
    watcher = await _Viewer.at(node.url)
    # Its answer comes behind theirs.
    await watcher.get("/film/1.ts")
    grown = _resident_mb(node.pid) - before
    for viewer in [*viewers, watcher]:
        viewer.writer.transport.abort()
    return max(0.0, grown)


def _resident_mb(pid: int) -> float:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


async def _off_pace(url: str, count: int) -> float:
    """Return by how many percent viewers get more or less than the pace of the title, after the first segment."""
    viewers = await _viewers(url, count)
    await asyncio.gather(*[viewer.get("/film/0.ts") for viewer in viewers])
    began_s = perf_counter()
    segments = 4

    async def play(viewer: _Viewer) -> None:
        for number in range(1, 1 + segments):
            await viewer.get(f"/film/{number}.ts")

    await asyncio.gather(*map(play, viewers))
    per_s = segments * _SEGMENT_BYTES / (perf_counter() - began_s)
    for viewer in viewers:
        viewer.writer.close()
    return abs(per_s / (_PACE * _SEGMENT_BYTES / _SEGMENT_S) - 1) * 100


async def _from_peers(publisher: str, edges: Sequence[str]) -> float:
    """Publish a title and play it at all edge nodes. Return the share that came from peers of what they lacked."""
    await asyncio.to_thread(_publish, publisher, "new", _SEGMENTS)
    sources = Counter[str]()

    async def play(url: str) -> None:
        viewer = await _Viewer.at(url)
        for number in range(_SEGMENTS):
            while (head := await viewer.get(f"/new/{number}.ts"))["status"] != "200":
                # It has not heard of the title yet.
                await asyncio.sleep(0.1)
            sources[head["cache-status"].rpartition("=")[2]] += _SEGMENT_BYTES
        viewer.writer.close()

    await asyncio.gather(*map(play, edges))
    return 100 * sources["peer"] / max(1, sources["peer"] + sources["origin"])


async def _origin_reads(folder: Path, count: int) -> int:
    """Let viewers ask an edge node for a segment that it doesn't have. Return how often that reads its origin."""
    reads = 0
    answering: list[asyncio.Task[object]] = []
    all_have_begun = asyncio.Event()
    content = os.urandom(_SEGMENT_BYTES)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal reads
        if task := asyncio.current_task():
            answering.append(task)
        while True:
            try:
                request = await reader.readuntil(b"\r\n\r\n")
            except asyncio.IncompleteReadError:
                return
            method, path, _ = request.decode().split(" ", 2)
            is_there = path.endswith(".ts")
            length = len(content) if is_there else 0
            status = "200 OK" if is_there else "404 Not Found"
            writer.write(f'HTTP/1.1 {status}\r\nContent-Length: {length}\r\nETag: "1"\r\n\r\n'.encode())
            if method == "GET" and is_there:
                reads += 1
                sent = length // 2
                writer.write(content[:sent])
                while not all_have_begun.is_set():
                    # A source that sends nothing for 2 s has stalled, and is asked again.
                    await asyncio.sleep(0.5)
                    writer.write(content[sent : sent + 1_000])
                    sent += 1_000
                writer.write(content[sent:])

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    with ExitStack() as stack:
        node = await asyncio.to_thread(stack.enter_context, _node(folder, "--origin", f"http://127.0.0.1:{port}"))
        viewers = await _viewers(node.url, count)
        for viewer in viewers:
            viewer.ask("/any/0.ts")
        heads = await asyncio.gather(*[viewer.head() for viewer in viewers])
        await asyncio.gather(*[viewer.rest(1) for viewer in viewers])
        all_have_begun.set()
        await asyncio.gather(*[viewer.rest(_SEGMENT_BYTES - 1) for viewer in viewers])
        if {head["status"] for head in heads} != {"200"}:
            raise AssertionError("some viewers got no segment")
        for viewer in viewers:
            viewer.writer.close()
    server.close()
    # The node has closed its connections.
    await asyncio.gather(*answering)
    return reads
