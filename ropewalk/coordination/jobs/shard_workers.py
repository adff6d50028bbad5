"""The tasks of an app's processes for the `shards` of its job queue.

Shards cost a log each, so the queue's leader opens them only once it is busy. The balancer then gives each process
one, as it evens out the leaders of any service.

Checked by: tests/app/test_job_shards.py
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn, cast

from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.limits import SHARDS_FROM_JOBS_A_SECOND
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import AddShards
from ropewalk.coordination.jobs.worker import JobKind, Worker, running_jobs
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition

_LOOK_S: Final = 0.2
_RATE_S: Final = 1.0


async def open_shards_when_busy(node: Node, queues: Node) -> NoReturn:
    """Give each process that leads commands a shard, once partition 0 ends many local jobs, until cancelled."""
    await node.topology.wait_until(lambda: len(node.partitions) > 1)
    before: int | None = None
    while True:
        if (replica := replica_of(queues.partitions[0])) is not None:
            done = _machine_of(replica).plain_jobs_done
            if before is not None and done - before >= SHARDS_FROM_JOBS_A_SECOND * _RATE_S:
                count = min(len(node.partitions), len(await node.cluster.members()))
                if count > max(1, _machine_of(replica).shard_count):
                    with suppress(NotAccepted, OutcomeUnknown):
                        await submit(node, AddShards(count))
            before = done
        await asyncio.sleep(_RATE_S)


async def serve_shards(
    node: Node, queues: Node, kinds: Sequence[JobKind], main: Worker, use_shard: Callable[[Node, str], None]
) -> None:
    """Run a worker for each shard that this process leads, until cancelled. `use_shard` gets one's log, or none."""
    await queues.topology.wait_until(lambda: len(queues.partitions) > 1)
    working: set[int] = set()

    async def work(replica: LocalPartition, number: int) -> None:
        name, lock = node.cluster.name, node.cluster.lock_name
        async with running_jobs(node, kinds, name=name, lock=lock, shard=number) as worker:
            while replica.leads or worker.has_jobs:
                worker.leave_to_others(main.left_queues if replica.leads else worker.queues)
                await asyncio.sleep(_LOOK_S)
        working.discard(number)

    try:
        async with open_tasks() as tasks:
            while True:
                led = [each for each in queues.local_replicas if each.leads and _machine_of(each).is_shard]
                for replica in led:
                    if (number := replica.identity.partition) not in working:
                        working.add(number)
                        tasks.create_task(work(replica, number))
                usable = [each.log_name for each in led if _machine_of(each).has_local_queues]
                use_shard(node, usable[0] if usable and not main.left_queues else "")
                await asyncio.sleep(_LOOK_S)
    finally:
        use_shard(node, "")


def _machine_of(replica: LocalPartition) -> JobMachine:
    return cast(JobMachine, replica.partition.machine)
