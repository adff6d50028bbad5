"""`ropewalk demo media`: a video keeps playing while an edge node is killed and the publisher is stopped.

    publisher ──► edge 1   edge 2   edge 3 ──► viewers, and a browser

A page shows the video next to the nodes, with arrows whose width shows the traffic between them. The viewers know
each segment's SHA-256, and verify it.

Checked by: tests/systems/media/test_demo.py
"""

import asyncio
import shutil
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from hashlib import sha256
from pathlib import Path
from time import perf_counter
from typing import Final

import httpx
import msgspec
from rich.console import Console
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ropewalk.cli import DemoRun, demo_folder, print_figures, print_json, start_process, stop_signal
from ropewalk.console import Markup, serving_demo
from ropewalk.errors import NotAccepted, invariant
from ropewalk.host import background_tasks
from ropewalk.http import async_http_client, json_response, not_found
from ropewalk.runtime import Operation
from ropewalk.systems.media.demo_page import SOURCES, DemoNode, sections
from ropewalk.systems.media.playlists.writer import VERSION

SECONDS: Final = 60
VIEWERS: Final = 30

_EDGES: Final = 3
_TITLE: Final = "clock"
_SEGMENT_S: Final = 2
_ANSWER_S: Final = 10.0
_AGAIN_S: Final = 0.1
_TRIES: Final = 50


class Shown(msgspec.Struct, frozen=True):
    """The viewers' results. `moved` counts how often a viewer had to switch to another edge node."""

    viewers: int
    segments: int
    damaged: int
    missed: int
    moved: int
    bytes_from: Mapping[str, int]


class _Crowd:
    """The simulated viewers, with counts of their results."""

    def __init__(self, edges: Sequence[DemoNode], http: httpx.AsyncClient) -> None:
        self.edges = edges
        self.segments = self.damaged = self.missed = self.moved = 0
        self._http = http

    async def view(self, number: int, pause_s: float) -> None:
        """Play the video title once, switching edge nodes on failure."""
        place = number % len(self.edges)
        playlist, place = await self._get("index.m3u8", place)
        for line in playlist.decode().splitlines():
            if line.startswith("#") or not line:
                continue
            next_s = perf_counter() + pause_s
            segment, place = await self._get(line, place)
            self.segments += bool(segment)
            self.missed += not segment
            if segment and not sha256(segment).hexdigest().startswith(line.partition(f"?{VERSION}=")[2]):
                self.damaged += 1
            await asyncio.sleep(max(0.0, next_s - perf_counter()))

    async def keep_viewing(self, number: int) -> None:
        """Play the video again and again, starting at an edge node that is up."""
        places = [place for place, edge in enumerate(self.edges) if edge.is_up]
        while True:
            await self.view(places[number % len(places)], _SEGMENT_S)

    async def _get(self, path: str, place: int) -> tuple[bytes, int]:
        """Fetch a path, trying edge nodes in turn. Return the content, empty on failure, and the node's index."""
        for _ in range(_TRIES):
            edge = self.edges[place]
            with suppress(httpx.TransportError):
                answer = await self._http.get(f"{edge.url}/{_TITLE}/{path}")
                if answer.is_success:
                    source = answer.headers.get("cache-status", "").rpartition("=")[2]
                    edge.sent[source] += len(answer.content)
                    return answer.content, place
            self.moved += 1
            place = (place + 1) % len(self.edges)
            await asyncio.sleep(_AGAIN_S)
        return b"", place


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo media`."""
    asyncio.run(show_media(run.console, port=run.port, stays=run.stays))


async def show_media(
    console: Console, *, port: int = 0, stays: bool = False, seconds: int = SECONDS, viewers: int = VIEWERS
) -> Shown:
    """Let viewers watch a video at three edge nodes, and kill first one of those, then the publisher.

    With `stays`, the page stays up until Ctrl-C. Raises NotAccepted without ffmpeg.
    """
    async with demo_folder() as folder:
        await asyncio.to_thread(_film, folder / _TITLE, seconds)
        publisher = start_process(folder, "publisher", "up", "media", "--engine", f"sqlite:{folder}/publisher")
        async with publisher as (origin, process), async_http_client(timeout=_ANSWER_S) as http:
            nodes = [DemoNode("publisher", origin)]
            processes = [process]
            async with _edges(folder, origin) as edges:
                nodes += [DemoNode(f"edge {number}", url) for number, (url, _) in enumerate(edges, 1)]
                processes += [each for _, each in edges]
                await _publish(http, folder / _TITLE, origin, nodes[1:])
                crowd = _Crowd(nodes[1:], http)
                async with _serving_page(nodes, crowd, viewers=viewers, port=port) as url:
                    link = f": [bold cyan]{url}[/]" if stays else "."
                    console.print(f"A video with a running clock, and its nodes{link}\n")
                    async with asyncio.TaskGroup() as tasks:
                        for number in range(viewers):
                            tasks.create_task(crowd.view(number, _SEGMENT_S))
                        for place, node in ((1, nodes[1]), (0, nodes[0])):
                            await asyncio.sleep(seconds / 3)
                            processes[place].kill()
                            node.is_up = False
                            console.print(f"[red]kill -9 {processes[place].pid}[/]: {node.name}. The video plays on")
                    sent = sum((node.sent for node in nodes), Counter[str]())
                    shown = Shown(
                        viewers, crowd.segments, crowd.damaged, crowd.missed, crowd.moved,
                        {source: sent[source] for source in SOURCES},
                    )  # fmt: skip
                    _tell(console, shown)
                    invariant(not shown.damaged, "no viewer gets a damaged byte", shown=shown)
                    invariant(not shown.missed, "every viewer gets every segment", shown=shown)
                    if stays:
                        console.print(f"The viewers watch on. Ctrl-C stops them: [cyan]{url}[/]")
                        async with background_tasks(*map(crowd.keep_viewing, range(viewers))):
                            await stop_signal().wait()
    return shown


def _film(folder: Path, seconds: int) -> None:
    """Generate an HLS test video with a running clock, using ffmpeg."""
    ffmpeg = shutil.which("ffmpeg")
    if ffmpeg is None:
        raise NotAccepted("The demonstration needs ffmpeg. Install it: apt-get install ffmpeg")
    folder.mkdir()
    picture = ["-f", "lavfi", "-i", f"testsrc2=size=640x360:rate=25:duration={seconds},hue=s=0.3"]
    video = ["-c:v", "libx264", "-preset", "ultrafast", "-g", str(25 * _SEGMENT_S), "-pix_fmt", "yuv420p"]
    form = ["-hls_time", str(_SEGMENT_S), "-hls_playlist_type", "vod", str(folder / "index.m3u8")]
    command = [ffmpeg, "-loglevel", "error", *picture, *video, *form]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)


@asynccontextmanager
async def _edges(folder: Path, origin: str) -> AsyncIterator[list[tuple[str, asyncio.subprocess.Process]]]:
    """Run edge nodes until the block ends; yield their URLs and processes."""
    async with AsyncExitStack() as stack:
        names = [f"edge-{number}" for number in range(1, _EDGES + 1)]
        opened = [
            start_process(folder, name, "up", "media", "--origin", origin, "--engine", f"sqlite:{folder}/{name}")
            for name in names
        ]
        yield [await stack.enter_async_context(each) for each in opened]


async def _publish(http: httpx.AsyncClient, folder: Path, origin: str, edges: Sequence[DemoNode]) -> None:
    """Publish the video, and wait until each edge node serves it."""
    while len((await http.get(f"{origin}/edges")).json()["edges"]) < len(edges):
        await asyncio.sleep(_AGAIN_S)
    for file in sorted(folder.iterdir(), key=lambda file: (file.suffix == ".m3u8", file.name)):
        answer = await http.put(f"{origin}/{_TITLE}/{file.name}", content=file.read_bytes())
        invariant(answer.is_success, "the publisher takes the video", answer=answer.text[:500])
    for edge in edges:
        while not (await http.get(f"{edge.url}/{_TITLE}/index.m3u8")).is_success:
            await asyncio.sleep(_AGAIN_S)


@asynccontextmanager
async def _serving_page(nodes: Sequence[DemoNode], crowd: _Crowd, *, viewers: int, port: int) -> AsyncIterator[str]:
    """Serve the demo's page until the block ends, and yield its URL."""

    def render(name: str) -> dict[str, list[Markup]]:
        if name:
            raise not_found("The page is at /.")
        figures = {
            "Viewers": viewers,
            "Segments played": crowd.segments,
            "Missed": crowd.missed,
            "Damaged": crowd.damaged,
            "Switches to another node": crowd.moved,
        }
        return sections(nodes, figures)

    async def player(_: object, __: Request) -> Response:
        return RedirectResponse(f"{next(edge.url for edge in crowd.edges if edge.is_up)}/{_TITLE}/")

    async def tell(_: object, __: Request) -> Response:
        return json_response(nodes)

    routes = [
        Operation(method="GET", path="/video", summary="The player of an edge node that is up", handler=player),
        Operation(method="GET", path="/nodes", summary="The nodes", handler=tell),
    ]
    style = Path(__file__).with_name("demo.css").read_text(encoding="utf-8")
    async with (
        serving_demo("Video from nearby edges", render, port=port, style=style, more=routes) as url,
        background_tasks(*map(_measure_traffic, crowd.edges)),
    ):
        yield url


async def _measure_traffic(node: DemoNode) -> None:
    while True:
        before = node.sent.copy()
        await asyncio.sleep(_SEGMENT_S)
        node.recent = node.sent - before


def _tell(console: Console, shown: Shown) -> None:
    figures = (
        ("viewers", shown.viewers),
        ("segments", shown.segments),
        ("damaged", shown.damaged),
        ("missed", shown.missed),
        ("times that one went to another node", shown.moved),
        *((f"MB from {source}", shown.bytes_from[source] // 1_000_000) for source in SOURCES),
    )
    print_figures(console, "Seen by the viewers", figures)
    if console.quiet:
        print_json(msgspec.to_builtins(shown))
