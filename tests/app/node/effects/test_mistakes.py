"""A mistake in a workflow's code never undoes a run in silence, and with `strict` doesn't undo it at all."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.coordination.workflows.state import State, What
from tests.app.node.effects.journals import operate, settle, view


def hotel(body, **options):
    app, effects = App("hotel"), []

    async def charge() -> None:
        effects.append("charge")

    async def refund() -> None:
        effects.append("refund")

    @app.job
    async def book(nights: int, wishes: str = "") -> None:
        effects.append("book")

    @app.command(internal=True)
    def count() -> None:
        pass

    @app.workflow
    async def deposit(flow: Flow) -> None:
        await flow.do(charge)

    @app.workflow(**options)
    async def stay(flow: Flow) -> None:
        await flow.sleep(1)
        await body(flow, h)

    h = SimpleNamespace(**locals(), arguments=(1.5,), undo=refund)
    return h


def started(h, test):
    run = h.stay.start_sync()
    settle(test)
    return run.id


async def booked(flow, h):
    await flow.do(h.charge, undo=h.refund)
    await flow.do(h.book, *h.arguments)


@pytest.mark.parametrize("code", ["invalid_argument", "too_large"])
def test_a_compensation_for_refused_arguments_is_logged_and_listed_but_not_counted_as_a_failure(caplog, code):
    h = hotel(booked)
    if code == "too_large":
        h.arguments = 1, "x" * 2_000_000
    with h.app.test() as test:
        id_ = started(h, test)
        [group] = h.app.code.meters.errors.values()
        assert h.app.code.meters.of("workflow", "stay").raised == 0
    assert (h.effects, group.affected) == (["charge", "refund"], [id_])
    assert re.search(
        rf"is compensated, because test_mistakes.py, line \d+, in booked didn't catch {code}", caplog.text
    )


@pytest.mark.parametrize(("action", "effect"), [(What.RETRIED, "book"), (What.CANCELLED, "refund")])
def test_a_strict_run_waits_for_an_operator(action, effect):
    h = hotel(booked, strict=True)
    with h.app.test() as test:
        id_ = started(h, test)
        assert (view(test, id_).summary.state, h.effects) == (State.STUCK, ["charge"])
        if action is What.RETRIED:
            h.arguments = (2,)
        operate(test, id_, action)
    assert h.effects == ["charge", effect]


def test_a_retry_runs_the_steps_beside_the_refused_one():
    async def parallel(flow, h):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(flow.do(h.charge, undo=h.refund))
            tasks.create_task(flow.do(h.book, *h.arguments))

    h = hotel(parallel, strict=True)
    with h.app.test() as test:
        id_ = started(h, test)
        h.arguments = (2,)
        operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, sorted(h.effects)) == (State.COMPLETED, ["book", "charge"])


def test_a_strict_run_can_catch_the_refusal_and_raise_its_own(caplog):
    async def catching(flow, h):
        try:
            await booked(flow, h)
        except Refuse as refusal:
            raise Refuse("no_room") from refusal

    h = hotel(catching, strict=True)
    with h.app.test() as test:
        started(h, test)
    assert (h.effects, caplog.text) == (["charge", "refund"], "")


@pytest.mark.parametrize(("strict", "state"), [(False, State.COMPENSATED), (True, State.STUCK)])
def test_the_removed_undo_of_a_child_is_noticed(caplog, strict, state):
    async def with_child(flow, h):
        await flow.do(h.deposit, undo=h.undo)
        await flow.wait("arrival", timeout_s=86_400)

    h = hotel(with_child, strict=strict)
    with h.app.test() as test:
        id_ = started(h, test)
        h.undo = None
        operate(test, id_, What.CANCELLED)
        assert view(test, id_).summary.state is state
    assert ("deposit began with an undo" if strict else "without the undo of its child deposit") in caplog.text


@pytest.mark.parametrize(("options", "warnings"), [({}, 0), ({"tries": 1}, 1)])
def test_tries_for_an_internal_command_get_a_warning(caplog, options, warnings):
    async def counted(flow, h):
        await flow.do(h.count, **options)

    h = hotel(counted)
    with h.app.test() as test:
        started(h, test)
    assert caplog.text.count("which the internal command count ignores") == warnings


def test_strict_is_a_boolean():
    with pytest.raises(AppUsageError, match="strict='no'"):
        hotel(booked, strict="no")
