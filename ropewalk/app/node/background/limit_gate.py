"""Defers the commands that call `job.limit`, until no node of the previous release can lead the job queue.

Such a leader would make a dead letter of the limit, whose retry could undo a later one. It can't lead a log again
once that has a record of a newer version.

Checked by: tests/app/callables/jobs/test_limits_by_value.py, test_limits_upgrade.py
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from ropewalk.app.callables.registry import Registry
from ropewalk.coordination.jobs.client import SUFFIX
from ropewalk.coordination.jobs.messages import LANE_LIMITS_VERSION
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.retry_loops import RetryLoop, retry
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition

_PAUSES_S: Final = (*[0.05] * 20, 0.5)


@contextmanager
def gating_limits(code: Registry, node: Node) -> Iterator[None]:
    """Answer an app's `queue_takes_limits` by the logs of a node's queue, during the block."""
    if (queue := node.companions.get(node.name + SUFFIX)) is None:
        # An offline split runs the app without its companions.
        yield
        return
    faults = RetryLoop(f"{queue.name}: `job.limit` waits, since a check of the queue fails: ", pause_s=_PAUSES_S[-1])

    def log_fault(error: Exception, _: int) -> None:
        if not isinstance(error, RopewalkError):
            faults.report(error)

    asking = asyncio.create_task(
        retry(partial(_check_all_logs, queue), pause_s=_PAUSES_S, on=Exception, failed=log_fault)
    )

    def takes_limits() -> bool:
        # The first call of a node that has all replicas need not wait for the task.
        replicas = map(replica_of, queue.partitions)
        has_answer = asking.done() and not asking.cancelled()
        return has_answer or all(each is not None and _is_upgraded(each) for each in replicas)

    code.queue_takes_limits = takes_limits
    try:
        yield
    finally:
        last_answer = takes_limits()
        code.queue_takes_limits = lambda: last_answer
        asking.cancel()


async def _check_all_logs(queue: Node) -> None:
    await queue.refresh_topology()
    for partition in [*queue.partitions]:
        if not await _IS_UPGRADED.of(partition, None):
            raise NotAccepted(f"{partition.log_name} has no record of version {LANE_LIMITS_VERSION} yet.")


def _is_upgraded(replica: LocalPartition) -> bool:
    return replica.partition.written_by.version >= LANE_LIMITS_VERSION


async def _inspect(replica: LocalPartition, _: None) -> bool:
    return _is_upgraded(replica)


_IS_UPGRADED: Final = Inspection("jobs.takes_limits", _inspect, question=None, result=bool)
