"""Consents cover records that name their patient indirectly, linked files, and an organization's staff."""

from pathlib import Path

import pytest

from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.systems.clinical.service import clinical
from tests.support.stored import records_in, replay
from tests.systems.clinical.sites import Json, Site, consent, document, observation, open_site, patient
from tests.systems.clinical.test_bulk_export import exported, keys
from tests.systems.clinical.test_consents import DENY, DOCTOR, FILE, NURSE, PERMIT, actor, nested, policy
from tests.systems.clinical.test_machine import machine

pytestmark = pytest.mark.anyio

MRN = {"system": "urn:mrn", "value": "17"}
CLINIC = "Organization/clinic"
STORED = Path(__file__).parent / "stored" / "identities.txt"
"""A log in which version 4 showed two records to a denied clinic's nurse. Version 5 indexed them, and refused."""


def role(id_: str, practitioner: Json, organization: Json, **more: object) -> Json:
    return {
        "resourceType": "PractitionerRole",
        "id": id_,
        "practitioner": practitioner,
        "organization": organization,
        **more,
    }


def to(key: str) -> Json:
    return {"reference": key}


async def status(site: Site, path: str, who: str = NURSE) -> int:
    return (await site.http.get(f"{site.url}/fhir/{path}", headers={"Ropewalk-Who": who})).status_code


@pytest.mark.parametrize("order", [1, -1])
async def test_a_consent_hides_records_however_they_name_the_patient(order: int) -> None:
    hidden = [
        observation("identifier", subject={"identifier": MRN}),
        observation("no-system", subject={"identifier": {"value": "17"}, "type": "Patient"}),
        observation("url", subject=to("https://old.example/fhir/Patient/1/_history/2")),
        observation("search", subject=to("Patient?identifier=urn:mrn%7C17")),
        observation("contained", subject=to("#p"), contained=[patient("p", identifier=[MRN])]),
    ]
    shown = [
        observation("device", subject={"identifier": MRN, "type": "Device"}),
        observation("other", subject={"identifier": MRN | {"system": "urn:other"}}),
    ]
    async with open_site() as site:
        for each in [*hidden, *shown, patient(identifier=[MRN]), consent(denies=NURSE)][::order]:
            await site.put(each, Ropewalk_Import="newer")
        await site.put(patient(), Ropewalk_Who=NURSE)
        for path in [f"Observation/{each['id']}{rest}" for each in hidden for rest in ("", "/_history")]:
            assert (await status(site, path), await status(site, path, DOCTOR)) == (403, 200), path
        nurse, expected = {"Ropewalk_Who": NURSE}, ["Observation/device", "Observation/other"]
        for path in ("Observation", "Observation?code=8867-4", "Observation/_history"):
            assert sorted(await site.keys(path, **nurse)) == expected
        assert (await site.get("Observation?_count=1", **nurse))["total"] == 2
        assert await keys(site, await exported(site, "$export", **nurse), **nurse) == expected
        await site.refused(403, "PATCH", "Observation/url", {"status": "amended"}, **nurse)
        await site.get("Observation/url", Ropewalk_Why="ETREAT", **nurse)


async def test_everything_of_one_patient_omits_a_record_that_names_a_denying_one() -> None:
    async with open_site() as site:
        both = observation("both", about="2", performer=[{"identifier": MRN}])
        own = observation("own", about="2", hasMember=[to("Observation/other")])
        other = observation("other", subject={"identifier": MRN})
        for each in (patient(identifier=[MRN]), consent(denies=NURSE), patient("2"), both, own, other):
            await site.put(each)
        for path in ("Patient/2/$everything", "Observation?_id=own&_include=Observation:has-member"):
            entries = (await site.get(path, Ropewalk_Who=NURSE))["entry"]
            assert [each["resource"]["id"] for each in entries if "status" in each["resource"]] == ["own"]


async def test_a_file_is_protected_by_every_link_but_erased_only_with_its_owner() -> None:
    async with open_site() as site:
        for each in (
            patient(identifier=[MRN]),
            consent(denies=NURSE),
            *(FILE | {"id": id_} for id_ in ("a", "b", "c", "free")),
            FILE | {"id": "d", "securityContext": {"identifier": MRN}},
            observation("a", extension=[{"url": "urn:scan", "valueAttachment": {"url": "Binary/a"}}]),
            observation("a"),
            document("b", extension=[{"url": "urn:scan", "valueUrl": "https://old.example/Binary/b"}]),
            document("c", subject={"identifier": MRN}, content=[{"attachment": {"url": "Binary/c"}}]),
        ):
            await site.put(each)
        assert [await status(site, f"Binary/{each}") for each in "abcd"] == [403] * 4
        assert await site.keys("Binary", Ropewalk_Who=NURSE) == ["Binary/free"]
        await site.ask("POST", "/fhir/Patient/1/$expunge?expungeEverything=true")
        assert [await status(site, f"Binary/{each}") for each in "ab"] == [403, 403]
        assert await site.keys("Binary") == ["Binary/a", "Binary/b", "Binary/free"]


async def test_a_denial_of_an_organization_covers_its_staff_and_a_permission_does_not() -> None:
    npi, ward = {"system": "urn:npi", "value": "9"}, {"system": "urn:wards", "value": "3"}
    staff = [NURSE, DOCTOR, "PractitionerRole/1", "Organization/ward", "Device/pump"]
    callers = [*staff, "Practitioner/former", "Practitioner/stranger"]
    async with open_site() as site:
        for each in (
            patient(),
            {"resourceType": "Organization", "id": "ward", "identifier": [ward], "partOf": to(CLINIC)},
            {"resourceType": "Organization", "id": "clinic", "name": "A cycle", "partOf": to("Organization/ward")},
            {"resourceType": "Practitioner", "id": "doctor", "identifier": [npi]},
            {"resourceType": "Device", "id": "pump", "owner": to(CLINIC)},
            role("1", to(NURSE), to(CLINIC)),
            role("2", {"identifier": npi}, {"identifier": ward}),
            role("3", to("Practitioner/former"), to(CLINIC), period={"end": "2020"}),
            role("4", to("Practitioner/former"), to(CLINIC), active=False),
        ):
            await site.put(each)
        for rule, expected in (
            (policy("OPTIN", actor(CLINIC)), staff),
            (policy("OPTIN", DENY | actor(CLINIC) | nested(PERMIT | actor(DOCTOR))), [NURSE, *staff[2:]]),
            (policy("OPTIN", actor(NURSE)), [NURSE, "PractitionerRole/1"]),
            (policy("OPTOUT", actor(CLINIC)), callers),
        ):
            await site.put(rule)
            assert [who for who in callers if await status(site, "Patient/1", who) == 403] == expected


async def test_records_of_version_4_replay_unchanged_and_are_protected_after_the_upgrade() -> None:
    replay(STORED, machine(MemorySegmentStore()))
    engine = MemoryEngine()
    log = (await engine.open(at_site(clinical, "north", secret="").name, 0)).log
    for text, stored in zip(STORED.read_text().split("\n\n"), records_in(STORED, machine_version_max=5), strict=True):
        if stored.record.machine_version == 4:
            await log.append(bytes.fromhex(text))
    async with open_site(engine=engine) as site:
        assert await site.keys("Observation", Ropewalk_Who=NURSE) == []
        assert [await status(site, each) for each in ("Observation/1", "Binary/attached")] == [403, 403]


async def test_a_large_type_keeps_its_total_if_records_name_patients_indirectly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ropewalk.systems.clinical.search.search._COUNTED_MAX", 4)
    async with open_site() as site:
        for each in (
            patient(identifier=[MRN]),
            consent(denies=NURSE),
            observation("both", performer=[{"identifier": {"value": "9"}}]),
            observation("indirect", subject={"identifier": MRN}),
            observation("other", subject={"identifier": {"value": "18"}}),
            *(observation(f"{n}", subject=to("Patient/2")) for n in range(3)),
        ):
            await site.put(each)

        async def totals(query: str = "") -> list[int | None]:
            path = f"Observation?_count=1{query}"
            return [(await site.get(path, Ropewalk_Who=who)).get("total") for who in (DOCTOR, NURSE)]

        assert await totals() == [6, 4]
        await site.put(observation("fourth", subject={"identifier": MRN}))
        assert (await totals(), await totals("&_total=accurate")) == ([7, None], [7, 4])
