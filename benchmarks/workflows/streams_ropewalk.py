"""Streams on Ropewalk: `benchmarks.rows.job_streams` starts this program with an engine's URL.

For each line STREAMS TOKENS on its standard input it writes and reads so many streams at once, and prints a line.
"""

import asyncio
import sys
from collections.abc import AsyncIterator

from ropewalk import App

app = App("streams")

TOKEN_S = 0.02


@app.job
async def draft(tokens: int) -> AsyncIterator[str]:
    for number in range(tokens):
        await asyncio.sleep(TOKEN_S)
        yield f"word{number} "


async def follow(tokens: int) -> None:
    """Start a stream, and check what its reader gets."""
    values = [item.value async for item in (await draft.start(tokens)).watch()]
    if values != [f"word{number} " for number in range(tokens)]:
        raise AssertionError(values)


async def main() -> None:
    """Answer the lines."""
    async with app.open(sys.argv[1]):
        while line := await asyncio.to_thread(sys.stdin.readline):
            streams, tokens = map(int, line.split())
            await asyncio.gather(*(follow(tokens) for _ in range(streams)))
            print("done", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
