"""After an outage, a wait times out only once the events that came in time are handled, in virtual time."""

import asyncio

import pytest

from ropewalk import App, Flow
from ropewalk.app.node.background.event_delivery import _AppSubscription
from ropewalk.errors import NotAccepted
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.callables.workflows.test_deadlines import started
from tests.runtime.partition.test_leader import seconds_pass

bank, shop = App("bank"), App("deadlines")
WAIT_S = 3_600


@bank.command
def capture(run: str) -> None:
    bank.publish("captured", run)


@shop.workflow
async def fulfil(flow: Flow) -> str | None:
    return await flow.wait("paid", timeout_s=WAIT_S)


@shop.subscribe(bank, "captured")
def on_capture(run: str) -> None:
    fulfil.answer(run, "paid", "yes")


@shop.command
def pay_at_desk(run: str) -> None:
    fulfil.answer(run, "paid", "cash")


@shop.command
def ping() -> None:
    shop.publish("pong", "")


@shop.command
def ping_later() -> None:
    ping.enqueue()


async def after_outage(partitions=1):
    """Return a function that opens both apps, and runs whose events came in time, too late, and never."""
    engine, now_s = MemoryEngine(), asyncio.get_running_loop().time
    options = {"partitions": partitions, "clock_ns": lambda: int((1_800_000_000 + skipped_s + now_s()) * 10**9)}
    skipped_s = 0
    async with shop.open(engine, together=[bank], **options) as node:
        runs = [await started(node, fulfil, "waiting") for _ in range(3)]
    async with bank.open(engine, clock_ns=options["clock_ns"]):
        await capture.call(runs[0].id)
        skipped_s = 2 * WAIT_S
        await capture.call(runs[1].id)
    return lambda: shop.open(engine, together=[bank], **options), runs


def delay_pages(monkeypatch, seconds):
    checked = _AppSubscription.checked

    async def delayed(subscription, partition, events):
        await seconds_pass(seconds)
        return await checked(subscription, partition, events)

    monkeypatch.setattr(_AppSubscription, "checked", delayed)


async def results_and_seconds(runs):
    began_s = asyncio.get_running_loop().time()
    results = [await each.result(timeout_s=600) for each in runs]
    return results, asyncio.get_running_loop().time() - began_s


@pytest.mark.parametrize("partitions", [1, 3])
def test_an_event_that_came_in_time_counts_and_the_wait_holds_no_command_and_raises_no_alert(partitions, monkeypatch):
    async def main():
        reopen, runs = await after_outage(partitions)
        delay_pages(monkeypatch, 100)
        async with reopen() as node:
            await ping_later.call()
            for _ in range(9):
                await seconds_pass(10)
                assert node.cluster.attention.entries() == []
                assert sum(each.partition.feed.last for each in node.replicas) == 1
            assert (await results_and_seconds(runs))[0] == ["yes", None, None]

    run_virtual(main())


def test_a_stalled_outbox_raises_the_alert_after_30_seconds_despite_a_backlog_of_events(monkeypatch):
    deliver, is_cut = ReplicaSet.deliver, False

    async def unless_cut(replicas, delivery):
        if is_cut and (delivery.sender, delivery.receiver) == ("deadlines/0", "deadlines-workflows/0"):
            raise NotAccepted("The link is cut.")
        return await deliver(replicas, delivery)

    def stalls(node):
        return [each.problem for each in node.cluster.attention.entries() if each.kind == "workflow"]

    async def main():
        nonlocal is_cut
        now_s = asyncio.get_running_loop().time
        async with shop.open("memory:", together=[bank], clock_ns=lambda: int((1.8e9 + now_s()) * 10**9)) as node:
            run = await started(node, fulfil, "waiting")
            await seconds_pass(WAIT_S - 5)
            is_cut = True
            await pay_at_desk.call(run.id)
            await capture.call(run.id)
            await seconds_pass(30)
            assert stalls(node) == []
            await seconds_pass(10)
            assert stalls(node) == ["Waits in deadlines-workflows don't time out."]
            is_cut = False
            assert await run.result(timeout_s=600) == "cash"

    monkeypatch.setattr(ReplicaSet, "deliver", unless_cut)
    delay_pages(monkeypatch, 10_000)
    run_virtual(main())


def test_timeouts_wait_two_minutes_for_a_backlog(monkeypatch):
    async def main():
        reopen, runs = await after_outage()
        delay_pages(monkeypatch, 10_000)
        async with reopen():
            results, seconds = await results_and_seconds(runs)
        assert results == [None] * 3
        assert 110 < seconds < 125

    run_virtual(main())


def test_timeouts_wait_only_briefly_for_a_source_that_does_not_answer(monkeypatch, caplog):
    async def refuse(*_):
        raise NotAccepted("It is down.")

    async def main():
        reopen, runs = await after_outage()
        monkeypatch.setattr("ropewalk.events.subscriptions._ask_feeds", refuse)
        async with reopen():
            results, seconds = await results_and_seconds(runs)
        assert results == [None] * 3
        assert seconds < 15

    run_virtual(main())
    assert "deadlines: timeouts no longer wait for the events of bank, which doesn't answer." in caplog.messages
