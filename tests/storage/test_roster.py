"""NATS and PostgreSQL keep the roster, and let a node drop a replica."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.runtime import Bounds, Placement
from ropewalk.runtime.cluster.home_regions import HomeRegions
from ropewalk.runtime.partition.recovery import has_records_after
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.test_checkpoint_archive import cluster  # noqa: F401
from tests.support.waiting import until


def test_every_node_reads_all_entries_until_their_node_is_removed(cluster):  # noqa: F811
    async def scenario():
        async with AsyncExitStack() as stack:
            a, b = cluster.engine("a"), cluster.engine("b")
            for engine in (a, b):
                stack.push_async_callback(engine.close)
                assert await engine.read_roster() == {}
            await a.write_roster_entry(b"first")
            await a.write_roster_entry(b"second")
            await b.write_roster_entry(b"other")
            assert await b.read_roster() == {"a": b"second", "b": b"other"}
            await b.remove_member("a")
            assert await a.read_roster() == {"b": b"other"}

    asyncio.run(scenario())


@pytest.mark.parametrize("how", ["dropped", "removed"])
def test_a_replica_that_is_gone_no_longer_keeps_the_log_from_being_trimmed(cluster, how):  # noqa: F811
    async def scenario():
        async with AsyncExitStack() as stack:
            a, b = cluster.engine("a"), cluster.engine("b")
            for engine in (a, b):
                stack.push_async_callback(engine.close)
            log, _ = (await a.open("books", 0)).log, await b.open("books", 0)
            for _ in range(3):
                await log.append(b"record")
            await log.trim(through=Position(2))
            assert await has_records_after(log, Position(0))
            await (b.drop_replica("books", 0) if how == "dropped" else a.remove_member("b"))
            await log.trim(through=Position(2))
            assert not await has_records_after((await a.open("books", 0)).log, Position(0))
            assert b.has_replica("books", 0) == (how == "removed")
            assert not list((cluster.folder / "b").glob("books/.*"))

    asyncio.run(scenario())


@pytest.mark.parametrize("options", ["", "&checkpoints=off"])
def test_a_node_takes_over_all_state_of_one_that_is_emptied(cluster, options):  # noqa: F811
    def node(name):
        settings = {"bounds": Bounds(snapshot_log_bytes=500), "placement": Placement(replicas=1)}
        return open_node(replace(COUNTERS, partitions=2), cluster.engine(name, options), **settings)

    async def scenario():
        async with asyncio.timeout(120), node("a") as a:
            for number in range(60):
                await a.call(Add(f"key-{number % 6}", 1))
            async with node("b") as b:
                await until(lambda: "b" in a.cluster.mover.roster)
                await b.cluster.drain("a", empty=True)
                await until(lambda: not any((cluster.folder / "a").glob("counters/*")))
                assert [(await a.call(Add(f"key-{number}", 1))).value for number in range(6)] == [11] * 6
                assert (len(a.local_replicas), len(b.local_replicas)) == (0, 2)

    asyncio.run(scenario())


def test_concurrent_changes_of_home_regions_all_count_and_outlast_their_nodes(cluster):  # noqa: F811
    async def scenario():
        async with AsyncExitStack() as stack:
            copies = {name: HomeRegions() for name in "abc"}
            for name, homes in copies.items():
                homes.store = engine = cluster.engine(name)
                stack.push_async_callback(engine.close)
                assert await engine.read_home_regions() == (0, b"")
            await asyncio.gather(*(homes.change([name], f"region-{name}") for name, homes in copies.items()))
            for outdated in (0, min(each.version for each in copies.values())):
                assert await engine.write_home_regions(b"lost", outdated) is None
            for name in (*copies, "home-regions"):
                await engine.remove_member(name)
            later = HomeRegions()
            later.store = engine
            await later.refresh()
            assert later.of_all("abc") == {name: f"region-{name}" for name in "abc"}

    asyncio.run(scenario())
