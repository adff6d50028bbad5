"""Services that follow another's events: each takes effect once, whatever is killed and wherever it comes from."""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from random import Random
from typing import Any

import msgspec
import pytest

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import Publish
from ropewalk.core.limits import EVENTS_BYTES_KEPT
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.events import subscriptions
from ropewalk.events.anchors import anchor_of
from ropewalk.events.subscriptions import (
    ReceivedEvent,
    Subscription,
    following,
    heard_all,
    with_subscriber,
)
from ropewalk.http.builtin_routes.event_routes import EventView
from ropewalk.http.clients.client import connect
from ropewalk.http.server import serving
from ropewalk.observability.metrics import REGISTRY
from ropewalk.observability.traces import TRACER
from ropewalk.runtime.calls.event_readers import forget_reader
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.repartition import renumber, split
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.storage.local.memory import MemoryEngine
from tests.support.spans import collected
from tests.support.waiting import Wait, until

LARGE = EVENTS_BYTES_KEPT // 4
"""Four events of this size are more than is kept."""

WAIT_S = 60.0
"""How long a test waits for what is to happen, on a busy machine."""


class Sell(msgspec.Struct, frozen=True, tag=True):
    product: str
    amount: int
    note_bytes: int = 0


def sell(_: Mapping[str, int], entry: Entry[Sell]) -> Applied[int]:
    command = entry.command
    return Applied("sold", {}, [Publish("sold", command.product, (command.amount, bytes(command.note_bytes)))])


def sales(partitions: int = 3) -> Service:
    return Service.keyed(
        "sales", commands=Sell, value=int, apply=sell, key=lambda sell: sell.product, partitions=partitions
    )


class Forget(msgspec.Struct, frozen=True, tag=True):
    product: str


def count(totals: Mapping[str, int], entry: Entry[Forget | ReceivedEvent]) -> Applied[int]:
    match entry.command:
        case Forget(product):
            return Applied("forgotten", {product: None})
        case ReceivedEvent() as heard:
            amount = heard.data[0]
            return Applied("counted", {key: totals.get(key, 0) + amount for key in (heard.subject, "all", heard.log)})


def counting(
    *,
    partitions: int = 1,
    messages: object = ReceivedEvent,
    key: Callable[[Any], str] = lambda forget: forget.product,
    apply: Callable[[Mapping[str, int], Entry[Any]], Applied[int]] = count,
) -> Service:
    return Service.keyed(
        "totals", commands=Forget, messages=messages, value=int, apply=apply, key=key, partitions=partitions
    )


def product_of(message: Forget | ReceivedEvent) -> str:
    return message.subject if isinstance(message, ReceivedEvent) else message.product


def spread(partitions: int) -> Service:
    """Totals of products in several partitions; each also counts "all" that it hears."""
    return counting(partitions=partitions, key=product_of)


async def sell_all(node: Node, amounts: range, *, note_bytes: int = 0) -> None:
    for amount in amounts:
        await node.call(Sell("abcdef"[amount % 6], amount, note_bytes))


async def wait_for(node: Node, total: int, *, key: str = "all") -> None:
    async with asyncio.timeout(WAIT_S):
        wait = Wait()
        while (await node.get(key)).value != total:
            await wait.pause(0)


async def counted(node: ServiceHandle) -> int:
    """How much all partitions have heard of together."""
    reads = [await partition.read(encode_value("all")) for partition in node.partitions]
    return sum(msgspec.msgpack.decode(read.answer) or 0 for read in reads)


async def wait_until_counted(node: ServiceHandle, total: int) -> None:
    async with asyncio.timeout(WAIT_S):
        wait = Wait()
        while await counted(node) != total:
            await wait.pause(0)


async def wait_until_past(hearing: Subscription, log: str, number: int) -> None:
    """Return when every partition is done with an event, also those that it was not for."""
    async with asyncio.timeout(60):
        for by in range(len(hearing.own.partitions)):
            wait = Wait()
            while await hearing.heard(log, by=by) < number:
                await wait.pause(0)


async def wait_until_said(caplog: pytest.LogCaptureFixture, words: str) -> None:
    async with asyncio.timeout(WAIT_S):
        await until(lambda: words in caplog.text, every_s=0)


def test_every_event_of_every_partition_takes_effect_once_across_restarts() -> None:
    engine = MemoryEngine()
    service = with_subscriber(sales(), counting())

    async def main(amounts: range, total: int) -> None:
        async with open_node(service, engine) as node:
            await sell_all(node, amounts)
            own = node.companions["totals"]
            await wait_for(own, total)
            logs = [(await own.get(f"sales/{partition}")).value for partition in range(3)]
            assert sum([each for each in logs if isinstance(each, int)]) == total

    asyncio.run(main(range(1, 31), 465))
    asyncio.run(main(range(31, 41), 820))


@pytest.mark.parametrize("over_http", [False, True], ids=["node", "url"])
def test_what_an_event_causes_belongs_to_the_trace_of_the_event(over_http: bool) -> None:
    async def main() -> None:
        async with open_node(sales(), MemoryEngine()) as source, serving(source, port=0) as url:
            await source.call(Sell("a", 1))
            with TRACER.start_as_current_span("request"):
                await source.call(Sell("b", 2))
            async with (
                open_node(spread(4), MemoryEngine()) as own,
                following(own, "sales", at=url if over_http else source),
            ):
                await wait_until_counted(own, 3)

    collected().clear()
    asyncio.run(main())
    spans = collected().get_finished_spans()
    [request] = [span for span in spans if span.name == "request"]
    [event] = [span for span in spans if span.name == "event sold"]
    assert event.parent is not None
    assert (event.context.trace_id, event.parent.span_id) == (request.context.trace_id, request.context.span_id)


def test_how_far_behind_it_is_and_when_it_last_heard_is_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    def shown(name: str) -> float | None:
        return REGISTRY.get_sample_value(f"ropewalk_subscriber_{name}", {"service": "totals", "log": "sales/0"})

    async def main() -> None:
        async with open_node(sales(1), MemoryEngine()) as source, open_node(counting(), MemoryEngine()) as own:
            await sell_all(source, range(1, 4))
            seen: list[float | None] = []
            deliver = own.replicas[0].deliver

            async def note_and_deliver(delivery: Delivery) -> int:
                seen.append(shown("events_behind"))
                return await deliver(delivery)

            monkeypatch.setattr(own.replicas[0], "deliver", note_and_deliver)
            async with following(own, "sales", at=source), asyncio.timeout(WAIT_S):
                await wait_for(own, 6)
                await until(lambda: shown("events_behind") == 0, every_s=0)
            assert set(seen) == {3}
            heard = shown("heard_timestamp_seconds")
            assert heard is not None
            assert abs(heard - time.time()) < 60

    asyncio.run(main())


def test_when_the_followed_service_is_split_nothing_counts_twice_or_not_at_all() -> None:
    async def main() -> None:
        before, after = MemoryEngine(), MemoryEngine()
        async with open_node(with_subscriber(sales(2), counting()), before) as node:
            await sell_all(node, range(1, 31))
            await wait_for(node.companions["totals"], 465)
        await split(sales(2), before, after, partitions=4, on_part=lambda _: None)
        await renumber(counting(), before, after)
        async with open_node(with_subscriber(sales(4), counting()), after) as node:
            await sell_all(node, range(31, 41))
            await wait_for(node.companions["totals"], 820)
            logs = [(await node.companions["totals"].get(f"sales/{partition}")).value for partition in range(4)]
            assert all(logs)

    asyncio.run(main())


class Killed(Exception):
    pass


def test_it_is_killed_anywhere_and_nothing_counts_twice_or_not_at_all() -> None:
    for seed in range(30):
        random, engine = Random(seed), MemoryEngine()
        service = with_subscriber(sales(2), counting())
        sold = 0

        async def until_killed(random: Random, engine: MemoryEngine, service: Service) -> int:
            async with open_node(service, engine) as node:
                await sell_all(node, range(1, 9))
                for _ in range(random.randrange(60)):
                    await asyncio.sleep(0)
                raise Killed

        async def at_the_end(engine: MemoryEngine, service: Service, total: int) -> None:
            async with open_node(service, engine) as node:
                await wait_for(node.companions["totals"], total)
                await asyncio.sleep(0)
                assert (await node.companions["totals"].get("all")).value == total

        for _ in range(4):
            with pytest.raises(Killed):
                asyncio.run(until_killed(random, engine, service))
            sold += 36
        asyncio.run(at_the_end(engine, service, sold))


def test_each_event_takes_effect_once_in_the_partition_of_its_key() -> None:
    engine = MemoryEngine()
    service = with_subscriber(sales(), spread(4))

    async def main(amounts: range, total: int) -> None:
        async with open_node(service, engine) as node:
            await sell_all(node, amounts)
            own = node.companions["totals"]
            await wait_until_counted(own, total)
            products = [(await own.get(product)).value for product in "abcdef"]
            assert sum([each for each in products if isinstance(each, int)]) == total

    asyncio.run(main(range(1, 31), 465))
    asyncio.run(main(range(31, 41), 820))


def test_partitions_are_killed_anywhere_and_nothing_counts_twice_or_not_at_all() -> None:
    for seed in range(30):
        random, engine = Random(seed), MemoryEngine()
        service = with_subscriber(sales(2), spread(4))
        sold = 0

        async def until_killed(random: Random, engine: MemoryEngine, service: Service) -> int:
            async with open_node(service, engine) as node:
                await sell_all(node, range(1, 9))
                for _ in range(random.randrange(60)):
                    await asyncio.sleep(0)
                raise Killed

        async def at_the_end(engine: MemoryEngine, service: Service, total: int) -> None:
            async with open_node(service, engine) as node:
                await wait_until_counted(node.companions["totals"], total)
                await asyncio.sleep(0)
                assert await counted(node.companions["totals"]) == total

        for _ in range(4):
            with pytest.raises(Killed):
                asyncio.run(until_killed(random, engine, service))
            sold += 36
        asyncio.run(at_the_end(engine, service, sold))


def test_a_partition_that_hears_nothing_for_long_is_told_how_far_the_log_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "_UNTOLD_EVENTS_MAX", 10)

    async def main() -> None:
        async with (
            open_node(sales(1), MemoryEngine()) as source,
            open_node(spread(2), MemoryEngine()) as own,
            following(own, "sales", at=source),
        ):
            for amount in range(1, 41):
                await source.call(Sell("a", amount))
            await wait_for(own, 820, key="a")
            other = own.partitions[1 - own.partition_of("a")]
            async with asyncio.timeout(WAIT_S):
                wait = Wait()
                while await other.last_accepted("events:sales/0@0") < 30:
                    await wait.pause(0)

    asyncio.run(main())


def test_a_partition_that_is_not_led_holds_up_no_other(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        async with (
            open_node(sales(1), MemoryEngine()) as source,
            open_node(spread(2), MemoryEngine()) as own,
            following(own, "sales", at=source),
        ):
            here, there = own.partition_of("a"), own.partition_of("c")
            assert here != there
            await own.replicas[there].stop()
            await source.call(Sell("c", 1))
            await wait_until_said(caplog, f"totals follows sales/0: totals/{there} has stopped")
            for amount in (1, 2, 3):
                await source.call(Sell("a", amount))
            await wait_for(own, 6, key="a")

    asyncio.run(main())


def test_an_event_whose_key_can_not_be_told_waits_for_a_mended_program(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)

    def mistaken(message: Any) -> str:
        return str(message.data["product"])

    async def main() -> None:
        engine = MemoryEngine()
        async with open_node(sales(1), MemoryEngine()) as source:
            await source.call(Sell("a", 5))
            async with (
                open_node(counting(partitions=2, key=mistaken), engine) as own,
                following(own, "sales", at=source),
            ):
                await wait_until_said(caplog, "`key` failed for event 1 (sold) with TypeError")
            async with open_node(spread(2), engine) as own, following(own, "sales", at=source):
                await wait_for(own, 5, key="a")

    asyncio.run(main())


def count_product(totals: Mapping[str, int], entry: Entry[Forget | ReceivedEvent]) -> Applied[int]:
    """As `count`, and nothing is written but the value of the event's key: so it can be divided again."""
    heard = entry.command
    assert isinstance(heard, ReceivedEvent)
    return Applied("counted", {heard.subject: totals.get(heard.subject, 0) + heard.data[0]})


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_subscriber_that_is_split_hears_nothing_twice_or_not_at_all(partitions: int) -> None:
    def products(partitions: int) -> Service:
        return counting(partitions=partitions, key=product_of, apply=count_product)

    async def wait_for_all(own: Node, sold: range) -> None:
        for at, product in enumerate("abcdef"):
            await wait_for(own, sum(amount for amount in sold if amount % 6 == at), key=product)

    async def main() -> None:
        before, after = MemoryEngine(), MemoryEngine()
        async with open_node(sales(2), MemoryEngine()) as source:
            async with open_node(products(partitions), before) as own, following(own, "sales", at=source):
                await sell_all(source, range(1, 31))
                await wait_for_all(own, range(1, 31))
            await split(products(partitions), before, after, partitions=6, on_part=lambda _: None)
            await sell_all(source, range(31, 41))
            async with open_node(products(6), after) as own, following(own, "sales", at=source):
                await wait_for_all(own, range(1, 41))

    asyncio.run(main())


def test_a_subscriber_has_subscribers_of_its_own() -> None:
    def passed_on(_: Mapping[str, int], entry: Entry[Any]) -> Applied[int]:
        heard = entry.command
        return Applied("passed_on", {}, [Publish("passed_on", heard.subject, heard.data)])

    relay = Service.keyed(
        "relay", commands=Forget, messages=ReceivedEvent, value=int, apply=passed_on, key=product_of
    )
    service = with_subscriber(sales(), with_subscriber(relay, spread(2)))

    async def main() -> None:
        async with open_node(service, MemoryEngine()) as node:
            await sell_all(node, range(1, 31))
            await wait_until_counted(node.companions["relay"].companions["totals"], 465)

    asyncio.run(main())


def test_what_was_set_aside_is_tried_again_before_a_split() -> None:
    def broken(_: Mapping[str, int], __: Entry[Any]) -> Applied[int]:
        raise ZeroDivisionError

    async def main() -> None:
        engine = MemoryEngine()
        async with (
            open_node(sales(1), MemoryEngine()) as source,
            open_node(counting(apply=broken), engine) as own,
            following(own, "sales", at=source),
        ):
            await source.call(Sell("a", 1))
            async with asyncio.timeout(WAIT_S):
                await until(lambda: own.replicas[0].dead_letters(), every_s=0)
        with pytest.raises(Rejected, match="totals/0 has 1 messages or timers that failed"):
            await split(counting(), engine, MemoryEngine(), partitions=2, on_part=lambda _: None)

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 3])
def test_events_are_followed_from_a_url_and_by_several_at_once(partitions: int) -> None:
    async def main() -> None:
        async with (
            open_node(sales(), MemoryEngine()) as source,
            serving(source, port=0) as url,
            open_node(spread(partitions), MemoryEngine()) as own,
            following(own, "sales", at=url),
            following(own, "sales", at=url),
            following(own, "sales", at=source),
        ):
            await sell_all(source, range(1, 31))
            await wait_until_counted(own, 465)
            await sell_all(source, range(31, 41), note_bytes=300_000)
            await wait_until_counted(own, 820)
            for _ in range(100):
                await asyncio.sleep(0)
            assert await counted(own) == 820

    asyncio.run(main())


@pytest.mark.usefixtures("no_event_period")
def test_it_stops_before_events_that_are_kept_no_more_and_may_begin_behind_them(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        engine = MemoryEngine()
        async with open_node(sales(1), MemoryEngine()) as source:
            await sell_all(source, range(1, 6), note_bytes=LARGE)
            async with open_node(counting(), engine) as own, following(own, "sales", at=source):
                await wait_until_said(caplog, "Event 1 is no longer kept. The oldest is 3.")
                assert (await own.get("all")).value is None
            for amount, total in ((6, 3 + 4 + 5 + 6), (7, 25)):
                async with (
                    open_node(counting(), engine) as own,
                    following(own, "sales", at=source, after={"sales/0": 2}),
                ):
                    await sell_all(source, range(amount, amount + 1))
                    await wait_for(own, total)
            # Another number begins again there, and what is behind it takes effect once more.
            async with (
                open_node(counting(), engine) as own,
                following(own, "sales", at=source, after={"sales/0": 5}),
            ):
                await wait_for(own, 25 + 6 + 7)

    asyncio.run(main())


@pytest.mark.parametrize("over_http", [False, True])
@pytest.mark.usefixtures("no_event_period")
def test_it_may_go_on_without_what_it_has_missed_and_hears_the_rest_once(
    over_http: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        engine = MemoryEngine()
        async with open_node(sales(1), MemoryEngine()) as source, serving(source, port=0) as url:
            at = url if over_http else source
            async with open_node(spread(2), engine) as own, following(own, "sales", at=at):
                await sell_all(source, range(1, 3))
                await wait_until_counted(own, 3)
                await until(lambda: source.replicas[0].partition.feed.readers.known)
            assert await forget_reader(source.partitions[0], "totals")
            await sell_all(source, range(3, 8), note_bytes=LARGE)
            async with open_node(spread(2), engine) as own, following(own, "sales", at=at):
                await wait_until_said(caplog, "So totals has missed 2 events, and hears nothing more of sales/0.")
                assert await counted(own) == 3
            async with (
                open_node(spread(2), engine) as own,
                following(own, "sales", at=at, accept_missed=True) as hearing,
            ):
                await wait_until_counted(own, 3 + 5 + 6 + 7)
                # Events 5 to 7 are for one partition: the other one may still be about to pass what it has missed.
                await wait_until_past(hearing, "sales/0", 4)
            async with open_node(spread(2), engine) as own, following(own, "sales", at=at):
                await sell_all(source, range(8, 10))
                await wait_until_counted(own, 21 + 8 + 9)

    asyncio.run(main())


@pytest.mark.usefixtures("no_event_period")
def test_a_log_that_can_not_go_on_holds_up_none_that_waits_for_it(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        async with (
            open_node(sales(1), MemoryEngine()) as gone,
            open_node(sales(1), MemoryEngine()) as source,
            open_node(counting(), MemoryEngine()) as own,
        ):
            await sell_all(gone, range(1, 6), note_bytes=LARGE)
            async with (
                following(own, "gone", at=gone) as first,
                following(own, "sales", at=source, first=first.caught_up),
            ):
                await wait_until_said(caplog, "Event 1 is no longer kept")
                await sell_all(source, range(1, 4))
                await wait_for(own, 6)
                async with connect(gone) as client:
                    with pytest.raises(NotAccepted, match=r"totals has not heard all of gone within 0\.01 s"):
                        await heard_all(own, "gone", client, deadline_s=0.01)

    asyncio.run(main())


def test_a_stalled_cause_holds_back_later_events_until_it_resumes(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscriptions, "_STUCK_S", 0.2)

    async def main() -> None:
        resumed = asyncio.Event()

        async def stall() -> None:
            await resumed.wait()

        async with (
            open_node(sales(1), MemoryEngine()) as stalled,
            open_node(sales(1), MemoryEngine()) as source,
            open_node(counting(), MemoryEngine()) as own,
        ):
            await sell_all(stalled, range(1, 2))
            await sell_all(source, range(1, 4))
            async with (
                following(own, "stalled", at=stalled, first=stall) as cause,
                following(own, "sales", at=source, causes=[cause]) as later,
            ):
                await wait_until_said(caplog, "It waits for the events of stalled")
                assert await later.heard("sales/0") == 0
                resumed.set()
                await wait_for(own, 7)

    asyncio.run(main())


def test_where_nothing_more_is_heard_others_wait_only_for_a_while(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.WARNING)
    monkeypatch.setattr(subscriptions, "_STUCK_S", 0.01)

    async def never() -> None:
        await asyncio.Event().wait()

    async def main() -> None:
        async with (
            open_node(sales(1), MemoryEngine()) as silent,
            open_node(sales(1), MemoryEngine()) as source,
            open_node(counting(), MemoryEngine()) as own,
        ):
            await sell_all(silent, range(1, 2))
            async with (
                following(own, "silent", at=silent, first=never) as first,
                following(own, "sales", at=source, first=first.caught_up),
            ):
                await sell_all(source, range(1, 4))
                await wait_for(own, 6)
                assert "totals has heard nothing of silent/0" in caplog.text

    asyncio.run(main())


@pytest.mark.parametrize("is_asked_over_http", [False, True])
def test_a_log_that_is_shorter_than_what_was_heard_of_it_is_said(
    is_asked_over_http: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.WARNING)
    monkeypatch.setattr(subscriptions, "_WAIT_S", 0.01)

    async def main() -> None:
        async with open_node(counting(), MemoryEngine()) as own:
            async with open_node(sales(1), MemoryEngine()) as source, following(own, "sales", at=source):
                await sell_all(source, range(1, 4))
                await wait_for(own, 6)
            async with (
                open_node(sales(1), MemoryEngine()) as restored,
                serving(restored, port=0) as url,
                following(own, "sales", at=url if is_asked_over_http else restored),
            ):
                await sell_all(restored, range(1, 2))
                await wait_until_said(caplog, "Event 3 of sales/0 was already processed, but its last event is")

    asyncio.run(main())


@pytest.mark.usefixtures("no_event_period")
def test_a_log_with_events_that_are_gone_holds_up_no_other(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        async with open_node(sales(2), MemoryEngine()) as source:
            assert [source.service.partition_of(product) for product in "ac"] == [0, 1]
            for _ in range(5):
                await source.call(Sell("a", 1000, LARGE))
            async with open_node(counting(), MemoryEngine()) as own, following(own, "sales", at=source):
                await wait_until_said(caplog, "Event 1 is no longer kept")
                for amount in (1, 2, 3):
                    await source.call(Sell("c", amount))
                await wait_for(own, 6)

    asyncio.run(main())


def test_partitions_that_are_there_since_a_split_are_followed_though_nothing_broke(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(subscriptions, "_WAIT_S", 0.01)
    monkeypatch.setattr(subscriptions, "_AGAIN_S", 0.01)

    async def main() -> None:
        async with open_node(sales(2), MemoryEngine()) as source, open_node(counting(), MemoryEngine()) as own:
            at = Node(source.service, source.replicas[:1])
            async with following(own, "sales", at=at):
                for product, amount in (("a", 1), ("c", 2)):
                    await source.call(Sell(product, amount))
                await wait_for(own, 1)
                at.replicas = source.replicas
                await wait_for(own, 3)

    asyncio.run(main())


def test_where_no_service_with_events_answers_it_is_tried_again(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)

    async def main() -> None:
        async with (
            open_node(counting(), MemoryEngine()) as own,
            following(own, "sales", at="http://127.0.0.1:9"),
        ):
            await wait_until_said(caplog, "totals follows sales: No service answers at http://127.0.0.1:9")

    asyncio.run(main())


def test_who_can_not_hear_is_refused_and_no_caller_may_say_what_was_heard() -> None:
    with pytest.raises(Rejected, match="Add ReceivedEvent to its `messages`"):
        with_subscriber(sales(), counting(messages=None))
    with pytest.raises(
        Rejected, match="ReceivedEvent has no field 'product', which decides among the 2 partitions of totals"
    ):
        with_subscriber(sales(), counting(partitions=2))
    with pytest.raises(Rejected, match="sales already has a companion named totals"):
        with_subscriber(with_subscriber(sales(), counting()), counting())

    async def main() -> None:
        async with open_node(counting(), MemoryEngine()) as own:
            with pytest.raises(Rejected):
                await own.submit([Request(NO_ID, encode_value(ReceivedEvent("sales/0", 1, 0, "sold", "a", [1])))])

    asyncio.run(main())


@pytest.mark.parametrize("options", [{}, {"accept_missed": True}, {"after": {"sales/0": 1}}], ids=str)
def test_another_log_is_noticed_even_if_it_is_longer(options: Any, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        engine = MemoryEngine()
        async with open_node(counting(), engine) as own, open_node(sales(1), MemoryEngine()) as source:
            await sell_all(source, range(1, 4))
            before = own.replicas[0].partition.applied.position
            async with following(own, "sales", at=source):
                await wait_for(own, 6)
                assert own.replicas[0].partition.applied.position == before + 1
        async with open_node(counting(), engine) as own, open_node(sales(1), MemoryEngine()) as other:
            await sell_all(other, range(1, 6))
            async with following(own, "sales", at=other, **options) as subscription:
                await subscription.caught_up()
                assert await counted(own) == 6 + (14 if "after" in options else 9 if options else 0)
                if "after" not in options:
                    await wait_until_said(caplog, "Event 3 of sales/0 was already processed, but another event")

    asyncio.run(main())


def test_a_source_that_is_replaced_between_two_reads_is_noticed(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with (
            open_node(counting(), MemoryEngine()) as own,
            open_node(sales(1), MemoryEngine()) as source,
            open_node(sales(1), MemoryEngine()) as other,
        ):

            async def replace_source() -> None:
                source.partitions[0].read_events = other.partitions[0].read_events

            await sell_all(source, range(1, 4))
            await sell_all(other, range(1, 6))
            async with following(own, "sales", at=source, first=replace_source):
                await wait_until_said(caplog, "another event has that number now")
                assert await counted(own) == 6

    asyncio.run(main())


def test_stored_anchors_keep_their_meaning() -> None:
    assert anchor_of(EventView(3, 10**18, "sold", "ä", None)) == 3173303


def test_a_source_that_replays_its_events_under_new_names_is_the_same_log() -> None:
    def renamed(_: Mapping[str, int], entry: Entry[Sell]) -> Applied[int]:
        return Applied("sold", {}, [Publish("sale", f"product/{entry.command.product}", (entry.command.amount,))])

    async def main() -> None:
        engine = MemoryEngine()
        deployed = Service.keyed("sales", commands=Sell, value=int, apply=renamed)
        async with open_node(counting(), MemoryEngine()) as own:
            for service, total in ((sales(1), 6), (deployed, 12)):
                async with open_node(service, engine, accept_replay=True) as source:
                    await sell_all(source, range(1, 4))
                    # As after a crash, the next start has the log and no snapshot.
                    log, engine = (await engine.open("sales", 0)).log, MemoryEngine()
                    for record in await log.read(after=0, limit=100):
                        await (await engine.open("sales", 0)).log.append(record.payload)
                    page = await source.partitions[0].read_events(0)
                    assert len({each.event.kind for each in page.events}) == 1
                    async with following(own, "sales", at=source) as subscription:
                        await subscription.caught_up()
                        assert await counted(own) == total

    asyncio.run(main())
