"""A node's own worker, and the attempts that it begins before the queue has their jobs.

Checked by: tests/coordination/workflows/test_direct_runs.py
"""

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple, cast

from ropewalk.coordination.jobs.client import SUFFIX, router_of
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.coordination.jobs.worker import Worker
from ropewalk.errors import NotAccepted
from ropewalk.http.companions import companion_of
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import ServiceHandle

_WORKERS: Final[dict[tuple[Cluster, str], Worker]] = {}
"""By the process's cluster and the service's name, which a `SharedNode` has in common with the node behind it."""


class DirectAttempt(NamedTuple):
    """A worker's leave to begin one job without a lease, at the event loop's time `since_s`."""

    worker: Worker
    newer: tuple[bytes, ...]
    since_s: float

    def begin(self, job: Enqueue, trace: dict[str, str]) -> bool:
        """Run the job, or return False if the worker no longer can."""
        return self.worker.start_unclaimed(job, newer=self.newer, since_s=self.since_s, trace=trace)


@contextmanager
def as_own_worker(node: Node, worker: Worker) -> Iterator[None]:
    """Make a worker that of a node, during the block."""
    _WORKERS[node.cluster, node.name] = worker
    try:
        yield
    finally:
        del _WORKERS[node.cluster, node.name]


def own_worker(node: Node) -> Worker | None:
    """Return a node's worker, if that runs."""
    return _WORKERS.get((node.cluster, node.name))


def direct_attempt(node: Node, queue: str) -> DirectAttempt | None:
    """Return leave to begin a job, if this process leads its queue, and a poll would get it at once."""
    if (worker := own_worker(node)) is None or not worker.is_nearly_idle_for(queue) or node.cluster.hold.is_held:
        return None
    for replica in cast(Node, companion_of(node, SUFFIX, made_by="with_jobs")).local_replicas:
        machine = cast(JobMachine, replica.partition.machine)
        if replica.leads and machine.has_idle_queue(queue, worker.release):
            return DirectAttempt(worker, machine.releases_after(worker.release), asyncio.get_running_loop().time())
    return None


async def direct_attempts(node: Node, queues: Collection[str]) -> dict[str, DirectAttempt]:
    """Return leave to begin jobs, for each queue that would give them to this process, by the nearest replica."""
    if (worker := own_worker(node)) is None or node.cluster.hold.is_held:
        return {}
    since_s, router, attempts = asyncio.get_running_loop().time(), router_of(node), dict[str, DirectAttempt]()
    for number, names in router.by_partition(each for each in queues if each not in worker.left_queues).items():
        with suppress(NotAccepted):
            newer = await _OPEN_QUEUES.of(await router.partition(number), (names, worker.release))
            attempts |= {name: DirectAttempt(worker, each, since_s) for name, each in newer.items()}
    return attempts


async def _open_queues(replica: LocalPartition, asked: tuple[list[str], bytes]) -> dict[str, tuple[bytes, ...]]:
    machine, (names, release) = cast(JobMachine, replica.partition.machine), asked
    return {name: machine.releases_after(release) for name in names if machine.has_open_queue(name, release)}


_OPEN_QUEUES: Final = Inspection(
    "jobs.open_queues", _open_queues, question=tuple[list[str], bytes], result=dict[str, tuple[bytes, ...]]
)


async def claim_if_direct(node: ServiceHandle, id_: str, attempt: int, *, deadline_s: float) -> None:
    """Wait until the queue has an attempt that this process has begun by itself."""
    if isinstance(node, Node) and (worker := own_worker(node)) is not None:
        await worker.claim((id_, attempt), within_s=deadline_s)
