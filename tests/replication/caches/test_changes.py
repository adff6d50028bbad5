"""What a service tells edge nodes: all changes, in order, and where to begin if some are missed."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.limits import EVENTS_KEPT
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.problems import Problem
from ropewalk.replication.caches.changes import GetChanges, News, changes_offer, mark_of, text_of
from ropewalk.storage.indexes.change_log import Mark
from tests.replication.caches.books import CACHED, SET_PRICE, SetPrice, books

CHANGES = changes_offer(CACHED)


def run(story: Callable[[ServiceClient], Awaitable[None]], *, partitions: int = 1) -> None:
    async def main() -> None:
        async with open_node(books(partitions), open_engine("memory:")) as node, connect(node) as client:
            await story(client)

    asyncio.run(main())


def last(news: News) -> str:
    return text_of(Mark(news.events[-1].number, news.events[-1].time_ns))


def test_changes_are_told_behind_a_mark() -> None:
    async def story(client: ServiceClient) -> None:
        for isbn in "abc":
            await client.ask(SET_PRICE, SetPrice(isbn, 1))
        news = await client.ask(CHANGES, GetChanges(0, "0-0"))
        assert [(each.number, each.subjects) for each in news.events] == [(1, ["a"]), (2, ["b"]), (3, ["c"])]
        assert (news.partitions, news.begins, news.is_last, news.about) == (1, None, True, CACHED.about)
        assert (await client.ask(CHANGES, GetChanges(0, last(news)))).events == []

    run(story)


@pytest.mark.parametrize("after", ["", "x", "2-7", "9-9", "1-", "-1", "1-2-3"])
def test_who_has_a_mark_that_this_log_does_not_know_begins_at_its_newest_event(after: str) -> None:
    async def story(client: ServiceClient) -> None:
        assert (await client.ask(CHANGES, GetChanges(0, after))).begins == "0-0"
        for isbn in "ab":
            await client.ask(SET_PRICE, SetPrice(isbn, 1))
        news = await client.ask(CHANGES, GetChanges(0, after))
        assert news.events == []
        newest = mark_of(news.begins or "")
        assert newest is not None
        assert newest.number == 2
        assert (await client.ask(CHANGES, GetChanges(0, news.begins or ""))).begins is None

    run(story)


def test_an_event_that_is_no_longer_kept_is_told_as_a_new_beginning() -> None:
    async def story(client: ServiceClient) -> None:
        await client.ask(SET_PRICE, SetPrice("a", 0))
        first = last(await client.ask(CHANGES, GetChanges(0, "0-0")))
        handle = client._at
        commands = [SetPrice("a", price) for price in range(EVENTS_KEPT + 1)]
        for begin in range(0, len(commands), 1_000):
            requests = [handle.requests_of(each)[0] for each in commands[begin : begin + 1_000]]
            await handle.partitions[0].submit(requests)
        assert (await client.ask(CHANGES, GetChanges(0, first))).begins is not None

    run(story)


def test_a_partition_that_is_not_there_is_refused() -> None:
    async def story(client: ServiceClient) -> None:
        with pytest.raises(Problem, match=r"There is no partition 4. books has 4, numbered from 0"):
            await client.ask(CHANGES, GetChanges(4))

    run(story, partitions=4)
