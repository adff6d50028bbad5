"""What `transfers.lua` does with wrk, for machines that have no wrk.

    python -m benchmarks.payments.http_client URL SECONDS CONNECTIONS

It costs the machine more than wrk does, so what is measured with it is a little less.
"""

import asyncio
import json
import os
import sys
from itertools import count
from random import Random

from benchmarks.loads.http_callers import Connection, call_for

_ACCOUNTS = int(os.environ["BENCH_ACCOUNTS"])
_ROUND = os.environ["BENCH_ROUND"]


async def main(url: str, *, seconds: float, connections: int) -> None:
    """Send transfers for so long, and print how it went."""
    random, numbers = Random(int(_ROUND)), count(1)

    async def transfer(connection: Connection) -> bool:
        _, answer = await connection.post("/ledger/transfers", _transfer(random, next(numbers)))
        return b'"created"' in answer

    await call_for(seconds, url, connections=connections, call=transfer)


def _transfer(random: Random, number: int) -> bytes:
    debit = random.randrange(_ACCOUNTS)
    credit = (debit + random.randrange(1, _ACCOUNTS)) % _ACCOUNTS
    transfer = {
        "id": f"{_ROUND}{number:012}",
        "debit_account_id": str(debit + 1),
        "credit_account_id": str(credit + 1),
        "amount": str(random.randint(1, 1_000)),
        "ledger": 1,
        "code": 1,
    }
    return json.dumps([transfer]).encode()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], seconds=float(sys.argv[2]), connections=int(sys.argv[3])))
