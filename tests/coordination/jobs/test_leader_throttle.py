"""A busy leader leaves jobs to other processes, but only while they take them."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.jobs.client import await_end, submit_all
from ropewalk.coordination.jobs.leader_throttle import throttle_leader
from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.host.tasks import background_tasks
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.jobs.test_worker import Endless, kind, node_with
from tests.runtime.replicas.test_replicas import passed


async def brief(*_) -> bytes:
    await passed(0.02)
    return b"1"


@pytest.mark.parametrize(
    ("other_handler", "other_cpu", "other_topic", "is_throttled"),
    [(brief, 0.5, "a", True), (brief, 1, "a", False), (Endless(), 0.5, "a", False), (brief, 0.5, "b", False)],
    ids=["has time", "is as busy", "is full", "has other jobs"],
)
def test_a_leader_yields_only_if_another_process_takes_the_jobs(other_handler, other_cpu, other_topic, is_throttled):
    async def main() -> None:
        shared, now_s = SharedMemory(), asyncio.get_running_loop().time
        async with AsyncExitStack() as stack:

            async def start(handler, cpu, topic, *, leads):
                node = await stack.enter_async_context(node_with(kind(brief), shared.engine(), works=False))
                worker = await stack.enter_async_context(
                    running_jobs(node, [kind(handler)], concurrency=4, grace_s=0)
                )
                throttle = throttle_leader(
                    worker, node.cluster, topic, is_busy_leader=lambda: leads, processor_s=lambda: cpu * now_s()
                )
                await stack.enter_async_context(background_tasks(throttle))
                return node, worker

            node, leader = await start(brief, 1, "a", leads=True)
            await start(other_handler, other_cpu, other_topic, leads=False)
            await submit_all(node, [Enqueue(str(number), "mail", b"{}") for number in range(900)])
            await passed(1)
            before = leader.started
            await passed(1)
            assert leader.started - before in (range(4, 25) if is_throttled else range(100, 205))
            assert (await await_end(node, "899", wait_s=30)).state.has_ended

    run_virtual(main())
