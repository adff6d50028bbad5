"""Reads from a cache, in virtual time: one load for all, and never an old value."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import Tasks, open_tasks
from ropewalk.replication.caches.cached_reads import CachedReads, CacheStatus, Found, Loaded
from ropewalk.storage.caches.memory import MemoryCache
from ropewalk.storage.indexes.change_log import Change, Changes, Mark
from ropewalk.testing.virtual_time import run_virtual


class Log:
    """What an edge node has heard."""

    def __init__(self) -> None:
        self.changes = Changes()
        self.is_heard = True

    @property
    def marks(self) -> tuple[Mark, ...]:
        return (self.changes.last,)

    def is_true(self, marks: tuple[Mark, ...], subject: str) -> bool:
        return self.is_heard and self.changes.includes(marks[0], subject)


class Shop:
    """A service whose answers take a second, and reads of it. `price` is None while there is no such thing."""

    def __init__(self, cache: MemoryCache, tasks: Tasks) -> None:
        self.price: int | None = 1
        self.loads = 0
        self.log = Log()
        self.cache = cache
        self.error: Exception | None = None
        self._reads = CachedReads(cache, self.log, tasks)

    async def _load(self) -> Loaded:
        self.loads += 1
        price = self.price
        await passed(1.0)
        if self.error is not None:
            raise self.error
        return Loaded(404 if price is None else 200, [], str(price).encode(), may_be_kept=True)

    def change(self, price: int | None) -> None:
        """Change the price, and let the log tell it at once."""
        self.price = price
        number = self.log.changes.last.number + 1
        self.log.changes.hear(Change(Mark(number, number), ["roses"]))

    async def read(self, *, deadline_s: float = 30.0) -> Found:
        return await self._reads.read("/roses", "roses", self._load, deadline_s=deadline_s)

    def reading(self) -> asyncio.Task[Found]:
        return asyncio.get_running_loop().create_task(self.read())


async def passed(seconds: float) -> None:
    """Let so much virtual time pass."""
    over = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, over.set)
    await over.wait()


def run(story: Callable[[Shop], Awaitable[None]]) -> None:
    async def main() -> None:
        async with open_tasks() as tasks:
            shop = Shop(MemoryCache(), tasks)
            async with asyncio.timeout(60.0):
                await story(shop)

    run_virtual(main())


@pytest.mark.parametrize("price", [7, None])
def test_there_is_one_load_however_many_ask_also_for_what_does_not_exist(price: int | None) -> None:
    async def story(shop: Shop) -> None:
        shop.price = price
        reads = [shop.reading() for _ in range(1_000)]
        found = [await each for each in reads]
        assert {each.copy.body for each in found} == {str(price).encode()}
        assert [each.how for each in found].count(CacheStatus.MISSED) == 1
        again = await shop.read()
        assert (again.how, again.copy.status) == (CacheStatus.HIT, 200 if price else 404)
        assert shop.loads == 1

    run(story)


def test_a_change_makes_a_copy_old_also_that_nothing_is_there() -> None:
    async def story(shop: Shop) -> None:
        shop.price = None
        assert (await shop.read()).copy.status == 404
        shop.change(5)
        found = await shop.read()
        assert (found.copy.body, found.how) == (b"5", CacheStatus.STALE)

    run(story)


def test_a_slow_load_never_puts_an_old_value_back() -> None:
    async def story(shop: Shop) -> None:
        slow = shop.reading()
        await passed(0.5)
        shop.change(2)
        assert (await slow).copy.body == b"1", "who asked before the change may see the state before it"
        assert (await shop.read()).copy.body == b"2"

    run(story)


def test_an_old_value_that_another_node_puts_back_late_is_not_taken_for_true() -> None:
    async def story(shop: Shop) -> None:
        await shop.read()
        old = await shop.cache.get("/roses")
        shop.change(2)
        assert (await shop.read()).copy.body == b"2"
        shop.cache.put("/roses", old or b"")
        assert (await shop.read()).copy.body == b"2"

    run(story)


def test_who_asks_after_a_change_gets_it_though_an_older_load_is_under_way() -> None:
    async def story(shop: Shop) -> None:
        before = shop.reading()
        await passed(0.5)
        shop.change(2)
        after = [shop.reading() for _ in range(100)]
        assert (await before).copy.body == b"1"
        assert {(await each).copy.body for each in after} == {b"2"}
        assert shop.loads == 2

    run(story)


def test_without_news_of_the_log_nobody_gets_what_was_loaded_before_he_asked() -> None:
    async def story(shop: Shop) -> None:
        await shop.read()
        shop.log.is_heard = False
        shop.price = 2
        reads = [shop.reading() for _ in range(10)]
        assert {(await each).copy.body for each in reads} == {b"2"}
        # One for the first, and one for all who asked while it was under way.
        assert shop.loads == 3
        shop.price = 3
        assert (await shop.read()).copy.body == b"3"

    run(story)


def test_an_error_is_told_to_all_who_wait_and_is_not_kept() -> None:
    async def story(shop: Shop) -> None:
        shop.error = NotAccepted("no room")
        reads = [shop.reading() for _ in range(3)]
        assert [type(each) for each in await asyncio.gather(*reads, return_exceptions=True)] == [NotAccepted] * 3
        assert shop.loads == 1
        shop.error = None
        assert (await shop.read()).copy.body == b"1"

    run(story)


def test_who_goes_away_or_waits_no_longer_keeps_nobody_from_the_answer() -> None:
    async def story(shop: Shop) -> None:
        first, second = shop.reading(), shop.reading()
        await passed(0.5)
        first.cancel()
        with pytest.raises(NotAccepted, match="did not answer in time"):
            await shop.read(deadline_s=0.1)
        assert (await second).copy.body == b"1"
        assert shop.loads == 1

    run(story)


def test_what_a_cache_has_of_another_program_is_loaded_again() -> None:
    async def story(shop: Shop) -> None:
        shop.cache.put("/roses", b"something else")
        assert (await shop.read()).copy.body == b"1"

    run(story)
