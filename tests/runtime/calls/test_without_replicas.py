"""Views, jobs and inspections work on a node that has no replica, and waiting there is cheap."""

import asyncio
import math

import pytest
from msgspec.structs import replace

from ropewalk import Service, open_node
from ropewalk.coordination.jobs import JobKind, QueueSettings, with_jobs
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import Enqueue
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.coordination.sagas.client import take
from ropewalk.coordination.sagas.client import tasks as pending_tasks
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.events.views import open_view
from ropewalk.host.tasks import open_tasks
from ropewalk.observability.metrics import JOB_QUEUES
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.service.extensions import extend
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.read_levels import STRONG, Stale
from ropewalk.testing.virtual_time import virtual_loop
from ropewalk.testing.workloads.travel_services import travel
from tests.coordination.jobs.test_operating import mail
from tests.coordination.sagas.test_tasks import begin
from tests.events.test_views import TOTALS, sales, sell
from tests.runtime.calls.test_remote_partition import dispatched
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.empty_nodes import emptied_engine, empty_node
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service import test_scatter_gather as shop
from tests.runtime.service.test_handles import COUNTERS, added
from tests.support.waiting import Wait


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


@virtual
async def test_a_wait_for_events_ends_when_its_own_node_closes():
    shared, clock_ns = SharedMemory(), virtual_loop().now_ns

    async def wait(partition):
        with pytest.raises(NotAccepted):
            await partition.read_events(0, wait_s=600)

    async with open_node(sales(1), shared.engine(), clock_ns=clock_ns), open_tasks() as tasks:
        async with open_node(sales(1), await emptied_engine(shared), clock_ns=clock_ns) as node:
            waiting = tasks.create_task(wait(node.partitions[0]))
            await passed(1)
        await asyncio.wait_for(waiting, 1)


@virtual
async def test_a_pending_task_can_be_taken_at_once():
    async with empty_node(travel(), clock_ns=virtual_loop().now_ns) as node:
        await passed(5)
        for id_ in "t1", "t2", "t3":
            await begin(node, id_)
            polling = Wait()
            while id_ not in [each.id for each in await pending_tasks(node)]:
                await polling.pause(0.0001)
            assert [each.id for each in await take(node, ["charge"], wait_s=0)] == [id_]


@virtual
async def test_a_query_without_a_key_joins_all_partitions():
    service = Service.keyed(
        "shop", commands=shop.Sell, value=str, apply=shop.apply, key=lambda about: about.receipt, partitions=3,
        queries=shop.Sold | shop.Receipt, answer=shop.answer, join=shop.join,
    )  # fmt: skip
    async with empty_node(service, clock_ns=virtual_loop().now_ns) as node:
        for number in range(12):
            await node.call(shop.Sell(f"r{number}", "tea"))
        for level in STRONG, Stale(0.0):
            assert (await node.ask(shop.Sold(), level=level)).value == {"tea": 12, "coffee": 0}


@virtual
async def test_an_enqueued_write_that_is_aborted_while_there_is_no_leader_never_takes_effect():
    shared, clock_ns = SharedMemory(), virtual_loop().now_ns
    engine, remote = shared.engine(), RemotePartition("counters/0", shared.switchboard)
    service = replace(COUNTERS, partitions=1)
    async with open_node(service, engine, clock_ns=clock_ns):
        await remote.submit(added(1))
    dispatch, _ = dispatched(remote, [*added(100)])
    await passed(1)
    dispatch.cancel()
    async with open_node(service, engine, clock_ns=clock_ns) as node:
        await passed(5)
        assert (await node.get("visits")).value == 1
