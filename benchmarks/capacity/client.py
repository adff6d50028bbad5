"""Callers of `scale_out.players` that share one `app.connect`, and count their calls on the slow clock's file.

python -m benchmarks.capacity.client ROWS CALLERS URL…

A line of its input names the function to call, and the next line ends the calls. It prints a line when it is ready.
"""

import asyncio
import sys
from random import randint

from benchmarks.scale_out import players


async def main(rows: int, callers: int, urls: list[str]) -> None:
    """Run rounds until the input ends. A failed call ends the process."""

    async def caller(function: str, stop: asyncio.Future[str]) -> None:
        while not stop.done():
            await getattr(players, function).call(f"p{randint(1, rows)}")
            players.count_end()

    async with players.app.connect(*urls):
        while True:
            sys.stdout.write("ready\n")
            sys.stdout.flush()
            if not (function := (await asyncio.to_thread(sys.stdin.readline)).strip()):
                return
            stop = asyncio.ensure_future(asyncio.to_thread(sys.stdin.readline))
            await asyncio.gather(*(caller(function, stop) for _ in range(callers)))


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))
