"""How the exchange goes, and links that are cut on purpose."""

import asyncio
import socket
from http import HTTPStatus
from typing import Any

from ropewalk import Service, with_sites
from ropewalk.replication.sites.protocol import Asked, packed
from ropewalk.storage.local.memory import MemoryEngine
from tests.replication.sites.notes import Put, apply, open_site
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


def test_the_exchange_shows_what_has_arrived_and_what_waits() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            token = (await north.put("drink", "tea")).json()["token"]
            await south.get("/state/drink", token=token)
            there = (await south.get("/exchange")).json()
            assert (there["site"], there["position"]) == ("south", 0)
            [peer] = there["peers"]
            assert (peer["site"], peer["url"], peer["open"], peer["position"]) == ("north", north.url, True, 1)
            await south.switch("north", is_open=False)
            await south.put("meal", "soup")
            [peer] = (await south.get("/exchange")).json()["peers"]
            assert (peer["open"], peer["waiting"], peer["lag"]) == (False, 1, 0)

    asyncio.run(main())


def test_a_cut_link_stays_cut_over_a_restart() -> None:
    async def main() -> None:
        engine = MemoryEngine()
        async with open_site("north") as north:
            async with open_site("south", peers=[north.url], engine=engine) as south:
                await south.get("/state/drink", token=(await north.put("drink", "tea")).json()["token"])
                await south.switch("north", is_open=False)
            token = (await north.put("drink", "milk")).json()["token"]
            async with open_site("south", peers=[north.url], engine=engine) as south:
                refused = await south.get("/state/drink", token=token, deadline_s=0.2)
                assert refused.status_code == HTTPStatus.SERVICE_UNAVAILABLE
                assert (await south.switch("north", is_open=True))["open"]
                assert (await south.get("/state/drink", token=token)).json()["value"] == "milk"

    asyncio.run(main())


def test_a_link_to_an_unknown_site_is_not_found_and_the_known_ones_are_named() -> None:
    async def main() -> None:
        async with open_site("north") as north, httpx.AsyncClient() as http:
            answer = await http.put(f"{north.url}/exchange/sooth", json={"open": False})
            assert answer.status_code == HTTPStatus.NOT_FOUND
            assert "'sooth'" in answer.json()["detail"]

    asyncio.run(main())


def test_who_cuts_the_link_to_a_site_that_has_not_answered_yet_is_told_so() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            peer = f"http://127.0.0.1:{silent.getsockname()[1]}"
            async with open_site("north", peers=[peer]) as north, httpx.AsyncClient() as http:
                answer = await http.put(f"{north.url}/exchange/south", json={"open": False})
                assert "It knows: none. It has not reached 1 of its peers" in answer.json()["detail"]

    asyncio.run(main())


def test_two_sites_of_the_same_name_are_told_so() -> None:
    async def main() -> None:
        async with open_site("north") as north, httpx.AsyncClient() as http:
            asked = packed(Asked("north", "north~1", {}))
            answer = await http.post(f"{north.url}/changes/ask", content=asked)
            assert answer.status_code == HTTPStatus.UNPROCESSABLE_ENTITY
            assert "Both sites are named 'north'" in answer.json()["detail"]

    asyncio.run(main())


def test_what_another_site_sends_is_refused_if_it_can_not_be_read() -> None:
    async def main() -> None:
        async with open_site("north") as north, httpx.AsyncClient() as http:
            for body in (b"", b"changes", packed(Asked("south", "south~1", {}))[:-6]):
                answer = await http.post(f"{north.url}/changes/ask", content=body)
                assert answer.status_code == HTTPStatus.UNPROCESSABLE_ENTITY

    asyncio.run(main())


def test_sites_of_different_services_exchange_nothing() -> None:
    other = with_sites(Service.keyed("other", commands=Put, value=str, reply=str, apply=apply))

    async def main() -> None:
        async with open_site("north") as north:
            await north.put("drink", "tea")
            async with open_site("south", peers=[north.url], notes=other) as south:
                peers: list[Any] = []
                wait = Wait()
                while not any(peer["error"] or peer["position"] for peer in peers):
                    await wait.pause()
                    peers = (await south.get("/exchange")).json()["peers"]
                assert "south is a site of other, and north of notes" in peers[0]["error"]
                assert (await north.get("/exchange")).json()["peers"] == []

    asyncio.run(main())
