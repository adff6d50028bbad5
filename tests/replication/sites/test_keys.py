"""Sites with keys: each writes in its own name, also where its changes pass through others."""

import asyncio
from contextlib import AbstractAsyncContextManager
from functools import partial
from http import HTTPStatus
from typing import Any

import pytest
from msgspec.structs import replace

from ropewalk.core.chain import NO_CHECKSUM
from ropewalk.core.codec import encode_value
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.net.security.certificates import create_certificates
from ropewalk.net.security.keys import Keys, create_keys
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.changes import Change
from ropewalk.replication.sites.handlers import ASK, SEND
from ropewalk.replication.sites.names import KNOWN_SITES, PRIVATE_KEY
from ropewalk.replication.sites.protocol import Asked, Page, packed
from ropewalk.replication.sites.service import at_site, open_line
from ropewalk.replication.sites.signatures import with_own_seal
from ropewalk.storage.local.memory import MemoryEngine
from tests.replication.sites.notes import NOTES, Site, open_site, value_at, written
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

KEYS = {name: create_keys(name) for name in ("north", "middle", "south")}
KNOWN = ",".join(each.public for each in KEYS.values())


def open_with_key(name: str, **others: Any) -> AbstractAsyncContextManager[Site]:
    return open_site(name, key=KEYS[name].private, known_sites=KNOWN, **others)


def test_signed_changes_pass_through_a_site_that_did_not_write_them() -> None:
    async def main() -> None:
        async with (
            open_with_key("middle") as middle,
            open_with_key("north", peers=[middle.url]) as north,
            open_with_key("south", peers=[middle.url]) as south,
        ):
            for number in range(5):
                token = await written(north, f"drink-{number}", "tea")
                await written(middle, "meal", f"soup {number}")
            assert await value_at(south, "drink-4", token) == "tea"
            assert await value_at(north, "meal", await written(south, "meal", "rice")) == "rice"

    asyncio.run(main())


def test_a_site_can_write_in_no_name_but_its_own() -> None:
    south = Keys("south", KEYS["south"].private, KNOWN)
    change = encode_value(Change("north~1", 1, 1, NO_CHECKSUM, {}, {"drink": "forged"}))
    page = Page("south", "south~1", {"north~1": 1}, 1, (change,))

    async def main() -> None:
        async with (
            open_with_key("middle") as middle,
            open_line(middle.url, proofs=SiteAuthenticator(own=south)) as line,
        ):
            # Without a signature, with that of another site, and as a message of the other site itself.
            with pytest.raises(NotAccepted, match="north has not signed its change 1"):
                await line.ask(SEND, packed(page), wait_s=0.0)
            seals = with_own_seal(south, "notes", "north~1", [change], ())
            with pytest.raises(NotAccepted, match="north has not signed its change 1"):
                await line.ask(SEND, packed(replace(page, seals=seals)), wait_s=0.0)
            with pytest.raises(Rejected, match="signed by south"):
                await line.ask(SEND, packed(replace(page, site="north", own="north~1")), wait_s=0.0)
            assert (await middle.get("/state/drink")).json()["value"] is None

    asyncio.run(main())


def test_who_has_no_known_key_gets_nothing() -> None:
    asked = packed(Asked("south", "south~1", {}))
    stranger = Keys("south", create_keys("south").private, "")

    async def main() -> None:
        async with open_with_key("north") as north, httpx.AsyncClient() as http:
            assert (await http.post(f"{north.url}{ASK}", content=asked)).status_code == HTTPStatus.FORBIDDEN
            for proofs in (SiteAuthenticator("secret"), SiteAuthenticator(own=stranger)):
                async with open_line(north.url, proofs=proofs) as line:
                    with pytest.raises(RopewalkError, match="a key that this site knows"):
                        await line.ask(ASK, asked, wait_s=0.0)

    asyncio.run(main())


def test_a_site_whose_key_is_revoked_is_refused_and_what_it_wrote_is_passed_on() -> None:
    engine = MemoryEngine()
    without = KNOWN.replace(KEYS["south"].public, f"{KEYS['south'].public}:revoked")

    async def main() -> None:
        async with (
            open_with_key("middle", engine=engine) as middle,
            open_with_key("south") as south,
            open_with_key("north", peers=[middle.url, south.url]),
        ):
            token = await written(south, "drink", "tea")
            assert await value_at(middle, "drink", token) == "tea"
        async with (
            open_site("middle", key=KEYS["middle"].private, known_sites=without, engine=engine) as middle,
            open_site("north", key=KEYS["north"].private, known_sites=without, peers=[middle.url]) as north,
            open_with_key("south", peers=[middle.url]) as south,
        ):
            assert await value_at(north, "drink", token) == "tea"
            error = ""
            async with asyncio.timeout(60.0):
                wait = Wait()
                while "The key of south was revoked" not in error:
                    await wait.pause()
                    error = (await south.get("/exchange")).text

    asyncio.run(main())


def test_a_group_changes_from_the_secret_to_keys_one_site_at_a_time() -> None:
    north = {"key": KEYS["north"].private, "known_sites": KNOWN}
    south = {"key": KEYS["south"].private, "known_sites": KNOWN}
    ours = {"secret": "ours"}
    open_north = partial(open_site, "north", engine=MemoryEngine())
    open_south = partial(open_site, "south", engine=MemoryEngine())

    async def main() -> None:
        both = ours | north, ours | south
        ways = [(ours, ours), (both[0], ours), both, (north, both[1]), (north, south)]
        for step, (of_north, of_south) in enumerate(ways):
            async with open_north(**of_north) as one, open_south(peers=[one.url], **of_south) as other:
                assert await value_at(other, "drink", await written(one, "drink", f"tea {step}")) == f"tea {step}"
                assert await value_at(one, "meal", await written(other, "meal", f"soup {step}")) == f"soup {step}"

    asyncio.run(main())


def test_what_a_site_is_told_of_keys_has_to_fit(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    [certificate] = create_certificates(tmp_path_factory.mktemp("keys"), ["north"])
    monkeypatch.setenv(KNOWN_SITES, KNOWN)
    with pytest.raises(Rejected, match=f"Set {PRIVATE_KEY} too"):
        at_site(NOTES, "north")
    monkeypatch.setenv(PRIVATE_KEY, KEYS["north"].private)
    at_site(NOTES, "north")
    with pytest.raises(Rejected, match="the private key of north, and this site is south"):
        at_site(NOTES, "south")
    with pytest.raises(Rejected, match="both a key and a certificate"):
        at_site(NOTES, "north", certificate=certificate)
