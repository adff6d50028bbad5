"""Readers get the events of an app with several partitions in the order of its commits."""

import asyncio
from dataclasses import dataclass
from random import Random

import pytest
from msgspec.structs import replace

from ropewalk import App, open_engine, open_node
from ropewalk.app.node.split_control.splitter import AppSplitter
from ropewalk.errors import NotAccepted
from ropewalk.events import following
from ropewalk.events.merge import Horizons, TimeMerge
from ropewalk.host.tasks import background_tasks
from ropewalk.http.server import serving
from ropewalk.runtime.partition.leader import Leader
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.online_split import SplitRequest
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.background.test_attention import Disks
from tests.app.state_machine.splits.test_events import SUBSCRIBER
from tests.events.webhooks.receiver import receiving
from tests.runtime.partition.test_leader import seconds_pass
from tests.support import patient_httpx as httpx
from tests.support.splitting import begin_split, wait_for_split
from tests.support.waiting import until

app = App("meters", webhooks=True)
COUNTS = list(range(1, 31))


@dataclass
class Meter:
    id: str
    count: int = 0


meters = app.table(Meter)


@app.command(partition_by="home")
def count(home: str) -> None:
    (meters.get("m") or meters.add(Meter("m"))).count += 1
    app.publish("counted", "m", meters["m"].count)


async def count_in_all_homes():
    for number in COUNTS:
        await count.using(deadline_s=60).call(str(number))


@pytest.mark.parametrize("seed", range(5))
def test_a_merge_keeps_the_order_of_growing_logs_whatever_is_slow_or_fails(seed):
    draw, logs, emitted = Random(seed), [[], [], [], []], {}

    async def pause():
        await seconds_pass(draw.choice((0.001, 0.001, 0.1)))

    async def read_ends():
        return [await pause() or len(each) for each in logs]

    async def emit(items):
        await pause()
        fails = draw.random() < 0.2
        emitted.update(dict.fromkeys(items[: draw.randrange(3) if fails else None]))
        if fails:
            raise NotAccepted("Try again.")

    async def read(log, merge, horizons):
        after = 0
        while True:
            await pause()
            if page := logs[log][after : after + 4]:
                items, through = [(each, each) for each in page if each % 3], after + len(page)
                try:
                    await merge.add(log, items, through=through, horizon=await horizons.of(log, through))
                except NotAccepted:
                    continue
                after = through

    async def main():
        shared = TimeMerge(emit), Horizons(read_ends)
        async with background_tasks(*[read(log, *shared) for log in range(4)]):
            for time in range(90):
                draw.choice(logs[:3]).append(time)
                await pause()
            await until(lambda: len(emitted) == 60, every_s=1)

    run_virtual(main())
    assert list(emitted) == [each for each in range(90) if each % 3]


@pytest.mark.parametrize("is_old_leader", [False, True])
def test_a_subscriber_catches_up_in_order_and_in_few_records_although_the_clock_stands(monkeypatch, is_old_leader):
    async def refuse(*_):
        raise NotAccepted("Unknown request.")

    async def main():
        async with (
            app.open("memory:", partitions=4, clock_ns=lambda: 10**18) as node,
            open_node(replace(SUBSCRIBER, partitions=1), open_engine("memory:"), check=False) as own,
        ):
            await count_in_all_homes()
            async with following(own, "meters", at=node):
                await seconds_pass(1)
            assert (await own.get("m")).value == COUNTS
            assert is_old_leader or await own.partitions[0].position() < 6

    if is_old_leader:
        monkeypatch.setattr(Leader, "deliver_together", refuse)
    run_virtual(main())


def test_a_subscriber_waits_for_a_partition_that_it_cannot_read_and_names_it(monkeypatch):
    read, down = LocalPartition.read_events, set()

    async def read_unless_down(partition, *arguments, **options):
        page = await read(partition, *arguments, **options)
        if partition.log_name in down:
            raise NotAccepted(f"{partition.log_name} is down.")
        return page

    async def main():
        async with (
            app.open("memory:", partitions=4) as node,
            open_node(SUBSCRIBER, open_engine("memory:"), check=False) as own,
            following(own, "meters", at=node),
        ):
            await seconds_pass(1)
            down.add("meters/2")
            await count_in_all_homes()
            await until(lambda: "meters/2" in str(own.cluster.attention.entries()), every_s=1)
            assert (await own.get("m")).value is None
            down.clear()
            await seconds_pass(15)
            assert (await own.get("m")).value == COUNTS

    monkeypatch.setattr(LocalPartition, "read_events", read_unless_down)
    monkeypatch.setattr("ropewalk.events.subscriptions.STALLED_S", 0)
    run_virtual(main())


def test_a_webhook_with_one_message_in_flight_gets_them_in_order(monkeypatch):
    read, has_counted = LocalPartition.read_events, asyncio.Event()

    async def read_late(partition, after, **options):
        if after is not None and options.get("wait_s") and partition.log_name.startswith("meters/"):
            await has_counted.wait()
        return await read(partition, after, **options)

    async def main():
        async with (
            receiving() as receiver,
            app.open("memory:", partitions=4) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url) as http,
        ):
            (await http.post("/webhooks", json={"url": receiver.url, "in_flight": 1})).raise_for_status()
            await count_in_all_homes()
            has_counted.set()
            await until(lambda: len(receiver.got) >= len(COUNTS))
        return [each.event["data"] for each in receiver.got]

    monkeypatch.setattr(LocalPartition, "read_events", read_late)
    assert asyncio.run(main()) == COUNTS


def test_the_order_holds_across_restarts_although_the_clock_stands():
    async def main():
        engine = Disks()
        for number in COUNTS[:8]:
            async with app.open(engine, partitions=2, clock_ns=lambda: 10**18):
                await count.using(deadline_s=60).call(str(number))
        async with (
            app.open(engine) as node,
            open_node(SUBSCRIBER, open_engine("memory:"), check=False) as own,
            following(own, "meters", at=node),
        ):
            await seconds_pass(1)
            assert (await own.get("m")).value == COUNTS[:8]

    run_virtual(main())


def test_a_subscriber_continues_through_a_stuck_split_its_cancellation_and_the_next_split():
    async def main():
        async with (
            app.open(engine := Disks(), partitions=2) as node,
            open_node(SUBSCRIBER, open_engine("memory:"), check=False) as own,
            following(own, "meters", at=node),
        ):

            async def count_to(last):
                for number in range(last - 5, last):
                    await count.using(deadline_s=60).call(str(number))
                await seconds_pass(2)
                assert (await own.get("m")).value == COUNTS[:last]

            await count_to(5)
            engine.disk("meters/3").is_full = True
            await begin_split(node, partitions=4)
            await count_to(10)
            await (splitter := AppSplitter(app.code, node)).cancel(None)
            await count_to(15)
            engine.disk("meters/3").is_full = False
            await wait_for_split(node, spare=2)
            await count_to(20)
            await splitter.begin(SplitRequest(3), None)
            await wait_for_split(node, spare=1)
            await count_to(25)

    run_virtual(main())
