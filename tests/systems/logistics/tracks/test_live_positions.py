"""Live positions reach whoever listens, and nobody holds up the end of a node."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx


async def lines_of(stream: httpx.Response) -> AsyncIterator[str]:
    async for line in stream.aiter_lines():
        yield line


@pytest.mark.parametrize(("path", "expected"), [("/stream?device=van", [1, 3]), ("/stream", [1, 2, 3])])
def test_live_positions_come_in_order_without_late_ones(path: str, expected: list[int]) -> None:
    async def main() -> None:
        async with (
            client_of(logistics_with(partitions=1)) as (client, _),
            client.stream("GET", path) as stream,
            aclosing(lines_of(stream)) as lines,
        ):
            assert await anext(lines) == ":"
            for device, lat, time in (("van", 1, 5), ("lorry", 2, 5), ("van", 9, 4), ("van", 3, 6)):
                await client.get(f"/?id={device}&lat={lat}&lon=7&timestamp=170000000{time}")
            told: list[int] = []
            while len(told) < len(expected):
                line = await anext(lines)
                if line.startswith("data: "):
                    told.append(json.loads(line.removeprefix("data: "))["lat"])
            assert told == expected

    asyncio.run(main())


def test_a_stream_ends_with_its_node() -> None:
    async def main() -> None:
        async with httpx.AsyncClient(timeout=20) as outside:
            async with client_of(logistics_with()) as (client, _):
                stream = await outside.send(outside.build_request("GET", f"{client.base_url}/stream"), stream=True)
            async for _ in stream.aiter_lines():
                pass

    asyncio.run(main())
