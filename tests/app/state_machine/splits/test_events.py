"""Readers of events follow a split's new partitions, and get each key's events once and in order."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from ropewalk import App, Applied, Service, open_engine, open_node
from ropewalk.events import ReceivedEvent, following, open_view
from ropewalk.http.clients.client import connect
from ropewalk.http.server import serving
from ropewalk.replication.caches.changes import Cached, GetChanges, changes_offer
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.views.port import View
from tests.events.webhooks.receiver import receiving
from tests.runtime.service.test_handles import Add
from tests.support import patient_httpx as httpx
from tests.support.splitting import split
from tests.support.waiting import Wait, pause_up_to, until

KEYS = [f"key-{number}" for number in range(16)]
EXPECTED = {key: [1, 2, 3, 4] for key in KEYS}
app = App("meters", webhooks=True)


@dataclass
class Meter:
    id: str
    count: int


meters = app.table(Meter)


@app.command
def count(id: str) -> None:
    meters.put(Meter(id, meters[id].count + 1 if id in meters else 1))
    app.publish("counted", id, meters[id].count)


def appended(counts, event):
    return {event.subject: [*counts.get(event.subject, ()), event.data]}


def receive(counts, entry):
    return Applied("received", appended(counts, entry.command))


SUBSCRIBER = Service.keyed(
    "counts", commands=Add, messages=ReceivedEvent, value=list[int], reply=str, apply=receive,
    key=lambda each: getattr(each, "subject", ""), partitions=2,
)  # fmt: skip
VIEW = View("counts", value=list[int], fold=appended)


@pytest.fixture(autouse=True)
def slow_parent(monkeypatch):
    """Hand out the first partition's events one by one, and only once the last partition has some."""
    read, has_grown = LocalPartition.read_events, []

    async def read_events(partition, after, **options):
        page = await read(partition, after, **options)
        if page.events and partition.log_name == "meters/3":
            has_grown.append(True)
        if page.events and partition.log_name == "meters/0":
            await until(lambda: has_grown)
            await pause_up_to(0.004)
            return replace(page, events=page.events[:1])
        return page

    monkeypatch.setattr(LocalPartition, "read_events", read_events)


async def count_around_two_splits(node):
    """Partition 1 publishes nothing before it is split again, so its child must wait for partition 0 itself."""
    for key in KEYS * 2:
        await count.using(deadline_s=60).call(key)
    await split(node, partitions=2)
    await split(node, partitions=4)
    for key in KEYS * 2:
        await count.using(deadline_s=60).call(key)


async def complete(reader):
    async with asyncio.timeout(60):
        wait = Wait()
        while True:
            counts = {key: (await reader.get(key)).value or [] for key in KEYS}
            if all(len(each) >= 4 for each in counts.values()):
                return counts
            await wait.pause()


@asynccontextmanager
async def served():
    async with app.open("memory:") as node, serving(node, port=0) as url, httpx.AsyncClient(base_url=url) as http:
        yield node, url, http


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_subscriber_gets_each_keys_events_once_and_in_order(is_remote):
    async def main():
        async with (
            served() as (node, url, _),
            open_node(SUBSCRIBER, open_engine("memory:"), check=False) as own,
            following(own, "meters", at=url if is_remote else node),
        ):
            await count_around_two_splits(node)
            assert await complete(own) == EXPECTED

    asyncio.run(main())


def test_a_webhook_gets_each_keys_events_once_and_in_order():
    async def main():
        async with receiving() as receiver, served() as (node, _, http):
            (await http.post("/webhooks", json={"url": receiver.url, "in_flight": 1})).raise_for_status()
            await count_around_two_splits(node)
            await until(lambda: len(receiver.got) >= 4 * len(KEYS))
        return {key: [each.event["data"] for each in receiver.got if each.subject == key] for key in KEYS}

    assert asyncio.run(main()) == EXPECTED


def test_a_view_folds_each_keys_events_once_and_in_order_also_when_it_is_rebuilt():
    async def main():
        async with app.open("memory:") as node, open_view(VIEW, node) as model:
            await count_around_two_splits(node)
            assert {key: (await model.get(key, max_age_s=0, deadline_s=60)).value for key in KEYS} == EXPECTED
            await model.rebuild()
            assert await complete(model) == EXPECTED

    asyncio.run(main())


def test_a_view_does_not_begin_again_with_rows_that_have_moved():
    async def main():
        view = replace(VIEW, begin=lambda _, present: {present.log_name: []})
        async with app.open("memory:") as node, open_view(view, node) as model:
            await until(model.keys)
            await count_around_two_splits(node)
            assert await complete(model) == EXPECTED
            assert model.keys(after="m") == ["meters/0"]
            await model.rebuild()
            assert model.keys() == [f"meters/{number}" for number in range(4)]

    asyncio.run(main())


def test_outside_readers_learn_of_new_partitions_and_what_they_follow():
    async def main():
        async with served() as (node, _, http), connect(node) as client, asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(http.get("/events?more_than=1&wait_s=50"))
            await count_around_two_splits(node)
            assert len((await waiting).json()["partitions"]) > 1
            feeds = (await http.get("/events")).json()["partitions"]
            assert [each.get("follows") for each in feeds] == [None, {"0": 32}, {"0": 32}, {"0": 32, "1": 0}]
            news = await client.ask(changes_offer(Cached({})), GetChanges(3, "0-0"))
            assert (news.partitions, len(news.events)) == (4, feeds[3]["last"])

    asyncio.run(main())
