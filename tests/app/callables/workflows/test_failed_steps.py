"""A step that uses up its tries, or lets the refusal of a call escape, stops its run."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs.messages import JobState
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed, Rejected
from ropewalk.testing.simulation.user_app import run_app
from ropewalk.testing.verdict import Violation
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import operate, settle, view, virtual_node

both_forms = pytest.mark.parametrize("as_job", [False, True])


def shop(after_charge, *, as_job=False, **options):
    app, effects = App("shop"), []

    @app.command
    def mark_paid(has_bug: bool = False) -> None:
        raise KeyError("zip") if has_bug else Refuse("expired")

    async def charge() -> None:
        effects.append("charge")
        await after_charge(s)

    async def refund() -> None:
        effects.append("refund")

    step = app.job(charge, tries=3) if as_job else charge

    @app.workflow(**options)
    async def order(flow: Flow) -> None:
        await flow.sleep(1)
        await flow.do(step, undo=refund, tries=3)

    s = SimpleNamespace(**locals())
    return s


async def outage(_):
    raise OSError("The provider is down.")


async def refused_call(s):
    await s.mark_paid.call()


async def refused_task(s):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(s.mark_paid.call())


async def refused_answer(s):
    await s.order.run_with_id("order:gone").answer("paid", True)


async def own_refusal(s):
    try:
        await s.mark_paid.call()
    except Refuse as refusal:
        raise Refuse("declined") from refusal


@both_forms
@pytest.mark.parametrize(("fault", "tries"), [(outage, 3), (refused_call, 1), (refused_task, 1), (refused_answer, 1)])
def test_a_failed_step_stops_its_run_and_a_cancellation_undoes_it(fault, tries, as_job):
    s = shop(fault, as_job=as_job)
    with s.app.test() as test:
        id_ = s.order.start_sync().id
        settle(test)
        assert (view(test, id_).summary.state, s.effects) == (State.STUCK, ["charge"] * tries)
        operate(test, id_, What.CANCELLED)
        assert s.effects == ["charge"] * tries + ["refund"]


@both_forms
@pytest.mark.parametrize(
    ("fault", "options", "effects", "incidents"),
    [
        (refused_call, {"on_failure": "compensate"}, ["charge", "refund"], ["failed_step"]),
        (own_refusal, {}, ["charge"], []),
        (refused_answer, {"on_failure": "compensate"}, ["charge", "refund"], ["failed_step"]),
    ],
)
def test_only_a_steps_own_refusal_skips_its_undo_silently(fault, options, effects, incidents, as_job):
    s = shop(fault, as_job=as_job, **options)
    with s.app.test() as test:
        id_ = s.order.start_sync().id
        settle(test)
        run = view(test, id_)
    assert (run.summary.state, s.effects) == (State.COMPENSATED, effects)
    assert [each.kind for each in run.incidents] == incidents


def test_an_escaped_refusal_makes_a_job_a_dead_letter_with_the_users_line():
    s = shop(refused_call, as_job=True)
    with s.app.test() as test:
        id_ = s.step.using(at=datetime(2100, 1, 1, tzinfo=UTC)).start_sync().id
        with pytest.raises(Failed, match=r"in refused_call\) was refused: expired"):
            s.step.run_with_id(id_).result_sync()
        assert (test._worker.job(id_).state, s.effects) == (JobState.FAILED, ["charge"])


@both_forms
@pytest.mark.parametrize(("has_bug", "tries"), [(False, 1), (True, 3)])
def test_on_a_node_a_refused_call_is_final_and_a_failed_one_is_retried(has_bug, tries, as_job):
    s = shop(lambda s: s.mark_paid.call(has_bug), as_job=as_job)

    async def main():
        async with virtual_node(s.app):
            with pytest.raises(Failed, match="is stuck"):
                await s.order.call()

    run_virtual(main())
    assert s.effects == ["charge"] * tries


def test_on_failure_applies_to_a_run_in_flight_and_a_rollback_can_retry_it():
    old, new = shop(outage, on_failure="compensate"), shop(outage)
    with old.app.test() as test:
        id_ = old.order.start_sync().id
        test.advance(seconds=1)
        test.restart(new.app)
        settle(test)
        assert (view(test, id_).summary.state, new.effects) == (State.STUCK, ["charge"] * 2)
        test.restart(old.app)
        operate(test, id_, What.RETRIED)
    assert old.effects == ["charge"] * 4 + ["refund"]


def test_prove_reaches_the_end_of_a_steps_default_tries():
    app = App("shop")

    async def charge() -> None: ...

    @app.workflow(on_failure="compensate")
    async def order(flow: Flow) -> None:
        try:
            with suppress(Refuse):
                await flow.do(charge)
        except Rejected:
            raise KeyError("a bug in the fallback") from None

    verdict = next(each for each in (run_app(app, seed) for seed in range(3)) if isinstance(each, Violation))
    assert "a bug in the fallback" in str(verdict)
