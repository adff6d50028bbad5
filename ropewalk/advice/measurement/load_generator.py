"""A closed-loop load generator: each caller of a small service waits for its reply, then calls again.

Checked by: tests/advice/test_measurement.py
"""

import asyncio
import itertools
import time
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
import numpy as np

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.engine import Engine

_WARM_S: Final = 0.2
"""Warm-up time, not measured: the first records of a new log take longer."""

_PATIENCE_S: Final = 30.0

_KEYS: Final = 1_000


class Add(msgspec.Struct, frozen=True, tag=True):
    """Add an amount to a sum."""

    name: str
    amount: int


def apply(sums: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
    """Add the command's amount to the named sum, and reply with the new total."""
    total = sums.get(entry.command.name, 0) + entry.command.amount
    return Applied(total, writes={entry.command.name: total})


SUMS: Final = Service.keyed("sums", commands=Add, value=int, reply=int, apply=apply, key=lambda add: add.name)


class Served(msgspec.Struct, frozen=True):
    """A benchmark result for one number of concurrent callers. `took_ms` holds 100 latency percentiles.

    `processor_ms` is this process's CPU time per write. Other load on the machine slows writes down, but barely
    affects CPU time.
    """

    callers: int
    writes_per_s: float
    took_ms: list[float]
    processor_ms: float = 0.0

    @property
    def p50_ms(self) -> float:
        """Return the median latency."""
        return self.took_ms[50]

    @property
    def p99_ms(self) -> float:
        """Return the 99th percentile latency."""
        return self.took_ms[99]


async def serve(engine: Engine, *, callers: tuple[int, ...], seconds: float) -> list[Served]:
    """Benchmark the service on an engine, and return one result for each number of callers."""
    async with open_node(SUMS, engine, check=False) as node:
        return [await _called(node, callers=count, seconds=seconds) for count in callers]


async def _called(node: Node, *, callers: int, seconds: float) -> Served:
    took: list[float] = []
    answers, busy_s = itertools.count(), time.process_time()
    begins = time.perf_counter() + _WARM_S
    ends = begins + seconds

    async def caller(number: int) -> None:
        add = Add(f"sum-{number % _KEYS}", 1)
        # On a slow machine no answer may come in time, and there is a rate only with one.
        while (began := time.perf_counter()) < ends or not took:
            await _answered(node, add, give_up_at=ends + _PATIENCE_S)
            next(answers)
            if began >= begins:
                took.append(time.perf_counter() - began)

    async with open_tasks() as tasks:
        for number in range(callers):
            tasks.create_task(caller(number))
    served = summed_up(took, callers=callers, seconds=time.perf_counter() - begins)
    return msgspec.structs.replace(served, processor_ms=(time.process_time() - busy_s) * 1e3 / next(answers))


async def _answered(node: Node, add: Add, *, give_up_at: float) -> None:
    """Retry a call until it succeeds or `give_up_at` passes. An overloaded node briefly rejects calls."""
    while True:
        try:
            await node.call(add)
        except (NotAccepted, OutcomeUnknown) as error:
            if time.perf_counter() > give_up_at:
                raise
            await asyncio.sleep(error.retry_after_s if isinstance(error, NotAccepted) else 0)
        else:
            return


def summed_up(took: list[float], *, callers: int, seconds: float) -> Served:
    """Summarise call latencies, given in seconds, as throughput and percentiles."""
    return Served(callers, len(took) / seconds, percentiles([each * 1e3 for each in took or [seconds]]))


def percentiles(took: Sequence[float]) -> list[float]:
    """Return percentiles 0.5, 1.5, … 99.5, which preserve the distribution's shape and mean."""
    return [round(float(each), 4) for each in np.percentile(took, np.arange(0.5, 100))]
