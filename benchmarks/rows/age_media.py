"""Media after a recording of 24 hours in two-second segments, against a tenth of that, over HTTP.

The encoder lists five segments of an EVENT title. An encoder that resends the whole playlist, and a player that loads
it, move more bytes as it grows, so they are timed apart. The disk is measured with a broadcast a day for 100 days,
and a retention period of a week.
"""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Measure, Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.errors import invariant
from ropewalk.http import serving
from ropewalk.replication.blobs import limits
from ropewalk.runtime import SERVERS, Node
from ropewalk.systems.media.cleanup import clean_up
from ropewalk.systems.media.published_files import list_blobs
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store

_DAY_SEGMENTS = 43_200
_HEAD = b"#EXTM3U\n#EXT-X-TARGETDURATION:2\n"
_EVENT = _HEAD + b"#EXT-X-PLAYLIST-TYPE:EVENT\n"
_TIMED = 64

_Send = Callable[[str, bytes], Awaitable[None]]


def run(setting: Setting) -> Result:
    """Compare the ages of one recording, and the disk of daily broadcasts."""
    recording = Workload(system="Media", unit="segments", open=_recording, steps=_DAY_SEGMENTS // 10, step_s=2)
    *measures, _ = compare_ages(setting, recording).measures
    daily = Workload(system="Media", unit="broadcasts", open=_broadcasts, steps=10, step_s=86_400, has_retention=True)
    (setting.folder / "daily").mkdir()
    # These waits go by asyncio's clock, which does not move.
    with patch.multiple(limits, GRACE_S=1.0, REPAIR_EVERY_S=0.0, REPAIR_PER_BLOB_S=0.0):
        disk = compare_ages(replace(setting, folder=setting.folder / "daily"), daily).measures[-1]
    return Result([*measures, asyncio.run(_whole_playlists(setting)), asyncio.run(_removal(setting)), disk])


@asynccontextmanager
async def _recording(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
    async with _publisher(folder, clock_ns) as (_, send):
        yield lambda number: _record(send, "hearing", number, size=1_024)


@asynccontextmanager
async def _broadcasts(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
    async with _publisher(folder, clock_ns) as (node, send):

        async def day(number: int) -> None:
            for segment in range(4):
                await _record(send, f"news-{number}", segment, size=1_048_576)
            await clean_up(node, retention_days=7, clock_ns=clock_ns)
            async with asyncio.timeout(60):
                while len(list((folder / "blobs").iterdir())) > len(await list_blobs(node)):
                    await asyncio.sleep(0.2)

        yield day


async def _record(send: _Send, title: str, number: int, *, size: int) -> None:
    if number == 0:
        await send(f"PUT /{title}/index.m3u8", _EVENT)
    await send(f"PUT /{title}/{number}.ts", f"{title} {number}".encode().ljust(size))
    first = max(0, number - 4)
    segments = b"".join(b"#EXTINF:2.000,\n%d.ts\n" % each for each in range(first, number + 1))
    await send(f"PUT /{title}/index.m3u8", b"%b#EXT-X-MEDIA-SEQUENCE:%d\n%b" % (_HEAD, first, segments))


async def _whole_playlists(setting: Setting) -> Measure:
    count, text, times_ms = setting.scale.count(_DAY_SEGMENTS // 10), _EVENT, []
    async with _publisher(setting.folder / "whole", time.time_ns) as (_, send):

        async def add_segment(name: str) -> None:
            nonlocal text
            text += f"#EXTINF:2.000,\n{name}\n".encode()
            await send(f"PUT /hearing/{name}", name.encode().ljust(1_024))
            await send("PUT /hearing/index.m3u8", text)
            await send("GET /hearing/index.m3u8", b"")

        await add_segment("filler.ts")
        for age in range(10):
            text += b"#EXTINF:2.000,\nfiller.ts\n" * (count - _TIMED - 1)
            await add_segment(f"{age}.ts")
            began_s = time.process_time()
            for number in range(_TIMED):
                await add_segment(f"{age}-{number}.ts")
            times_ms.append((time.process_time() - began_s) * 1e3 / _TIMED)
    return Measure(
        f"Media after {_DAY_SEGMENTS:,} segments: one more with the whole playlist sent and loaded, against a tenth",
        "times",
        times_ms[-1] / times_ms[0],
        more_is_better=False,
        aim=1.5,
        details={"ms at a tenth": times_ms[0], "ms at the end": times_ms[-1]},
        note="processor time of node and client; ten times the bytes",
    )


async def _removal(setting: Setting) -> Measure:
    """Remove the long recording, and time the longest turn of the event loop."""
    async with _publisher(setting.folder / "old", time.time_ns) as (_, send), asyncio.TaskGroup() as tasks:
        removal, times_s = tasks.create_task(send("DELETE /hearing/", b"")), [time.thread_time()]
        while not removal.done():
            await asyncio.sleep(0.001)
            times_s.append(time.thread_time())
    return Measure(
        f"Media after {_DAY_SEGMENTS:,} segments: longest wait of other requests while the recording is removed",
        "ms",
        max(after - before for before, after in pairwise(times_s)) * 1e3,
        more_is_better=False,
        details={"s in all": times_s[-1] - times_s[0]},
        note="processor time",
    )


@asynccontextmanager
async def _publisher(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[tuple[Node, _Send]]:
    """Run a publisher, with a client so plain that it adds little to the processor time."""
    service, engine = media_with(Store(folder / "blobs")), open_engine(f"sqlite:{folder}")
    async with (
        open_node(service, engine, clock_ns=clock_ns) as node,
        serving(node, port=0) as url,
        SERVERS.of(service)["gossip"](node),
    ):
        reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))

        async def send(request: str, body: bytes) -> None:
            writer.write(
                f"{request} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body
            )
            head = await reader.readuntil(b"\r\n\r\n")
            content = await reader.readexactly(int(re.findall(rb"(?i)content-length: (\d+)", head)[0]))
            invariant(head.startswith(b"HTTP/1.1 20"), "a request succeeds", request=request, answer=content[:300])

        with closing(writer):
            yield node, send
