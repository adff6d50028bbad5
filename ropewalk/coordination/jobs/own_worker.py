"""A node's own worker, and the attempts that it begins before the queue has their jobs.

Checked by: tests/coordination/workflows/test_direct_runs.py
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, cast

from ropewalk.coordination.jobs.client import SUFFIX
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.coordination.jobs.worker import Worker
from ropewalk.http.companions import companion_of
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node

_WORKERS: Final[dict[tuple[Cluster, str], Worker]] = {}
"""By the process's cluster and the service's name, which a `SharedNode` has in common with the node behind it."""


class DirectAttempt(NamedTuple):
    """A worker's leave to begin one job without a lease, at the event loop's time `since_s`."""

    worker: Worker
    newer: tuple[bytes, ...]
    since_s: float

    def begin(self, job: Enqueue) -> bool:
        """Run the job, or return False if the worker no longer can."""
        return self.worker.start_unclaimed(job, newer=self.newer, since_s=self.since_s)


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
