"""The entries of a bundle name each other in links and conditions, and a condition never replaces a stranger."""

import asyncio
import json
from http import HTTPStatus

import pytest

from ropewalk.systems.clinical.site.links import relinked
from tests.systems.clinical.sites import Json, consent, observation, open_site, patient

THERE = "https://lab.example/fhir"
URN = "urn:uuid:00000000-0000-4000-8000-000000000001"
RENAMED = {f"{THERE}/Binary/9": "Binary/1", URN: "Binary/2", f"{THERE}/ValueSet/9": "ValueSet/1"}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"url": f"{THERE}/Binary/9"}, {"url": "Binary/1"}),
        ({"url": f"{URN}#page=2"}, {"url": "Binary/2#page=2"}),
        ({"reference": f"{THERE}/Binary/9/_history/3"}, {"reference": "Binary/1"}),
        ({"instantiatesUri": URN}, {"instantiatesUri": "Binary/2"}),
        (
            {"div": f"<a href=\"{THERE}/Binary/9\"><img src='{URN}'/>"},
            {"div": "<a href=\"Binary/1\"><img src='Binary/2'/>"},
        ),
        ({"reference": f"{THERE}/ValueSet/9"}, {"reference": "ValueSet/1"}),
        ({"url": f"{THERE}/ValueSet/9"}, None),
        ({"url": f"{THERE}/Binary/99"}, None),
        ({"value": URN, "text": f'"url":"{URN}"'}, None),
    ],
)
def test_links_are_replaced_but_not_identifiers_or_canonical_urls(given: Json, expected: Json | None) -> None:
    for text in (json.dumps(given), json.dumps(given, separators=(",", ":")).replace("/", "\\/")):
        assert json.loads(relinked(text.encode(), RENAMED)) == (expected or given)


def bundle(type_: str, *entries: Json) -> Json:
    return {"resourceType": "Bundle", "type": type_, "entry": entries}


def entry(resource: Json, method: str, url: str, full_url: str = "", **request: str) -> Json:
    made = {"resource": resource, "request": {"method": method, "url": url, **request}}
    return made | ({"fullUrl": full_url} if full_url else {})


def test_a_bundle_whose_conditions_name_other_entries_can_be_sent_again() -> None:
    async def main() -> None:
        person = {"resourceType": "Patient", "identifier": [{"value": URN}]}
        pulse, weight = (observation(code, code=code, subject={"reference": URN}) for code in ("pulse", "weight"))
        entries = [
            *[entry(pulse, "POST", "Observation", ifNoneExist=f"patient={URN}&code=pulse")] * 2,
            entry(weight, "PUT", f"Observation?subject={URN.replace(':', '%3A')}&code=weight"),
            entry(person, "PUT", f"Patient?identifier={URN}", URN),
        ]
        async with open_site() as site:
            for _ in range(2):
                await site.ask("POST", "/fhir", bundle("transaction", *entries))
                [key] = await site.keys("Patient")
                assert len(await site.keys("Observation")) == len(await site.keys(f"Observation?subject={key}")) == 2
            answer = (await site.ask("POST", "/fhir", bundle("batch", *entries[2:]))).json()
            assert [each["response"]["status"][:3] for each in answer["entry"]] == ["400", "200"]
            circle = bundle("transaction", entry(person, "POST", "Patient", URN, ifNoneExist=f"link={URN}"))
            assert "depends on itself" in await site.refused(HTTPStatus.BAD_REQUEST, "POST", "", circle)

    asyncio.run(main())


def test_a_conditional_update_without_a_match_does_not_replace_the_resource_with_its_id() -> None:
    async def main() -> None:
        other, url = patient(identifier=[{"value": "south"}]), "Patient?identifier=south"
        async with open_site() as site:
            await site.put(patient(gender="male"))
            await site.refused(HTTPStatus.CONFLICT, "PUT", url, other)
            await site.refused(HTTPStatus.CONFLICT, "POST", "", bundle("transaction", entry(other, "PUT", url)))
            assert (await site.get("Patient/1"))["gender"] == "male"
            await site.ask("DELETE", "/fhir/Patient/1")
            for _ in range(2):
                await site.ask("PUT", f"/fhir/{url}", other, status=HTTPStatus.CREATED, Idempotency_Key="one")

    asyncio.run(main())


@pytest.mark.anyio
async def test_a_conditional_reference_outside_a_transaction_is_refused_without_a_match() -> None:
    subject = {"subject": {"reference": "Device?identifier=17"}}
    resource = observation("1") | subject
    entry = {"resource": resource, "request": {"method": "PUT", "url": "Observation/1"}}
    batch = {"resourceType": "Bundle", "type": "batch", "entry": [entry]}
    async with open_site() as site:
        await site.put(observation("1"))
        for request in (
            ("PUT", "Observation/1", resource),
            ("POST", "Observation", resource),
            ("PATCH", "Observation/1", subject),
        ):
            assert "is a search" in await site.refused(422, *request)
        [answer] = (await site.ask("POST", "/fhir", batch)).json()["entry"]
        assert answer["response"]["status"].startswith("422")
        await site.put(batch | {"id": "stored"})


@pytest.mark.anyio
async def test_a_record_with_a_stored_conditional_reference_can_be_changed() -> None:
    resource = observation("1") | {"performer": [{"reference": "Practitioner?identifier=17"}]}
    async with open_site() as site:
        await site.put(resource, Ropewalk_Import="newer")
        await site.put(resource | {"status": "amended"})
        await site.ask("PATCH", "/fhir/Observation/1", {"status": "cancelled"})
        assert (await site.get("Observation/1"))["status"] == "cancelled"
        await site.refused(422, "PATCH", "Observation/1", {"subject": {"reference": "Patient?identifier=17"}})
        # Success would confirm a guess about a record that the caller may not read.
        await site.put(consent(denies="Practitioner/nurse"))
        await site.refused(422, "PUT", "Observation/1", resource, Ropewalk_Who="Practitioner/nurse")
