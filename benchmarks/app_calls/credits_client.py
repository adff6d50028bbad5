"""The commands of `credits.lua` through `app.connect`. Release 0.4.0 can run it too.

python -m benchmarks.app_calls.credits_client URL SECONDS CALLERS       prints the commands a second
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from functools import partial
from itertools import islice, takewhile
from random import Random
from typing import Any

from benchmarks.app_calls import credits
from benchmarks.driving import drive
from benchmarks.measures import Round

CUSTOMERS = 10_000


def commands(random: Random) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the names and arguments of commands."""
    while True:
        source, target, payer = (f"c{random.randrange(CUSTOMERS)}" for _ in range(3))
        slot = random.randbytes(8).hex()
        yield "move", {"source": source, "target": target, "amount": Decimal("1.50")}
        yield "hold", {"customer": payer, "day": date(2027, 4, 1), "slot": slot, "price": Decimal("2.00")}


async def send(url: str, seconds: float, callers: int) -> Round:
    """Send commands from tasks that share one connection."""
    calls = (partial(getattr(credits, name).call, **arguments) for name, arguments in commands(Random()))
    async with credits.app.connect(url):
        await drive(islice(calls, 2 * callers), callers=callers, work_per_call=1)
        until = time.monotonic() + seconds
        return await drive(takewhile(lambda _: time.monotonic() < until, calls), callers=callers, work_per_call=1)


if __name__ == "__main__":
    sys.stdout.write(str(asyncio.run(send(sys.argv[1], float(sys.argv[2]), int(sys.argv[3]))).per_second))
