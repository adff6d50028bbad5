"""A document's entries become records that searches find, once."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from fhirclient.models.provenance import Provenance

from ropewalk.systems.clinical.cli.import_command import load
from ropewalk.systems.clinical.fhir.validation import check
from tests.systems.clinical.sites import Json, Site, consent, observation, open_site, patient
from tests.systems.clinical.test_access import open_clinic

pytestmark = pytest.mark.anyio

MRN = [{"system": "urn:mrn", "value": "4,2|x"}]
RESULT = [{"system": "urn:lab", "value": "7"}]
UNPACK = "Bundle/$unpack"


def summary(*resources: Json, day: int = 1, server: str = "") -> Json:
    composition = {"resourceType": "Composition", "id": "c", "status": "final", "type": {"text": "summary"}}
    composition |= {
        "date": "2026",
        "author": [{"display": "Bay"}],
        "title": "S",
        "subject": {"reference": "Patient/1"},
    }
    entries = [
        {
            "fullUrl": f"{server}/{each['resourceType']}/{each['id']}" if server else f"urn:oid:1.{at}",
            "resource": each,
        }
        for at, each in enumerate((composition, *resources))
    ]
    return {"resourceType": "Bundle", "type": "document", "timestamp": f"2026-03-0{day}T09:00:00Z", "entry": entries}


async def unpacked(site: Site, document: Json) -> list[str]:
    """Return the warnings."""
    result = (await site.ask("POST", f"/fhir/{UNPACK}", document)).json()
    assert check(result) == []
    return [each["valueString"] for each in result["parameter"] if each["name"] == "warning"]


async def resources(site: Site, path: str) -> list[Json]:
    return [each["resource"] for each in (await site.get(path)).get("entry", [])]


@pytest.mark.parametrize("server", ["", "https://bay.example/fhir"])
async def test_an_import_unpacks_once_or_says_that_searches_miss_the_contents(server: str, tmp_path: Path) -> None:
    document = summary(patient(identifier=MRN), observation("o"), server=server)

    async def imported(content: Json, *options: str) -> Json:
        (file := tmp_path / "summary.json").write_text(json.dumps(content))
        result = await asyncio.to_thread(CliRunner().invoke, load, [str(file), "--url", site.url, "--json", *options])
        assert result.exit_code == 0, result.output
        return json.loads(result.stdout)

    async with open_site() as site:
        await site.put(patient("1"))
        await site.put(patient("rosa", identifier=MRN))
        report = await imported(document, "--unpack")
        [(original, patients)] = report["documents"].items()
        assert (report["loaded"], patients, report["warnings"]) == (4, ["Patient/rosa"], [])
        result, provenance = await resources(site, "Observation?patient=rosa&_revinclude=Provenance:target")
        assert (check(result), check(provenance), Provenance(provenance).entity[0].what.reference) == (
            [],
            [],
            original,
        )
        assert (await site.get(original))["entry"] == document["entry"]
        assert original in await site.keys("Patient/rosa/$everything")
        assert (await site.get("Patient/1/$everything"))["total"] == 1

        before = await site.keys("_history")
        assert (
            await imported(dict(reversed(document.items())) | {"id": "passed-on"}, "--unpack", "--source", "bay")
        )["loaded"] == 0
        await imported(await site.get(original), "--unpack")
        assert await site.keys("_history") == before
        assert "Searches won't find its contents" in (await imported(document))["warnings"][0]
        await imported(await site.get(original), "--source", "copy")
        assert original.replace("/", "/copy.") in await site.keys("Patient/copy.rosa/$everything")


async def test_only_equal_identifiers_mean_the_same_record_and_the_newest_summary_wins() -> None:
    def of_day(day: int, status: str) -> Json:
        vague = observation("b", code="vague", identifier=[{"value": "1"}])
        return summary(patient(identifier=MRN), observation("a", identifier=RESULT, status=status), vague, day=day)

    async with open_site() as site:
        for day, status, expected in (
            (1, "final", "final"),
            (3, "final", "final"),
            (2, "amended", "final"),
            (4, "cancelled", "cancelled"),
        ):
            warnings = await unpacked(site, of_day(day, status))
            [result] = await resources(site, "Observation?code=8867-4")
            assert (result["status"], bool(warnings)) == (expected, status != expected)
        assert (len(await site.keys("Patient")), len(await site.keys("Observation?code=vague"))) == (1, 4)
        edited = (await site.put(result | {"status": "corrected"})).json()
        assert result["id"] in (await unpacked(site, of_day(5, "final")))[0]
        assert await resources(site, "Observation?code=8867-4") == [edited]


async def test_an_identifier_joins_no_records_of_two_patients_or_of_one_document() -> None:
    async with open_site() as site:
        first, second = (observation(id_, identifier=RESULT) for id_ in "ab")
        await unpacked(site, summary(patient(identifier=MRN), first))
        await unpacked(site, summary(patient(), first, day=2))
        await unpacked(site, summary(patient(identifier=MRN), first, second, day=3))
        assert [each["meta"]["versionId"][0] for each in await resources(site, "Observation")] == ["1"] * 4


@pytest.mark.parametrize("server", ["", "https://bay.example/fhir"])
async def test_a_document_reaches_no_local_record_by_its_id_and_brings_no_consent(server: str) -> None:
    async with open_site() as site:
        await site.put(patient("2"))
        entries = patient(), observation("o", about="2/_history/1"), consent(denies="Practitioner/17")
        kept, link = await unpacked(site, summary(*entries, server=server))
        assert ("no Consent" in kept, "Patient/2 leads to no entry" in link) == (True, True)
        assert (await site.keys("Patient/2/$everything"), await site.keys("Consent")) == (["Patient/2"], [])


async def test_the_original_and_its_provenance_are_denied_and_erased_with_the_patient() -> None:
    async with open_site() as site:
        await site.put(patient("rosa", identifier=MRN))
        await unpacked(site, summary(patient(identifier=MRN), observation("o")))
        await site.put(consent(about="rosa", denies="Practitioner/17"))
        assert await site.keys("_history", Ropewalk_Who="Practitioner/17") == []
        await site.refused(403, "POST", UNPACK, summary(patient(identifier=MRN)), Ropewalk_Who="Practitioner/17")
        await site.ask("POST", "/fhir/Patient/rosa/$expunge?expungeEverything=true")
        assert await site.keys("_history") == []


async def test_an_invalid_or_doubtful_document_gets_its_element_s_error_and_changes_nothing() -> None:
    async with open_site() as site:
        await site.put(patient("rosa", identifier=MRN, birthDate="1961-04-12"))
        await site.put(patient("twin", identifier=RESULT))
        of_both = summary(patient(identifier=MRN + RESULT, birthDate="1961"))
        for document, element in (
            (summary() | {"type": "collection"}, "type"),
            (summary() | {"entry": [{"resource": patient()}]}, "entry[0]"),
            (summary(patient(), patient(), server="https://bay.example"), "entry[2].fullUrl"),
            (summary(patient(birthDate="soon")), "entry[1].resource.birthDate"),
            (summary(patient(identifier=MRN, birthDate="1990")), "entry[1].resource.birthDate"),
            (of_both, "entry[1].resource.identifier"),
        ):
            response = await site.http.post(f"{site.url}/fhir/{UNPACK}", json=document)
            assert (response.is_client_error, response.json()["issue"][0]["expression"]) == (
                True,
                [f"Bundle.{element}"],
            )
        assert len(await site.keys("_history")) == 2
        link = {"type": "replaced-by", "other": {"reference": "Patient/rosa"}}
        await site.put(patient("twin", identifier=RESULT, link=[link]))
        await unpacked(site, of_both)
        assert [each["subject"] for each in await resources(site, "Composition")] == [link["other"]]


async def test_unpacking_needs_the_right_to_each_type_and_shows_nothing_to_a_namesake(tmp_path: Path) -> None:
    async with open_clinic(tmp_path) as clinic:
        document, rosa = summary(patient("rosa")), clinic.token("patient/*.cruds", patient="rosa")
        for caller in (await clinic.key("viewer", "viewer"), clinic.token("user/Bundle.c"), rosa):
            assert await clinic.status(caller, UNPACK, "POST", document) == 403
        assert await clinic.status(clinic.clerk, UNPACK, "POST", document) == 200
        [original] = await clinic.site.keys("Bundle", **clinic.clerk)
        assert await clinic.status(rosa, original) == 404


async def test_a_patient_who_is_twice_in_a_document_keeps_their_chart_and_consents() -> None:
    async with open_site() as site:
        await site.put(patient("rosa", identifier=MRN))
        await site.put(consent(about="rosa", denies="Practitioner/17"))
        twice = summary(patient(identifier=MRN), patient("2", identifier=MRN), observation("o", about="2"))
        await unpacked(site, twice)
        assert (await site.keys("Patient"), len(await site.keys("Observation?patient=rosa"))) == (["Patient/rosa"], 1)
        assert await site.keys("_history", Ropewalk_Who="Practitioner/17") == []
        await site.refused(403, "POST", UNPACK, twice, Ropewalk_Who="Practitioner/17")


async def test_a_family_s_identifier_does_not_say_who_the_stored_patient_is() -> None:
    async with open_site() as site:
        await site.put(patient("rosa", identifier=MRN + RESULT))
        twin = patient("2", identifier=MRN, name=[{"given": ["Twin"]}])
        assert "Patient/rosa" in await site.refused(409, "POST", UNPACK, summary(patient(identifier=MRN), twin))
        await unpacked(site, summary(patient(identifier=MRN + RESULT), twin))
        assert len(await site.keys("Patient")) == 2


async def test_indentation_does_not_count_in_the_size_of_a_document() -> None:
    async with open_site() as site:
        indented = json.dumps(summary(patient()), indent=10_000)
        response = await site.http.post(f"{site.url}/fhir/{UNPACK}", content=indented)
        assert (len(indented) > 2**20, response.status_code) == (True, 200)
        large = summary(patient(), *(observation(id_, valueString="a" * 2**19) for id_ in "abc"))
        assert "the limit is" in await site.refused(413, "POST", UNPACK, large)
