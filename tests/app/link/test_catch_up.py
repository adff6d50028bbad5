"""The order of linked commands, timers and expiry after an outage."""

import asyncio
import time
from contextlib import suppress
from datetime import datetime, timedelta

import msgspec
import pytest

from ropewalk import App
from ropewalk.app.background import event_delivery, link_progress
from ropewalk.app.cross_partition import queries
from ropewalk.app.link.start_checks import local_links
from ropewalk.app.store.schema import LINK_GATE
from ropewalk.app.transactions.link_gate import LinkGate, stored_gate
from ropewalk.app.transactions.transaction import Deferred
from ropewalk.errors import Bug, RopewalkError
from ropewalk.runtime.online_split import SPLITTER, SplitRequest
from ropewalk.storage.memory import MemoryEngine
from tests.app.link.rentals import Customer
from tests.app.test_export import run
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


class Hold(msgspec.Struct):
    id: int
    until: datetime


class Note(msgspec.Struct):
    id: int
    text: str


app = App("seats")
holds, notes = app.table(Hold, expires="until"), app.table(Note)
app.table(Customer, follows="customer")


@app.command
def hold(seat: int) -> None:
    holds.add(Hold(seat, app.now() + timedelta(minutes=10 * seat)))
    release.using(after=timedelta(minutes=10 * seat)).enqueue(seat)


@app.command
def release(seat: int) -> None:
    notes.add(Note(len(notes), "release"))


@app.command
def pay(order: str, seat: int) -> None:
    notes.add(Note(len(notes), f"{'sell' if seat in holds else 'refund'} {order} of {len(holds)}"))
    if seat in holds:
        holds[seat].until += timedelta(days=1)


@app.command
def crash() -> None:
    raise Bug(f"With {len(holds)} holds, this stops the partition before its record is written.")


@app.command
def need_index() -> None:
    raise Deferred("The index is not ready.")


@app.query
def history() -> list[str]:
    return [each.text for each in notes]


@app.query
def held() -> list[int]:
    return [each.id for each in holds]


IN_ORDER = ["sell a of 4", "release", "release", "refund b of 3", "sell c of 3", "release", "release"]


@pytest.fixture
def shop(team):
    team.link(app)
    return team


async def outage(team, partitions, *, splits=False, engine=None):
    """Stop the app with holds that end after 10 to 40 minutes, pay some, and return how to reopen it in an hour."""
    engine = engine or MemoryEngine()
    async with app.open(engine, link=team.url, partitions=1 if splits else partitions) as node:
        await until(lambda: any(link.cursor.batch for link in local_links(node)))
        for seat in range(1, 5):
            await hold.call(seat)
        if splits:
            await SPLITTER.of(node.service)(node).begin(SplitRequest(partitions), None)
            await until(
                lambda: [each.partition.machine.resharder.is_active for each in node.replicas] == [False] * partitions
            )
    for order, seat, minute in ("a", 1, 5), ("b", 2, 25), ("c", 3, 26):
        pay.enqueue_in(team.connection, order, seat)
        # A deletion waits for the earlier commands.
        team(f"DELETE FROM customer WHERE id = {seat}")
        team(f"UPDATE ropewalk_link_seats.outbox SET created_at = now() + '{minute} min' WHERE created_at < now()")
    return lambda link: app.open(engine, link=link, clock_ns=lambda: time.time_ns() + 3_600 * 10**9)


async def history_of(count):
    async def is_complete():
        return len(await history.call()) >= count

    await until(is_complete)
    return await history.call()


@pytest.mark.parametrize(("partitions", "splits"), [(1, False), (4, False), (2, True)])
async def test_calls_timers_and_expiry_keep_their_order_after_an_outage(shop, partitions, splits):
    reopen = await outage(shop, partitions, splits=splits)
    async with reopen(shop.url):
        assert await history_of(7) == IN_ORDER
        assert await held.call() == [1, 3]


async def test_an_offline_split_during_the_outage_keeps_the_order(shop, tmp_path):
    reopen = await outage(shop, 1, engine=f"sqlite:{tmp_path}/data")
    done = await asyncio.to_thread(run, "split", f"{__name__}:app", f"--folder={tmp_path}/data", "--partitions=2")
    assert done.exit_code == 0, done.output
    async with reopen(shop.url):
        assert await history_of(7) == IN_ORDER


async def test_the_first_query_does_not_miss_a_row_that_a_waiting_call_renews(shop, monkeypatch):
    reopen = await outage(shop, 1)
    monkeypatch.setattr(queries, "UNCERTAINTY_NS", 60 * 10**9)
    async with reopen(shop.url):
        assert await held.using(deadline_s=60).call() == [1, 3]


@pytest.mark.parametrize("partitions", [1, 4])
async def test_no_caller_takes_a_held_seat_while_the_database_is_awaited(shop, partitions):
    reopen = await outage(shop, partitions)
    async with reopen(f"{shop.url}_missing") as node:
        await until(lambda: all(stored_gate(each.partition.machine.store).held_until_ns for each in node.replicas))
        await hold.call(9)
        for call in hold.using(deadline_s=0.2).call(1), held.using(deadline_s=0.2).call():
            with pytest.raises(RopewalkError):
                await call
    async with reopen(shop.url):
        assert [each[:6] for each in await history_of(7)] == [each[:6] for each in IN_ORDER]
        assert await held.call() == [1, 3, 9]


@pytest.mark.parametrize("has_link", [False, True])
async def test_timers_do_not_wait_for_a_missing_or_stalled_link(shop, monkeypatch, has_link):
    reopen = await outage(shop, 2)
    monkeypatch.setattr(link_progress, "_STALLED_S", 0)
    async with reopen(f"{shop.url}_missing" if has_link else None):
        assert await history_of(4) == ["release"] * 4
        assert await held.call() == []


async def test_a_command_that_cannot_run_holds_up_the_link_no_longer_than_the_timers(shop, monkeypatch):
    reopen = await outage(shop, 1)
    need_index.enqueue_in(shop.connection)
    monkeypatch.setattr(link_progress, "_STALLED_S", 0.5)
    monkeypatch.setattr(event_delivery, "PATIENCE_S", 3_600)
    async with reopen(shop.url):
        await history_of(7)
        shop("INSERT INTO customer VALUES (9, 'eve')")
        await until(lambda: not shop("TABLE ropewalk_link_seats.outbox"), every_s=0.02)


async def test_a_fatal_call_that_reads_an_expired_row_becomes_a_dead_letter(shop):
    async def stays_up():
        with suppress(Bug):
            async with reopen(shop.url) as node:
                [replica] = node.replicas
                await until(lambda: replica.stopped_because or replica.dead_letters())
                return bool(replica.dead_letters())

    reopen = await outage(shop, 1)
    crash.enqueue_in(shop.connection)
    for _ in range(10):
        if await stays_up():
            return
    pytest.fail("It never stays up.")


async def test_a_stored_gate_is_read():
    assert stored_gate({LINK_GATE: b"\x94\x07\x09\xc2\xc3"}) == LinkGate(7, 9, is_agreed=False, is_outdated=True)
