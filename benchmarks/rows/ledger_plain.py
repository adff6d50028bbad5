"""The ledger without Numba: the load of `ledger_batches`, with fewer calls."""

import asyncio
import os
from statistics import median

from benchmarks.measures import Measure, Result, Setting, latencies
from ropewalk.errors import invariant

_ACCOUNTS = 10_000
_CALLS = 12
"""A round seals a segment at least once."""


def run(setting: Setting) -> Result:
    """Measure transfers a second. The ledger must not have been imported in this process yet."""
    os.environ["NUMBA_DISABLE_JIT"] = "1"
    from benchmarks.payments.books import Load, Mix
    from benchmarks.rows.ledger_batches import measure_rounds
    from ropewalk.systems.payments.jit import USES_NUMBA

    invariant(not USES_NUMBA, "the ledger runs as plain Python")
    load = Load(setting.scale.count(_ACCOUNTS), Mix())
    rounds = asyncio.run(measure_rounds(setting, load, calls_per_round=_CALLS, warm_up_calls=1))
    name = f"ledger without Numba: batches of 8,190, plain transfers, {_ACCOUNTS:,} accounts"
    rate = median(each.per_second for each in rounds)
    return Result([Measure(name, "transfers/s", rate, details=latencies(rounds))])
