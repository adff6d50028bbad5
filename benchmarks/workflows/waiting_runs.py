"""A service with workflows that wait. It imports little, since its start is measured.

    python -m benchmarks.workflows.waiting_runs FOLDER RUNS

starts so many runs, and kills its own process with SIGKILL when all of them wait.
"""

import asyncio
import signal
import sys
from functools import partial
from typing import Final

from benchmarks.services.bank import BANK
from ropewalk import Flow, open_engine, open_node, with_workflows
from ropewalk.coordination.jobs.client import read
from ropewalk.coordination.jobs.messages import ListQueues, QueueView
from ropewalk.coordination.workflows.client import start
from ropewalk.host.retry_loops import retry

_AT_ONCE: Final = 500


async def number(given: int) -> int:
    """Do a step."""
    return given


async def wait(flow: Flow, _: None) -> object:
    """Do a step, and wait for an answer."""
    await flow.do(number, 1)
    return await flow.wait("answer", timeout_s=86_400)


SERVICE: Final = with_workflows(BANK, wait)


async def _start_and_die(folder: str, runs: int) -> None:
    async with open_node(SERVICE, open_engine(f"sqlite:{folder}")) as node:
        for first in range(0, runs, _AT_ONCE):
            ids = [f"r{each}" for each in range(first, min(runs, first + _AT_ONCE))]
            starts = [partial(start, node, "wait", None, id_=each) for each in ids]
            await asyncio.gather(*[retry(each, pause_s=0.05) for each in starts])
        while sum(each.done for each in await read(node, ListQueues(), list[QueueView])) < runs:
            await asyncio.sleep(0.05)
        signal.raise_signal(signal.SIGKILL)


if __name__ == "__main__":
    asyncio.run(_start_and_die(sys.argv[1], int(sys.argv[2])))
