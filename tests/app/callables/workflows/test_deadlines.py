"""Work that becomes due doesn't overtake the answers and cancellations that are still in an outbox."""

import asyncio
from contextlib import AsyncExitStack
from datetime import timedelta

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration
from ropewalk.app.node.background import delivery_barrier
from ropewalk.coordination.workflows.messages import GetRun, ListOverdue, View
from ropewalk.errors import NotAccepted
from ropewalk.http.companions import ask_as
from ropewalk.runtime.calls.rpc_server import INSPECTIONS
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

app, desk, seen = App("deadlines"), App("desk"), []
HOUR_S = 3_600


@app.workflow
async def approval(flow: Flow) -> str | None:
    return await flow.wait("approve", timeout_s=HOUR_S)


@app.workflow
async def race(flow: Flow) -> str | None:
    async with asyncio.TaskGroup() as tasks:
        answer = tasks.create_task(flow.wait("approve", timeout_s=9 * HOUR_S))
        await flow.sleep(HOUR_S)
        was_answered = answer.done()
    return answer.result() if was_answered else None


@app.job
async def charge() -> None:
    seen.append("charged")


@app.workflow
async def trial(flow: Flow) -> None:
    await flow.sleep(HOUR_S)
    await flow.do(charge.function)


@app.command
def approve(run: str) -> None:
    (race if run.startswith("race") else approval).answer(run, "approve", "yes")


@desk.command
def approve_at_desk(run: str) -> None:
    approval.answer(run, "approve", "yes")


@app.command
def subscribe() -> str:
    return charge.using(after=timedelta(hours=1)).enqueue()


@app.command
def approve_later(run: str, minutes: int) -> None:
    approve.using(after=timedelta(minutes=minutes)).enqueue(run)


@app.command
def cancel(run: str) -> None:
    app.cancel(run)


class World:
    """An engine and a clock. While it `is_cut`, no app's message reaches a queue or a journal."""

    def __init__(self):
        self.engine, self.now_ns, self.is_cut, self.refusals = MemoryEngine(), 1_800_000_000 * 10**9, False, 0

    def open(self, partitions=1, **options):
        return app.open(self.engine, together=[desk], partitions=partitions, clock_ns=lambda: self.now_ns, **options)

    def pass_deadline(self):
        self.now_ns += 2 * HOUR_S * 10**9


@pytest.fixture
def world(monkeypatch):
    world, deliver = World(), ReplicaSet.deliver

    async def unless_cut(replicas, delivery):
        if "-" not in delivery.sender and "-" in delivery.receiver and (world.is_cut or world.refusals):
            world.refusals = max(0, world.refusals - 1)
            raise NotAccepted("The link is cut.")
        return await deliver(replicas, delivery)

    monkeypatch.setattr(ReplicaSet, "deliver", unless_cut)
    seen.clear()
    return world


async def started(node, workflow, *entries):
    run = await workflow.start()

    async def has_entries():
        view = await ask_as(node.companions["deadlines-workflows"], GetRun(run.id), View)
        return set(entries) <= {each.what for each in view.journal}

    await until(has_entries)
    return run


def overdue(node):
    return ask_as(node.companions["deadlines-workflows"], ListOverdue(), list)


@pytest.mark.parametrize("partitions", [1, 4])
async def test_an_acknowledged_answer_counts_after_an_outage_past_its_deadline(world, partitions, monkeypatch):
    monkeypatch.setattr(delivery_barrier, "_START_WAIT_S", 0)
    async with world.open(partitions) as node:
        late, direct, other, *answered = [await started(node, approval, "waiting") for _ in range(9)]
        raced = await started(node, race, "waiting", "sleeping")
        world.is_cut = True
        for run in *answered, raced:
            await approve.call(run.id)
        await approve_at_desk.call(other.id)
    world.pass_deadline()
    async with world.open(partitions) as node:
        await until(lambda: overdue(node))
        machine = node.companions["deadlines-workflows"].replicas[0].partition.machine
        assert [each.problem for each in machine.findings(0)] == ["Waits in deadlines-workflows/0 don't time out."]
        await approve.call(late.id)
        with pytest.raises(Refuse, match="is over"):
            await direct.answer("approve", "yes")
        world.is_cut = False
        assert [await run.result(timeout_s=60) for run in (other, raced, *answered)] == ["yes"] * 8
        assert [await run.result(timeout_s=60) for run in (late, direct)] == [None, None]
        assert await overdue(node) == []


async def test_the_answer_of_an_enqueued_command_has_its_due_time(world):
    async with world.open() as node:
        runs = [await started(node, approval, "waiting") for _ in range(2)]
        for run, minutes in zip(runs, (30, 90), strict=True):
            await approve_later.call(run.id, minutes)
    world.pass_deadline()
    async with world.open():
        assert [await run.result(timeout_s=60) for run in runs] == ["yes", None]


async def test_an_overdue_wait_times_out_after_a_restart(world):
    async with world.open() as node:
        answered, unanswered = [await started(node, approval, "waiting") for _ in range(2)]
        world.is_cut = True
        await approve.call(answered.id)
        world.pass_deadline()
        await until(lambda: overdue(node))
    world.is_cut = False
    async with world.open():
        assert [await run.result(timeout_s=60) for run in (answered, unanswered)] == ["yes", None]


async def test_cancelled_work_does_not_run_after_an_outage_past_its_due_time(world, monkeypatch):
    monkeypatch.setattr(delivery_barrier, "_START_WAIT_S", 60)
    async with world.open() as node:
        runs = [charge.run_with_id(await subscribe.call()), await started(node, trial, "sleeping")]
        world.is_cut = True
        for run in runs:
            await cancel.call(run.id)
    world.pass_deadline()
    world.is_cut, world.refusals = False, 8
    async with world.open():
        for run in runs:
            with pytest.raises(Refuse, match="cancelled"):
                await run.result(timeout_s=60)
    assert seen == []


async def test_more_waits_time_out_than_one_record_holds(world):
    async with world.open() as node:
        runs = [await started(node, approval, "waiting") for _ in range(20)]
    world.pass_deadline()
    async with world.open(bounds=Bounds(batch_requests_max=8)):
        assert [await run.result(timeout_s=60) for run in runs] == [None] * 20


def release(field, *migrations):
    shop = App("shop", migrations=migrations)
    shop.table(msgspec.defstruct("Customer", [("id", int), (field, str)]))

    @shop.workflow
    async def order(flow: Flow) -> str | None:
        return await flow.wait("approve", timeout_s=20)

    @shop.command
    def accept(run: str) -> None:
        order.answer(run, "approve", "yes")

    return shop, order, accept


def test_an_answer_counts_while_a_node_with_outdated_code_leads_the_journal(world, monkeypatch):
    rename = Migration(1, "Customer", renamed={"name": "title"})
    (old, _, _), (new, order, accept) = release("name"), release("title", rename)

    async def main():
        shared, clock_ns = SharedMemory(), virtual_loop().now_ns
        async with old.open(shared.engine(), clock_ns=clock_ns, lead_on_traffic=False) as first:
            await seconds_pass(1)
            async with new.open(shared.engine(), clock_ns=clock_ns, lead_on_traffic=False) as second:
                await second.cluster.move("shop/0", "member-2")
                run = await order.start()
                await seconds_pass(10)
                assert first.replicas[0].only_shows
                assert first.companions["shop-workflows"].replicas[0].leads
                # Such a replica forwards reads, so nothing makes it catch up.
                mailbox = first.replicas[0].partition.mailbox
                stale = mailbox.counts()
                outdated = first.replicas[0].replica.storage.log
                read = outdated.read

                async def read_slowly(*args, **kwargs):
                    records = await read(*args, **kwargs)
                    await seconds_pass(30)
                    return records

                monkeypatch.setattr(outdated, "read", read_slowly)
                await seconds_pass(5)
                world.is_cut = True
                await accept.call(run.id)
                await seconds_pass(10)
                assert mailbox.counts() == stale
                world.is_cut = False
                assert await run.result(timeout_s=60) == "yes"

    run_virtual(main())


def test_waits_time_out_while_leaders_on_other_nodes_lack_the_inspection(world, monkeypatch):
    monkeypatch.delitem(INSPECTIONS, "app.current_mail_counts")

    async def main():
        shared, clock_ns = SharedMemory(), virtual_loop().now_ns
        async with AsyncExitStack() as stack:
            for shop, _, _ in (releases := [release("name") for _ in range(5)]):
                await stack.enter_async_context(shop.open(shared.engine(), partitions=4, clock_ns=clock_ns))
            _, order, accept = releases[-1]
            answered, unanswered = await order.start(), await order.start()
            world.is_cut = True
            await accept.call(answered.id)
            await seconds_pass(25)
            world.is_cut = False
            assert [await run.result(timeout_s=20) for run in (answered, unanswered)] == ["yes", None]

    run_virtual(main())
