"""A site whose certificate was revoked is refused by all others, and nothing else changes for them."""

import asyncio
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.machine import Request
from ropewalk.net.security.certificates import Credentials, Signer, create_certificates, revoke_certificates
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.revocation import read_revoked, revoke
from ropewalk.runtime.service.handles import Answers, ServiceHandle
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.replication.blobs.nodes import passed
from tests.replication.sites.notes import Site, open_site, value_at, written
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    create_certificates(tmp_path, ["north", "middle", "south"])
    return tmp_path


async def send_revoked(site: Site, listed: bytes) -> httpx.Response:
    async with httpx.AsyncClient(timeout=60.0) as http:
        return await http.post(f"{site.url}/changes/revoked", content=listed)


async def is_refused(site: Site, *, by: str, because: str) -> None:
    """Return when a site says that it exchanges nothing with another one, and why."""
    wait = Wait()
    while True:
        peers = (await site.get("/exchange")).json()["peers"]
        if any(because in each["error"] for each in peers if each["site"] == by):
            return
        await wait.pause(0)


def test_a_revoked_site_is_refused_by_all_others_until_it_has_a_new_certificate(keys: Path) -> None:
    middle_engine, south_engine = MemoryEngine(), MemoryEngine()

    async def main() -> None:
        async with open_site("middle", certificate=keys / "middle.pem", engine=middle_engine) as middle:
            peers: Sequence[str] = [middle.url]
            async with (
                open_site("north", certificate=keys / "north.pem", peers=peers) as north,
                open_site("south", certificate=keys / "south.pem", peers=peers, engine=south_engine) as south,
            ):
                assert await value_at(north, "meal", await written(south, "meal", "soup")) == "soup"
                listed = revoke_certificates(keys, ["south"]).read_bytes()
                # It is told to one site, and passed on by that one.
                assert (await send_revoked(north, listed)).status_code == HTTPStatus.NO_CONTENT
                token = await written(north, "drink", "tea")
                assert await value_at(middle, "drink", token) == "tea"
                await is_refused(south, by="middle", because="The certificate of south was revoked.")
                assert (await south.get("/state/drink")).json()["value"] is None
                lost = await written(south, "drink", "wine")

        async with open_site("middle", certificate=keys / "middle.pem", engine=middle_engine) as middle:
            async with open_site("south", certificate=keys / "south.pem", peers=[middle.url]) as south:
                await is_refused(south, by="", because="The certificate of south was revoked.")
            [again] = create_certificates(keys, ["south"])
            async with open_site("south", certificate=again, peers=[middle.url], engine=south_engine):
                assert await value_at(middle, "drink", lost) == "wine"

    asyncio.run(main())


def test_the_newer_of_two_lists_stays_though_they_come_at_the_same_time(keys: Path) -> None:
    lists = [revoke_certificates(keys, [name]).read_bytes() for name in ("south", "middle")]
    own, taking_s, stored = Credentials.read(keys / "north.pem"), iter((2.0, 1.0)), list[bytes]()

    class Partition:
        async def submit(self, requests: Sequence[Request]) -> Answers:
            await passed(next(taking_s))
            stored.append(requests[0].command)
            return Answers([b""], Position(1))

    async def main() -> None:
        exchange, node = (
            Exchange("notes", "north", SiteAuthenticator(own=own)),
            SimpleNamespace(partitions=[Partition()]),
        )
        await asyncio.gather(*[revoke(exchange, cast("ServiceHandle", node), each) for each in lists])

    run_virtual(main())
    for name in ("south", "middle"):
        assert own.revoked_signer(Credentials.read(keys / f"{name}.pem").certificate) == Signer(name)
    assert own.revoked[0] in stored[-1]


def test_a_site_exchanges_nothing_before_it_knows_what_was_revoked(
    keys: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    acted = []

    async def read(exchange: Exchange, node: ServiceHandle) -> None:
        acted.append(exchange.acts)
        await read_revoked(exchange, node)

    monkeypatch.setattr("ropewalk.replication.sites.service.read_revoked", read)

    async def main() -> None:
        async with open_site("north", certificate=keys / "north.pem"):
            await until(lambda: acted, every_s=0)

    asyncio.run(main())
    assert acted == [False]


def test_only_an_authority_that_a_site_trusts_can_revoke(
    keys: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    theirs = tmp_path_factory.mktemp("theirs")
    create_certificates(theirs, ["south"])
    listed = revoke_certificates(theirs, ["south"]).read_bytes()

    async def main() -> None:
        async with open_site("north", certificate=keys / "north.pem") as north, open_site("west") as west:
            for site, given, told in (
                (north, listed, "No authority that this site trusts"),
                (north, b"south", "no numbered list"),
                (west, listed, "has no certificate"),
            ):
                refused = await send_revoked(site, given)
                assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY
                assert told in refused.json()["detail"]

    asyncio.run(main())
