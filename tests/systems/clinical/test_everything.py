"""`$everything` has a patient's records and all that they refer to, each once, and nothing of other patients."""

import asyncio
from http import HTTPStatus

from tests.systems.clinical.sites import Json, Site, keys_in, link_in, observation, open_site, patient

RECORDS = ["Patient/1", "Observation/old", "MedicationRequest/rx", "DocumentReference/letter"]
SUPPORTING = ["Binary/scan", "Medication/drug", "Organization/clinic", "Practitioner/doc", "PractitionerRole/role"]


def to(reference: str) -> Json:
    return {"reference": reference}


async def fill(site: Site) -> None:
    about = {"subject": to("Patient/1")}
    resources: dict[str, Json] = {
        "Patient/1": {"generalPractitioner": [to("Practitioner/missing")]},
        "Observation/old": observation("old", date="2019-06-30T23:30:00-05:00", hasMember=[to("Observation/other")])
        | {"performer": [to(f"{site.url}/fhir/PractitionerRole/role"), to("http://there/fhir/Organization/other")]},
        "MedicationRequest/rx": about
        | {"status": "active", "intent": "order", "authoredOn": "2024", "medicationReference": to("Medication/drug")},
        "DocumentReference/letter": about
        | {"status": "current", "content": [{"attachment": {"url": "Binary/scan"}}]},
        "Binary/scan": {"contentType": "text/plain", "data": "b2s="},
        "Medication/drug": {},
        "Organization/clinic": {"partOf": to("Organization/clinic")},
        "Practitioner/doc": {},
        "PractitionerRole/role": {"practitioner": to("Practitioner/doc"), "organization": to("Organization/clinic")},
        "Organization/other": {},
        "Observation/other": observation("other", about="2", performer=[to("Organization/other")]),
    }
    for key, members in resources.items():
        await site.put(dict(zip(("resourceType", "id"), key.split("/"), strict=True)) | members)


def test_pages_of_any_size_have_each_resource_once_and_their_links_follow_a_proxy() -> None:
    async def main() -> None:
        async with open_site() as site:
            await fill(site)
            for count in (1, 3, 4, 9):
                page = await site.get(f"Patient/1/$everything?_count={count}")
                keys, total = keys_in(page), page["total"]
                while url := link_in(page, "next"):
                    page = (await site.ask("GET", url)).json()
                    keys += keys_in(page)
                assert (keys, total) == ([*RECORDS, *SUPPORTING], 9)
            proxy = {"X_Forwarded_Proto": "https", "X_Forwarded_Host": "records.example"}
            for path in ("Patient/1/$everything?_count=1", "Observation?_count=1"):
                page = await site.get(path, **proxy)
                urls = (link_in(page, "next") or "", page["entry"][0]["fullUrl"])
                assert all(url.startswith("https://records.example/fhir/") for url in urls)

    asyncio.run(main())


def test_the_period_selects_records_and_since_and_type_filter_the_result() -> None:
    async def main() -> None:
        async with open_site() as site:
            await fill(site)
            undated = ["Patient/1", "DocumentReference/letter", "Binary/scan"]
            for query, expected in (
                ("start=2019-07-01", [*undated, "MedicationRequest/rx", "Medication/drug"]),
                ("start=2019-06-30&end=2019-06-30", [*undated, "Observation/old", *SUPPORTING[2:]]),
                ("end=2018", undated),
                ("_type=Medication,Practitioner", ["Medication/drug", "Practitioner/doc"]),
                ("_since=2999", []),
            ):
                assert sorted(await site.keys(f"Patient/1/$everything?{query}")) == sorted(expected), query
            for query in ("start=yesterday", "_type=Drug"):
                assert "Invalid" in await site.refused(
                    HTTPStatus.BAD_REQUEST, "GET", f"Patient/1/$everything?{query}"
                )
            await site.put(patient("3"))
            assert await site.keys("Patient/3/$everything") == ["Patient/3"]

    asyncio.run(main())
