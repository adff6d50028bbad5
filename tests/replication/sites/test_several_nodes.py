"""A site that runs on several nodes: one of them exchanges changes, and another goes on when it stops."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack

import pytest

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.errors import OutcomeUnknown
from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.log import LogRecord
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.sites.notes import NOTES, Put, Site, open_site, value_at, written
from tests.support.waiting import Wait


async def is_open(site: Site, to: str) -> bool:
    peers = (await site.get("/exchange")).json()["peers"]
    return all(each["open"] for each in peers if each["site"] == to)


def test_any_node_of_a_site_shows_and_cuts_its_links_and_another_goes_on_with_them() -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with asyncio.timeout(300.0), open_site("south") as south, AsyncExitStack() as stopping:
            open_north = {"peers": [south.url]}
            first = await stopping.enter_async_context(open_site("north", engine=shared.engine(), **open_north))
            async with open_site("north", engine=shared.engine(), **open_north) as second:
                assert await value_at(south, "drink", await written(second, "drink", "tea")) == "tea"
                assert await value_at(second, "meal", await written(south, "meal", "soup")) == "soup"
                for node in (first, second):
                    [peer] = (await node.get("/exchange")).json()["peers"]
                    assert (peer["site"], peer["url"], peer["open"]) == ("south", south.url, True)

                for node in (first, second):
                    assert not (await node.switch("south", is_open=False))["open"]
                    wait = Wait()
                    while await is_open(first, "south") or await is_open(second, "south"):
                        await wait.pause(0)
                    token = await written(second, "drink", f"milk from {node.url}")
                    await node.switch("south", is_open=True)
                    assert await value_at(south, "drink", token) == f"milk from {node.url}"

                # Who asks a node that does not exchange changes is refused, and has the address of another.
                async with open_site("west", peers=[first.url, second.url]) as west:
                    token = await written(second, "drink", "juice")
                    assert await value_at(west, "drink", token) == "juice"

                    await stopping.aclose()
                    token = await written(second, "drink", "cocoa")
                    assert await value_at(south, "drink", token) == "cocoa"
                    assert await value_at(west, "drink", token) == "cocoa"

    asyncio.run(main())


def test_a_node_that_can_not_apply_what_it_had_written_says_so_at_the_deadline() -> None:
    async def main() -> None:
        shared, north, is_readable = SharedMemory(), at_site(NOTES, "north"), asyncio.Event()
        async with open_node(north, shared.engine()), open_node(north, shared.engine()) as second:
            log = second.replicas[0].replica.storage.log
            read = log.read

            async def read_later(*, after: Position, limit: int) -> Sequence[LogRecord]:
                await is_readable.wait()
                return await read(after=after, limit=limit)

            log.read = read_later  # type: ignore[method-assign]
            async with asyncio.timeout(60.0):
                with pytest.raises(OutcomeUnknown, match="took effect"):
                    await second.call(Put("drink", "milk"), deadline_s=5.0)
            is_readable.set()
            assert (await second.get("drink")).value == "milk"

    run_virtual(main())
