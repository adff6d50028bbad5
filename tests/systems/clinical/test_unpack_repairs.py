"""A summary with invalid narrative or ids is unpacked, and its original is kept as a file."""

import pytest

from ropewalk.systems.clinical.fhir.validation import check
from tests.systems.clinical.sites import Json, consent, open_site
from tests.systems.clinical.summaries import allergy, drug, person, summary, texts, unpack

pytestmark = pytest.mark.anyio

LONG = "e" * 70


def narrative(content: str) -> Json:
    return {"status": "generated", "div": f'<div xmlns="http://www.w3.org/1999/xhtml">{content}</div>'}


@pytest.mark.parametrize("server", ["", "https://bay.example"])
async def test_narratives_are_dropped_and_ids_replaced_and_links_hold(server: str) -> None:
    subject, tablet = {"reference": f"Patient/{LONG}"}, {"resourceType": "Medication", "id": "m_1"}
    document = summary(
        1,
        person(id=LONG, text=narrative("valid"), meta={"versionId": "W/1"}),
        allergy("latex", id="a", patient=subject, text=narrative("<script>alert(1)</script>")),
        drug("", id="d", subject=subject, contained=[tablet], medicationReference={"reference": "#m_1"}),
        id="c",
        subject=subject,
        section=[{"title": "A", "section": [{"title": "B", "text": narrative('<p idref="a">latex</p>')}]}],
    )
    for entry in document["entry"] if server else ():
        entry["fullUrl"] = f"{server}/{entry['resource']['resourceType']}/{entry['resource']['id']}"
    async with open_site() as site:
        answer = await unpack(site, document)
        assert [
            each.split()[0].replace("].resource", "]").removeprefix("Bundle.entry") for each in answer["warning"]
        ] == [*("[0].section[0].section[0].text", "[1].id", "[1].meta.versionId", "[2].text", "[3].contained[0].id")]
        [patient] = answer["patient"]
        assert await texts(site, f"AllergyIntolerance?patient={patient}") == ["latex"]
        [statement] = [
            each["resource"] for each in (await site.get(f"MedicationStatement?patient={patient}"))["entry"]
        ]
        assert statement["medicationReference"]["reference"] == "#" + statement["contained"][0]["id"]
        everything = await site.get("_history")
        assert (check(everything), "<script" in str(everything), ">valid<" in str(everything)) == ([], False, True)
        file = await site.ask("GET", f"/fhir/{answer['original'][0]}", Accept="text/html")
        assert file.json() == document
        assert (file.headers["content-type"], file.headers["x-content-type-options"]) == (
            "application/fhir+json",
            "nosniff",
        )
        assert (await unpack(site, document))["original"] == answer["original"]
        assert (await site.get("_history"))["entry"] == everything["entry"]


@pytest.mark.parametrize("chars", [1, 800_000])
async def test_the_file_is_denied_audited_and_erased_with_the_patient(chars: int) -> None:
    async with open_site() as site:
        await site.put(person(id="rosa"))
        [file] = (await unpack(site, summary(1, text=narrative(f"<blink>{'x' * chars}</blink>"))))["original"]
        assert file in await site.keys("Patient/rosa/$everything")
        read = await site.ask("GET", f"/fhir/{file}", Accept="text/plain", Ropewalk_Who="Practitioner/9")
        assert "x" * chars in read.text
        assert len(await site.keys("AuditEvent?agent=Practitioner/9&patient=Patient/rosa")) == 1
        await site.put(consent(about="rosa", denies="Practitioner/17"))
        await site.refused(403, "GET", file, Ropewalk_Who="Practitioner/17")
        await site.ask("POST", "/fhir/Patient/rosa/$expunge?expungeEverything=true")
        assert await site.keys("_history") == []


async def test_any_other_invalid_value_is_still_refused() -> None:
    async with open_site() as site:
        for entry in (allergy("latex", id=LONG, criticality="grave"), allergy("latex", contained=[7], text=[])):
            await site.refused(422, "POST", "Bundle/$unpack", summary(1, entry))
        await site.refused(422, "POST", "Bundle/$unpack", {"resourceType": [], "id": [], "entry": 7})
        assert await site.keys("_history") == []


async def test_a_document_s_ignored_elements_get_warnings() -> None:
    document = summary(1, allergy("latex", implicitRules="urn:rules"), confidentiality="R", status="preliminary")
    async with open_site() as site:
        answer = await unpack(site, document, "retire=true")
        assert [each.partition(":")[0].rpartition(".")[2] for each in answer["warning"]] == [
            *("confidentiality", "status", "implicitRules", "query")
        ]
