"""Steps that are plain functions, and steps in loops without keys."""

import asyncio
import math
import threading
import time
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError
from ropewalk.app.database.limits import STEP_THREADS_MAX
from ropewalk.app.node.background.steps import definitions_of
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.replay import replayed
from ropewalk.coordination.workflows.state import Entry
from ropewalk.core.codec import decode_value
from ropewalk.errors import Failed, Rejected
from tests.support.waiting import until_sync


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


async def random_order(flow):
    for each in asyncio.as_completed({flow.do(step_key) for _ in range(2)}):
        await each


async def after_giving_up_in_a_task(flow):
    await asyncio.gather(flow.do(down, tries=1), return_exceptions=True)
    await asyncio.gather(flow.do(down, tries=1))


async def right_after_a_cancellation(flow):
    task = asyncio.create_task(flow.do(down))
    await flow.sleep(1)
    task.cancel()
    await flow.do(down)


def delete(bucket: str, key: str = "", *, tries: int = 1) -> str:
    return f"{bucket}/{key}"


async def swallowed_key(flow):
    await flow.do(delete, "photos", key="7.jpg")


async def swallowed_tries(flow):
    await flow.do(delete, "photos", "7.jpg", tries=3)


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
        (random_order, "Pass it a list"),
        (after_giving_up_in_a_task, "down may have taken effect"),
        (right_after_a_cancellation, "down may have taken effect"),
        (swallowed_key, "the parameter `key` of delete would get its default"),
        (swallowed_tries, "the parameter `tries` of delete would get its default"),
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


def result_of(body):
    """Return the result of a run that is replayed in every minute."""
    app, order, _ = app_with(body)
    with app.test() as test:
        run = order.start_sync()
        for _ in range(5):
            test.advance(minutes=1)
            test.restart()
        return run.result_sync()


def test_an_option_is_no_argument_if_a_positional_one_fills_that_parameter():
    assert result_of(lambda flow: flow.do(delete, "photos", "7.jpg", key="first")) == "photos/7.jpg"


def test_a_deadline_that_has_passed_ends_a_sleep_or_wait_at_once():
    async def body(flow):
        return [await flow.sleep(-math.inf), await flow.wait("go", timeout_s=timedelta(hours=-2))]

    assert result_of(body) == [None, None]


def mail(to: str) -> str:
    if to in ("ben", "di"):
        raise ConnectionError
    return to


def mailing(*names):
    async def body(flow):
        sent = []
        for name in names:
            with suppress(Rejected):
                sent.append(await flow.do(mail, name, tries=1))
        return sent

    return body


def test_a_loop_goes_on_after_a_failed_item_but_does_not_repeat_one():
    assert result_of(mailing("ada", "ben", "di", "ada")) == ["ada", "ada"]
    with pytest.raises(WorkflowUsageError, match="Step mail may have taken effect"):
        result_of(mailing("ben", "di", "ben"))


def test_a_fallback_may_have_the_name_and_the_arguments_of_the_failed_step():
    class Backup:
        @staticmethod
        def mail(to: str) -> str:
            return f"{to} by post"

    async def body(flow):
        with suppress(Rejected):
            return await flow.do(mail, "ben", tries=1)
        return await flow.do(Backup.mail, "ben")

    assert result_of(body) == "ben by post"


def key_for(item: object) -> str:
    return step_key()


def branches(*minutes):
    async def body(flow):
        async def branch(item):
            await flow.sleep(60 * minutes[item])
            return [await flow.do(key_for, item), *await asyncio.gather(flow.do(key_for, item))]

        return await asyncio.gather(*map(branch, range(len(minutes))))

    return body


def test_parallel_steps_are_named_by_their_tasks_whichever_comes_first():
    keys = result_of(branches(1, 2))
    assert [[each.partition("-")[0] for each in branch] for branch in keys] == [
        ["key_for#task1", "key_for#task1.1"],
        ["key_for#task2", "key_for#task2.1"],
    ]
    assert result_of(branches(2, 1)) == keys


def test_the_key_of_a_parallel_step_does_not_pass_to_another_item():
    def keys_for(*items):
        return result_of(lambda flow: asyncio.gather(*(flow.do(key_for, each) for each in items)))

    assert len({*keys_for("a", "a", "a")}) == 3
    assert {*keys_for("a", "b", "c")} & {*keys_for("a", "c", "b")} == {"key_for"}


def test_the_undo_of_a_parallel_step_knows_its_key():
    undone = []

    def undo(item: object) -> None:
        undone.append((this_step().undoes, this_step().result))

    async def body(flow):
        await asyncio.gather(*(flow.do(key_for, each, undo=undo) for each in "ab"))
        raise Refuse("no")

    with pytest.raises(Refuse):
        result_of(body)
    assert [undoes == f"order:7/{key}" for undoes, key in undone] == [True, True]


def test_the_keys_of_a_parallel_job_and_of_its_undo_do_not_pass_to_another_item():
    def keys_for(*items):
        async def body(flow):
            await asyncio.gather(*(flow.do(charge, each, undo=refund) for each in items))
            raise Refuse("no")

        (app, order, _), charged, refunded = app_with(body), {}, {}

        @app.job
        def charge(item: str) -> None:
            charged[item] = this_step().key

        @app.job
        def refund(item: str) -> None:
            refunded[item] = this_step().key, this_step().undoes

        with app.test(), pytest.raises(Refuse):
            order.call_sync()
        assert {item: undoes for item, (_, undoes) in refunded.items()} == charged
        # Only the run's incarnation and the undo's serial differ between two tests.
        return {(key.count("/undo"), key.split("/")[-1]) for item in items[1:] for key in refunded[item]}

    assert len(keys := keys_for("a", "b", "c")) == 4
    assert keys.isdisjoint(keys_for("a", "c", "b"))


def test_the_stored_journal_of_parallel_steps_goes_on():
    entries = decode_value((Path(__file__).parents[2] / "parallel-steps-15.msgpack").read_bytes(), list[Entry])
    assert {each.step for each in entries} >= {"sleep#task2", "key_for#task1", "key_for#task1.1"}
    _, order, _ = app_with(branches(1, 9))
    replay = replayed("order:7", definitions_of(order.code)["order"], entries)
    replay.check_changes()
    waiting = [name for name, ask in replay.asked.items() if ask.ended is None]
    replay.close()
    assert (replay.misfit, waiting) == ("", ["sleep#task2"])


def test_as_completed_starts_a_list_in_its_order():
    async def body(flow):
        keys = [await each for each in asyncio.as_completed([flow.do(key_for, item) for item in range(20)])]
        await flow.sleep(120)
        return sorted(keys)

    assert result_of(body) == result_of(body)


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
