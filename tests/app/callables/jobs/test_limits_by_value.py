"""A command sets the limits of one value of `per`."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from types import SimpleNamespace
from uuid import UUID

import pytest

from ropewalk import App, Flow, Refuse, open_node
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs import client, messages
from ropewalk.coordination.jobs.state import LANE_ROWS, lane_key
from ropewalk.runtime.calls.rpc_server import INSPECTIONS
from ropewalk.runtime.cluster import Placement
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.callables.jobs import test_job_shards
from tests.app.state_machine.spanning_commands.test_rerouting import network  # noqa: F401
from tests.effects.machines import pause
from tests.support.splitting import split


@dataclass
class Subscription:
    id: str
    months: int = 1


@dataclass
class Desk:
    id: int
    changes: int = 0


def claims(log=None, *, partitions=1, seconds=0):
    app, log = App("claims", partitions=partitions), log or SimpleNamespace(running=Counter(), starts=[])
    desks = app.table(Desk)

    @app.job(per="tenant", at_once=2)
    async def extract(tenant: str) -> None:
        log.running[tenant] += 1
        log.starts.append((tenant, log.running[tenant]))
        try:
            await (pause(seconds) if seconds else asyncio.sleep(0))
        finally:
            log.running[tenant] -= 1

    @app.workflow
    async def settle(flow: Flow, tenant: str) -> None:
        await flow.do(extract, tenant)

    @app.command
    def set_plan(id: int, tenant: str, at_once: int | None = None, rate: str | None = None) -> None:
        (desks.get(id) or desks.add(Desk(id))).changes += 1
        extract.limit(tenant, at_once=at_once, rate=rate)
        if id < 0:
            raise Refuse("unpaid", "The card was declined.")

    @app.command
    def file(tenant: str, count: int, as_steps: bool = False) -> list[str]:
        return [(settle if as_steps else extract).enqueue(tenant) for _ in range(count)]

    def most_running():
        """Return the highest number of each tenant's running jobs at a start since the last call."""
        most, log.starts[:] = dict(sorted(log.starts)), []
        return most

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("as_steps", [False, True])
def test_a_test_shows_how_many_jobs_of_each_tenant_run_at_once(as_steps):
    m = claims(partitions=4)
    with m.app.test():
        m.set_plan.call_sync(1, "gold", 5)
        m.set_plan.call_sync(2, "free", 1)
        for tenant in "gold", "free", "usual":
            m.file.call_sync(tenant, 9, as_steps)
        assert len(m.log.starts) == 27
        assert m.most_running() == {"gold": 5, "free": 1, "usual": 2}


def test_in_a_test_an_error_of_one_job_loses_none_that_runs_with_it_or_after_it():
    app, ended = App("claims"), []

    @app.job(at_once=3, tries=1)
    async def extract(number: int) -> None:
        await asyncio.sleep(0)
        assert number != 1
        ended.append(number)

    @app.job(priority=-1)
    def report() -> None:
        ended.append("report")

    @app.command
    def file() -> None:
        report.enqueue()
        for number in range(3):
            extract.enqueue(number)

    with app.test() as test:
        with pytest.raises(AssertionError):
            file.call_sync()
        test.advance()
    assert ended == [0, 2, "report"]


def test_a_call_replaces_both_limits_if_its_command_counts_and_they_outlast_a_restart():
    m = claims()
    with m.app.test() as test:
        m.set_plan.call_sync(1, "ada", 0)
        with pytest.raises(Refuse, match="declined"):
            m.set_plan.call_sync(-1, "ada", 9)
        m.file.call_sync("ada", 7)
        test.restart()
        test.advance(days=3)
        assert not m.log.starts
        m.set_plan.call_sync(1, "ada", rate="3/h")
        assert (len(m.log.starts), test.next_due_in) == (3, timedelta(hours=1))
        m.set_plan.call_sync(1, "ada")
        assert (len(m.log.starts), m.most_running()) == (7, {"ada": 2})


@pytest.mark.parametrize(
    "limits", [{"at_once": -1}, {"at_once": 2**31}, {"at_once": True}, {"rate": "0/m"}, {"rate": "fast"}, {"rate": 5}]
)
def test_an_invalid_limit_is_refused(limits):
    m = claims()

    @m.app.command
    def change() -> None:
        m.extract.limit("ada", **limits)

    with m.app.test(), pytest.raises(Refuse) as caught:
        change.call_sync()
    assert (caught.value.code, caught.value.status) == ("invalid_limit", 422)


def test_the_value_is_validated_as_its_parameter_is():
    app, tenant, done = App("claims"), UUID(int=0xABCDEF), []

    @app.job(per="tenant")
    def extract(tenant: UUID) -> None:
        done.append(tenant)

    @app.command
    def hold(text: str) -> None:
        extract.limit(text, at_once=0)

    with app.test():
        hold.call_sync(str(tenant).upper())
        extract.start_sync(tenant)
        extract.start_sync(UUID(int=1))
        assert done == [UUID(int=1)]
        with pytest.raises(Refuse) as caught:
            hold.call_sync("north")
    assert (caught.value.code, caught.value.status) == ("invalid_argument", 422)


def test_a_limit_needs_a_command_and_a_job_with_per():
    m = claims()

    @m.app.job
    def report() -> None: ...

    @m.app.command
    def without_per() -> None:
        report.limit("ada", at_once=1)

    @m.app.query
    def in_a_query() -> None:
        m.extract.limit("ada", at_once=1)

    with m.app.test():
        for call in without_per.call_sync, in_a_query.call_sync, lambda: m.extract.limit("ada"):
            with pytest.raises(AppUsageError):
                call()


@pytest.mark.parametrize(("partitions", "is_own_job"), [(1, True), (3, True), (1, False)])
def test_overdue_commands_keep_their_order_at_a_start_though_one_sets_a_limit(partitions, is_own_job):
    app, other, engine = App("claims", partitions=partitions), App("documents"), MemoryEngine()
    plans = app.table(Subscription)

    @(app if is_own_job else other).job(per="tenant")
    def extract(tenant: str) -> None: ...

    @app.command(partition_by="tenant")
    def subscribe(tenant: str) -> None:
        extract.limit(tenant, at_once=1)
        plans.add(Subscription(tenant))

    @app.command(partition_by="tenant")
    def renew(tenant: str) -> None:
        plans[tenant].months += 1

    @app.command(partition_by="tenant")
    def order(tenant: str) -> None:
        subscribe.using(after=timedelta(seconds=5)).enqueue(tenant)
        renew.using(after=timedelta(seconds=6)).enqueue(tenant)

    @app.query
    def months() -> list[int]:
        return [each.months for each in plans.all()]

    async def main():
        async with app.open(engine, clock_ns=virtual_loop().now_ns, together=[other]):
            await order.call("ada")
        await pause(10)
        async with app.open(engine, clock_ns=virtual_loop().now_ns, together=[other]):
            await pause(5)
            return await months.call()

    assert run_virtual(main()) == [2]


def test_a_node_of_release_0_12_is_told_that_the_queue_takes_limits():
    async def main():
        async with claims().app.open("memory:") as node:
            return await INSPECTIONS["jobs.takes_limits"](node.companions["claims-jobs"].replicas[0], b"\xc0")

    assert run_virtual(main()) == b"\xc3"


class Cluster(test_job_shards.Cluster):
    def __init__(self):
        self.log, self.shared, self.nodes = SimpleNamespace(running=Counter(), starts=[]), SharedMemory(), []

    async def start(self):
        m, stack = claims(self.log, partitions=3, seconds=1), AsyncExitStack()
        options = {"clock_ns": virtual_loop().now_ns, "check": False, "placement": Placement()}
        m.node = await stack.enter_async_context(open_node(m.app.service(), self.shared.engine(), **options))
        stack.enter_context(m.app.using_backend(EmbeddedBackend(m.node)))
        m.stop = stack.aclose
        self.nodes.append(m)
        return m

    def stored_limits(self, tenants):
        for m in self.nodes:
            for replica in m.node.companions["claims-jobs"].local_replicas:
                if replica.leads and replica.identity.partition == 1:
                    rows = {each: replica.partition.machine.store.get(lane_key("extract", each)) for each in tenants}
                    return {tenant: LANE_ROWS.decode(row).limits.at_once for tenant, row in rows.items()}
        return None


@pytest.mark.second_tier
@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("seed", range(2))
def test_the_last_command_of_any_partition_wins_through_failovers_and_splits(seed):
    cluster, draw, plans = Cluster(), Random(seed), {}

    async def change_plans(is_done):
        while not is_done():
            tenant = f"tenant {len(plans)}"
            for at_once in draw.sample(range(5), 3):
                await cluster.nodes[-1].set_plan.using(deadline_s=60).call(draw.randrange(99), tenant, at_once)
                plans[tenant] = at_once
            await pause(0.2)

    async def inject_faults():
        await client.submit(cluster.nodes[-1].node, messages.SplitQueue("extract"))
        await split(cluster.nodes[-1].node, partitions=4)
        for _ in range(2):
            await cluster.kill(cluster.nodes[0])
            await pause(draw.uniform(0, 3))
            await cluster.start()

    async def main():
        try:
            for _ in range(3):
                await cluster.start()
            await pause(12)
            await change_plans(lambda: len(plans) == 10)
            async with asyncio.TaskGroup() as tasks:
                await change_plans(tasks.create_task(inject_faults()).done)
            await pause(10)
            assert cluster.stored_limits(plans) == plans
            m, first = cluster.nodes[-1], dict([*plans.items()][:10])
            for tenant in first:
                await m.file.call(tenant, 6)
            await pause(10)
            assert m.most_running() == {tenant: at_once for tenant, at_once in first.items() if at_once}
        finally:
            for each in reversed(cluster.nodes):
                await each.stop()

    run_virtual(main())


def test_a_limit_outside_a_command_suggests_no_query():
    app = App("claims")

    @app.job(per="tenant")
    def extract(tenant: str) -> None: ...

    with app.test(), pytest.raises(AppUsageError, match=r"outside a command\. .* with @app\.command, and"):
        extract.limit("north", at_once=1)
