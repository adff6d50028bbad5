"""The load on a job queue. It uses only the standard library, since each peer has an environment of its own.

A producer process answers each line on its standard input with a line of numbers:

    rate JOBS PRODUCERS     the seconds from the first enqueue until the last result is recorded
    idle JOBS               the seconds from the enqueue to the start of each, one at a time, with pauses
"""

import asyncio
import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

_LOOK_S = 0.005
PAUSE_S = 0.01, 0.03


def answer_lines(**requests: Callable[..., Iterable[float]]) -> None:
    """Call the function that each line names, with the line's integers, and print its numbers."""
    for line in sys.stdin:
        name, *numbers = line.split()
        print(*requests[name](*map(int, numbers)), flush=True)


def in_threads(enqueue: Callable[[], object], jobs: int, producers: int) -> None:
    """Enqueue jobs from threads. Each waits until its job is stored before it enqueues the next."""

    def produce(first: int) -> None:
        for _ in range(first, jobs, producers):
            enqueue()

    with ThreadPoolExecutor(producers) as threads:
        list(threads.map(produce, range(producers)))


async def in_tasks(enqueue: Callable[[], Awaitable[object]], jobs: int, producers: int) -> None:
    """Do as `in_threads` does, with asyncio tasks."""

    async def produce(first: int) -> None:
        for _ in range(first, jobs, producers):
            await enqueue()

    await asyncio.gather(*map(produce, range(producers)))


def until_recorded_s(produce: Callable[[], object], recorded: Callable[[], int], jobs: int) -> list[float]:
    """Return how long it takes to produce, and for the store's count of results to rise by `jobs`."""
    goal, began = recorded() + jobs, time.perf_counter()
    produce()
    while recorded() < goal:
        time.sleep(_LOOK_S)
    return [time.perf_counter() - began]


def idle_delays_s(enqueue: Callable[[float], Callable[[], float]], jobs: int) -> list[float]:
    """Return the delay of each job. `enqueue` takes the time, and returns a function that gets the job's result.

    The result is fetched after a random pause, so that neither fetching nor a worker's polling rhythm counts.
    """
    delays_s = []
    for _ in range(jobs):
        result = enqueue(time.monotonic())
        time.sleep(random.uniform(*PAUSE_S))
        delays_s.append(result())
        time.sleep(PAUSE_S[0])
    return delays_s
