"""`accept_missed` covers a log until its reader has caught up, and again only after a start without the option."""

import asyncio

from ropewalk import App
from ropewalk.events.waivers import Waiver


def test_a_waiver_lasts_through_restarts_until_the_reader_has_caught_up(tmp_path):
    async def start(*, is_given, catches_up=False):
        async with App("billing").open(f"sqlite:{tmp_path}") as node:
            waiver = Waiver(node.partitions[0], "sales", is_given=is_given)
            await waiver.begin()
            covered = [log for log in ("sales/0", "sales/1") if await waiver.covers(log)]
            if catches_up:
                await waiver.note_caught_up("sales/0")
            return covered

    async def main():
        assert await start(is_given=True) == ["sales/0", "sales/1"]
        assert await start(is_given=True, catches_up=True) == ["sales/0", "sales/1"]
        assert await start(is_given=True) == ["sales/1"]
        assert await start(is_given=False) == []
        assert await start(is_given=True) == ["sales/0", "sales/1"]

    asyncio.run(main())
