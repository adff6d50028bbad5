"""The idempotency keys of the runs that have one key in turn, and what an undo knows of its step."""

from dataclasses import dataclass
from decimal import Decimal
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError
from ropewalk.coordination.jobs.client import read, submit
from ropewalk.coordination.jobs.messages import ListQueues, QueueView, SplitQueue
from ropewalk.coordination.workflows.state import KeyHistory, What
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import operate, settle, state_of, virtual_node
from tests.support.waiting import Wait


def shop(*, as_job=False, **options):
    app, keys, incarnations = App("shop"), [], []
    options = {"reuse": "same"} | options

    async def note() -> None:
        keys.append(this_step().key)

    async def charge() -> None:
        keys.append(this_step().key)
        incarnations.append(this_step()._identity.incarnation)

    step = app.job(charge, **options) if as_job else charge

    @app.workflow(**options)
    async def order(flow: Flow, end: str) -> None:
        await flow.do(note)
        await flow.do(step, undo=note)
        if end == "refused":
            raise Refuse("no")
        if end == "waits":
            await flow.wait("never", timeout_s=10**8)

    @app.command
    def replace(end: str) -> None:
        app.cancel("order:a")
        order.using(key="a").enqueue(end)

    def keys_of(start, *args):
        keys.clear()
        start(*args)
        return [each.replace("order:a/", "") for each in keys]

    place = order.using(key="a").start_sync
    return SimpleNamespace(**locals())


def histories(test):
    return [each for _, each in state_of(test).items() if isinstance(each, KeyHistory)]


def test_only_a_step_that_was_undone_gets_another_key():
    s, seen = shop(), []
    with s.app.test() as test:
        for end in "refused", "refused", "done", "done":
            seen.append(s.keys_of(s.place, end))
            test.advance(days=60)
            test.restart()
    assert seen == [
        ["note", "charge", "undo:charge"],
        ["note", "1/charge", "1/undo:charge"],
        *[["note", "2/charge"]] * 2,
    ]
    assert s.incarnations == [1, 2, 3, 4]


def test_replacing_a_cancelled_run_renews_all_keys_and_a_resent_start_repeats_them():
    s = shop()
    with s.app.test() as test:
        s.place("waits")
        assert s.keys_of(s.replace.call_sync, "done") == ["undo:charge", "1/note", "2/charge"]
        test.advance(days=2)
        assert s.keys_of(s.place, "done") == ["1/note", "2/charge"]


@pytest.mark.parametrize(("options", "stays"), [({}, 0), ({"as_job": True}, 1), ({"reuse": "never"}, 1)])
def test_only_a_chosen_key_leaves_a_history_which_goes_unless_its_number_was_used(options, stays):
    s = shop(**options)
    with s.app.test() as test:
        s.place("refused")
        s.order.start_sync("refused")
        test.advance(days=89)
        assert len(histories(test)) == 1
        test.advance(days=2)
        assert len(histories(test)) == stays


def test_a_job_step_has_the_number_of_its_run():
    s = shop(as_job=True)
    with s.app.test() as test:
        for number in 1, 2:
            assert s.keys_of(s.place, "done") == ["note", f"workflow/{number}/step/charge"]
            test.advance(days=100)


def test_with_reuse_new_a_key_runs_again_as_soon_as_its_run_has_ended():
    s = shop(reuse="new")
    with s.app.test():
        seen = [s.keys_of(s.place, end) for end in ("done", "waits", "waits")]
    assert seen == [["1.0/note", "1.0/charge"], ["2.0/note", "2.0/charge"], []]


def test_with_reuse_new_a_job_is_numbered_even_after_it_was_forgotten():
    s = shop(as_job=True, reuse="new")
    with s.app.test() as test:
        for days in 0, 400, 0:
            s.step.using(key="a").call_sync()
            test.advance(days=days)
    assert (s.keys, s.incarnations) == (["charge:a#1", "charge:a#2", "charge:a#3"], [1, 2, 3])


@pytest.mark.parametrize("is_job", [False, True])
def test_with_reuse_new_the_retries_of_one_start_give_one_run(is_job):
    s = shop(as_job=is_job, reuse="new")
    function, args = (s.step.using(key="a"), ()) if is_job else (s.order.using(key="a"), ("done",))
    with s.app.test() as test:
        options = function._keyed(function._options)
        for each in options, options, msgspec.structs.replace(options, start_id=7):
            test.call_sync(function, function._outgoing(args, {}), each)
    assert s.incarnations == [1, 2]


@pytest.mark.parametrize("is_job", [False, True])
def test_with_reuse_never_a_key_is_refused_once_its_result_is_gone(is_job):
    s = shop(as_job=is_job, reuse="never")
    start = s.step.using(key="a").start_sync if is_job else lambda: s.place("done")
    with s.app.test() as test:
        assert start().id == start().id
        test.advance(days=400)
        with pytest.raises(Refuse) as refusal:
            start()
    assert (refusal.value.code, s.incarnations) == ("key_reused", [1])


def test_a_queue_that_is_split_off_takes_the_counts_of_its_keys():
    async def story():
        async with virtual_node(s.app) as node:
            await s.step.using(key="a").call()
            assert (await submit(node, SplitQueue("charge"))).count == 1
            wait = Wait()
            while not any(each.partition for each in await read(node, ListQueues(), list[QueueView])):
                await wait.pause()
            await s.step.using(key="a").call()

    s = shop(as_job=True, reuse="new")
    run_virtual(story())
    assert s.keys == ["charge:a#1", "charge:a#2"]


def test_with_reuse_never_a_cancelled_run_is_not_replaced():
    s = shop(reuse="never")
    with s.app.test():
        s.place("waits")
        assert s.keys_of(s.replace.call_sync, "waits") == ["undo:charge"]


@pytest.mark.parametrize(
    "options", [{"reuse": "always"}, {"version": 0}, {"version": "2"}, {"oldest": 2}, {"on_failure": "stop"}], ids=str
)
def test_an_invalid_option_is_named(options):
    with pytest.raises(AppUsageError, match=f"order has {next(iter(options))}="):
        shop(**options)


@dataclass
class Payment:
    key: str
    amount: Decimal


async def pay(is_lost: bool) -> Payment:
    if is_lost:
        raise OSError("no reply")
    return Payment(this_step().key, Decimal("1.50"))


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("jobs", ["", "step", "undo", "step undo"])
def test_an_undo_has_its_steps_key_and_result_and_keeps_its_own_key_in_a_retry(jobs, is_lost):
    app, seen = App("shop"), []

    async def refund(is_lost: bool) -> None:
        seen.append((this_step().key, this_step().undoes, this_step().result))
        if len(seen) == 1:
            raise OSError("no reply")

    step, undo = (app.job(f, tries=1) if role in jobs else f for role, f in (("step", pay), ("undo", refund)))

    @app.workflow(reuse="same", on_failure="compensate")
    async def order(flow: Flow) -> None:
        await flow.sleep(1)
        await flow.do(step, is_lost, undo=undo, tries=1)
        raise Refuse("no")

    with app.test() as test:
        run = order.using(key="a").start_sync()
        settle(test)
        operate(test, run.id, What.RETRIED)
    key = "workflow/order:a/1/step/pay" if "step" in jobs else "order:a/pay"
    assert seen == [(seen[0][0], key, None if is_lost else Payment(key, Decimal("1.50")))] * 2
