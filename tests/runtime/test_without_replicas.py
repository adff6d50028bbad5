"""Views, jobs and inspections work on a node that has no replica, and waiting there is cheap."""

import asyncio
import math

import pytest

from ropewalk.coordination.jobs import JobKind, QueueSettings, with_jobs
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.events.views import open_view
from ropewalk.host.tasks import open_tasks
from ropewalk.observability.metrics import JOB_QUEUES
from ropewalk.runtime.extensions import extend
from ropewalk.runtime.inspections import Inspection
from ropewalk.testing.virtual_time import virtual_loop
from tests.coordination.jobs.test_operating import mail
from tests.events.test_views import TOTALS, sales, sell
from tests.runtime.empty_nodes import empty_node
from tests.runtime.test_placement import virtual
from tests.runtime.test_replicas import passed


async def _last_event(replica, _):
    return replica.partition.feed.last


LAST_EVENT = Inspection("tests.last_event", _last_event, question=None, result=int)


@virtual
async def test_views_and_inspections_follow_the_leader_and_say_when_it_has_stopped():
    async with empty_node(sales(1), clock_ns=virtual_loop().now_ns) as node, open_view(TOTALS, node) as view:
        await sell(node, "a", "a")
        assert (await view.get("a", max_age_s=0)).value == await LAST_EVENT.of(node.partitions[0], None) == 2
        with pytest.raises(OutcomeUnknown):
            await sell(node, "a", amount=-1)
        async with asyncio.timeout(2):
            seen = await view.get("a")
        assert (seen.value, seen.age_s) == (2, math.inf)
        with pytest.raises(NotAccepted):
            await LAST_EVENT.of(node.partitions[0], None)


@virtual
async def test_many_watchers_share_one_long_poll_that_outlives_the_first():
    async with empty_node(sales(1), clock_ns=virtual_loop().now_ns) as node, open_tasks() as tasks:
        [partition] = node.partitions
        first, *others = [tasks.create_task(partition.read_events(0, wait_s=60)) for _ in range(50)]
        await passed(3.2)
        assert len(partition.remote._waiting) == 1
        first.cancel()
        await sell(node, "a")
        assert {len(page.events) for page in await asyncio.gather(*others)} == {1}


@virtual
async def test_the_metrics_of_the_job_queue_are_reported():
    service = extend(with_jobs(sales(1), JobKind(QueueSettings("mail"), mail)), RUNS_JOBS.to(False))
    async with empty_node(service, clock_ns=virtual_loop().now_ns) as node:
        await submit(node, Enqueue("1", "mail", b"{}"))
        await passed(6)
        # Of two nodes in one process, the later one reports.
        jobs, *_ = JOB_QUEUES.collect()
        assert [each.value for each in jobs.samples if each.labels["state"] == "waiting"] == [1]
