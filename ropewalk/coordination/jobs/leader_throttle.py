"""The throttle that keeps most jobs off a busy process while it leads a job queue or a journal.

All jobs pass through that process, so it limits their rate. Its own worker has the shortest way to the queue, and
would get the most jobs. Instead it starts only a few while other processes use less processor time and take jobs.

Promise:    a throttled worker still starts jobs, and keeps its leases. The throttle ends after one interval in which
            no other process with the same kinds of jobs has been taking them.
Checked by: tests/coordination/jobs/test_leader_throttle.py
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from statistics import fmean
from time import process_time
from typing import Final

import msgspec

from ropewalk.coordination.jobs.worker import Worker
from ropewalk.errors import RopewalkError
from ropewalk.runtime.cluster import Cluster

INTERVAL_S: Final = 0.2

THROTTLED_STARTS: Final = 4
"""The jobs that a throttled worker may start in each interval."""

_STARTS_MAX: Final = 256
"""The quota doubles up to this before it ends. Without one, a single interval could take the whole backlog."""

_MARGIN: Final = 1.1
"""By this factor a leader must be busier than the others' average."""


class WorkerUsage(msgspec.Struct, frozen=True):
    """A worker's totals since its start, and whether half of its slots are free now."""

    name: str
    processor_s: float
    started: int
    has_room: bool


_Usages = Mapping[str, WorkerUsage]


async def throttle_leader(
    worker: Worker,
    cluster: Cluster,
    topic: str,
    *,
    is_busy_leader: Callable[[], bool],
    processor_s: Callable[[], float] = process_time,
) -> None:
    """Report a worker's usage and set its quota, until cancelled. Workers with one `topic` run the same jobs."""

    def usage() -> WorkerUsage:
        return WorkerUsage(worker.name, processor_s(), worker.started, worker.is_half_free)

    cluster.note(topic, lambda _: msgspec.msgpack.encode(usage()))
    before: _Usages = {}
    quota: int | None = None
    while True:
        await worker.has_started.wait()
        worker.has_started.clear()
        now: dict[str, WorkerUsage] = {}
        if (is_busy := is_busy_leader()) or quota is not None:
            now[worker.name] = usage()
            with suppress(RopewalkError):
                reports = [msgspec.msgpack.decode(each, type=WorkerUsage) for each in await cluster.notes(topic, b"")]
                now |= {each.name: each for each in reports}
        quota, before = _next_quota(quota, worker.name, before, now, is_busy=is_busy), now
        worker.set_quota(quota)
        await asyncio.sleep(INTERVAL_S)


def _next_quota(quota: int | None, own: str, before: _Usages, now: _Usages, *, is_busy: bool) -> int | None:
    used_s = {
        name: each.processor_s - before[name].processor_s
        for name, each in now.items()
        if name in before and (name == own or each.has_room or each.started - before[name].started > THROTTLED_STARTS)
    }
    own_s = used_s.pop(own, 0.0)
    if not used_s:
        return None
    if is_busy and own_s > _MARGIN * fmean(used_s.values()):
        return THROTTLED_STARTS
    return 2 * quota if quota is not None and quota < _STARTS_MAX else None
