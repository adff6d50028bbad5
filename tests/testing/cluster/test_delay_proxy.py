"""A slow link passes on all that comes, in order, and closes when either end does."""

import asyncio
from random import Random

from ropewalk.testing.cluster.delay_proxy import slow_link


def test_what_passes_a_slow_link_arrives_whole_and_in_order() -> None:
    ended = asyncio.Event()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            writer.write(line.upper())
        writer.close()
        await writer.wait_closed()
        ended.set()

    async def main() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        async with server, slow_link(server.sockets[0].getsockname()[1], Random(0)) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            for number in range(20):
                writer.write(f"line {number}\n".encode())
                assert await reader.readline() == f"LINE {number}\n".encode()
            writer.close()
            assert await reader.read() == b""
            await ended.wait()

    asyncio.run(main())
