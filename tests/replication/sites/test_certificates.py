"""Sites with certificates: each writes in its own name, also where its changes pass through others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from http import HTTPStatus
from pathlib import Path

import pytest
from msgspec.structs import replace

from ropewalk.core.chain import NO_CHECKSUM
from ropewalk.core.codec import encode_value
from ropewalk.core.event_feed import Feed
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.net.security.certificates import Credentials, create_certificates
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.changes import Change
from ropewalk.replication.sites.handlers import ASK, SEND, SEND_STATE
from ropewalk.replication.sites.protocol import Asked, Page, StatePart, packed, unpacked
from ropewalk.replication.sites.service import HttpSiteTransport, at_site, open_line, with_sites
from ropewalk.replication.sites.signatures import proven_seals, with_own_seal
from ropewalk.storage.indexes import event_history
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.local.memory import MemoryEngine
from tests.replication.sites.notes import KEYED, NOTES, Site, open_site, value_at, written
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("keys")
    create_certificates(folder, ["north", "middle", "south"])
    create_certificates(folder, ["archive"], is_archive=True)
    return folder


def change_of(site: str, *, text: str = "forged") -> bytes:
    return encode_value(Change(f"{site}~1", 1, 1, NO_CHECKSUM, {}, {"drink": text}))


def test_signed_changes_pass_through_a_site_that_did_not_write_them(keys: Path) -> None:
    async def main() -> None:
        async with (
            open_site("middle", certificate=keys / "middle.pem") as middle,
            open_site("north", certificate=keys / "north.pem", peers=[middle.url]) as north,
            open_site("south", certificate=keys / "south.pem", peers=[middle.url]) as south,
        ):
            for number in range(5):
                token = await written(north, f"drink-{number}", "tea")
                await written(middle, "meal", f"soup {number}")
            assert await value_at(south, "drink-4", token) == "tea"
            assert await value_at(north, "meal", await written(south, "meal", "rice")) == "rice"

    asyncio.run(main())


def test_a_site_signs_its_first_change_for_a_peer_that_waits_for_it(keys: Path) -> None:
    south = Credentials.read(keys / "south.pem")

    async def main() -> None:
        async with (
            open_site("north", certificate=keys / "north.pem") as north,
            open_line(north.url, proofs=SiteAuthenticator(own=south)) as line,
            asyncio.TaskGroup() as tasks,
        ):
            asked = packed(Asked("south", "", {}, wait_s=60.0))
            answer = tasks.create_task(line.ask(ASK, asked, wait_s=60.0))
            wait = Wait()
            while not (await north.get("/exchange")).json()["peers"]:
                await wait.pause()
            await written(north, "drink", "tea")
            page = unpacked(await answer, Page)
            assert proven_seals(south, "notes", page.changes, page.seals, must=True) == page.seals
            assert page.seals

    asyncio.run(main())


def test_a_site_can_write_in_no_name_but_its_own(keys: Path) -> None:
    south = Credentials.read(keys / "south.pem")
    theirs, own = change_of("north"), change_of("south", text="own")
    page = Page("south", "south~1", {"north~1": 1}, 1, (theirs,))

    async def main() -> None:
        async with (
            open_site("middle", certificate=keys / "middle.pem") as middle,
            open_line(middle.url, proofs=SiteAuthenticator(own=south)) as line,
        ):
            # Without a signature, with that of another site, and as a message of the other site itself.
            with pytest.raises(NotAccepted, match="north has not signed its change 1"):
                await line.ask(SEND, packed(page), wait_s=0.0)
            [seal] = with_own_seal(south, "notes", "north~1", [theirs], ())
            with pytest.raises(NotAccepted, match="north has not signed its change 1"):
                await line.ask(SEND, packed(replace(page, seals=(seal,))), wait_s=0.0)
            with pytest.raises(Rejected, match="signed by south"):
                await line.ask(SEND, packed(replace(page, site="north", own="north~1")), wait_s=0.0)
            state = StatePart("south", "south~1", 1, 0, 1, b"", b"\x90")
            with pytest.raises(NotAccepted, match="make it an archive"):
                await line.ask(SEND_STATE, packed(state), wait_s=0.0)
            assert (await middle.get("/state/drink")).json()["value"] is None

            seals = with_own_seal(south, "notes", "south~1", [own], ())
            await line.ask(SEND, packed(replace(page, changes=(own,), seals=seals)), wait_s=0.0)
            assert (await middle.get("/state/drink")).json()["value"] == "own"

    asyncio.run(main())


def test_only_sites_with_the_secret_can_write_in_the_name_of_others_of_their_organisation(keys: Path) -> None:
    south = Credentials.read(keys / "south.pem")

    async def send(url: str, site: str, proofs: SiteAuthenticator) -> None:
        page = Page(site, f"{site}~1", {}, 1, (change_of("middle"),))
        async with open_line(url, proofs=proofs) as line:
            await line.ask(SEND, packed(page), wait_s=0.0)

    async def main() -> None:
        async with open_site("north", certificate=keys / "north.pem", secret="ours") as north:
            with pytest.raises(NotAccepted, match="middle has not signed its change 1"):
                await send(north.url, "south", SiteAuthenticator("theirs", south))
            assert (await north.get("/state/drink")).json()["value"] is None
            await send(north.url, "south", SiteAuthenticator("ours", south))
            assert (await north.get("/state/drink")).json()["value"] == "forged"

    asyncio.run(main())


def test_a_change_that_was_altered_on_its_way_is_refused(keys: Path) -> None:
    north, middle = (Credentials.read(keys / f"{name}.pem") for name in ("north", "middle"))
    first = change_of("north", text="tea")
    seals = with_own_seal(north, "notes", "north~1", [first], ())

    async def main() -> None:
        async with (
            open_site("south", certificate=keys / "south.pem") as south,
            open_line(south.url, proofs=SiteAuthenticator(own=middle)) as line,
        ):
            page = Page("middle", "middle~1", {}, 1, (change_of("north"),), seals=seals)
            with pytest.raises(NotAccepted, match="north has not signed"):
                await line.ask(SEND, packed(page), wait_s=0.0)
            await line.ask(SEND, packed(replace(page, changes=(first,))), wait_s=0.0)
            assert (await south.get("/state/drink")).json()["value"] == "tea"

    asyncio.run(main())


def test_who_has_no_certificate_gets_nothing(keys: Path, tmp_path: Path) -> None:
    [stranger] = create_certificates(tmp_path, ["south"])
    asked = packed(Asked("south", "south~1", {}))

    async def main() -> None:
        async with open_site("north", certificate=keys / "north.pem") as north, httpx.AsyncClient() as http:
            assert (await http.post(f"{north.url}{ASK}", content=asked)).status_code == HTTPStatus.FORBIDDEN
            for proofs in (SiteAuthenticator("secret"), SiteAuthenticator(own=Credentials.read(stranger))):
                async with open_line(north.url, proofs=proofs) as line:
                    with pytest.raises(RopewalkError, match="a certificate that this site trusts"):
                        await line.ask(ASK, asked, wait_s=0.0)
        async with (
            open_site("north") as north,
            open_line(north.url, proofs=SiteAuthenticator(own=Credentials.read(keys / "south.pem"))) as line,
        ):
            with pytest.raises(Rejected, match="does not have a certificate"):
                await line.ask(ASK, asked, wait_s=0.0)

    asyncio.run(main())


def test_a_group_changes_from_the_secret_to_certificates_one_site_at_a_time(keys: Path) -> None:
    north_engine, south_engine = MemoryEngine(), MemoryEngine()
    open_north = partial(open_site, "north", engine=north_engine)
    open_south = partial(open_site, "south", engine=south_engine)

    async def main() -> None:
        ways = [
            ({"secret": "ours"}, {"secret": "ours"}),
            ({"secret": "ours", "certificate": keys / "north.pem"}, {"secret": "ours"}),
            (
                {"secret": "ours", "certificate": keys / "north.pem"},
                {"secret": "ours", "certificate": keys / "south.pem"},
            ),
            ({"certificate": keys / "north.pem"}, {"secret": "ours", "certificate": keys / "south.pem"}),
            ({"certificate": keys / "north.pem"}, {"certificate": keys / "south.pem"}),
        ]
        for step, (of_north, of_south) in enumerate(ways):
            async with open_north(**of_north) as north, open_south(peers=[north.url], **of_south) as south:
                token = await written(north, "drink", f"tea {step}")
                assert await value_at(south, "drink", token) == f"tea {step}"
                token = await written(south, "meal", f"soup {step}")
                assert await value_at(north, "meal", token) == f"soup {step}"

    asyncio.run(main())


def test_what_a_site_wrote_before_it_had_a_certificate_it_signs_itself_or_an_archive_passes_on(keys: Path) -> None:
    async def passed_on(middle: str, then: Callable[[Site, Site, str], Awaitable[None]]) -> None:
        engine, north_engine = MemoryEngine(), MemoryEngine()
        async with (
            open_site(middle, engine=engine) as there,
            open_site("north", engine=north_engine, peers=[there.url]) as north,
        ):
            token = await written(north, "drink", "tea")
            assert await value_at(there, "drink", token) == "tea"
        async with (
            open_site(middle, engine=engine, certificate=keys / f"{middle}.pem") as there,
            open_site("south", certificate=keys / "south.pem", peers=[there.url]) as south,
        ):
            await then(there, south, token)
            async with open_site(
                "north", engine=north_engine, certificate=keys / "north.pem", peers=[south.url]
            ) as north:
                assert await value_at(south, "drink", token) == "tea"
                assert await value_at(south, "meal", await written(there, "meal", "soup")) == "soup"

    async def refused(_: Site, south: Site, __: str) -> None:
        async with asyncio.timeout(60.0):
            error = ""
            wait = Wait()
            while "north has not signed its change 1" not in error:
                await wait.pause()
                [*peers] = (await south.get("/exchange")).json()["peers"]
                error = " ".join(each["error"] for each in peers)

    async def taken(_: Site, south: Site, token: str) -> None:
        assert await value_at(south, "drink", token) == "tea"

    asyncio.run(passed_on("middle", refused))
    asyncio.run(passed_on("archive", taken))


def test_a_whole_state_is_taken_over_from_an_archive(keys: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_history, "Feed", partial(Feed, count_max=4))
    notes = with_sites(replace(KEYED, events_kept=EventsKept(for_s=1e-9)))

    async def main() -> None:
        async with open_site("archive", certificate=keys / "archive.pem", notes=notes) as archive:
            for number in range(20):
                token = await written(archive, f"note-{number}", "old")
            async with open_site("south", certificate=keys / "south.pem", peers=[archive.url], notes=notes) as south:
                assert await value_at(south, "note-0", token) == "old"

    asyncio.run(main())


@pytest.mark.parametrize("names", [["north", "middle"]])
def test_a_site_needs_its_own_certificate(keys: Path, names: Sequence[str]) -> None:
    one, other = names
    with pytest.raises(Rejected, match=f"is the certificate of {one}, and this site is {other}"):
        at_site(NOTES, other, certificate=keys / f"{one}.pem")


def test_answers_are_bound_to_their_questions(keys: Path) -> None:
    """An older answer of the same site is no answer to a new question."""
    north, south = (SiteAuthenticator(own=Credentials.read(keys / f"{name}.pem")) for name in ("north", "south"))
    asked, again = south.of_request(ASK, b"question"), south.of_request(ASK, b"question")
    answered = north.of_answer(asked, b"answer")
    signer = south.answerer("north", asked, answered, b"answer")
    assert signer is not None
    assert signer.name == "north"
    with pytest.raises(Rejected):
        south.answerer("north", again, answered, b"answer")


def test_a_page_ends_where_every_site_has_signed(keys: Path) -> None:
    """Another site's changes come in one record, whose end alone is signed: what is asked for may begin before it."""

    async def main() -> None:
        async with (
            open_site("north", certificate=keys / "north.pem") as north,
            open_site("middle", certificate=keys / "middle.pem", peers=[north.url]) as middle,
        ):
            notes = [{"type": "Put", "key": f"note-{number}", "text": "n" * 8_000} for number in range(200)]
            async with httpx.AsyncClient(timeout=120.0) as http:
                for url, key in ((north.url, "drink"), (middle.url, "meal"), (north.url, "snack")):
                    answer = await http.post(f"{url}/commands", json=notes[:100] if key == "meal" else notes)
                    token = answer.raise_for_status().json()["token"]
            await middle.get("/state/note-0", token=token)
            async with open_site("south", certificate=keys / "south.pem", peers=[middle.url]) as south:
                assert await value_at(south, "note-199", token) == "n" * 8_000
                line: HttpSiteTransport
                async with open_line(
                    middle.url, proofs=SiteAuthenticator(own=Credentials.read(keys / "south.pem"))
                ) as line:
                    clock: dict[str, int] = {}
                    asked = Asked("south", "south~1", clock)
                    page = unpacked(await line.ask(ASK, packed(asked), wait_s=0.0), Page)
                    assert {seal.site.partition("~")[0] for seal in page.seals} >= {"north"}

    asyncio.run(main())


def test_a_site_that_was_restored_from_a_backup_is_given_its_own_changes_back(keys: Path) -> None:
    """So it has them again, or is told that it has written others since."""
    south, change = Credentials.read(keys / "south.pem"), change_of("south")
    seals = with_own_seal(south, "notes", "south~1", [change], ())

    async def main() -> None:
        async with (
            open_site("north", certificate=keys / "north.pem") as north,
            open_line(north.url, proofs=SiteAuthenticator(own=south)) as line,
        ):
            await line.ask(SEND, packed(Page("south", "south~1", {}, 1, (change,), seals=seals)), wait_s=0.0)
            page = unpacked(await line.ask(ASK, packed(Asked("south", "south~1", {})), wait_s=0.0), Page)
            assert (page.changes, page.seals) == ((change,), seals)

    asyncio.run(main())
