"""Requests that are strong across sites, and the warning of a site that is behind."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from pathlib import Path

import pytest

from ropewalk import Service
from ropewalk.errors import Rejected
from ropewalk.replication.sites import at_site
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.systems.clinical.service import clinical_with
from ropewalk.systems.clinical.site.strong import StrongPolicy
from tests.access.secured import access_folder, secured
from tests.support.waiting import Wait
from tests.systems.clinical.sites import WAIT, Json, Site, open_site, patient
from tests.systems.clinical.test_sites import switched

pytestmark = pytest.mark.anyio

STRONG = {"Ropewalk_Consistency": "strong"}
UNREACHABLE = HTTPStatus.SERVICE_UNAVAILABLE


def slot(id_: str = "9", status: str = "free", **more: str) -> Json:
    times = {"start": "2026-03-01T09:00:00Z", "end": "2026-03-01T09:30:00Z"}
    return {
        "resourceType": "Slot",
        "id": id_,
        "status": status,
        "schedule": {"reference": "Schedule/1"},
        **times,
        **more,
    }


async def caught_up(*sites: Site) -> None:
    async with asyncio.timeout(120):
        for site in sites:
            wait = Wait()
            while not (
                await site.http.get(f"{site.url}/fhir/Slot", headers={"Ropewalk-Consistency": "strong"})
            ).is_success:
                await wait.pause()


async def until_behind(site: Site, expected: str | None) -> None:
    async with asyncio.timeout(120):
        wait = Wait()
        while (await site.ask("GET", "/fhir/Slot")).headers.get("ropewalk-behind") != expected:
            await wait.pause()


@asynccontextmanager
async def linked(strong: Sequence[str] = ()) -> AsyncIterator[tuple[Site, Site]]:
    """Only south has the other's URL."""
    async with (
        open_site("north", strong=strong) as north,
        open_site("south", peers=[north.url], strong=strong) as south,
    ):
        await caught_up(south, north)
        yield north, south


async def race(sites: Sequence[Site], resource: Json, headers: dict[str, str]) -> list[int]:
    """Write at all sites at once, and return the sorted statuses."""
    puts = [
        each.http.put(f"{each.url}/fhir/Slot/{resource['id']}", json=resource, headers=WAIT | headers)
        for each in sites
    ]
    return sorted(each.status_code for each in await asyncio.gather(*puts))


@pytest.mark.parametrize("strong", [(), ("Slot",), ("Slot=south",)])
async def test_one_of_many_bookings_at_two_sites_succeeds(strong: Sequence[str]) -> None:
    level = {} if strong else {"Ropewalk-Consistency": "strong"}
    async with linked(strong) as sites:
        for id_, creator in zip("ab", sites, strict=True):
            etag = (await creator.put(slot(id_))).headers["etag"]
            assert await race(sites * 3, slot(id_, "busy"), {"If-Match": etag, **level}) == [200, *[412] * 5]
        assert await race(sites * 3, slot("new"), {"If-None-Match": "*", **level}) == [201, *[412] * 5]
        assert await sites[0].keys("Slot?_tag=conflict", **STRONG) == []


async def test_only_the_home_books_while_the_link_is_cut() -> None:
    async with linked(["Slot"]) as (north, south):
        etag = (await north.put(slot())).headers["etag"]
        await caught_up(south)
        await switched(south, "north", is_open=False)
        entry = {"resource": slot(status="busy"), "request": {"method": "PUT", "url": "Slot/9", "ifMatch": etag}}
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}
        for request in (
            ("PUT", "Slot/9", slot(status="busy")),
            ("PATCH", "Slot/9", {"status": "busy"}),
            ("DELETE", "Slot/9"),
            ("PUT", "Slot/new", slot("new")),
            ("POST", "", bundle),
        ):
            assert "the site north" in await south.refused(UNREACHABLE, *request, Ropewalk_Consistency="causal")
        batch = await south.ask("POST", "/fhir", bundle | {"type": "batch"})
        assert batch.json()["entry"][0]["response"]["status"].startswith("503")
        await south.ask("POST", "/fhir/Slot", slot())
        await south.put(patient())
        await north.put(slot(status="busy"), If_Match=etag)
        await switched(south, "north", is_open=True)
        await caught_up(south)
        await south.refused(HTTPStatus.PRECONDITION_FAILED, "POST", "", bundle)


async def test_a_slot_that_was_booked_twice_is_a_conflict_although_its_versions_are_equal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # As at sites up to 0.9.0.
    monkeypatch.setattr(StrongPolicy, "parse", lambda *_: StrongPolicy())
    async with linked() as (north, south):
        etag = (await north.put(slot())).headers["etag"]
        await caught_up(south)
        await switched(south, "north", is_open=False)
        assert await race((north, south), slot(status="busy"), {"If-Match": etag}) == [200, 200]
        await switched(south, "north", is_open=True)
        await caught_up(south)
        assert await south.keys("Slot?_tag=conflict") == ["Slot/9"]


async def test_by_default_only_a_slot_s_home_books_it_during_a_cut() -> None:
    async with linked() as (north, south):
        etag = (await north.put(slot())).headers["etag"]
        await caught_up(south)
        await switched(south, "north", is_open=False)
        assert await race((north, south), slot(status="busy"), {"If-Match": etag}) == [200, UNREACHABLE]


async def test_a_site_that_is_alone_takes_conditional_writes_of_slots() -> None:
    async with open_site() as site:
        for status in (HTTPStatus.CREATED, HTTPStatus.OK):
            await site.ask("POST", "/fhir/Slot", slot(), status=status, If_None_Exist="status=free")


async def test_a_home_outlasts_writes_elsewhere_and_the_erasure_of_the_history() -> None:
    async with linked() as (north, south):
        await north.put(slot())
        await caught_up(south)
        await south.put(slot(comment="moved"))
        await south.ask("POST", "/fhir/Slot/9/$expunge?expungePreviousVersions=true")
        await switched(south, "north", is_open=False)
        await south.refused(UNREACHABLE, "PUT", "Slot/9", slot(status="busy"), **STRONG)


async def test_a_forwarded_write_is_idempotent_audited_and_may_be_large() -> None:
    async with linked() as (north, south):
        etag = (await north.put(slot(comment="a" * 900_000))).headers["etag"]
        terms = {"If_Match": etag, "Idempotency_Key": "once", "Ropewalk_Who": "Practitioner/7", **STRONG}
        written = [await each.put(slot(comment="b" * 900_000), **terms) for each in (south, south, north)]
        assert len({each.headers["etag"] for each in written}) == 1
        assert "Idempotency-Key" in await south.refused(
            HTTPStatus.UNPROCESSABLE_ENTITY, "PUT", "Slot/9", slot(), **terms
        )
        assert await north.keys("AuditEvent?agent=Practitioner/7&entity=Slot/9&action=U")
        assert await north.keys("AuditEvent?agent=Organization/south&entity=Slot/9&subtype=operation")
        etag = (await north.put(slot(comment="newest"))).headers["etag"]
        patched = await south.ask("PATCH", "/fhir/Slot/9", {"status": "busy"}, If_Match=etag, **STRONG)
        assert patched.json()["comment"] == "newest"


async def test_writes_that_no_single_home_can_decide_are_refused() -> None:
    async with linked(["Slot"]) as (north, south):
        etag = (await north.put(slot("a"))).headers["etag"]
        await south.put(slot("b"))
        entries = [{"request": {"method": "DELETE", "url": f"Slot/{each}"}} for each in "ab"]
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
        assert "north and south" in await south.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "POST", "", bundle)
        await south.refused(HTTPStatus.PRECONDITION_REQUIRED, "POST", "Slot", slot(), If_None_Exist="status=busy")
        await south.refused(HTTPStatus.PRECONDITION_REQUIRED, "PUT", "Slot?_id=a&status=free", slot("a", "busy"))
        await south.ask("PUT", "/fhir/Slot?_id=a&status=free", slot("a", "busy"), If_Match=etag)
        await south.refused(HTTPStatus.BAD_REQUEST, "GET", "Slot", Ropewalk_Consistency="strict")


async def test_two_sites_without_a_link_reach_each_other_through_a_third() -> None:
    async with linked() as (north, south), open_site("west", peers=[north.url]) as west:
        await caught_up(west)
        created = await west.put(slot())
        await south.get("Slot/9", Ropewalk_Token=created.headers["ropewalk-token"])
        await until_behind(south, None)
        await caught_up(south)
        headers = {"If-Match": created.headers["etag"], "Ropewalk-Consistency": "strong"}
        assert await race((south, north, south), slot(status="busy"), headers) == [200, 412, 412]


async def test_both_sides_of_a_cut_link_say_that_they_are_behind_until_it_is_joined() -> None:
    async with linked() as (north, south):
        await switched(south, "north", is_open=False)
        assert (await south.get("AllergyIntolerance?patient=1"))["meta"]["tag"][0]["code"] == "behind"
        missing = await south.ask("GET", "/fhir/Patient/1", status=HTTPStatus.NOT_FOUND)
        assert (missing.headers["ropewalk-behind"], missing.json()["issue"][1]["code"]) == ("north", "incomplete")
        await south.refused(UNREACHABLE, "GET", "AllergyIntolerance?patient=1", **STRONG)
        await until_behind(north, "south")
        await switched(south, "north", is_open=True)
        await until_behind(north, None)
        await until_behind(south, None)


async def test_a_retired_site_is_not_waited_for_and_its_records_can_get_another_home() -> None:
    async with open_site("north", strong=["Slot=north"], retired=["south"]) as north:
        async with open_site("south", peers=[north.url]) as south:
            created = await south.ask("POST", "/fhir/Slot", slot())
            id_ = created.json()["id"]
            await north.get(f"Slot/{id_}", Ropewalk_Token=created.headers["ropewalk-token"])
        await switched(north, "south", is_open=False)
        await north.put(slot(id_, status="busy"))
        assert "ropewalk-behind" not in (await north.put(patient(), **STRONG)).headers


@pytest.mark.parametrize("strong", [["Slots"], ["Slot="], ["Slot=a", "Slot=b"]])
def test_an_invalid_rule_is_refused(strong: list[str]) -> None:
    with pytest.raises(Rejected):
        clinical_with(strong=strong)


async def test_the_home_enforces_the_limit_of_a_caller_at_another_site(tmp_path: Path) -> None:
    def service(name: str, *peers: str) -> Service:
        return at_site(clinical_with(strong=["Patient=north"]), name, peers=peers, secret="shared")

    folder = access_folder(tmp_path)
    async with secured(service("north"), folder) as north, secured(service("south", north.url), folder) as south:
        key = await south.key("portal", "client", only={"patient": "1"}, **{"as": "Patient/1"})
        async with asyncio.timeout(120):
            wait = Wait()
            while (own := await south.http.put("/fhir/Patient/1", json=patient(), headers=key)).status_code == 503:
                await wait.pause()
        other = await south.http.put("/fhir/Patient/2", json=patient("2"), headers=key)
        assert (own.status_code, other.status_code) == (201, 403)


async def test_every_node_of_a_site_forwards_strong_writes() -> None:
    shared = SharedMemory()
    async with (
        open_site("north") as north,
        open_site("south", peers=[north.url], engine=shared.engine()) as first,
        open_site("south", peers=[north.url], engine=shared.engine()) as second,
    ):
        # Else the balancer moves the links during the test.
        [name] = [
            each["name"]
            for each in (await second.ask("GET", "/cluster")).json()["members"]
            if each["url"] == second.url
        ]
        await second.ask("POST", "/cluster/drain", {"node": name})
        await caught_up(first, north)
        for number, node in enumerate((first, second)):
            etag = (await north.put(slot(f"{number}"), **STRONG)).headers["etag"]
            await node.put(slot(f"{number}", "busy"), If_Match=etag, **STRONG)
            assert (await north.get(f"Slot/{number}"))["status"] == "busy"
            await node.put(slot(f"new-{number}"), **STRONG)
        for node in (first, second):
            await node.ask("PUT", "/exchange/north", {"open": False})
        for node in (first, second):
            assert "is cut" in await node.refused(UNREACHABLE, "PUT", "Slot/0", slot("0"), **STRONG)
