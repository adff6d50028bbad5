"""The order of linked commands, timers and expiry when the link falls behind."""

import asyncio
import time
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from datetime import datetime, timedelta

import msgspec
import psycopg
import pytest

from ropewalk import App
from ropewalk.app.data_tools.link import catch_up
from ropewalk.app.data_tools.link.sources import SourceTable
from ropewalk.app.data_tools.link.start_checks import local_links
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import LINK_GATE
from ropewalk.app.database.transactions.link_gate import LinkGate, LinkLease, stored_gate
from ropewalk.app.database.transactions.transaction import Deferred
from ropewalk.app.node.background import event_delivery, link_progress
from ropewalk.app.node.spanning_queries import queries
from ropewalk.errors import Bug, NotAccepted, RopewalkError
from ropewalk.runtime.service.online_split import SPLITTER, SplitRequest
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from tests.app.data_tools.link.rentals import Customer
from tests.app.data_tools.test_export import run
from tests.support.waiting import until

pytestmark = pytest.mark.anyio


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


class Clock:
    minutes = 0

    def __call__(self):
        return time.time_ns() + self.minutes * 60 * 10**9


async def hold_seats(node, split_into=0):
    """Make holds that end after 10 to 40 minutes."""
    await until(lambda: any(link.cursor.batch for link in local_links(node)))
    for seat in range(1, 5):
        await hold.call(seat)
    if split_into:
        await SPLITTER.of(node.service)(node).begin(SplitRequest(split_into), None)
        await until(lambda: [each.resharder.is_active for each in machines(node)] == [False] * split_into)


def pay_seats(team):
    with team.connection.transaction():
        for order, seat, minute in ("a", 1, 5), ("b", 2, 25), ("c", 3, 26):
            pay.enqueue_in(team.connection, order, seat)
            # A deletion waits for the earlier commands.
            team(f"DELETE FROM customer WHERE id = {seat}")
            later = f"created_at = now() + '{minute} min' WHERE created_at <= clock_timestamp()"
            team(f"UPDATE ropewalk_link_seats.outbox SET {later}")


def machines(node):
    return [each.partition.machine for each in node.replicas]


def is_held(node):
    return all(stored_gate(each.store).held_until_ns for each in machines(node))


def problems(node):
    return " ".join(f"{each.problem} {each.reason}" for each in node.cluster.attention.entries())


async def outage(team, partitions, *, splits=False, engine=None):
    """Stop the app with holds, pay some, and return how to reopen it, by default in an hour."""
    engine = engine or MemoryEngine()
    async with app.open(engine, link=team.url, partitions=1 if splits else partitions) as node:
        await hold_seats(node, splits * partitions)
    pay_seats(team)
    return lambda link, clock=lambda: time.time_ns() + 3_600 * 10**9: app.open(engine, link=link, clock_ns=clock)


@contextmanager
def migration(team):
    with psycopg.connect(team.url) as connection:
        connection.execute("LOCK ropewalk_link_seats.state IN EXCLUSIVE MODE")
        yield


@contextmanager
def database_down(team):
    team.server.run(f"ALTER DATABASE {team.name} ALLOW_CONNECTIONS false")
    team("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = user AND pid <> pg_backend_pid()")
    yield
    team.server.run(f"ALTER DATABASE {team.name} ALLOW_CONNECTIONS true")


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


@pytest.mark.parametrize("cause", [nullcontext, migration, database_down], ids=["frozen", "migration", "down"])
@pytest.mark.parametrize("split_into", [0, 4])
async def test_a_running_app_keeps_the_order_when_its_link_falls_behind(shop, cause, split_into):
    async with app.open(MemoryEngine(), link=shop.url, clock_ns=(clock := Clock())) as node:
        await hold_seats(node, split_into)
        with cause(shop):
            pay_seats(shop)
            clock.minutes = 60
            await until(lambda: cause is nullcontext or is_held(node))
        assert await history_of(7) == IN_ORDER
        assert "overtaken" not in problems(node)


@pytest.mark.parametrize("partitions", [1, 4])
async def test_a_start_just_before_the_deadlines_keeps_the_order(shop, partitions):
    reopen = await outage(shop, partitions)
    with ExitStack() as backlog:
        backlog.enter_context(migration(shop))
        async with reopen(shop.url, clock := Clock()) as node:
            await until(lambda: all(each.link_lease.until_ns for each in machines(node)))
            clock.minutes = 60
            await until(lambda: is_held(node))
            backlog.close()
            assert await history_of(7) == IN_ORDER


@pytest.mark.parametrize(("partitions", "failing"), [(1, [0]), (4, [1, 2])])
async def test_partitions_that_cannot_write_for_a_time_keep_the_order(shop, monkeypatch, partitions, failing):
    async def append(log, payload):
        if log in full:
            refused.add(log)
            raise NotAccepted("The disk is full.")
        return await write(log, payload)

    engine, write, full, refused = MemoryEngine(), MemoryLog.append, set(), set()
    monkeypatch.setattr(MemoryLog, "append", append)
    async with app.open(engine, link=shop.url, partitions=partitions, clock_ns=(clock := Clock())) as node:
        await hold_seats(node)
        full.update([(await engine.open("seats", each)).log for each in failing])
        pay_seats(shop)
        clock.minutes = 60
        await until(lambda: refused == full)
        full.clear()
        assert await history_of(7) == IN_ORDER


@pytest.mark.parametrize("bound", [(link_progress, "_STALLED_S"), (catch_up, "_OVERLOADED_S")])
async def test_overtaken_calls_are_reported_even_after_a_restart(shop, monkeypatch, caplog, bound):
    reopen = await outage(shop, 2)
    [[first]] = shop("SELECT min(created_at) AT TIME ZONE 'UTC' FROM ropewalk_link_seats.outbox")
    with monkeypatch.context() as patch:
        patch.setattr(*bound, 0)
        async with reopen(f"{shop.url}_missing") as node:
            assert await history_of(4) == ["release"] * 4
            await until(lambda: "no longer wait" in problems(node))
    async with reopen(shop.url) as node:
        await until(lambda: "overtaken" in problems(node))
        for text in problems(node), caplog.text:
            assert f"overtaken 3 of the linked calls of seats. The calls are from {first:%F %T} to" in text


async def test_a_copy_that_outlasts_a_stall_lets_no_timer_overtake(shop, monkeypatch):
    async def slow_pages(source, database):
        for _ in range(4):
            for progress in link_progress._PROGRESS.values():
                progress.progressed_s -= 400
                stalls.append(progress.has_stalled)
            async for page in pages(source, database):
                yield page

    reopen, pages, stalls = await outage(shop, 1), SourceTable.pages, []
    shop("INSERT INTO customer VALUES (9, 'eve'); ALTER TABLE customer ALTER name TYPE text USING upper(name)")
    link_progress._PROGRESS.clear()
    monkeypatch.setattr(link_progress, "_STALLED_S", 1_000)
    monkeypatch.setattr(SourceTable, "pages", slow_pages)
    async with reopen(shop.url):
        assert (await history_of(7), {*stalls}) == (IN_ORDER, {False})


async def test_a_lease_lapses_into_a_hold_which_lapses_without_a_relay():
    lease, store = LinkLease(), Overlay({})
    lease.renew(10, 0)
    times = 5, 10, *(second * 10**9 for second in range(3_600, 3_629))
    assert [lease.pass_time(store, each, ends_record=True) for each in times] == [None, None, *[10] * 28, None]
    assert stored_gate(store).overtaken_ns == times[-1]


async def test_renewals_write_no_records(shop, monkeypatch):
    # A slow machine must not let a lease lapse.
    monkeypatch.setattr(catch_up, "TOLERANCE_NS", 300 * 10**9)
    async with app.open(MemoryEngine(), link=shop.url) as node:
        await hold_seats(node)
        await until(lambda: not is_held(node))
        await hold.call(9)
        [machine] = machines(node)
        gate, until_ns = stored_gate(machine.store), machine.link_lease.until_ns
        await until(lambda: machine.link_lease.until_ns > until_ns + 4 * 10**8)
        assert stored_gate(machine.store) == gate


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
        await until(lambda: is_held(node))
        await hold.call(9)
        for call in hold.using(deadline_s=0.2).call(1), held.using(deadline_s=0.2).call():
            with pytest.raises(RopewalkError):
                await call
    async with reopen(shop.url):
        assert [each[:6] for each in await history_of(7)] == [each[:6] for each in IN_ORDER]
        assert await held.call() == [1, 3, 9]


async def test_timers_do_not_wait_for_a_stalled_link(shop, monkeypatch):
    reopen = await outage(shop, 2)
    monkeypatch.setattr(link_progress, "_STALLED_S", 0)
    async with reopen(f"{shop.url}_missing"):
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
    assert stored_gate({LINK_GATE: b"\x95\x07\x00\xc2\xc2\x05"}) == LinkGate(7, overtaken_ns=5)
    assert stored_gate({LINK_GATE: b"\x96\x07\x00\xc2\xc2\x00\x81\xa4Seat\xc3"}).closed_tables == {"Seat": True}
    assert stored_gate({LINK_GATE: b"\x97\x07\x00\xc2\xc2\x00\x80\x91\xa4Seat"}).broken_tables == ["Seat"]
