"""Searches that follow references: chains, `_has`, compartments and includes."""

import asyncio
from http import HTTPStatus

import pytest

from ropewalk.systems.clinical.search import chains
from tests.systems.clinical.sites import Json, Site, consent, keys_in, link_in, observation, open_site, patient

NURSE = {"Ropewalk_Who": "Practitioner/nurse"}


async def load(site: Site, *resources: Json) -> None:
    entries = [
        {"resource": each, "request": {"method": "PUT", "url": f"{each['resourceType']}/{each['id']}"}}
        for each in resources
    ]
    await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": entries})


async def load_ward(site: Site) -> None:
    await load(
        site,
        patient("1", identifier=[{"system": "urn:mrn", "value": "17"}], name=[{"family": "Holt"}]),
        patient("2", identifier=[{"system": "urn:mrn", "value": "18"}], name=[{"family": "Holtz"}]),
        {"resourceType": "Practitioner", "id": "doctor", "name": [{"family": "Ames"}]},
        {"resourceType": "Location", "id": "1", "name": "Pool"},
        observation("a", code="secret", performer=[{"reference": "Practitioner/doctor"}]),
        observation("b", subject={"reference": f"{site.url}/fhir/Patient/1"}),
        observation("c", about="2", performer=[{"reference": "Patient/1/_history/1"}]),
        observation("water", subject={"reference": "Location/1"}),
    )


def test_a_chain_finds_what_its_two_parts_find() -> None:
    async def main() -> None:
        async with open_site() as site:
            await load_ward(site)
            for query, ids in {
                "Observation?patient.identifier=urn:mrn|17": "a b",
                "Observation?patient.identifier=17,18&code=8867-4": "b c",
                "Observation?patient.identifier=19": "",
                "Observation?subject.name=pool": "water",
                "Observation?subject:Patient.name=pool": "",
                "Observation?patient.family:exact=Holt&performer.name=ames": "a",
                "Observation?_id=c&patient.family=holt": "c",
                "Observation?performer:Patient.identifier=17": "c",
                "Patient?_has:Observation:patient:code=secret": "1",
                "Patient?_has:Observation:subject:_id=water": "",
                "Patient?_has:Observation:patient:code=secret&_has:Observation:patient:code=8867-4": "1",
                "Patient?_id=2&_has:Observation:patient:code=8867-4": "2",
                "Patient/1/Observation": "a b c",
                "Patient/2/Observation?code=8867-4": "c",
                "Patient/1/Observation?performer.name=ames": "a",
                "Patient/1/Patient": "1",
                "Patient/3/Observation": "",
            }.items():
                assert [key.partition("/")[2] for key in await site.keys(query)] == ids.split(), query
            for query in ("Observation?patient.identifier=17&_count=1", "Patient/1/Observation?_count=1"):
                second = await site.ask("GET", link_in(await site.get(query), "next") or "")
                assert keys_in(second.json()) == ["Observation/b"]
            posted = await site.http.post(f"{site.url}/fhir/Patient/2/Observation/_search", data={"status": "final"})
            assert keys_in(posted.json()) == ["Observation/c"]
            assert await site.keys("Patient/1/_history") == ["Patient/1"]
            assert await site.keys("AuditEvent?patient.identifier=18")

    asyncio.run(main())


def test_a_chain_that_is_not_supported_is_refused_by_name() -> None:
    async def main() -> None:
        async with open_site() as site:
            for query, reason in {
                "Observation?patient.organization.name=x": "several links",
                "Patient?_has:Observation:patient:_has:Provenance:target:agent=x": "several links",
                "Patient?_has:Observation:patient:performer.name=x": "several links",
                "Patient?_has:Observation=x": "Invalid _has:Observation",
                "Patient?_has:Observation:encounter:code=x": "does not refer to a Patient",
                "Patient?_has:AuditEvent:patient:agent=x": "can't lead to AuditEvent",
                "Observation?code.name=x": "no reference 'code'",
                "Observation?patient.colour=x": "'colour'",
                "Observation?patient.birthdate=x": "Invalid date",
                "Patient/1/Organization": "no Organization",
            }.items():
                assert reason in await site.refused(HTTPStatus.BAD_REQUEST, "GET", query), query
            conditional = await site.refused(
                HTTPStatus.BAD_REQUEST, "DELETE", "Observation?status=final&patient.name=x"
            )
            assert "not supported here" in conditional

    asyncio.run(main())


def test_a_chain_tells_nothing_about_records_that_a_consent_hides() -> None:
    async def main() -> None:
        async with open_site() as site:
            await load_ward(site)
            await site.put(consent(denies="Practitioner/nurse"))
            for query in (
                "Practitioner?_has:Observation:performer:code=secret",
                "Practitioner?_has:Observation:performer:code=secret&_summary=count",
                "Patient?family:exact=Holt&_has:Observation:patient:code=secret",
                "Patient?family:exact=Holt&_has:Observation:patient:code=other",
                "Observation?patient.family:exact=Holt",
            ):
                found = await site.get(query, **NURSE)
                assert (found["total"], keys_in(found)) == (0, []), query
            for code in ("secret", "other"):
                for query in (
                    "Observation?patient.identifier=17&",
                    "Patient/1/Observation?",
                    "Patient?_id=1&_has:Observation:patient:",
                ):
                    assert await site.suppresses(f"{query}code={code}", **NURSE)
            query = "Practitioner?_has:Observation:performer:code=secret"
            assert await site.keys(query, Ropewalk_Who="Practitioner/medic") == ["Practitioner/doctor"]
            assert len(await site.keys("AuditEvent?agent=Practitioner/medic&patient=1")) == 1
            assert await site.keys(query, Ropewalk_Why="ETREAT", **NURSE) == ["Practitioner/doctor"]

    asyncio.run(main())


def test_a_chain_has_a_bounded_number_of_matches(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with open_site() as site:
            ids = [str(number) for number in range(600)]
            await load(site, *(patient(each, gender="other") for each in ids), observation("a", about="599"))
            # More ranges than SQLite takes in one query.
            assert await site.keys("Observation?patient.gender=other") == ["Observation/a"]
            assert (await site.keys("Patient?_count=600&_revinclude=Observation:patient"))[-1] == "Observation/a"
            monkeypatch.setattr(chains, "CHAIN_MATCHES_MAX", 599)
            assert "more than 599" in await site.refused(
                HTTPStatus.BAD_REQUEST, "GET", "Observation?patient.gender=other"
            )
            assert await site.keys("Observation?status=final&patient.gender=other") == ["Observation/a"]

    asyncio.run(main())


def test_an_include_has_the_version_that_is_referred_to() -> None:
    async def main() -> None:
        async with open_site() as site:
            signed = (await site.put(observation("o", valueString="signed"))).json()["meta"]["versionId"]
            current = (await site.put(observation("o", about="2", valueString="changed"))).json()["meta"]["versionId"]
            query = "DiagnosticReport?_include=DiagnosticReport:result"
            for references, values in (
                ([f"Observation/o/_history/{current}", "Observation/o"], ["changed"]),
                (["Observation/o/_history/7"], ["changed"]),
                (["Observation/o", f"Observation/o/_history/{signed}"], ["changed", "signed"]),
                ([f"{site.url}/fhir/Observation/o/_history/{signed}"], ["signed"]),
            ):
                report = {"resourceType": "DiagnosticReport", "id": "r", "status": "final", "code": {"text": "panel"}}
                await site.put({**report, "result": [{"reference": each} for each in references]})
                included = (await site.get(query))["entry"][1:]
                assert [each["resource"]["valueString"] for each in included] == values
                assert {each["fullUrl"] for each in included} == {f"{site.url}/fhir/Observation/o"}
            await site.put(consent(denies="Practitioner/nurse"))
            assert await site.keys(query, **NURSE) == ["DiagnosticReport/r"]

    asyncio.run(main())
