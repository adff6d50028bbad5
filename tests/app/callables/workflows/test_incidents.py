"""An answer that no run reads, and a refusal after a failed attempt, are kept for an operator, and then expire."""

import asyncio
import time
from pathlib import Path

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.coordination.workflows import client, incidents
from ropewalk.coordination.workflows.messages import Answer, DiscardIncidents
from ropewalk.coordination.workflows.state import Value
from ropewalk.core.codec import decode_value
from ropewalk.core.keyed import Applied
from ropewalk.errors import Rejected
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.effects.journals import discard_incidents
from tests.support.waiting import until

app, errors, refunds = App("tickets"), [], []


@app.workflow(reuse="same")
async def checkout(flow: Flow) -> int | None:
    async with asyncio.TaskGroup() as tasks:
        paid = tasks.create_task(flow.wait("paid", timeout_s=600))
        if await flow.wait("left", timeout_s=600):
            paid.cancel()
    await flow.sleep(600)
    return None if paid.cancelled() else paid.result()


@app.command
def act(actions: list[str]) -> None:
    for action in actions:
        if action == "start":
            checkout.using(key="7").enqueue()
        elif action == "cancel":
            app.cancel("checkout:7")
        else:
            name, value = action.split("=")
            checkout.answer("7", name, int(value))


@app.job(tries=10)
async def charge() -> None:
    if (error := errors.pop()) is None:
        await asyncio.Event().wait()
    raise error


async def refund() -> None:
    refunds.append(this_step().result)


@app.workflow(on_failure="compensate")
async def order(flow: Flow, form: str, has_undo: bool) -> None:
    await flow.do(charge if form == "job" else charge.function, undo=refund if has_undo else None, tries=10)


def journal(test):
    return test._partitions[test._journal_at].machine


def kept(test):
    rows = []
    while page := incidents.listed(journal(test)._state, after=rows[-1].cursor if rows else ""):
        rows += page
    return rows


@pytest.mark.parametrize(
    ("story", "values"),
    [
        ("start, paid=1, paid=1, 30, paid=1", [1, 1]),
        ("start, 11, paid=1, paid=1, 30, paid=1", [1, 1, 1]),
        ("start, 30, paid=1", [1]),
        ("start, paid=1, paid=2", [2]),
        ("paid=1 paid=2, start", [2]),
        ("start, payed=1", [1]),
        ("start, left=9, paid=1", [1]),
        ("start, cancel, paid=1", [1]),
        ("start, cancel paid=1", [1]),
        ("start paid=1 cancel", [1]),
        ("start, cancel start paid=1 paid=2", [2]),
        ("start, cancel start paid=1 cancel", [1]),
    ],
)
def test_each_unread_answer_is_kept_until_it_is_discarded(story, values, caplog):
    """A story has commands, and pauses in minutes."""
    with app.test() as test:
        for part in f"{story}, 25".split(", "):
            if not part.isdigit():
                act.call_sync(part.split())
            test.advance(minutes=int(part) if part.isdigit() else 0)
        test.restart()
        assert [each.kind for each in journal(test).findings(test._now_ns)] == ["workflow_incidents"]
        assert caplog.text.count("an answer that no run has read") == len(values)
        test.advance(days=30)
        assert [(each.id, each.value) for each in kept(test)] == [("checkout:7", each) for each in values]
        assert test.next_due_in is None
        discard_incidents(test, "checkout:7")
        assert (list(journal(test).findings(test._now_ns)), kept(test)) == ([], [])
        test.advance(days=90)
        assert test._due_times_ns() == []


@pytest.mark.parametrize(("version", "count"), [(14, 100), (15, 250)])
def test_a_run_keeps_all_its_incidents_in_order_and_earlier_logs_the_first(monkeypatch, version, count):
    monkeypatch.setattr("ropewalk.coordination.workflows.service.VERSION", version)
    with app.test() as test:
        act.call_sync(["start", *(f"paid={each}" for each in range(251))])
        test.advance()
        assert [each.value for each in kept(test)] == list(range(1, count + 1))
        discard_incidents(test, "checkout:7")
        assert kept(test) == []


def test_stored_incidents_beyond_the_first_hundred_are_listed_found_again_and_discarded():
    """The sample has the answers 0 to 101 of a caller, and 102 of a command."""
    state = decode_value((Path(__file__).parents[2] / "incidents-15.msgpack").read_bytes(), dict[str, Value])
    last = incidents.listed(state, after="checkout:7/99/checkout:7")
    assert sorted(each.value for each in last) == [100, 101, 102]
    repeat = incidents.with_answer(state, Applied(None), Answer("checkout:7", "paid", 101), "Late.", 10**18)
    assert repeat.writes.keys() <= state.keys()
    assert incidents.discard(state, DiscardIncidents("checkout:7", [each.cursor for each in last])).reply == 3


@pytest.mark.anyio
async def test_an_abandoned_run_leaves_the_answers_since_its_pause(caplog):
    async def waits():
        return len((await client.workflow(node, run.id)).waits_for) == 2

    async with app.open("memory:") as node:
        run = await checkout.start()
        await until(waits)
        await client.pause(node, run.id, who="ada")
        await run.answer("paid", 1)
        await client.abandon(node, run.id, who="ada")
        assert [each.value for each in await client.list_incidents(node)] == [1]
        await until(lambda: "an answer that no run has read" in caplog.text)


@pytest.mark.anyio
async def test_a_retry_turns_the_dead_letter_of_an_unclaimed_answer_into_an_incident():
    engine = MemoryEngine()
    async with app.open(engine) as node:
        await act.call(["paid=1"])
        await until(lambda: not node.replicas[0].partition.mailbox.waiting)
    async with app.open(engine, clock_ns=lambda: time.time_ns() + 7_200 * 10**9) as node:
        [replica] = node.companions["tickets-workflows"].replicas
        await until(replica.dead_letters)
        await retry_aside(node, RetryAside())
        assert (replica.dead_letters(), [each.value for each in await client.list_incidents(node)]) == ([], [1])


@pytest.mark.parametrize("form", ["plain", "job"])
@pytest.mark.parametrize(("failures", "has_undo", "steps"), [(1, True, ["charge"]), (0, True, []), (1, False, [])])
def test_a_refusal_is_an_incident_if_a_failed_attempt_may_need_the_undo(form, failures, has_undo, steps):
    errors[:] = [Refuse("declined")] + [TimeoutError()] * failures
    refunds.clear()
    with app.test() as test:
        with pytest.raises(Refuse, match="declined"):
            order.call_sync(form, has_undo)
        assert [each.step for each in kept(test)] == steps
    assert refunds == [None] * len(steps)


@pytest.mark.parametrize("form", ["plain", "job"])
def test_a_step_that_uses_up_its_tries_is_an_incident_and_is_logged(form, caplog):
    async def main():
        async with app.open(MemoryEngine(), clock_ns=virtual_loop().now_ns) as node:
            with pytest.raises(Rejected, match="used its tries"):
                await (await order.start(form, False)).result(timeout_s=7_200)
            assert [(each.kind, each.step) for each in await client.list_incidents(node)] == [
                ("failed_step", "charge")
            ]

    errors[:] = [TimeoutError()] * 10
    run_virtual(main())
    assert "failed at attempt 10" in caplog.text


@pytest.mark.parametrize("form", ["plain", "job"])
def test_a_refusal_after_an_interrupted_attempt_is_an_incident(form):
    async def main():
        engine, clock_ns = MemoryEngine(), virtual_loop().now_ns
        async with app.open(engine, clock_ns=clock_ns):
            run = await order.start(form, True)
            await until(lambda: len(errors) == 1)
        async with app.open(engine, clock_ns=clock_ns) as node:
            with pytest.raises(Refuse, match="declined"):
                await run.result(timeout_s=60)
            assert [each.kind for each in await client.list_incidents(node)] == ["refused_step"]

    errors[:] = [Refuse("declined"), None]
    run_virtual(main())
