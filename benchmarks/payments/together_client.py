"""Concurrent callers of one Python client, each with a transfer at a time: the client sends them together.

python -m benchmarks.payments.together_client URL SECONDS CALLERS
"""

import asyncio
import os
import sys
import time
from itertools import count
from random import Random

from benchmarks.loads.http_callers import print_result
from ropewalk.http.clients.client import connect
from ropewalk.systems.payments.client import CREATE_TRANSFERS, Transfer, Transfers

_ACCOUNTS = int(os.environ["BENCH_ACCOUNTS"])
_ROUND = os.environ["BENCH_ROUND"]


async def main(url: str, *, seconds: float, callers: int) -> None:
    """Send transfers for so long, and print how it went."""
    random, numbers = Random(int(_ROUND)), count(1)
    took: list[float] = []
    wrong = 0
    began = time.perf_counter()
    async with connect(url) as client:

        async def caller() -> None:
            nonlocal wrong
            while time.perf_counter() < began + seconds:
                asked = Transfers([_transfer(random, next(numbers))])
                sent = time.perf_counter()
                (result,) = (await client.ask(CREATE_TRANSFERS, asked)).results
                took.append(time.perf_counter() - sent)
                wrong += result.status != "created"

        async with asyncio.TaskGroup() as tasks:
            for _ in range(callers):
                tasks.create_task(caller())
    print_result(took, ran_s=time.perf_counter() - began, failed=wrong)


def _transfer(random: Random, number: int) -> Transfer:
    debit = random.randrange(_ACCOUNTS)
    credit = (debit + random.randrange(1, _ACCOUNTS)) % _ACCOUNTS
    return Transfer(
        id=f"{_ROUND}{number:012}",
        debit_account_id=str(debit + 1),
        credit_account_id=str(credit + 1),
        amount=str(random.randint(1, 1_000)),
        ledger=1,
        code=1,
    )


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], seconds=float(sys.argv[2]), callers=int(sys.argv[3])))
