"""A command's answer or cancellation reaches its run, by id or by key, even if it arrives first."""

import asyncio
from datetime import timedelta

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.models.ignored import warn_once
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.transaction import current
from ropewalk.errors import NotAccepted
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from tests.support.waiting import until

app, shop, desk, seen = App("answers"), App("shop"), App("desk"), []
HOUR = timedelta(hours=1)


@app.workflow(reuse="same")
async def fulfil(flow: Flow) -> str | None:
    return await flow.wait("approve", timeout_s=86_400)


@app.workflow(reuse="same")
async def chase(flow: Flow) -> None:
    await flow.do(remind)


@app.job(reuse="same")
def dun() -> None:
    seen.append("ran")


@app.command(internal=True)
def remind() -> None:
    seen.append("ran")


@app.command
def begin(name: str, key: str | None) -> str:
    options = {"replace": False} if key is not None and name in app.code.commands else {}
    return app.code.functions[name].using(key=key, after=HOUR, **options).enqueue()


@shop.command
def order(key: str | None) -> list[str]:
    return [fulfil.using(key=key).enqueue(), *(each.using(key=key, after=HOUR).enqueue() for each in (dun, chase))]


@app.command
def approve(run: str, value: str) -> None:
    fulfil.answer(run, "approve", value)


@app.command
def cancel(run: str) -> None:
    app.cancel(run)


@app.command
def cancel_all(key: str) -> None:
    app.cancel(key=key)


@shop.command
def order_reminder(key: str | None) -> str:
    return remind.using(key=key).enqueue()


@app.command(internal=True)
def finish() -> None:
    seen.append("finished")


@shop.command
def order_finish() -> None:
    finish.enqueue()


@app.command
def store_tombstone() -> None:
    sample = b'{"command":"","cancels":true,"cancellations":{"remind":["desk",9000000000000000000]}}'
    queue.enqueue(current(""), Call("ropewalk.inbox", sample, "ab"), key="7", when=HOUR)


@desk.command
def withdraw(run: str) -> None:
    desk.cancel(run)


@pytest.fixture
def held(monkeypatch):
    """The senders whose messages are not delivered."""
    deliver, held = ReplicaSet.deliver, {"shop/0"}

    async def delayed(replicas, delivery):
        if delivery.sender in held:
            raise NotAccepted("It is held.")
        return await deliver(replicas, delivery)

    monkeypatch.setattr(ReplicaSet, "deliver", delayed)
    return held


@pytest.fixture(params=[1, 3])
def test(request):
    seen.clear()
    with app.test(partitions=request.param, together=[shop]) as test:
        yield test


@pytest.mark.parametrize("key", ["7", "order:7", "fulfil:7", "Zoë", "k" * 128])
@pytest.mark.parametrize("is_early", [False, True])
def test_the_first_answer_by_key_counts_and_others_are_harmless(test, key, is_early, caplog):
    if not is_early:
        begin.call_sync("fulfil", key)
    approve.call_sync(key, "first")
    approve.call_sync(key, "second")
    test.restart()
    assert fulfil.run_with_id(begin.call_sync("fulfil", key)).result_sync() == "first"
    approve.call_sync(key, "late")
    test.advance(2 * HOUR)
    assert "dead letter" not in caplog.text


def test_an_unclaimed_answer_becomes_a_dead_letter_after_an_hour(test, caplog):
    approve.call_sync("7", "yes")
    test.advance(minutes=59)
    assert not caplog.text
    test.advance(minutes=1)
    assert "No run with the id or key '7' has claimed the answer 'approve'" in caplog.text
    assert fulfil.using(key="7").call_sync() is None


@pytest.mark.parametrize("name", ["dun", "chase", "remind"])
def test_a_cancellation_by_key_reaches_the_run_or_is_refused(test, name):
    for key in "order:7", f"{name}:8", "9":
        begin.call_sync(name, key)
    cancel.call_sync("order:7")
    cancel.call_sync(f"{name}:8")
    with pytest.raises(Refuse, match="not the key"):
        cancel.call_sync("9")
    test.advance(2 * HOUR)
    assert seen == ["ran"]


@pytest.mark.parametrize("key", ["dun:7", "Zoë"])
def test_an_explicit_key_cancels_its_work_in_all_functions_and_no_run_with_that_id(test, key):
    for name in "dun", "chase", "remind":
        begin.call_sync(name, key)
    spared = begin.call_sync("dun", "7")
    cancel_all.call_sync(key)
    test.advance(2 * HOUR)
    assert (seen, dun.run_with_id(spared).result_sync()) == (["ran"], None)


@pytest.mark.parametrize("name", ["dun", "chase", "remind"])
def test_cancelled_work_is_not_due(test, name):
    first = begin.call_sync(name, None)
    test.advance(minutes=10)
    begin.call_sync(name, "7")
    cancel.call_sync(first)
    assert test.next_due_in == HOUR
    cancel_all.call_sync("7")
    assert test.next_due_in is None


def test_a_cancellation_spares_later_starts_and_runs_whose_key_is_its_id(test, caplog):
    warn_once.cache_clear()
    begin.call_sync("chase", "dun:a")
    assert "has the form of an id of dun" in caplog.text
    for id_ in "dun:a", "chase:a", "dun:b", "chase:b", "removed:a":
        cancel.call_sync(id_)
    begin.call_sync("dun", "a")
    begin.call_sync("chase", "a")
    order.call_sync("b")
    test.advance(days=93)
    assert (len(seen), test._due_times_ns()) == (5, [])


@pytest.mark.parametrize("key", [None, "7"])
def test_an_answer_and_a_cancellation_wait_for_the_start_of_another_app(held, key):
    async def main():
        async with app.open("memory:", together=[shop]) as node:
            answered, *cancelled = await order.call(key)
            await approve.call(answered, "yes")
            for each in cancelled:
                await cancel.call(each)
            await until(lambda: not node.replicas[0].partition.mailbox.waiting)
            held.clear()
            assert await fulfil.run_with_id(answered).result(timeout_s=60) == "yes"
            for function, id_ in zip((dun, chase), cancelled, strict=True):
                with pytest.raises(Refuse, match="cancelled"):
                    await function.run_with_id(id_).result(timeout_s=60)

    asyncio.run(main())


@pytest.mark.anyio
async def test_a_cancellation_waits_for_the_command_of_another_app(held):
    seen.clear()
    async with app.open("memory:", together=[shop, desk]) as node:
        for canceller, key in (cancel, None), (cancel, "7"), (withdraw, None), (withdraw, "8"):
            await canceller.call(await order_reminder.call(key))
        await order_reminder.call("order:9")
        await cancel.call("order:9")
        await until(lambda: not node.colocated["desk"].replicas[0].partition.mailbox.waiting)
        await order_finish.call()
        held.clear()
        await until(lambda: "finished" in seen)
    assert seen == ["finished"]


def test_a_kept_cancellation_spares_a_later_command_and_is_removed(test):
    id_ = order_reminder.call_sync("7")
    for _ in range(2):
        test.advance(HOUR)
        cancel.call_sync(id_)
    order_reminder.call_sync("7")
    test.advance(days=1)
    assert (seen, test._due_times_ns()) == (["ran"] * 2, [])
    assert not any(each.store.page(b"k", b"l", limit=1) for each in test._machines)


@pytest.mark.anyio
async def test_an_answer_waits_for_the_restart_of_a_cancelled_key_unless_it_is_older(held):
    async with app.open("memory:", together=[shop]) as node:
        await cancel.call(id_ := await begin.call("fulfil", "7"))
        await approve.call(id_, "late")
        await order.call("7")
        await approve.call(id_, "yes")
        await until(lambda: not node.replicas[0].partition.mailbox.waiting)
        held.clear()
        await until(lambda: not node.colocated["shop"].replicas[0].partition.mailbox.waiting)
        assert await fulfil.run_with_id(id_).result(timeout_s=60) == "yes"


@pytest.mark.parametrize("is_enqueued", [False, True])
def test_an_answer_to_a_forgotten_run_spares_the_next_run_with_its_id(test, is_enqueued, caplog):
    id_ = begin.call_sync("fulfil", "7")
    test.advance(days=40)
    approve.call_sync(id_, "late")
    test.advance(minutes=1)
    begin.call_sync("fulfil", "7") if is_enqueued else fulfil.using(key="7").start_sync()
    assert fulfil.run_with_id(id_).result_sync() is None
    assert "is older than the run" in caplog.text


def test_the_stored_sample_of_a_tombstone_cancels_only_its_key(test):
    store_tombstone.call_sync()
    for key in "78":
        order_reminder.call_sync(key)
    test.advance(2 * HOUR)
    assert seen == ["ran"]
