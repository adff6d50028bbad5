"""Callers of `benchmarks.scale_out.players` that share one `app.connect`, which stays open from round to round.

python -m benchmarks.scale_out.players_client PLAYERS URL…

It runs a round for each line `CALL COUNT CALLERS` of its input
"""

import asyncio
import sys
from functools import partial
from itertools import repeat
from random import randint

from benchmarks.driving import drive
from benchmarks.scale_out import players


async def main(rows: int, *urls: str) -> None:
    """Run rounds until the input ends, and print the longest call of each. A failed call ends the process."""

    async def call(function: str) -> None:
        name = f"p{randint(1, rows)}"
        answer = await getattr(players, function).call(name)
        if function == "query" and answer.name != name:
            raise AssertionError(f"A query of {name} returned {answer}.")

    async with players.app.connect(*urls):
        while line := await asyncio.to_thread(sys.stdin.readline):
            function, count, callers = line.split()
            done = await drive(repeat(partial(call, function), int(count)), callers=int(callers), work_per_call=1)
            sys.stdout.write(f"done {max(done.call_seconds)}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), *sys.argv[2:]))
