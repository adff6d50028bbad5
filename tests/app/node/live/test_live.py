"""Live queries in a test, on an embedded node, and in a cluster."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse, open_node
from ropewalk.access import Caller
from ropewalk.app import AppUsageError
from ropewalk.app.database.limits import READ_SET_MAX, WRITE_LOG_BYTES
from ropewalk.app.database.store.read_sets import ReadIndex, ReadSet
from ropewalk.app.database.store.write_log import WriteLog
from ropewalk.app.node.live import feed
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.errors import Failed
from ropewalk.runtime.calls.rpc_server import INSPECTIONS
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import bank
from tests.runtime.partition.test_leader import seconds_pass


@dataclass
class Item:
    id: int
    shelf: int
    price: int


def store(factor=1):
    app, runs = App("store"), Counter()
    items = app.table(Item)
    by_shelf, by_price = items.index("shelf"), items.index("price")
    views = {
        "price": lambda n: [each.price * factor for each in [items.get(n)] if each],
        "shelf": lambda n: [each.price for each in by_shelf.find(n)],
        "cheapest": lambda n: [each.id for each in by_price.find().page(limit=n + 1).items],
        "dearest": lambda _: [each.id for each in [by_price.find().reversed().first()] if each],
        "between": lambda n: [by_price.between(10 * n, 10 * n + 15).count()],
        "count": lambda _: [len(items)],
        "chained": lambda n: [int(n in items and items[n].shelf in items)],
        "many": lambda n: [each for each in range(n) if each in items],
        "large": lambda n: [10**18 + n] * 60_000,
        "inverse": lambda n: [100 // items[n].price],
    }

    @app.command
    def put(id: int, shelf: int = 0, price: int = 1) -> None:
        items.put(Item(id, shelf, price))

    @app.command
    def remove(id: int) -> None:
        if id in items:
            del items[id]

    @app.query
    def view(kind: str, n: int = 0) -> list[int]:
        runs[kind, n] += 1
        return views[kind](n)

    @app.query(needs="public")
    def me() -> str:
        return app.caller().name

    @app.query
    def clock() -> datetime:
        return app.now()

    return SimpleNamespace(**locals())


@asynccontextmanager
async def opened(s, how):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(asyncio.timeout(3_600))
        if how == "test":
            s.test = stack.enter_context(s.app.test())
        elif how == "embedded":
            await stack.enter_async_context(s.app.open("memory:"))
        else:
            shared = SharedMemory()
            for _ in range(2):
                node = await stack.enter_async_context(open_node(s.app.service(), shared.engine(), check=False))
            backend = EmbeddedBackend(node)
            stack.callback(backend.subscriptions.close)
            stack.enter_context(s.app.using_backend(backend))
        yield s


async def collect(results, into):
    async for result in results:
        into.append(result)


EVERYWHERE = pytest.mark.parametrize("how", ["test", "embedded", "follower"])


@EVERYWHERE
def test_watchers_equal_a_fresh_query_after_each_command_and_unrelated_writes_run_nothing(how):
    async def main():
        random, model, kinds = Random(how), {}, "price shelf cheapest dearest between count chained"
        seen = {(kind, n): [] for kind in kinds.split() for n in range(3)}
        async with asyncio.TaskGroup() as tasks, opened(store(), how) as s:
            await s.remove.call(0)
            for arguments, results in seen.items():
                tasks.create_task(collect(s.view.watch(*arguments), results))
            await seconds_pass(1)
            for _ in range(80):
                s.runs.clear()
                id_, count = random.randrange(12), len(model)
                old = model.pop(id_, None)
                if random.random() < 0.3:
                    await s.remove.call(id_)
                else:
                    model[id_] = random.randrange(4), random.randrange(40)
                    await s.put.call(id_, *model[id_])
                await seconds_pass(0.2)
                touched = [each for each in (old, model.get(id_)) if each]
                for n in range(3):
                    assert s.runs["price", n] <= (n == id_)
                    assert s.runs["shelf", n] <= any(shelf == n for shelf, _ in touched)
                    assert s.runs["between", n] <= any(0 <= price - 10 * n <= 15 for _, price in touched)
                    assert s.runs["count", n] == (len(model) != count)
                    assert seen["shelf", n][-1] == [row[1] for _, row in sorted(model.items()) if row[0] == n]
                for arguments, results in seen.items():
                    assert results[-1] == await s.view.call(*arguments), arguments
                    assert results[-2:-1] != results[-1:]
        await seconds_pass(1)
        assert not feed._FEEDS

    run_virtual(main())


@EVERYWHERE
def test_watchers_share_a_run_unless_their_callers_differ_and_a_slow_one_gets_the_latest(how):
    async def main():
        async with opened(store(), how) as s:
            await s.put.call(1)
            watchers = [s.view.watch("price", 1), s.view.using(deadline_s=3).watch(n=1, kind="price")]
            assert ([await anext(each) for each in watchers], s.runs.total()) == ([[1], [1]], 1)
            for price in 2, 3, 4:
                await s.put.call(1, 0, price)
                assert await anext(s.view.watch("price", 1)) == [price]
            assert ([await anext(each) for each in watchers], s.runs.total()) == ([[4], [4]], 4)
            watchers = [s.me.using(caller=Caller(name)).watch() for name in ("ada", "ben")]
            assert [await anext(each) for each in watchers] == ["ada", "ben"]

    run_virtual(main())


@pytest.mark.parametrize("is_behind", [False, True], ids=["a new feed", "a feed that is behind"])
def test_large_first_results_are_passed_on_before_many_more_are_computed(is_behind):
    async def runs_before_result(s, n):
        assert (await anext(s.view.watch("large", n)))[0] == 10**18 + n
        return s.runs.total()

    async def main():
        async with opened(store(), "embedded") as s:
            if is_behind:
                assert await anext(other := s.view.watch("count")) == [0]
                for id_ in range(3):
                    await s.put.call(id_)
            runs = sorted(await asyncio.gather(*(runs_before_result(s, n) for n in range(40))))
            assert max(count - taken for taken, count in enumerate(runs)) < 20
            assert not is_behind or await anext(other) == [3]

    run_virtual(main())


@EVERYWHERE
def test_a_refusal_or_an_exception_ends_only_its_own_watchers(how):
    async def main():
        async with opened(store(), how) as s:
            for id_ in range(3):
                await s.put.call(id_)
            refused, failed, sound = watchers = [s.view.watch("inverse", id_) for id_ in range(3)]
            assert [await anext(each) for each in watchers] == [[100]] * 3
            await asyncio.gather(s.remove.call(0), s.put.call(1, 0, 0), s.put.call(2, 0, 2))
            with pytest.raises(Refuse, match="not_found"):
                await anext(refused)
            with pytest.raises(ZeroDivisionError if how == "test" else Failed):
                await anext(failed)
            assert await anext(sound) == [50]
            with pytest.raises(Refuse, match="may_not"):
                s.view.using(caller=Caller("eve")).watch("count")
            with pytest.raises(AppUsageError, match="no effect on `watch`"):
                s.view.using(key="k").watch("count")

    run_virtual(main())


@EVERYWHERE
def test_only_a_query_that_reads_the_clock_runs_as_time_passes(how):
    async def main():
        async with opened(store(), how) as s:
            await s.put.call(1)
            clock, count = s.clock.watch(), s.view.watch("count")
            before, _ = await anext(clock), await anext(count)
            s.test.advance(minutes=1) if how == "test" else await seconds_pass(10)
            assert await anext(clock) > before
            assert s.runs.total() == 1

    run_virtual(main())


def test_a_page_ignores_rows_beyond_it_a_large_read_set_misses_nothing_and_a_deploy_runs_all():
    async def main():
        async with opened(store(), "test") as s:
            for id_ in range(3):
                await s.put.call(id_, 0, id_)
            page, many, price = map(s.view.watch, ("cheapest", "many", "price"), (0, 2 * READ_SET_MAX, 2))
            assert [await anext(each) for each in (page, many, price)] == [[0], [0, 1, 2], [2]]
            await s.put.call(700, 0, 9)
            assert (await anext(many), s.runs["cheapest", 0]) == ([0, 1, 2, 700], 1)
            s.test.restart(store(factor=10).app)
            assert await anext(price) == [20]

    run_virtual(main())


@EVERYWHERE
def test_a_watcher_sees_a_command_that_another_partition_has_enqueued(how):
    async def main():
        async with opened(bank(partitions=4), how) as b:
            await asyncio.gather(*map(b.register.call, "abcde"))
            for name in "bcde":
                account = b.account.watch(name)
                assert (await anext(account)).balance == 10
                await b.pay.call("a", name, 1)
                assert (await anext(account)).balance == 11

    run_virtual(main())


@pytest.mark.parametrize("leader_is_old", [False, True])
def test_a_process_without_a_replica_watches_through_the_leader_and_its_own_takeover(
    tmp_path, monkeypatch, leader_is_old
):
    async def main():
        first, second, engine = store(), store(), f"sqlite:{tmp_path}"
        async with asyncio.timeout(120), AsyncExitStack() as stack:
            leader = first.app.open(engine)
            await asyncio.to_thread(leader.__enter__)
            stack.push_async_callback(asyncio.to_thread, leader.__exit__)
            await stack.enter_async_context(second.app.open(engine))
            price, at_leader = second.view.watch("price", 1), first.view.watch("count")
            assert (await anext(price), await anext(at_leader)) == ([], [0])
            for number in range(6):
                if number == 3:
                    assert (await anext(at_leader), second.runs.total()) == ([1], 0)
                    await asyncio.to_thread(leader.__exit__)
                await second.put.using(deadline_s=60).call(1, 0, number)
                assert await anext(price) == [number]
        assert [await anext(each, "ended") for each in (price, at_leader)] == ["ended"] * 2

    if leader_is_old:
        monkeypatch.delitem(INSPECTIONS, "app.writes_after")
    asyncio.run(main())


def test_the_index_finds_exactly_the_read_sets_that_contain_a_written_key():
    random, index, model = Random(1), ReadIndex(), {}

    def keys(count):
        return sorted(bytes(random.choices(range(4), k=random.randint(1, 3))) for _ in range(count))

    for _ in range(1_000):
        query, written = bytes([random.randrange(6)]), keys(random.randrange(4))
        reads = ReadSet({*keys(1)}, {tuple(keys(2)) for _ in range(random.randrange(3))})
        index.replace(query, model.get(query, ReadSet()), reads)
        model[query] = reads
        assert index.affected_by(written) == {
            query
            for query, each in model.items()
            for key in written
            if key in each.keys or any(start <= key < stop for start, stop in each.ranges)
        }


def test_a_reader_that_falls_behind_the_write_log_is_told_so():
    log, key = WriteLog(4), bytes(WRITE_LOG_BYTES // 2)
    for position in 5, 6, 7:
        log.add(position, [key])
    assert log.is_abandoned
    assert [log.keys_after(position) for position in (4, 5, 7)] == [None, [key, key], []]
