"""Segments that are sent without a task: the answer is as any other, and only as long as it is true."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.systems.media.playback_routes import Playing
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.media.serving import SEGMENT, publish
from tests.systems.media.test_edges import open_edges, open_publisher

pytestmark = pytest.mark.usefixtures("unpaced")


async def refused(*_: object, **__: object) -> None:
    """Answer no segment in the usual way."""
    raise NotAccepted("Only what is at hand is sent.")


async def is_at_hand(client: httpx.AsyncClient, path: str) -> bool:
    """Return True if a segment is sent without asking `Playing`."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(Playing, "_send", refused)
        return (await client.get(path)).is_success


async def becomes_at_hand(client: httpx.AsyncClient, path: str) -> bool:
    """Ask in the usual way first, which brings the segment here, and finds out the bitrate of its title."""
    return (await client.get(path)).is_success and await is_at_hand(client, path)


def test_a_segment_at_hand_is_answered_as_any_other(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path / "origin") as publisher, open_edges(publisher, tmp_path, 1) as [edge]:
            path = await publish(publisher)
            for node in (publisher, edge):
                await until(partial(becomes_at_hand, node, path))
                whole, head = await node.get(path), await node.head(path)
                assert whole.content == SEGMENT
                assert dict(whole.headers) == {**head.headers, "date": whole.headers["date"]}
                part = await node.get(path, headers={"Range": "bytes=1-2"})
                assert (part.status_code, part.content) == (206, SEGMENT[1:3])
                known = {"If-None-Match": whole.headers["etag"]}
                assert (await node.get(path, headers=known)).status_code == 304
                # The newest version may be another one soon.
                assert not await becomes_at_hand(node, path.partition("?")[0])

    asyncio.run(run())


def test_a_segment_whose_file_has_changed_is_not_at_hand(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path) as publisher:
            path = await publish(publisher)
            await until(partial(becomes_at_hand, publisher, path))
            [file] = [each for each in (tmp_path / "blobs").iterdir() if each.is_file()]
            file.write_bytes(SEGMENT[:-1])
            assert not await is_at_hand(publisher, path)

    asyncio.run(run())


def test_a_replaced_segment_leaves_the_cache(tmp_path: Path) -> None:
    async def run() -> None:
        async with open_publisher(tmp_path) as publisher:
            path = (await publish(publisher)).replace("0.ts", "spare.ts")
            await publisher.put("/holiday/spare.ts", content=SEGMENT)
            await until(partial(becomes_at_hand, publisher, path))
            await publisher.put("/holiday/spare.ts", content=b"other")

            async def is_gone() -> bool:
                return (await publisher.get(path)).status_code == 404

            await until(is_gone)

    asyncio.run(run())
