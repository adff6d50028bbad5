"""An `enqueue` that repeats a run's start after a migration of its arguments."""

from types import SimpleNamespace

import pytest

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.coordination.jobs.messages import Stamped
from ropewalk.coordination.workflows.state import What
from ropewalk.core.codec import encode_value
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import operate, state_of, view, virtual_node
from tests.effects.machines import pause


def in_cents(dollars: int) -> dict:
    return {"cents": dollars * 100}


def budgets(*, is_migrated):
    """Return an app whose every message enqueues its endless run. The second release counts cents."""
    app, heard = (
        App(
            "budgets",
            migrations=[Migration(1, "plan", convert=in_cents, dropped=["dollars"])] * is_migrated,
        ),
        [],
    )

    async def hear(text: str) -> None:
        heard.append(text)

    async def take_turn(flow, amount):
        await flow.do(hear, await flow.wait("said", timeout_s=86_400))
        flow.continue_as_new(amount + 1)

    async def old(flow: Flow, dollars: int) -> None:
        await take_turn(flow, dollars)

    async def new(flow: Flow, cents: int) -> None:
        await take_turn(flow, cents)

    plan = app.workflow(name="plan", queued=["said"], reuse="new")(new if is_migrated else old)

    @app.command
    def send(amount: int, text: str) -> None:
        plan.using(key="k").enqueue(amount)
        plan.answer("k", "said", text)

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("has_continued", [False, True])
@pytest.mark.parametrize(("cents", "refusals"), [(500, 0), (5, 2)])
def test_only_other_arguments_are_refused(cents, refusals, has_continued, caplog):
    old, new = budgets(is_migrated=False), budgets(is_migrated=True)
    with old.app.test() as test:
        run = old.plan.using(key="k").start_sync(5)
        if has_continued:
            old.send.call_sync(5, "first")
        test.restart(new.app)
        for text in "ab":
            new.send.call_sync(cents, text)
        assert (new.heard, view(test, run.id).number) == (["a", "b"], 3 + has_continued)
        assert not any(key.startswith("\tr") for key in state_of(test))
    assert caplog.text.count("was already used") == refusals


def test_a_start_that_waits_for_a_cancelled_run_is_recognized_too(caplog):
    old, new = budgets(is_migrated=False), budgets(is_migrated=True)
    with old.app.test(work=False) as test:
        run = old.plan.using(key="k").start_sync(1)
        operate(test, run.id, What.CANCELLED)
        old.send.call_sync(5, "a")
        test.restart(new.app)
        new.send.call_sync(500, "b")
        assert "was already used" not in caplog.text
        new.send.call_sync(100, "c")
        assert "was already used" in caplog.text


def test_old_code_leaves_a_comparison_with_a_newer_input_to_newer_code():
    old, new = budgets(is_migrated=False), budgets(is_migrated=True)
    with old.app.test(), new.app.test():
        dollars = Stamped(encode_value({"dollars": 5}), old.plan.arguments.stamp_of(b'{"dollars":5}'))
        cents = Stamped(encode_value({"cents": 500}), new.plan.arguments.stamp_of(b'{"cents":500}'))
        for inputs in (dollars, cents), (cents, dollars):
            assert (old.plan._compare_inputs(*inputs), new.plan._compare_inputs(*inputs)) == (None, True)


def test_a_node_leaves_a_dead_letter_only_for_other_arguments(caplog):
    old, new, engine = budgets(is_migrated=False), budgets(is_migrated=True), MemoryEngine()

    async def main():
        async with virtual_node(old.app, engine):
            await old.send.call(5, "a")
            await pause(60)
        async with virtual_node(new.app, engine):
            for cents in 500, 501, 500:
                await new.send.call(cents, "b")
            await pause(60)

    run_virtual(main())
    assert new.heard == ["b"] * 3
    assert len([each for each in caplog.messages if "dead letter" in each]) == 1
