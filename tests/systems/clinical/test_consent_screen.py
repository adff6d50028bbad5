"""A search leaves out the records that a consent denies, and nothing in its answer reveals them."""

import asyncio

import pytest
from click.testing import CliRunner

from ropewalk.systems.clinical.cli.audit import who_
from tests.systems.clinical.sites import Json, Site, consent, keys_in, link_in, observation, open_site, patient

WHO = {"Ropewalk_Who": "Practitioner/17"}


async def load(site: Site, resources: list[Json]) -> None:
    entries = [
        {"resource": each, "request": {"method": "PUT", "url": f"{each['resourceType']}/{each['id']}"}}
        for each in resources
    ]
    await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": entries})


def test_pages_totals_and_includes_have_only_the_permitted_records() -> None:
    async def main() -> None:
        async with open_site() as site:
            ids = ("a", "private", "b")
            shared = {"name": [{"family": "Smith"}], "managingOrganization": {"reference": "Organization/o"}}
            members = [{"entity": {"reference": f"Patient/{each}"}} for each in ids]
            file = {"resourceType": "Binary", "contentType": "text/plain"}
            await load(site, [patient(each, identifier=[{"value": each.upper()}], **shared) for each in ids])
            await load(site, [observation(each, about=each) for each in ids])
            await load(
                site, [file | {"id": each, "securityContext": {"reference": f"Observation/{each}"}} for each in ids]
            )
            await site.put({"resourceType": "Organization", "id": "o", "name": "O"})
            await site.put({"resourceType": "Group", "id": "g", "type": "person", "actual": True, "member": members})
            await site.put(consent(about="private", denies="Practitioner/17"))
            for query in (
                "Patient?family=smith&",
                "Patient?",
                "Patient?gender:missing=true&",
                "Patient?_sort=family,_id&",
                "Patient?family=smith&_sort=_id&",
                "Observation?patient.identifier=A,B,PRIVATE&",
                "Binary?",
            ):
                first = await site.get(f"{query}_count=1", **WHO)
                second = (await site.ask("GET", link_in(first, "next") or "", **WHO)).json()
                assert [key[-2:] for key in (*keys_in(first), *keys_in(second))] == ["/a", "/b"], query
                assert (first["total"], second["total"], link_in(second, "next")) == (2, 2, None), query
                assert (await site.get(f"{query}_summary=count", **WHO))["total"] == 2, query
            for query in ("Organization?_revinclude=Patient:organization", "Patient/a/$everything", "AuditEvent"):
                text = str(await site.get(query, **WHO))
                assert "Patient/a" in text
                assert "Patient/private" not in text, query
            assert {each["patient"] for each in (await site.ask("GET", "/audit/refusals")).json()} == {
                "Patient/private"
            }
            for query in ("{}?patient=private", "{}?patient.identifier=PRIVATE", "Patient/private/{}?_summary=count"):
                for type_ in ("Condition", "Observation"):
                    assert await site.suppresses(query.format(type_), **WHO), query
            arguments = ["private", "--url", site.url, "--who", "Practitioner/17"]
            listed = await asyncio.to_thread(CliRunner().invoke, who_, arguments)
            assert (listed.exit_code, "denies" in listed.output) == (1, True), listed.output
            assert "private" not in str(await site.get("Observation?patient.identifier=PRIVATE", **WHO))
            assert (await site.get("Patient?family=smith", Ropewalk_Why="ETREAT", **WHO))["total"] == 3

    asyncio.run(main())


def test_a_long_sorted_search_skips_and_subtracts_denied_records() -> None:
    async def main() -> None:
        async with open_site() as site:
            await load(site, [observation(str(n), about=str(n % 3), date=f"{1000 + n}-01-01") for n in range(2_100)])
            await site.put(consent(about="2", denies="Practitioner/17"))
            page = await site.get("Observation?_sort=-date&_count=3", **WHO)
            assert (keys_in(page), page["total"]) == ([f"Observation/{n}" for n in (2098, 2097, 2095)], 1_400)

    asyncio.run(main())


@pytest.mark.anyio
async def test_a_denied_caller_cannot_tell_a_right_guess_from_a_wrong_one() -> None:
    async with open_site() as site:
        right, wrong = observation("o"), observation("o", identifier=[{"value": "7"}], about="2")
        first = (await site.put(right)).headers["etag"]
        await site.put(consent(denies="Practitioner/17"))
        guesses = [{"resource": each, "request": {"url": "Observation/o"}} for each in (right, wrong)]
        bundle = {"resourceType": "Bundle", "type": "batch", "entry": guesses}
        for who, is_denied in (("Practitioner/1", False), ("Practitioner/17", True)):
            one, other = (await site.ask("POST", "/fhir/$check-import", bundle, Ropewalk_Who=who)).json()["entry"]
            assert (one == other) == is_denied
            assert ((await site.put(right, Ropewalk_Who=who)).headers["etag"] != first) == is_denied
        assert [each["patient"] for each in (await site.ask("GET", "/audit/refusals")).json()] == ["Patient/1"]


@pytest.mark.anyio
async def test_withheld_patients_beyond_the_listed_ones_are_counted() -> None:
    records = [
        each for n in range(103) for each in (patient(f"{n}"), consent(f"{n}", about=f"{n}", denies="Device/1"))
    ]
    entries = [
        {"resource": it, "request": {"method": "PUT", "url": f"{it['resourceType']}/{it['id']}"}} for it in records
    ]
    async with open_site() as site:
        await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": entries})
        assert await site.keys("Patient", Ropewalk_Who="Device/1") == []
        reviews = (await site.ask("GET", "/audit/refusals?limit=1000")).json()
        assert (len(reviews), reviews[-1]["patient"]) == (101, "3 more")
