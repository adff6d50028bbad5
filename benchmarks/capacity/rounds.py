"""A round of load on a shape and its controls at once, and the bound that their processor times give."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from tempfile import mkdtemp
from types import MappingProxyType
from typing import NamedTuple

import uvloop

from benchmarks.capacity.loads import Load
from benchmarks.capacity.shapes import POLL_S, Deployment, Shape, deploy
from benchmarks.capacity.slow_clock import SlowClock
from benchmarks.measures import PROCESSOR, Setting
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import ROOT
from ropewalk.host.open_files import raise_open_files

_CONTROLS = 2
_DRAIN_MAX_S = 120

_SPREAD_MAX_S = 20
"""How long a load may take on the slow clock to give each process a shard. It is then measured in any case."""

_SPREAD_USUAL_S = 3


class Capacity(NamedTuple):
    """The processor times for one call of a shape, with all threads. A job's or a run's end belongs to its call.

    `worker_us` and `router_us` are those of the busiest of each kind, and `total_us` has all workers and routers.
    `metrics` has the increase of each counter for one call, and `rate` is on the slow clock.
    """

    processes: int
    control_us: float
    worker_us: float
    router_us: float = 0
    total_us: float = 0
    engine_us: float = 0
    client_us: float = 0
    rate: float = 0
    refusals: float = 0
    metrics: Mapping[str, float] = MappingProxyType({})

    @property
    def bound(self) -> float:
        """The capacity in independent servers."""
        return self.control_us / max(self.worker_us, self.router_us)

    @property
    def share(self) -> float:
        """The capacity of each worker or node, as a share of an independent server's."""
        return self.bound / self.processes

    @property
    def details(self) -> dict[str, float]:
        """The figures for a measure's details."""
        records = self.metrics.get("ropewalk_append_seconds_count", 0)
        details = {
            "share": self.share,
            "one_worker_us": self.control_us,
            PROCESSOR: self.total_us,
            "busiest_us": max(self.worker_us, self.router_us),
            "router_us": self.router_us,
            "engine_us": self.engine_us,
            "client_us": self.client_us,
            "calls/s on the slow clock": self.rate,
            "calls a record": records and 1 / records,
            "refusals a call": self.refusals,
        }
        if self.router_us:
            details["bound of the workers"] = self.control_us / self.worker_us
            details["bound of the router"] = self.control_us / self.router_us
        return {name: value for name, value in details.items() if value}


class _Reading(NamedTuple):
    """A deployment's counts so far, and each of its processes' time."""

    answered: int
    ended: int
    refusals: int
    used_s: dict[int, float]


def measure(setting: Setting, shape: Shape, loads: Sequence[Load]) -> list[Capacity]:
    """Start a shape and its controls, and run one round of each load."""
    raise_open_files()
    return uvloop.run(_measure(setting, shape, loads))


async def _measure(setting: Setting, shape: Shape, loads: Sequence[Load]) -> list[Capacity]:
    clock = SlowClock.create(Path(mkdtemp(dir=setting.folder)))
    async with AsyncExitStack() as stack:
        setting.tell(f"{shape.processes} {shape.kind}: starting")
        own = await deploy(stack, setting, clock, shape)
        controls = [(await deploy(stack, setting, clock, shape.control))[0] for _ in range(_CONTROLS)]
        clock.slow_down(_clock_factor([*own, *controls]))
        for deployment in *own, *controls:
            if deployment.connect_later is not None:
                await deployment.connect_later()
        capacities = []
        for load in loads:
            setting.tell(f"{shape.processes} {shape.kind}: {load.words}")
            capacities.append(await _round(setting, clock, load, shape, own, controls))
        for deployment in *own, *controls:
            deployment.check()
        return capacities


def _clock_factor(deployments: Sequence[Deployment]) -> int:
    """Return how much slower the code runs than on a core of its own: shared caches about double its cost."""
    busy = sum(len(d.pids) + len(d.router_pids) + len(d.clients) + 2 * bool(d.engine_pids) for d in deployments)
    cores = len(os.sched_getaffinity(0))
    return 1 if busy < cores else round(2 * busy / cores)


async def _round(
    setting: Setting,
    clock: SlowClock,
    load: Load,
    shape: Shape,
    own: Sequence[Deployment],
    controls: Sequence[Deployment],
) -> Capacity:
    everything = [*own, *controls]
    slow_s = setting.scale.rounds * setting.scale.seconds / 4

    async def run(share: float) -> None:
        ends_s = time.monotonic() + share * slow_s * clock.factor
        while time.monotonic() < ends_s:
            await asyncio.sleep(POLL_S)
            for each in everything:
                each.callers.resume()

    def read() -> list[_Reading]:
        return [_read(each, clock) for each in everything]

    metrics, idle = sum((each.metrics() for each in own), Counter[str]()), read()
    for deployment, reading in zip(everything, idle, strict=True):
        _start(deployment, clock, load, reading)
    if load.opens_shards_of and shape.has_shards:
        ends_s, leaders = time.monotonic() + _SPREAD_MAX_S * clock.factor, 0
        while leaders < shape.processes and time.monotonic() < ends_s:
            counting = asyncio.to_thread(own[0].leaders_of, load.opens_shards_of)
            leaders, _ = await asyncio.gather(counting, run(0.5 / slow_s))
        setting.tell(f"{shape.processes} {shape.kind}: {leaders} lead a partition for {load.words}")
        # The work that began before the shards opened still passes partition 0.
        await run(1 / slow_s)
    elif load.opens_shards_of and shape.tree != ROOT:
        # A job or run costs less in the first seconds, so a release that is compared gets a similar warm-up.
        await run(_SPREAD_USUAL_S / slow_s)
    # The first checkpoint stores what came before, and the second as many calls as are measured.
    clock.request_checkpoints()
    await run(0.4)
    first = read()
    await run(0.6)
    clock.request_checkpoints()
    await run(0.4)
    last = read()
    for deployment in everything:
        deployment.callers.stop()
        deployment.tell_clients("stop")
    answered = [await _finish(each, clock, load, reading) for each, reading in zip(everything, idle, strict=True)]
    metrics = sum((each.metrics() for each in own), Counter[str]()) - metrics

    calls = [_calls(load, before, after) for before, after in zip(first, last, strict=True)]
    if not all(calls):
        raise AssertionError(f"A deployment has answered no {load.words}. The round is too short.")
    used_us = Counter[int]()
    for before, after in zip(first, last, strict=True):
        used_us.update(
            {pid: round((used_s - before.used_s.get(pid, 0)) * 1e6) for pid, used_s in after.used_s.items()}
        )
    own_calls = sum(calls[: len(own)])
    workers = [used_us[pid] / own_calls for each in own for pid in each.pids]
    routers = [used_us[pid] / own_calls for each in own for pid in each.router_pids]
    return Capacity(
        processes=len(workers),
        control_us=sum(used_us[each.pids[0]] for each in controls) / sum(calls[len(own) :]),
        worker_us=max(workers),
        router_us=max(routers, default=0),
        total_us=sum(workers) + sum(routers),
        engine_us=sum(used_us[pid] for each in own for pid in _engine_pids(each)) / own_calls,
        client_us=sum(used_us[client.pid] for each in own for client in each.clients) / own_calls,
        rate=own_calls / slow_s,
        refusals=sum(last[at].refusals - first[at].refusals for at in range(len(own))) / own_calls,
        metrics={name: count / sum(answered[: len(own)]) for name, count in metrics.items()},
    )


def _start(deployment: Deployment, clock: SlowClock, load: Load, idle: _Reading) -> None:
    callers, backlog_max = deployment.callers, load.backlog_max * len(deployment.pids)

    def has_room() -> bool:
        return callers.sent - idle.answered - (clock.ends_in(deployment.pids) - idle.ended) < backlog_max

    if deployment.clients:
        deployment.tell_clients(load.path.rpartition("/")[2])
    else:
        callers.start(load, has_room if backlog_max else lambda: True, clock_factor=clock.factor)


async def _finish(deployment: Deployment, clock: SlowClock, load: Load, idle: _Reading) -> int:
    """Wait until all calls, jobs and runs have ended, and return the number of the round's calls."""
    await deployment.clients_ready()
    callers, ends_s = deployment.callers, time.monotonic() + _DRAIN_MAX_S
    while True:
        now = _read(deployment, clock)
        answered = now.answered - idle.answered
        if callers.answered == callers.sent and (not load.backlog_max or now.ended - idle.ended >= answered):
            deployment.points += load.points * answered
            return answered
        if time.monotonic() > ends_s:
            raise AssertionError(f"Some {load.words} have not ended.")
        await asyncio.sleep(20 * POLL_S)
        callers.resume()


def _read(deployment: Deployment, clock: SlowClock) -> _Reading:
    client_pids, used_s = [each.pid for each in deployment.clients], {}
    for pid in *deployment.pids, *deployment.router_pids, *client_pids, *_engine_pids(deployment):
        with suppress(OSError):  # A process of PostgreSQL may have ended.
            used_s[pid] = processor_s(pid)
    answered = clock.ends_in(client_pids) if client_pids else deployment.callers.answered
    return _Reading(answered, clock.ends_in(deployment.pids), deployment.callers.refusals, used_s)


def _engine_pids(deployment: Deployment) -> list[int]:
    return [pid for parent in deployment.engine_pids for pid in (parent, *children_of(parent))]


def _calls(load: Load, before: _Reading, after: _Reading) -> float:
    answered = after.answered - before.answered
    return (answered + after.ended - before.ended) / 2 if load.backlog_max else answered
