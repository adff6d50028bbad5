"""A node with media, for tests over HTTP."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ropewalk.http.server import serving
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.systems.media.limits import VIEWERS_MAX
from ropewalk.systems.media.pending_uploads import Arriving
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

SEGMENT = bytes(range(256)) * 1_000
"""What takes several turns to send."""

LIST = "#EXTM3U\n#EXT-X-TARGETDURATION:6\n#EXTINF:6,\n0.ts\n#EXT-X-ENDLIST\n"


@asynccontextmanager
async def open_media(folder: Path, *, viewers: int = VIEWERS_MAX) -> AsyncIterator[httpx.AsyncClient]:
    """Run a node whose files are in a folder; yield a client of it."""
    async with (
        open_node(media_with(Store(folder), viewers=viewers), MemoryEngine()) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url, timeout=60) as client,
    ):
        yield client


async def publish(client: httpx.AsyncClient, title: str = "holiday") -> str:
    """Publish a title with one segment, and return the path by which its list names that."""
    (await client.put(f"/{title}/0.ts", content=SEGMENT)).raise_for_status()
    (await client.put(f"/{title}/index.m3u8", content=LIST)).raise_for_status()
    # An edge node hears of it a moment later.
    polling = Wait()
    while not (found := await client.get(f"/{title}/index.m3u8")).is_success:
        await polling.pause()
    lines = found.text.splitlines()
    return f"/{title}/{next(line for line in lines if not line.startswith('#'))}"


async def overtake(client: httpx.AsyncClient, meanwhile: Callable[[], Awaitable[object]] | None = None) -> None:
    """Send `SEGMENT` as 0.ts of the title match, and end that only when the list which names it is at the node.

    `meanwhile` is awaited while the list waits for the segment.
    """
    has_begun, has_list = asyncio.Event(), asyncio.Event()
    file, wait = Arriving.file, Arriving.wait

    def begun(*given: Any) -> AbstractContextManager[None]:
        has_begun.set()
        return file(*given)

    async def waiting(*given: Any, within_s: float) -> None:
        has_list.set()
        await wait(*given, within_s=max(60, within_s))

    async def slowly() -> AsyncIterator[bytes]:
        yield SEGMENT
        await has_list.wait()
        if meanwhile is not None:
            await meanwhile()

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(Arriving, "file", begun)
        patched.setattr(Arriving, "wait", waiting)
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            segment = tasks.create_task(client.put("/match/0.ts", content=slowly()))
            await has_begun.wait()
            playlist = await client.put("/match/index.m3u8", content=LIST)
    assert [each.status_code for each in (segment.result(), playlist)] == [201, 201]
