"""Python programs ask for titles with types."""

import asyncio
from pathlib import Path

from ropewalk.http.clients.client import connect
from ropewalk.systems.media import client as media
from tests.systems.media.serving import SEGMENT, open_media, publish


def test_a_program_lists_the_titles(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_media(tmp_path) as http, connect(str(http.base_url)) as client:
            await publish(http)
            (listed,) = [each async for each in client.each(media.LIST_TITLES, media.ListTitles())]
            assert listed == await client.ask(media.GET_TITLE, media.GetTitle("holiday"))
            assert (listed.title, listed.is_live, listed.duration_ms) == ("holiday", False, 6_000)
            assert (listed.files, listed.bytes) == (1, len(SEGMENT))

    asyncio.run(main())
