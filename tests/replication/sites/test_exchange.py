"""Sites over real ports: what one writes is found at the others, also by way of a third one, and after a cut."""

import asyncio
from functools import partial
from http import HTTPStatus

import pytest
from msgspec.structs import replace

from ropewalk.core.chain import NO_CHECKSUM
from ropewalk.core.codec import encode_value
from ropewalk.core.event_feed import Feed
from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.errors import Rejected, Unseen
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.host.ports import claim_ports
from ropewalk.replication.sites.changes import Change
from ropewalk.replication.sites.conflicts import decide, read_versions
from ropewalk.replication.sites.exchange import is_local
from ropewalk.replication.sites.handlers import ASK, SEND
from ropewalk.replication.sites.protocol import Asked, Page, packed, unpacked
from ropewalk.replication.sites.service import at_site, open_line, with_sites
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.indexes import event_history
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.read_levels import AtLeast
from tests.replication.sites.notes import KEYED, NOTES, Put, Site, apply, open_site
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


async def token_of(site: Site, key: str, text: str) -> str:
    answer = await site.put(key, text)
    answer.raise_for_status()
    return str(answer.json()["token"])


def test_one_address_is_enough_for_two_sites_to_exchange_changes_both_ways() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            token = await token_of(north, "drink", "tea")
            assert (await south.get("/state/drink", token=token)).json()["value"] == "tea"
            token = await token_of(south, "meal", "soup")
            assert (await north.get("/state/meal", token=token)).json()["value"] == "soup"

    asyncio.run(main())


def test_changes_pass_through_a_third_site() -> None:
    async def main() -> None:
        async with (
            open_site("middle") as middle,
            open_site("north", peers=[middle.url]) as north,
            open_site("south", peers=[middle.url]) as south,
        ):
            token = await token_of(north, "drink", "tea")
            assert (await south.get("/state/drink", token=token)).json()["value"] == "tea"

    asyncio.run(main())


def test_a_read_with_a_token_of_a_site_that_is_cut_off_is_refused_and_names_that_site() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("/state/drink", token=await token_of(north, "drink", "tea"))
            await north.switch("south", is_open=False)
            token = await token_of(north, "drink", "milk")
            refused = await south.get("/state/drink", token=token, deadline_s=0.2)
            assert refused.status_code == HTTPStatus.SERVICE_UNAVAILABLE
            assert "north" in refused.json()["detail"]
            assert (await south.get("/state/drink")).json()["value"] == "tea"
            await north.switch("south", is_open=True)
            assert (await south.get("/state/drink", token=token)).json()["value"] == "milk"

    asyncio.run(main())


def test_a_conflict_is_shown_at_both_sites_and_decided_at_one() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("/state/drink", token=await token_of(north, "drink", "water"))
            await north.switch("south", is_open=False)
            tea, coffee = await token_of(north, "drink", "tea"), await token_of(south, "drink", "coffee")
            await north.switch("south", is_open=True)
            found = await north.get("/versions/drink", token=coffee)
            assert {(each["site"], each["value"]) for each in found.json()["versions"]} == {
                ("north", "tea"),
                ("south", "coffee"),
            }
            assert (await south.get("/conflicts", token=tea)).json() == {"keys": ["drink"], "next": None}
            refused = await north.put("drink", "milk")
            assert refused.status_code == HTTPStatus.CONFLICT
            assert refused.json()["type"] == "urn:ropewalk:problem:conflict"
            assert refused.json()["keys"] == ["drink"]
            decided = await north.put("drink", "milk", **{"If-Match": f'"{found.json()["seen"]}"'})
            assert decided.status_code == HTTPStatus.OK
            at_south = await south.get("/versions/drink", token=decided.json()["token"])
            assert [each["value"] for each in at_south.json()["versions"]] == ["milk"]
            assert (await south.get("/conflicts")).json()["keys"] == []

    asyncio.run(main())


def test_a_site_that_lost_its_disk_gets_everything_back() -> None:
    async def main() -> None:
        [port] = claim_ports(1)
        async with open_site("north") as north:
            async with open_site("south", peers=[north.url], port=port) as south:
                # Each is a record of its own there. In the new log all come back in one.
                for text in ("water", "milk", "juice", "cocoa", "tea"):
                    token = await token_of(south, "drink", text)
                await north.get("/state/drink", token=token)
            async with open_site("south", peers=[north.url]) as south:
                assert (await south.get("/state/drink", token=token)).json()["value"] == "tea"
                token = await token_of(south, "drink", "coffee")
                assert (await north.get("/state/drink", token=token)).json()["value"] == "coffee"

    asyncio.run(main())


def test_a_site_that_was_away_for_too_long_takes_over_the_whole_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_history, "Feed", partial(Feed, count_max=4))
    open_short = partial(open_site, notes=with_sites(replace(KEYED, events_kept=EventsKept(for_s=1e-9))))

    async def main() -> None:
        north_engine, south_engine = MemoryEngine(), MemoryEngine()
        async with open_short("north", engine=north_engine) as north:
            async with open_short("south", peers=[north.url], engine=south_engine) as south:
                await south.get("/state/0", token=await token_of(north, "0", "first"))
            for number in range(20):
                token = await token_of(north, str(number), "new")
            async with (
                open_short("south", peers=[north.url], engine=south_engine) as south,
                open_short("east", peers=[south.url]) as east,
            ):
                assert (await south.get("/state/0", token=token)).json()["value"] == "new"
                assert (await east.get("/state/19", token=token)).json()["value"] == "new"
                last = await token_of(east, "0", "newest")
                assert (await north.get("/state/0", token=last)).json()["value"] == "newest"

    asyncio.run(main())


def test_a_change_that_is_too_large_for_other_sites_is_refused_alone_and_among_others() -> None:
    async def main() -> None:
        text = "x" * (COMMAND_BYTES_MAX - 40)
        async with open_site("north") as north, httpx.AsyncClient(timeout=60.0) as http:
            many = [{"type": "Put", "key": "drink", "text": "tea"}, {"type": "Put", "key": "meal", "text": text}]
            for answer in (await north.put("meal", text), await http.post(f"{north.url}/commands", json=many)):
                assert answer.status_code == HTTPStatus.UNPROCESSABLE_ENTITY
                assert f"up to {COMMAND_BYTES_MAX:,}" in answer.json()["detail"]
            assert (await north.get("/state/drink")).json()["value"] == "tea"
            assert (await north.get("/state/meal")).json()["value"] is None

    asyncio.run(main())


def test_each_partition_is_exchanged_by_itself() -> None:
    notes = with_sites(
        Service.keyed(
            "notes", commands=Put, value=str, reply=str, apply=apply, key=lambda asked: asked.key, partitions=3
        )
    )
    keys = [f"drink-{number}" for number in range(12)]

    async def main() -> None:
        async with (
            open_site("north", notes=notes) as north,
            open_site("south", notes=notes, peers=[north.url]) as south,
        ):
            for one, other in ((north, south), (south, north)):
                for key in keys:
                    token = await token_of(one, key, one.url)
                    assert (await other.get(f"/state/{key}", token=token)).json()["value"] == one.url
            shown = (await north.get("/exchange")).json()
            assert (shown["position"], shown["peers"][0]["position"]) == (len(keys), len(keys))
            await north.switch("south", is_open=False)
            tokens = [await token_of(one, key, one.url) for one in (north, south) for key in keys]
            await north.switch("south", is_open=True)
            for key, token in zip(keys * 2, tokens, strict=True):
                await north.get(f"/state/{key}", token=token)
            assert (await north.get("/conflicts")).json() == {"keys": sorted(keys), "next": None}
            found = (await south.get("/versions/drink-7", token=tokens[keys.index("drink-7")])).json()
            decided = await south.put("drink-7", "milk", **{"If-Match": f'"{found["seen"]}"'})
            assert (await north.get("/state/drink-7", token=decided.json()["token"])).json()["value"] == "milk"

            async with open_site("west", peers=[north.url]) as west, asyncio.timeout(60.0):
                wait = Wait()
                while "All sites need the same number" not in (await west.get("/exchange")).text:
                    await wait.pause(0)

    asyncio.run(main())


def test_what_a_peer_gets_from_others_is_kept_back_until_it_asks_again() -> None:
    change = encode_value(Change("west~1", 1, 1, NO_CHECKSUM, {}, {"drink": "tea"}))

    async def main() -> None:
        async with open_site("north") as north, open_line(north.url, secret="") as line:

            async def given(clock: dict[str, int], feeds: dict[str, int]) -> tuple[bytes, ...]:
                asked = packed(Asked("south", "south~1", clock, feeds))
                return unpacked(await line.ask(ASK, asked, wait_s=0.0), Page).changes

            await line.ask(SEND, packed(Page("west", "west~1", {"west~1": 1}, 1, (change,))), wait_s=0.0)
            assert await given({}, {}) == (change,)
            assert await given({}, {"west~1": 0}) == ()
            assert await given({}, {"west~1": 0}) == (change,)
            assert await given({"west~1": 1}, {"west~1": 1}) == ()

    asyncio.run(main())


def test_a_program_decides_as_callers_over_http_do() -> None:
    async def main() -> None:
        async with open_node(at_site(NOTES, "north"), MemoryEngine()) as node:
            first = await node.call(Put("drink", "tea"))
            found, _ = await read_versions(node, "drink", level=AtLeast(first.token))
            assert [each.value for each in found.versions] == ["tea"]
            assert (await decide(node, Put("drink", "milk"), seen=found.seen)).value == "noted"
            with pytest.raises(Unseen):
                await decide(node, Put("drink", "beer"), seen=found.seen)

    asyncio.run(main())


def test_a_service_with_sites_has_to_be_told_which_one_it_is() -> None:
    async def main() -> None:
        async with open_node(NOTES, MemoryEngine()):
            pass

    with pytest.raises(Rejected, match="--site NAME"):
        asyncio.run(main())


@pytest.mark.parametrize("name", ["", "north.west", "north/1", "~", "n" * 40])
def test_an_invalid_name_of_a_site_is_refused(name: str) -> None:
    with pytest.raises(Rejected, match="Invalid site name"):
        at_site(NOTES, name)


def test_what_can_not_have_sites_says_why() -> None:
    with pytest.raises(Rejected, match="without webhooks"):
        with_sites(with_webhooks(counters()))
    with pytest.raises(Rejected, match="with_sites"):
        at_site(counters(), "north")


def test_only_loopback_addresses_are_local() -> None:
    urls = ["http://localhost:1", "http://127.0.0.2", "http://[::1]:1", "http://127.example.com", "http://["]
    assert [is_local(url) for url in urls] == [True, True, True, False, False]
