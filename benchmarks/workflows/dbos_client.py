"""Workflows on DBOS, in a process whose environment has it: `benchmarks.rows.workflows` starts this file.

    python dbos_client.py DATABASE-URL

For each line RUNS STEPS on its standard input it does so many runs at once, and prints how many seconds they took.
With RUNS STEPS THREADS, so many threads call a plain workflow directly. Each step returns a number.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS, DBOSConfig


@DBOS.step()
async def number(given: int) -> int:
    """Do a step."""
    return given


@DBOS.workflow()
async def add(steps: int) -> int:
    """Do some steps, one after the other."""
    return sum([await number(each) for each in range(steps)])


async def measure(runs: int, steps: int) -> float:
    """Return how long some runs take."""
    began = time.perf_counter()
    handles = [await DBOS.start_workflow_async(add, steps) for _ in range(runs)]
    totals = [await handle.get_result() for handle in handles]
    if totals != [sum(range(steps))] * runs:
        raise AssertionError(totals)
    return time.perf_counter() - began


@DBOS.step()
def plain_number(given: int) -> int:
    """Do a step in its workflow's thread."""
    return given


@DBOS.workflow()
def plain_add(steps: int) -> int:
    """Do as `add` does, in the calling thread."""
    return sum([plain_number(each) for each in range(steps)])


def measure_in_threads(runs: int, steps: int, threads: int) -> float:
    """Return how long some runs take in a pool of threads."""
    began = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        totals = list(pool.map(plain_add, [steps] * runs))
    if totals != [sum(range(steps))] * runs:
        raise AssertionError(totals)
    return time.perf_counter() - began


def main() -> None:
    """Answer the lines."""
    config: DBOSConfig = {
        "name": "benchmarks",
        "system_database_url": sys.argv[1],
        "run_admin_server": False,
        "log_level": "ERROR",
    }
    DBOS(config=config)
    DBOS.launch()
    for line in sys.stdin:
        runs, steps, *threads = map(int, line.split())
        took_s = measure_in_threads(runs, steps, *threads) if threads else asyncio.run(measure(runs, steps))
        sys.stdout.write(f"{took_s}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
