"""The unfinished runs of a dropped workflow get stuck, so that an operator can find and abandon them."""

from contextlib import asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow
from ropewalk.app.node.preflight.replays import replay_findings
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.effects.journals import operate
from tests.runtime.replicas.test_replicas import passed


def shop(charges, *, has_order=True, has_other=True, is_declared=True, undo=None):
    app = App("shop", dropped=["order"] if is_declared and not has_order else [])

    def charge(id: str) -> None:
        charges.append(id)

    async def order(flow: Flow, id: str) -> str:
        await flow.do(charge, id, undo=undo)
        return await flow.wait("packed", timeout_s=timedelta(days=30), type=str) or ""

    async def other(flow: Flow) -> None:
        raise KeyError("a bug")

    return SimpleNamespace(
        app=app, order=has_order and app.workflow(reuse="same")(order), other=has_other and app.workflow(other)
    )


@asynccontextmanager
async def running(release, engine, **options):
    async with release.app.open(engine, clock_ns=virtual_loop().now_ns, **options) as node:
        yield node


async def with_three_runs(charges):
    """Return an engine with a run that waits, one that is delayed, and one that no worker has taken."""
    engine, old = MemoryEngine(), shop(charges)
    async with running(old, engine):
        await old.order.using(key="waiting").start("waiting")
        await old.order.using(key="delayed", after=timedelta(hours=1)).start("delayed")
        await passed(1)
    async with running(old, engine, work=False):
        await old.order.using(key="queued").start("queued")
    return engine


async def states(node):
    return [each.state for each in await client.workflows(node) if each.workflow == "order"]


def kinds(node):
    report = node.cluster.attention.report()
    return [each.kind for each in report.attention], [each.kind for each in report.notices]


@pytest.mark.parametrize("has_other", [True, False], ids=["one_of_two", "the_last"])
def test_the_runs_get_stuck_and_are_a_notice_until_they_are_abandoned(has_other):
    async def scenario():
        engine = await with_three_runs([])
        async with running(shop([], has_order=False, has_other=has_other), engine) as node:
            await passed(1)
            kinds(node)
            await passed(60)
            assert kinds(node) == ([], ["dropped_runs"])
            assert any(each.path.endswith("/abandon") for each in node.service.operations)
            runs = await client.workflows(node, state=State.STUCK)
            assert [each.is_dropped and "order is dropped" in each.stuck for each in runs] == [True] * 3
            await client.cancel(node, runs[0].id, who="ada")
            await passed(15)
            assert await states(node) == [State.STUCK] * 3
            for run in runs:
                await client.abandon(node, run.id, who="ada")
            assert await states(node) == [State.ABANDONED] * 3
            assert kinds(node) == ([], [])
            node.companions["shop-workflows"].replicas[0].partition.machine.check()

    run_virtual(scenario())


def test_another_stuck_run_still_needs_attention():
    async def scenario():
        engine, new = await with_three_runs([]), shop([], has_order=False)
        async with running(new, engine) as node:
            await new.other.start()
            await passed(1)
            assert kinds(node) == (["workflow"], ["dropped_runs"])
            assert len(await client.workflows(node, state=State.STUCK, order="newest")) == 4

    run_virtual(scenario())


def test_the_runs_continue_after_a_rollback_and_repeat_no_step():
    async def scenario():
        engine = await with_three_runs(charges := [])
        async with running(shop(charges, has_order=False), engine) as node:
            await passed(1)
            assert await states(node) == [State.STUCK] * 3
        async with running(old := shop(charges), engine) as node:
            await passed(1)
            assert (charges, kinds(node)) == (["waiting", "queued"], ([], []))
            run = await old.order.using(key="waiting").start("waiting")
            await run.answer("packed", "box")
            assert await run.result() == "box"

    run_virtual(scenario())


def test_the_checks_and_a_test_say_what_happens_to_the_runs():
    old = shop([])
    with old.app.test() as test:
        run = old.order.start_sync("a")
        with pytest.raises(Rejected, match="To leave them stuck, if none has a step to undo"):
            test.restart(shop([], has_order=False, is_declared=False).app)
        new, (app, _, journal) = shop([], has_order=False).app, test._partitions
        [finding] = replay_findings(new.code, [journal.machine], app.machine.schema)
        assert finding.startswith("The dropped workflow order has 1 unfinished run,")
        test.restart(new)
        assert [each.kind for each in test._partitions[-1].machine.findings(0)] == ["dropped_runs"]
        test.restart(old.app)
        run.answer_sync("packed", "box")
        assert run.result_sync() == "box"


def test_a_workflow_is_dropped_only_once_its_runs_have_nothing_to_undo():
    refunds = []

    def refund(id: str) -> None:
        refunds.append(id)

    old, new = shop([], undo=refund), shop([], has_order=False)
    with old.app.test() as test:
        run = old.order.start_sync("a")
        with pytest.raises(Rejected, match=r"unfinished runs with a step to undo \(1\)"):
            test.restart(new.app)
        operate(test, run.id, What.CANCELLED)
        test.restart(new.app)
    assert refunds == ["a"]
