"""Values that a function merged stay what they were when the site starts with another function, or without one."""

import asyncio
from collections.abc import Mapping

import pytest

from ropewalk.core.chain import NO_CHECKSUM
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed import Applied, Entry
from ropewalk.replication.sites import merge as merging
from ropewalk.replication.sites.changes import Change
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.protocol import Page
from ropewalk.replication.sites.service import exchanging, open_line, with_sites
from ropewalk.replication.sites.versions import Merge
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from tests.replication.sites.notes import KEYED, Put, open_site
from tests.support.waiting import until


class Crash(Exception):
    """It leaves a node's block, which stops the node as a crash would."""


def longer(state: dict[str, str], entry: Entry[Put]) -> Applied[str]:
    """Write what was there too, so that a replay which reads something else is noticed."""
    before = state.get(entry.command.key, "nothing")
    return Applied(before, writes={entry.command.key: f"{before}, {entry.command.text}"})


def notes(merge: Merge | None) -> Service:
    return with_sites(Service.keyed("notes", commands=Put, value=str, reply=str, apply=longer), merge=merge)


@pytest.mark.parametrize("after", [None, min])
def test_a_site_starts_with_another_function_after_a_crash(after: Merge | None) -> None:
    engine = MemoryEngine()

    async def crash() -> None:
        async with open_site("north", notes=notes(max), engine=engine) as north:
            async with open_site("south", notes=notes(max), peers=[north.url]) as south:
                await south.get("/state/first", token=(await north.put("first", "there")).json()["token"])
                await north.switch("south", is_open=False)
                for key in ("drink", "meal"):
                    await north.put(key, "tea")
                    token = (await south.put(key, "coffee")).json()["token"]
                await north.switch("south", is_open=True)
                await north.get("/state/meal", token=token)
            assert (await north.put("drink", "milk")).json()["reply"] == "nothing, tea"
            raise Crash

    async def main() -> None:
        with pytest.raises(Crash):
            await crash()
        async with open_site("north", notes=notes(after), engine=engine) as north:
            assert (await north.get("/state/drink")).json()["value"] == "nothing, tea, milk"
            assert (await north.get("/state/meal")).json()["value"] == "nothing, coffee"
            if after is None:
                refused = (await north.put("meal", "soup")).json()
                assert refused["detail"].startswith("Another site has changed 'meal' too")

    asyncio.run(main())


def grown(state: Mapping[str, frozenset[str]], entry: Entry[Put]) -> Applied[str]:
    return Applied("", writes={entry.command.key: state.get(entry.command.key, frozenset()) | {entry.command.text}})


def tags(merge: Merge) -> Service:
    return with_sites(Service.keyed("tags", commands=Put, value=frozenset[str], reply=str, apply=grown), merge=merge)


def marked(one: frozenset[str], other: frozenset[str]) -> frozenset[str]:
    return one | other | {"marked"}


def test_merged_values_that_are_larger_than_a_record_stop_no_exchange() -> None:
    """Neither when they arrive, nor when a site starts with another function."""
    engine, keys, own, theirs = MemoryEngine(), ("first", "second", "third"), "n" * 500_000, "s" * 500_000

    async def main() -> None:
        async with (
            open_site("north", notes=tags(frozenset.union), engine=engine) as north,
            open_site("south", notes=tags(frozenset.union), peers=[north.url]) as south,
        ):
            await south.get("/state/seen", token=(await north.put("seen", "yes")).json()["token"])
            await north.switch("south", is_open=False)
            for key in keys:
                await north.put(key, own)
                token = (await south.put(key, theirs)).json()["token"]
            await north.switch("south", is_open=True)
            for key in keys:
                assert {*(await north.get(f"/state/{key}", token=token)).json()["value"]} == {own, theirs}
        async with (
            open_site("south", notes=tags(marked)) as south,
            open_site("north", notes=tags(marked), engine=engine, peers=[south.url]) as north,
        ):
            token = (await south.put("new", "here")).json()["token"]
            assert (await north.get("/state/new", token=token)).json()["value"] == ["here"]
            assert {*(await north.get("/state/first")).json()["value"]} == {own, theirs, "marked"}

    asyncio.run(main())


def replaced(state: Mapping[str, str], entry: Entry[Put]) -> Applied[str]:
    """Answer with the length of what was there."""
    return Applied(f"{len(state.get(entry.command.key, ''))}", writes={entry.command.key: entry.command.text})


def at_length(one: str, other: str) -> str:
    return max(one, other).ljust(3_000_000)


def test_a_merged_value_that_is_larger_than_a_record_is_in_the_log_too() -> None:
    engine = MemoryEngine()

    def replacing(merge: Merge) -> Service:
        return with_sites(Service.keyed("notes", commands=Put, value=str, reply=str, apply=replaced), merge=merge)

    async def crash() -> None:
        async with open_site("south", notes=replacing(at_length)) as south:
            await south.put("drink", "coffee")
            async with open_site("north", notes=replacing(at_length), engine=engine) as north:
                await north.put("drink", "tea")
            async with open_site("north", notes=replacing(at_length), engine=engine, peers=[south.url]) as north:
                await north.get("/state/drink", token=(await south.put("meal", "soup")).json()["token"])
                assert (await north.put("drink", "milk")).json()["reply"] == "3000000"
                raise Crash

    async def main() -> None:
        with pytest.raises(Crash):
            await crash()
        async with open_site("north", notes=replacing(min), engine=engine) as north:
            assert (await north.get("/state/drink")).json()["value"] == "milk"

    asyncio.run(main())


@pytest.mark.parametrize("later", [0, 3, 8])
def test_large_merged_values_from_two_peers_at_once_both_arrive(later: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # The first attempt finds out which values are to be merged, and the second has them.
    monkeypatch.setattr(merging, "_ATTEMPTS_MAX", 2)

    async def main() -> None:
        exchange = Exchange("notes", "north")
        service = exchanging(KEYED, exchange, merge=at_length, urls=[], open_line=open_line)

        async def take(site: str, key: str, *, steps: int) -> int:
            for _ in range(steps):
                await asyncio.sleep(0)
            change = encode_value(Change(f"{site}~1", 1, 1, NO_CHECKSUM, {}, {key: site}))
            return await exchange.take(node, Page(site, f"{site}~1", {f"{site}~1": 1}, 1, (change,)))

        async with open_node(service, MemoryEngine()) as node:
            await until(lambda: exchange.acts, every_s=0)
            for key in ("drink", "meal"):
                await node.call(Put(key, "north"))
            arriving = take("south", "drink", steps=0), take("west", "meal", steps=later)
            assert await asyncio.gather(*arriving) == [1, 1]
            assert (await node.get("meal")).value == "west".ljust(3_000_000)

    asyncio.run(main())
