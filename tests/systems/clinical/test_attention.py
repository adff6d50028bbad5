"""Undecided versions reach those who search, and conflicts and lost sites reach the operator."""

from contextlib import asynccontextmanager
from itertools import combinations

import pytest

from ropewalk.systems.clinical.fhir.search import Search
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.machine.versions import ResourceVersion
from ropewalk.systems.clinical.search.restricted_search import _visible
from ropewalk.systems.clinical.search.search import own_entries
from ropewalk.systems.clinical.search.search_index import _document
from ropewalk.systems.clinical.site.resources import change_of
from tests.support.attention import findings
from tests.support.waiting import until
from tests.systems.clinical.sites import consent, observation, open_site, patient
from tests.systems.clinical.test_matching import MARIA, matched
from tests.systems.clinical.test_sites import switched

pytestmark = pytest.mark.anyio

OLDER = observation("1", code="a", status="final", date="2026-01-01")
NEWER = observation("1", code="b", status="cancelled", date="2026-06-01")


@asynccontextmanager
async def in_conflict(older, newer):
    async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
        await south.get("Patient/1", Ropewalk_Token=(await north.put(patient())).headers["ropewalk-token"])
        await switched(south, "north", is_open=False)
        first = (await north.put(older)).json()["meta"]["lastUpdated"]

        async def is_later():
            tick = await south.ask("POST", "/fhir/Device", {"resourceType": "Device"})
            return tick.json()["meta"]["lastUpdated"] > first

        await until(is_later)
        token = (await south.put(newer)).headers["ropewalk-token"]
        await switched(south, "north", is_open=True)
        await north.get("Patient/1", Ropewalk_Token=token)
        yield north


async def test_a_search_finds_a_record_if_one_undecided_version_meets_all_conditions():
    conditions = {"status=final": "a", "status:not=final": "b", "code=a": "a", "code=b": "b", "date=lt2026-02": "a"}
    conditions |= {"code:not=b": "a", "patient._id=1": "ab", "_tag=conflict": "ab"}
    async with in_conflict(OLDER, NEWER) as site:
        for number, (one, other) in enumerate(combinations(conditions, 2)):
            newest = sorted({*conditions[one]} & {*conditions[other]})[-1:]
            page = await site.get(f"Observation?{one}&{other}{'&_sort=-date' * (number % 2)}")
            shown = [each["resource"] for each in page.get("entry", []) if each["search"]["mode"] == "match"]
            codes = [each["code"]["coding"][0]["code"] for each in shown]
            assert (page["total"], codes, "$siblings" in str(page)) == (len(newest), newest, newest == ["a"])
            assert check(page) == []
        assert "Observation/1" in await site.keys("Patient/1/$everything?end=2026-02-01")


async def test_a_conflict_is_listed_until_somebody_who_has_read_it_decides():
    async with in_conflict(OLDER, NEWER) as site:
        found = (await site.get("Observation?status=final"))["entry"][0]["resource"]
        assert "conflicts" in [each["kind"] for each in (await site.ask("GET", "/health")).json()["attention"]]
        await site.refused(409, "PUT", "Observation/1", found, If_Match=f'W/"{found["meta"]["versionId"]}"')
        read = await site.get("Observation/1")
        await site.put(read, If_Match=f'W/"{read["meta"]["versionId"]}"')
        assert await site.keys("Observation?status=final") == findings(site.node, "conflicts") == []


async def test_emergency_access_is_a_notice_for_a_day_that_names_nobody():
    async with open_site() as site:
        await site.put(patient())
        await site.put(consent(denies="Device/1"))
        await site.refused(403, "GET", "Patient/1", Ropewalk_Who="Device/1")
        assert findings(site.node, "emergency_access") == []
        await site.get("Patient/1", Ropewalk_Who="Device/1", Ropewalk_Why="ETREAT")
        [notice] = (await site.ask("GET", "/health")).json()["notices"]
        assert notice["kind"] == "emergency_access"
        assert "/1" not in str(notice)
        [replica] = site.node.local_replicas
        assert not [*replica.partition.machine.findings(replica.clock_ns() + 86_401 * 10**9)]


async def test_a_consent_covers_the_older_version_too():
    async with in_conflict(OLDER, observation("1", about="2")) as site:
        await site.put(consent(denies="Device/1"))
        assert await site.keys("Observation?code=a", Ropewalk_Who="Device/1") == []


async def test_no_version_of_a_shared_record_is_found_if_one_is_about_another_patient():
    about = {"extension": [{"url": "urn:for", "valueReference": {"reference": "Patient/2"}}]}
    changes = [change_of({"resourceType": "Medication", **more}, "1") for more in ({}, about)]
    versions = tuple(ResourceVersion(1, "a", 0, each.content, each.start, each.patients) for each in changes)
    entries = own_entries(_document("Medication/1", versions).entries)
    for caller, is_found in ("Patient/1", False), ("Patient/2", True):
        assert Search("Medication", (await _visible(None, None, "Medication", caller),)).holds(entries) == is_found


async def test_a_patient_is_matched_by_an_older_undecided_version_but_not_with_certainty():
    async with in_conflict(MARIA, patient(gender="male")) as site:
        assert await matched(site) == ["1 probable"]


@pytest.mark.parametrize("retired", [(), ("south",)])
async def test_a_site_needs_attention_while_it_is_away_unless_it_is_retired(retired):
    async with open_site("north", retired=retired) as north, open_site("south", peers=[north.url]) as south:
        await north.get("Patient/1", Ropewalk_Token=(await south.put(patient())).headers["ropewalk-token"])
        await switched(north, "south", is_open=False)
        assert ["south. An operator has cut" in each for each in findings(north.node, "sites")] == [True] * (
            not retired
        )
        await until(lambda: "north. It does not answer" in str(findings(south.node, "sites")))
        await switched(north, "south", is_open=True)
        await until(lambda: findings(north.node, "sites") == findings(south.node, "sites") == [])
