"""Files that no playlist names, and expired recordings: a publisher finds them, and the log forgets them."""

import asyncio

import msgspec

from ropewalk.host.system import now_ns
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.blobs.port import BlobHasher
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.systems.media.cleanup import clean_up
from ropewalk.systems.media.limits import UNNAMED_S
from ropewalk.systems.media.messages import ListTitles, MediaList, Named, PutFile, PutList, Segment
from ropewalk.systems.media.service import titles_with


def test_an_upload_that_was_never_finished_is_forgotten() -> None:
    ahead_ns = 0

    def clock_ns() -> int:
        return now_ns() + ahead_ns

    async def run() -> None:
        nonlocal ahead_ns
        async with open_node(titles_with(), MemoryEngine(), clock_ns=clock_ns, check=False) as node:
            await node.call(PutFile("holiday", "0.ts", BlobHasher().ref()))
            ahead_ns = (UNNAMED_S + 1) * 10**9
            await clean_up(node, retention_days=None, clock_ns=clock_ns)
            assert (await node.get("holiday/0.ts")).value is None

    asyncio.run(run())


def test_a_retention_period_removes_old_broadcasts_and_no_published_title() -> None:
    day = 0

    def clock_ns() -> int:
        return now_ns() + day * 86_400 * 10**9

    async def run() -> None:
        nonlocal day
        async with open_node(titles_with(), MemoryEngine(), clock_ns=clock_ns) as node:

            async def publish(title: str, number: int, *, is_ended: bool) -> None:
                await node.call(PutFile(title, f"{number}.ts", BlobHasher().ref()))
                segments = (Segment(Named(f"{number}.ts"), 2_000_000),)
                await node.call(PutList(title, "index.m3u8", MediaList(2, segments, number, is_ended=is_ended)))

            for title in ("abandoned", "ended", "film", "running"):
                await publish(title, 0, is_ended=title == "film")
            await publish("ended", 1, is_ended=True)
            day = 8
            await publish("running", 1, is_ended=False)
            for retention_days, count in ((None, 4), (9, 4), (7, 2)):
                await clean_up(node, retention_days=retention_days, clock_ns=clock_ns)
                titles = msgspec.to_builtins((await node.ask(ListTitles())).value)
                assert [each["title"] for each in titles] == ["abandoned", "ended", "film", "running"][-count:]

    asyncio.run(run())
