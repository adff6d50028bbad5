"""Steps that are plain functions, and steps in loops without keys."""

import asyncio
import threading
import time
from contextlib import suppress
from decimal import Decimal
from functools import partial

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError
from ropewalk.app.database.limits import STEP_THREADS_MAX
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.errors import Failed, Rejected
from tests.waiting import until_sync


def app_with(body):
    app = App("shop")

    @app.workflow(reuse="same", on_failure="compensate")
    async def order(flow: Flow) -> object:
        return await body(flow)

    @app.command
    def cancel() -> None:
        app.cancel("order:7")

    return app, order.using(key="7"), cancel


def step_key() -> str:
    return this_step().key.removeprefix("order:7/")


def down() -> None:
    raise ConnectionError


def test_a_plain_step_and_its_undo_run_in_the_thread_of_their_hooks():
    local, calls = threading.local(), []

    def charge() -> Decimal:
        calls.append((local.session, asyncio._get_running_loop(), step_key()))
        return Decimal("1.50")

    async def body(flow):
        assert await flow.do(time.time) > 0
        raise Refuse("no", repr(await flow.do(charge, undo=charge)))

    app, order, _ = app_with(body)

    @app.around_job
    def session():
        local.session = "open"
        yield

    with app.test(), pytest.raises(Refuse, match=r"Decimal\('1.50'\)"):
        order.call_sync()
    assert calls == [("open", None, "charge"), ("open", None, "undo:charge")]


def test_blocked_steps_have_a_bounded_number_of_threads_and_are_undone_only_when_they_have_ended():
    go_on, calls, count = threading.Event(), [], STEP_THREADS_MAX + 4

    def pack() -> None:
        calls.append("began")
        go_on.wait(60)
        calls.append("ended")

    def note(text="undone") -> None:
        calls.append(text)

    async def body(flow):
        packing = asyncio.gather(*(flow.do(pack, key=str(each), undo=note) for each in range(count)))
        await flow.wait("go", timeout_s=600)
        await flow.do(note, "other")
        await asyncio.gather(packing, flow.sleep(600))

    app, order, cancel = app_with(body)
    with app.open("memory:"):
        run = order.start_sync()
        until_sync(lambda: len(calls) >= STEP_THREADS_MAX)
        run.answer_sync("go", True)
        until_sync(lambda: "other" in calls)
        cancel.call_sync()
        assert calls == ["began"] * STEP_THREADS_MAX + ["other"]
        go_on.set()
        with pytest.raises(Refuse, match="Cancelled"):
            run.result_sync()
    assert calls[-count - 1 :] == ["ended"] + ["undone"] * count


def test_repeats_are_numbered_alike_in_each_replay_and_apart_from_keys():
    keys = []

    async def poll() -> None:
        keys.append(step_key())
        if len(keys) == 1:
            raise Refuse("busy")

    async def body(flow):
        for number in "1", "2", "#3":
            with suppress(Refuse):
                await flow.do(poll)
            await flow.do(poll, key=number)
            await flow.sleep(60)

    app, order, _ = app_with(body)
    with app.test() as test:
        run, began = order.start_sync(), test.now
        test.advance(seconds=90)
        test.restart()
        run.result_sync()
        assert (test.now - began).seconds == 180
    assert keys == ["poll", "poll/1", "poll#2", "poll/2", "poll#3", "poll/#3"]


def test_each_repeat_of_a_command_a_job_and_a_child_takes_effect():
    async def body(flow):
        return [await flow.do(each) for _ in range(2) for each in (public, internal, job, child)]

    (app, order, _), calls = app_with(body), []

    def count() -> int:
        calls.append(1)
        return len(calls)

    public, internal = app.command(name="public")(count), app.command(name="internal", internal=True)(count)
    job = app.job(count)

    @app.workflow
    async def child(flow: Flow) -> int:
        return await flow.do(count)

    with app.test():
        assert order.call_sync() == [*range(1, 9)]


async def same_key(flow):
    for _ in range(2):
        await flow.do(step_key, key=0)


async def two_tasks(flow):
    await flow.do(step_key)
    await asyncio.gather(flow.do(step_key))


async def same_wait(flow):
    for _ in range(2):
        await flow.wait("approve", timeout_s=0)


async def after_giving_up(flow):
    while True:
        with suppress(Exception):
            return await flow.do(down, tries=1)


async def after_an_interruption(flow):
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await flow.do(step_key)
    await flow.do(step_key)


async def two_lambdas(flow):
    await flow.do(lambda: "charge")
    await flow.do(lambda: "ship")


async def generator(flow):
    await flow.do(lambda: "charge", undo=lambda: (yield))


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (same_key, "two steps named"),
        (two_tasks, "two steps named"),
        (two_lambdas, "two steps named"),
        (same_wait, "its own name"),
        (after_giving_up, "down may have taken effect"),
        (after_an_interruption, "step_key may have taken effect"),
        (generator, "Only a step can"),
    ],
)
def test_an_ambiguous_step_makes_the_run_stuck(body, cause):
    app, order, _ = app_with(body)
    with app.test(), pytest.raises((WorkflowUsageError, AppUsageError, Failed), match=cause):
        order.call_sync()


def test_a_cancelled_run_rejects_the_repeat_of_a_step_that_was_failing():
    async def body(flow):
        with suppress(Rejected):
            await flow.do(down)
        await flow.do(down)

    app, order, cancel = app_with(body)
    with app.test():
        run = order.start_sync()
        cancel.call_sync()
        with pytest.raises(Refuse, match="Cancelled"):
            run.result_sync()


def test_a_loop_that_ignores_its_cancellation_ends():
    async def body(flow):
        while True:
            with suppress(Rejected):
                await flow.sleep(60)

    app, order, cancel = app_with(body)
    with app.test():
        order.start_sync()
        with pytest.raises(WorkflowUsageError, match="10000 steps"):
            cancel.call_sync()


@pytest.mark.parametrize("depth", [0, 1])
def test_a_child_is_repeated_after_its_refusal_but_not_after_a_step_that_gave_up(depth):
    async def body(flow):
        for _ in range(3):
            with suppress(Rejected):
                await flow.do(pay, depth)

    (app, order, _), errors = app_with(body), [Refuse("declined"), ConnectionError(), ConnectionError()]

    async def charge() -> None:
        raise errors.pop(0)

    @app.workflow(on_failure="compensate")
    async def pay(flow: Flow, depth: int) -> None:
        await (flow.do(pay, depth - 1) if depth else flow.do(charge, tries=1))

    with app.test(), pytest.raises(WorkflowUsageError, match="pay#2 may have taken effect"):
        order.call_sync()
    assert len(errors) == 1


def test_an_undo_needs_no_name():
    reasons = []

    async def refund(reason: str) -> None:
        reasons.append(reason)

    async def body(flow):
        await flow.do(step_key, undo=partial(refund, "sold out"))
        raise Refuse("no")

    app, order, _ = app_with(body)
    with app.test(), pytest.raises(Refuse):
        order.call_sync()
    assert reasons == ["sold out"]
