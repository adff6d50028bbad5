"""Timers and expiry wait for the events from before their time, but only while a subscription is behind."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta

import pytest

from ropewalk import App
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import EVENT_GATE
from ropewalk.app.database.transactions.event_gate import EventGate, begin_record, stored_event_gate
from ropewalk.app.node.background.event_delivery import _AppSubscription
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import open_tasks
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.background.test_event_deadlines import delay_pages
from tests.app.node.optimistic import test_followers as followers
from tests.runtime.partition.test_leader import seconds_pass

bank, hall = App("bank"), App("hall")


@dataclass
class Seat:
    id: str
    state: str = "held"


@dataclass
class Offer:
    id: str
    until: datetime | None


seats, offers = hall.table(Seat), hall.table(Offer, expires="until")


@bank.command
def pay(seat: str, times: int = 1) -> None:
    for _ in range(times):
        bank.publish("paid", seat)


@hall.command
def hold(id: str, seconds: float) -> None:
    seats.add(Seat(id))
    offers.add(Offer(id, hall.now() + timedelta(seconds=seconds)))
    release.using(after=timedelta(seconds=seconds)).enqueue(id)


@hall.command
def release(id: str) -> None:
    if seats[id].state == "held":
        seats[id].state = "released"


@hall.command
def release_soon(id: str) -> None:
    release.enqueue(id)


@hall.subscribe(bank, "paid")
def confirm(id: str) -> None:
    if id in seats and seats[id].state == "held":
        seats[id].state = "sold"
    if id in offers:
        offers[id].until = None


@hall.query
def state(id: str) -> str:
    return seats[id].state


@hall.command
def has_offer(id: str) -> bool:
    return id in offers


class Site:
    def __init__(self, partitions=1):
        self.engine, self.partitions, self.skipped_s = MemoryEngine(), partitions, 0
        self.now_s = asyncio.get_running_loop().time

    def clock_ns(self):
        return int((1_800_000_000 + self.skipped_s + self.now_s()) * 10**9)

    def open(self, **options):
        return hall.open(self.engine, together=[bank], partitions=self.partitions, clock_ns=self.clock_ns, **options)

    @asynccontextmanager
    async def after_outage(self, *, is_copied=False):
        """Open the apps, with overdue seats that were paid in time, too late, and never."""
        async with self.open():
            for id_ in "timely", "late", "unpaid", "cancelled":
                await hold.call(id_, 600)
        async with bank.open(self.engine, clock_ns=self.clock_ns):
            await pay.call("timely")
            self.skipped_s += 3_600
            await pay.call("late")
        if is_copied:
            async with self.open(copy=True):
                self.skipped_s += 3_600
        async with self.open() as node:
            yield node

    async def seconds_until_released(self, id_):
        began_s = self.now_s()
        while await state.call(id_) != "released":
            await seconds_pass(0.05)
        return self.now_s() - began_s


def test_the_stored_gate_is_read():
    assert stored_event_gate({EVENT_GATE: b"\x94\x07\x09\x91\xa7confirm\xc3"}) == EventGate(7, 9, ["confirm"], True)


@pytest.mark.parametrize("partitions", [1, 3])
def test_after_an_outage_a_timely_event_comes_first_and_other_work_goes_on(partitions, monkeypatch):
    async def main():
        delay_pages(monkeypatch, 20)
        async with Site(partitions).after_outage():
            await release_soon.call("cancelled")
            async with open_tasks() as tasks:
                asking = tasks.create_task(has_offer.using(deadline_s=120).call("timely"))
                await seconds_pass(15)
                assert [await state.call(each) for each in ("cancelled", "unpaid")] == ["released", "held"]
            assert asking.result()
            await seconds_pass(60)
            assert [await state.call(each) for each in ("timely", "unpaid")] == ["sold", "released"]
            assert [await has_offer.call(each) for each in ("timely", "late", "unpaid")] == [True, False, False]

    run_virtual(main())


def test_held_data_waits_for_its_events_from_its_resumption_on(monkeypatch):
    async def main():
        delay_pages(monkeypatch, 5)
        async with Site().after_outage(is_copied=True) as node:
            await seconds_pass(200)
            await node.cluster.hold.resume()
            await seconds_pass(30)
            assert [await state.call(each) for each in ("timely", "unpaid")] == ["sold", "released"]

    run_virtual(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_timer_waits_for_a_backlog_that_begins_while_the_app_runs(partitions, monkeypatch):
    async def main():
        async with Site(partitions).open():
            await hold.call("timely", 19)
            await seconds_pass(10)
            delay_pages(monkeypatch, 3)
            for _ in range(8):
                await pay.call("other", 500)
            await pay.call("timely")
            await seconds_pass(60)
            assert await state.call("timely") == "sold"

    run_virtual(main())


def test_a_current_subscription_delays_no_timer_and_asks_its_source_nothing(monkeypatch):
    async def main():
        async with (site := Site()).open():
            await seconds_pass(5)
            monkeypatch.setattr(_AppSubscription, "_ends_at", lambda *_: asked.append(1))
            for id_ in "abc":
                await pay.call("other")
                await hold.call(id_, 1)
                assert await site.seconds_until_released(id_) < 1.1

    asked = []
    run_virtual(main())
    assert asked == []


@pytest.mark.parametrize(("is_down", "seconds"), [(True, 10), (False, 120)])
def test_a_source_that_stays_down_or_behind_delays_timers_once(is_down, seconds, monkeypatch):
    async def refuse(*_):
        raise NotAccepted("It is down.")

    async def main():
        if is_down:
            monkeypatch.setattr("ropewalk.events.subscriptions._ask_feeds", refuse)
        delay_pages(monkeypatch, 10_000)
        async with (site := Site()).after_outage():
            assert await site.seconds_until_released("unpaid") == pytest.approx(seconds, abs=2)
            for id_ in "abc":
                await hold.call(id_, 5)
                assert await site.seconds_until_released(id_) < 5.1

    run_virtual(main())


def test_commands_that_followers_run_wait_for_an_expired_row_too(monkeypatch):
    app = App("tallies")
    rows = app.table(Offer, expires="until")

    @app.command
    def offer(id: int) -> None:
        rows.add(Offer(str(id), app.now() + timedelta(seconds=5 if id % 2 else 3_600)))

    @app.command
    def is_offered(id: int) -> bool:
        return str(id) in rows

    @app.subscribe("bank", "paid", at="http://127.0.0.1:1")
    def keep(id: str) -> None:
        rows[id].until = None

    async def ask(node, request):
        try:
            return await followers.alone(node, request)
        except NotAccepted:
            return "later"

    async def answers(node):
        return set(await asyncio.gather(*(ask(node, each) for each in followers.requests_of(is_offered))))

    async def main():
        async with followers.cluster(*(app.service() for _ in range(3))) as nodes:
            await followers.together(nodes[1], followers.requests_of(offer))
            await seconds_pass(10)
            # From this batch, the follower learns that the command needs the time.
            await answers(nodes[1])
            followers.outcomes()
            assert await answers(nodes[1]) == {True, "later"}
            assert followers.outcomes()["valid"]
            await seconds_pass(60)
            assert await answers(nodes[1]) == {True, False}

    monkeypatch.setattr("ropewalk.events.subscriptions._connect_and_follow", lambda *_: asyncio.Event().wait())
    monkeypatch.setattr("ropewalk.app.node.background.event_progress._SILENCE_MAX_S", 60)
    run_virtual(main())


def test_a_timer_that_ends_the_process_runs_first_in_the_next_term():
    store = Overlay({})
    assert begin_record(store, 100, [], is_held=False) == 0
    # The gate lapses, which lets timers pass only from the next record on.
    assert [begin_record(store, 10**12, None, is_held=False) for _ in range(2)] == [0, None]
    assert begin_record(store, 10**13, [], is_held=False) == 10**12
