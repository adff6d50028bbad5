"""Jobs of an app, with the default settings. `ropewalk serve` and `ropewalk work` load `app`.

    BENCH_STORE=URL python -m benchmarks.jobs.on_ropewalk producer
    BENCH_STORE=sqlite:FOLDER python -m benchmarks.jobs.on_ropewalk both

`both` also answers two more lines, for which the queue is paused except while it is drained:

    fill JOBS               adds waiting jobs in batches
    backlog JOBS PRODUCERS  the seconds to enqueue so many jobs, and then to run as many from the head of the queue
"""

import asyncio
import os
import random
import sys
import time
from collections.abc import Callable
from functools import partial

import httpx

from benchmarks.jobs.producers import PAUSE_S, answer_lines, in_tasks, until_recorded_s
from ropewalk import App
from ropewalk.coordination.jobs import client
from ropewalk.coordination.jobs.messages import Enqueue, ListQueues, PauseQueue, QueueView
from ropewalk.runtime.service.handles import ServiceHandle

_BATCH = 1_000

app = App("bench")


@app.job
async def empty() -> None:
    """Do nothing."""


@app.job
async def delay_s(enqueued_s: float) -> float:
    """Return the time since the enqueue."""
    return time.monotonic() - enqueued_s


async def _idle_delays_s(jobs: int) -> list[float]:
    """Do as `producers.idle_delays_s` does, on the event loop."""
    delays_s = []
    for _ in range(jobs):
        run = await delay_s.start(time.monotonic())
        await asyncio.sleep(random.uniform(*PAUSE_S))
        delays_s.append(await run.result())
        await asyncio.sleep(PAUSE_S[0])
    return delays_s


async def _fill(node: ServiceHandle, jobs: int) -> list[float]:
    await client.submit(node, PauseQueue("empty"))
    for first in range(0, jobs, _BATCH):
        batch = [Enqueue(f"empty:{os.urandom(16).hex()}", "empty", b"{}") for _ in range(min(_BATCH, jobs - first))]
        await client.submit_all(node, batch)
    return []


async def _queue(node: ServiceHandle) -> QueueView:
    return next(each for each in await client.read(node, ListQueues(), list[QueueView]) if each.name == "empty")


async def _backlog_s(node: ServiceHandle, jobs: int, producers: int) -> list[float]:
    done, began = (await _queue(node)).done, time.perf_counter()
    await in_tasks(empty.start, jobs, producers)
    await client.submit(node, PauseQueue("empty", is_paused=False))
    while (await _queue(node)).done < done + jobs:
        await asyncio.sleep(0.005)
    took_s = time.perf_counter() - began
    await client.submit(node, PauseQueue("empty"))
    return [took_s]


async def produce(store: str, *, is_worker: bool) -> None:
    """Answer the lines of `benchmarks.jobs.producers`, which a thread reads."""
    loop = asyncio.get_running_loop()

    def on_loop(function: Callable[..., object]) -> Callable[..., list[float]]:
        return lambda *arguments: asyncio.run_coroutine_threadsafe(function(*arguments), loop).result()

    async def answer(recorded: Callable[[], int], **more: Callable[..., list[float]]) -> None:
        def rate(jobs: int, producers: int) -> list[float]:
            return until_recorded_s(partial(on_loop(in_tasks), empty.start, jobs, producers), recorded, jobs)

        await asyncio.to_thread(answer_lines, rate=rate, idle=on_loop(_idle_delays_s), **more)

    if is_worker:
        async with app.open(store) as node:
            await empty.call()
            fill, backlog, queue = (on_loop(partial(each, node)) for each in (_fill, _backlog_s, _queue))
            await answer(lambda: queue().done, fill=fill, backlog=backlog)
    else:
        with app.connect(store), httpx.Client(base_url=store, trust_env=False, timeout=60) as http:
            await empty.call()
            await answer(
                lambda: next(q["done"] for q in http.get("/job-queues").json()["items"] if q["name"] == "empty")
            )


if __name__ == "__main__":
    asyncio.run(produce(os.environ["BENCH_STORE"], is_worker=sys.argv[1] == "both"))
