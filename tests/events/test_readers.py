"""A source keeps its events for known readers, up to a bound, and says who holds them up."""

import asyncio
import json
from bisect import bisect_left, bisect_right
from functools import partial
from random import Random

import pytest
from click.testing import CliRunner

from ropewalk import App, Applied, open_node
from ropewalk.cli.main import main as cli
from ropewalk.core.callers import Caller
from ropewalk.core.event_feed import Feed
from ropewalk.core.event_readers import ReaderCursor, ReaderMode
from ropewalk.core.machine import Event
from ropewalk.core.mailbox import READERS
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.events.subscriptions import following
from ropewalk.events.webhooks.messages import RemoveEndpoint, SwitchEndpoint
from ropewalk.http.builtin_routes.event_routes import COMMIT, CommitCursor
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.server import serving
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.calls.event_readers import forget_reader, readers_in
from ropewalk.runtime.replicas import repartition
from ropewalk.storage import EventsKept
from ropewalk.storage.indexes import event_history
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.background.test_connected import Seat
from tests.events.test_subscriptions import counting, sales, sell_all, wait_for
from tests.events.webhooks.shop import numbered
from tests.events.webhooks.test_deliveries import play
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.splitting import split
from tests.support.waiting import until

BOUND = 40_000
DAY_NS = 86_400 * 10**9


@pytest.fixture(autouse=True)
def small_feeds(monkeypatch):
    monkeypatch.setattr(event_history, "Feed", partial(Feed, count_max=8))
    monkeypatch.setattr(event_history, "DEFAULT_KEPT", EventsKept(event_history.DEFAULT_KEPT.for_s, BOUND))
    monkeypatch.setattr(event_history, "UNTIL_READ", EventsKept(0, BOUND))
    monkeypatch.setattr(event_history, "EVENTS_BACKLOG_BYTES_MAX", BOUND)


def virtual_clock():
    now_s = asyncio.get_running_loop().time
    return lambda: 10**18 + int(now_s() * 1e9)


def readers(node):
    return [each for replica in node.replicas for each in readers_in(replica)]


def listed(node, kind):
    return " ".join(each.text for each in node.cluster.attention.entries() if each.kind == kind)


async def commit(node, through, *, partition=0, caller=None):
    await COMMIT.give(node, CommitCursor(partition, "totals", through), CallOptions.within(60, caller=caller))


def billing(**options):
    app = App("billing", **options)

    @app.command
    def bill(first: int, stop: int) -> None:
        app.publish("issued", str(first), "x" * 1_000)
        if first + 1 < stop:
            bill.enqueue(first + 1, stop)

    return app, bill


@pytest.mark.parametrize("seed", range(20))
def test_every_event_of_the_period_or_after_a_cursor_is_kept_without_a_gap(seed):
    random, shelf, cursors, time_ns, times = Random(seed), MemorySegmentStore(), {}, 0, []
    kept = EventsKept(random.choice([0, 5, 60]), random.choice([None, BOUND]))
    feed = event_history.feed_with(kept, shelf)
    for _ in range(150):
        time_ns += random.choice([0, 1, 11]) * 10**9
        if random.random() < 0.4:
            sender, through = READERS + random.choice("ab"), random.randint(feed.oldest - 1, feed.last)
            cursors[sender] = ReaderCursor(1, random.choice(list(ReaderMode)), through)
            feed.readers.note(sender, cursors[sender].packed, time_ns=time_ns)
        if random.random() < 0.1:
            before, feed = feed, event_history.feed_with(kept, shelf)
            feed.load(before.save(), older=before.older.save())
            feed.readers.load({sender: each.packed for sender, each in cursors.items()}, None, time_ns=time_ns)
        feed.add([Event("", "", b"")] * random.randrange(12), time_ns=time_ns)
        needed = [each.through for each in cursors.values() if each.mode]
        times += [time_ns] * (feed.last - len(times))
        expired = bisect_right(times, time_ns - kept.for_s * 10**9)
        assert feed.oldest <= min([expired, *needed]) + 1
        assert needed or feed.oldest >= min(expired, feed.oldest_in_memory)
        assert feed.last_before(since_ns := random.randint(0, time_ns)) == max(
            feed.oldest - 1, bisect_left(times, since_ns)
        )
        assert all(feed.behind(n, limit=1)[0].number == n + 1 for n in range(feed.oldest - 1, feed.last))


def test_a_stored_cursor_is_read():
    table = Feed().readers
    table.load({"events:reader:a": 0xC000000002A, "events:reader:b": 0x100000000000}, b"\x81\xa1a\x07", time_ns=9)
    assert {name: (*each.cursor, each.moved_ns) for name, each in table.known.items()} == {"a": (1, 2, 42, 7)}


def test_a_remote_subscriber_misses_nothing_while_its_source_is_restored_and_split():
    async def main():
        own_engine, restored, divided = MemoryEngine(), MemoryEngine(), MemoryEngine()
        async with open_node(sales(1), MemoryEngine()) as source, serving(source, port=0) as url:
            await sell_all(source, range(1, 5))
            async with open_node(counting(), own_engine) as own, following(own, "sales", at=url):
                await until(lambda: [each.through for each in readers(source)] == [4])
            await sell_all(source, range(5, 40))
            async with open_backup(source) as backup:
                await restore(backup.frames(), restored, on_part=len)
        await repartition.split(sales(1), restored, divided, partitions=2, on_part=lambda _: None)
        async with open_node(sales(2), divided) as source:
            assert [each.through for each in readers(source)] == [4, 0]
            await sell_all(source, range(40, 101))
            async with open_node(counting(), own_engine) as own, following(own, "sales", at=source):
                await wait_for(own, 5_050)

    asyncio.run(main())


def test_an_online_split_keeps_events_for_an_absent_reader_whom_a_purge_names(tmp_path):
    app, bill = billing()

    async def main():
        async with app.open(f"sqlite:{tmp_path}") as node:
            await commit(node, 0)
            await split(node, partitions=2)
            for number in range(40):
                await bill.call(number, 0)
            assert [(each.missed, each.backlog_bytes > 0) for each in readers(node)] == [(0, True)] * 2
            assert list(tmp_path.rglob("events-*"))
            with pytest.raises(NotAccepted, match=r"read by totals\..*readers forget totals --service billing"):
                await node.cluster.purge(within_s=0)
            assert not any(each.missed for each in readers(node))
            await commit(node, node.replicas[0].partition.feed.last)
            await forget_reader(node.partitions[1], "totals")
            await node.cluster.purge()
            assert not list(tmp_path.rglob("events-*"))

    asyncio.run(main())


@pytest.mark.parametrize("kept", [EventsKept(0), EventsKept(5, BOUND)])
def test_a_slow_subscriber_slows_its_source_until_it_is_absent(kept):
    app, bill = billing(events_kept=kept)

    async def main():
        async with app.open("memory:", clock_ns=virtual_clock()) as node:
            feed = node.replicas[0].partition.feed
            await commit(node, 0)
            await bill.call(0, 0)
            await commit(node, 1)
            await bill.call(1, 200)
            for through in range(5, 60, 5):
                await seconds_pass(2)
                assert feed.oldest <= through - 4 < feed.last - 30
                await commit(node, through)
            await seconds_pass(2)
            with pytest.raises(NotAccepted, match="waits for its subscriber totals"):
                await bill.using(deadline_s=1).call(0, 0)
            assert "slows" in listed(node, "reader")
            await seconds_pass(60)
            assert feed.last == 200
            assert BOUND / 2 < feed.older.size <= BOUND
            assert "accept_missed=True" in listed(node, "reader")
            await commit(node, 200)
            assert not listed(node, "reader")
            for _ in range(2):
                await seconds_pass(11)
                await bill.call(0, 0)
            assert not feed.older.blobs

    run_virtual(main())


def test_events_that_no_reader_needs_stay_for_seven_days():
    app, bill = billing()

    async def main():
        async with app.open("memory:", clock_ns=virtual_clock()) as node:
            feed = node.replicas[0].partition.feed
            await bill.call(0, 20)
            await until(lambda: feed.last == 20)
            feed.add([], time_ns=(now_ns := node.cluster.attention.now_ns()) + 6 * DAY_NS)
            assert (feed.oldest, feed.oldest_in_memory) == (1, 13)
            feed.add([], time_ns=now_ns + 7 * DAY_NS)
            assert (feed.oldest, feed.older.size) == (13, 0)

    run_virtual(main())


def test_a_notice_comes_before_the_limit_on_disk_shortens_the_period():
    app, bill = billing()

    async def main():
        async with app.open("memory:", clock_ns=virtual_clock()) as node:
            feed, noticed = node.replicas[0].partition.feed, []
            while feed.oldest == 1:
                noticed.append("billing/0 can't keep its events for 7 days" in str(node.cluster.attention.report()))
                await bill.call(0, 0)
            assert (noticed[:30], noticed[-5:]) == ([False] * 30, [True] * 5)
            assert feed.older.size <= BOUND

    run_virtual(main())


def test_without_a_size_limit_only_the_events_beyond_the_period_are_bounded():
    feed = event_history.feed_with(EventsKept(100), MemorySegmentStore())
    feed.readers.note(READERS + "a", ReaderCursor(1, ReaderMode.SLOWS, 0).packed, time_ns=0)
    for second in range(300):
        feed.add([Event("", "", bytes(1_000))], time_ns=second * 10**9)
        assert feed.oldest == 1 or second > 135
    assert 160 <= feed.oldest <= 165


def test_a_purge_waits_for_a_remote_subscriber_and_a_webhook_that_skip_its_events():
    async def story(shop, receiver):
        await shop.add(receiver, subject_prefix="none")
        async with (
            serving(shop.node, port=0) as url,
            open_node(counting(apply=lambda *_: Applied(None)), MemoryEngine()) as own,
            following(own, shop.node.name, at=url) as subscription,
        ):
            await until(lambda: len(readers(shop.node)) == 2)
            await shop.pay(*numbered(20))
            await shop.node.cluster.purge()
            assert [(each.through, each.missed) for each in readers(shop.node)] == [(20, 0)] * 2
            assert await subscription.heard(shop.node.partitions[0].log_name) == 20

    play(story)


def test_a_viewer_slows_no_source():
    app, bill = billing()

    async def main():
        async with app.open("memory:", clock_ns=virtual_clock()) as node:
            for through in 0, 1:
                await commit(node, through, caller=Caller("key:a", ("viewer",)))
                await bill.call(0, 99 * through)
            await seconds_pass(2)
            [reader] = readers(node)
            assert (reader.reader, reader.behind) == ("totals@key:a", 99)
            with pytest.raises(Rejected, match="no event 101"):
                await commit(node, 101)

    run_virtual(main())


@pytest.mark.usefixtures("no_event_period")
def test_an_operator_is_warned_and_forgets_a_reader_whose_loss_is_then_listed():
    async def main():
        async with open_node(sales(1), MemoryEngine()) as source, serving(source, port=0) as url:

            async def run(*words):
                return await asyncio.to_thread(CliRunner().invoke, cli, ["readers", *words, "--url", url])

            await commit(source, 0)
            await sell_all(source, range(20), note_bytes=1_000)
            assert "ropewalk readers forget totals --service sales" in listed(source, "reader")
            assert "sales/0" in (await run("list")).output
            assert json.loads((await run("list", "--json")).output)["behind"] == 20
            assert (await run("forget", "totals", "--service", "sales")).exit_code == 0
            assert "has no reader" in (await run("forget", "totals")).output
            assert not listed(source, "reader")
            async with open_node(counting(), MemoryEngine()) as own, following(own, "sales", at=source):
                assert "missed 12 events" in await until(lambda: listed(own, "subscriber"))

    asyncio.run(main())


def test_a_disabled_webhook_endpoint_is_listed_and_misses_nothing():
    async def story(shop, receiver):
        await shop.add(receiver)
        await shop.tell(SwitchEndpoint("a", "for a test"))
        await until(lambda: readers(shop.node) and "webhooks enable a" in listed(shop.node, "webhook"))
        await shop.pay(*numbered(40))
        await shop.tell(SwitchEndpoint("a"))
        assert (await shop.wait_behind()).progress.delivered == 40
        await until(lambda: readers(shop.node)[0].through == 40 and not listed(shop.node, "webhook"))
        await shop.tell(RemoveEndpoint("a"))
        await until(lambda: not readers(shop.node))

    play(story)


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_subscriber_waits_neither_for_timers_nor_for_another_source(partitions, monkeypatch):
    monkeypatch.setattr("ropewalk.app.node.background.event_delivery.PATIENCE_S", 4)
    monkeypatch.setattr("ropewalk.events.subscriptions.STALLED_S", 0)
    (source, bill), other, engine, booked = billing(), App("other"), MemoryEngine(), set()

    @other.command
    def ring() -> None:
        other.publish("rung", "bell")

    def version(is_indexed):
        app = App("books", partitions=partitions)
        seats = app.table(Seat)
        index = seats.unique("number") if is_indexed else None

        @app.command
        def put(id: int, timers: int) -> None:
            seats.put(Seat(id, 0))
            for _ in range(timers):
                look.enqueue("timer")

        @app.subscribe(other, "rung")
        def look(subject: str) -> None:
            index.get(len(subject))

        @app.subscribe(source, "issued")
        def book(invoice: str) -> None:
            booked.add(invoice)

        return app.open(engine, together=[source, other], clock_ns=virtual_clock()), put

    async def main():
        opening, put = version(False)
        async with opening:
            await put.call(1, 0), await put.call(2, 0)
        opening, put = version(True)
        async with opening as node:
            await put.call(1, 300 if partitions == 1 else 3), await ring.call()
            for number in range(3):
                await bill.call(number, 0)
                await seconds_pass(1)
            assert len(booked) == 3
            assert "other/0" in await until(lambda: listed(node, "subscriber"), every_s=1, limit_s=10)
            assert "billing" not in listed(node, "subscriber")

    run_virtual(main())


@pytest.mark.anyio
async def test_one_caller_cannot_take_the_places_of_all_readers(monkeypatch):
    monkeypatch.setattr("ropewalk.runtime.calls.event_readers.READERS_MAX", 2)
    ada, bob = Caller("key:ada", ("viewer",)), Caller("key:bob", ("viewer",))
    async with App("source").open("memory:") as node:
        await commit(node, 0, caller=ada)
        with pytest.raises(Rejected, match="limit for one caller"):
            await COMMIT.give(node, CommitCursor(0, "another", 0), CallOptions.within(60, caller=ada))
        await commit(node, 0, caller=bob)
        assert len(readers(node)) == 2
