"""Runs across a deploy: versions, and steps whose outcome is unknown."""

import asyncio
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import operate, settle, view, virtual_node
from tests.support.waiting import until


def release(**options):
    app, versions = App("shop"), []

    async def note(version: int) -> None:
        versions.append(version)

    @app.workflow(reuse="same", on_failure="compensate", **options)
    async def order(flow: Flow) -> None:
        await flow.sleep(60)
        await flow.do(note, flow.version)

    @app.workflow
    async def parent(flow: Flow) -> None:
        await flow.do(order)

    @app.command
    def place() -> None:
        order.enqueue()

    return SimpleNamespace(**locals())


def test_a_run_keeps_the_version_that_started_it_in_any_way():
    old, new = release(), release(version=2)
    new.app.schedule("0 * * * *")(new.order)
    with old.app.test() as test:
        old.order.using(key="a").start_sync()
        test.restart(new.app)
        new.order.using(key="a").start_sync()
        for start in new.order.start_sync, new.parent.start_sync, new.place.call_sync:
            start()
        test.advance(minutes=62)
    assert (new.versions.count(1), new.versions.count(2) >= 4) == (1, True)


def test_after_a_rollback_a_newer_run_waits_for_its_code_and_is_reported():
    old, new = release(), release(version=2)
    with new.app.test() as test:
        run = new.order.start_sync()
        test.restart(old.app)
        old.order.start_sync()
        test.advance(minutes=2)
        assert (old.versions, view(test, run.id).summary.state) == ([1], State.RUNNING)
        [finding] = test._partitions[test._queue_at].machine.findings(test._now_ns)
        assert "has version 2, but this code has version=1" in finding.text
        test.restart(new.app)
        run.result_sync()
    assert new.versions == [2]


def test_code_does_not_start_while_runs_below_its_oldest_are_unfinished():
    old, new = release(), release(version=2, oldest=2)
    with old.app.test() as test:
        run = old.order.start_sync()
        with pytest.raises(Rejected, match="workflow list --version 1"):
            test.restart(new.app)
        run.result_sync()
        test.restart(new.app)
        new.order.call_sync()
    assert (old.versions, new.versions) == ([1], [2])


def charging(change, keys, *, tries=2):
    app = App("shop")

    async def charge(cents: int) -> None:
        keys.append(this_step().key)
        if change == "fails":
            raise OSError("no reply")
        if change == "hangs":
            await asyncio.Event().wait()

    step = app.job(charge) if change == "job" else charge

    @app.workflow(reuse="same", on_failure="compensate")
    async def order(flow: Flow) -> None:
        if change != "dropped":
            await flow.do(step, 7 if change == "mended" else 5, key="other" * (change == "key"), tries=tries)

    return app, order


@pytest.mark.parametrize("change", ["dropped", "key", "job"])
def test_code_that_drops_the_key_of_a_failed_attempt_is_stuck_until_that_is_accepted(change):
    app, order = charging("fails", keys := [])
    with app.test() as test:
        id_ = order.start_sync().id
        test.restart(charging(change, keys)[0])
        settle(test)
        operate(test, id_, What.RETRIED)
        assert ("may have taken effect" in view(test, id_).summary.stuck, len(keys)) == (True, 1)
        operate(test, id_, What.RETRIED, accepts=True)
        assert view(test, id_).summary.state is State.COMPLETED


def test_a_failing_step_may_get_other_arguments():
    app, order = charging("fails", keys := [])
    with app.test() as test:
        order.using(key="a").start_sync()
        test.restart(charging("mended", keys)[0])
        test.advance(minutes=1)
    assert keys == ["order:a/charge"] * 2


@pytest.mark.parametrize(("change", "state", "attempts"), [("job", "stuck", 1), ("fails", "compensated", 3)])
def test_a_stopping_worker_notes_the_step_that_it_interrupts_and_uses_no_try(change, state, attempts):
    async def story():
        engine = MemoryEngine()
        async with virtual_node(charging("hangs", keys)[0], engine) as node:
            await client.start(node, "order", {}, id_="a")
            await until(lambda: keys)
        async with virtual_node(charging(change, keys)[0], engine) as node:
            return (await client.wait_workflow(node, "a", deadline_s=30)).state

    keys = []
    assert (run_virtual(story()), len(keys)) == (state, attempts)


@dataclass
class Price:
    amount: int


def to_cents(amount: int):
    return {"amount": 100 * amount}


def refunding(refunds, migrations=(), **options):
    app = App("shop", migrations=migrations)

    async def charge(amount: int) -> None: ...

    async def refund(amount: int) -> None:
        refunds.append(amount)

    @app.workflow(**options)
    async def order(flow: Flow, price: Price) -> None:
        await flow.do(charge, price.amount, undo=refund)
        await flow.sleep(60)
        raise Refuse("no")

    return app, order


@pytest.mark.parametrize("options", [{}, {"version": 1}], ids=str)
def test_an_undo_with_migrated_arguments_waits_to_be_accepted(options):
    app, order = refunding(refunds := [], **options)
    with app.test() as test:
        id_ = order.start_sync(Price(5)).id
        test.restart(refunding(refunds, [Migration(1, "Price", convert=to_cents)], **options)[0])
        settle(test)
        operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, refunds) == (State.STUCK, [])
        operate(test, id_, What.RETRIED, accepts=True)
        assert not view(test, id_).incidents
    assert refunds == [500]
