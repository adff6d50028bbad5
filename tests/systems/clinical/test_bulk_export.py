"""Bulk Data exports."""

import asyncio
import json
from base64 import b64decode
from http import HTTPStatus

import pytest

from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.limits import EXPORTS_KEPT_MAX
from ropewalk.systems.clinical.routes.bulk_export import FileRanges
from tests.systems.clinical.sites import Json, Site, consent, observation, open_site, patient
from tests.systems.clinical.test_large_files import SCAN, upload

WHO = {"Ropewalk_Who": "Practitioner/17"}


async def kick_off(site: Site, path: str, body: Json | None = None, **headers: str) -> str:
    method, given = "POST" if body else "GET", {"Prefer": "respond-async"} | headers
    started = await site.ask(method, f"/fhir/{path}", body, status=HTTPStatus.ACCEPTED, **given)
    return started.headers["content-location"]


async def exported(site: Site, path: str, body: Json | None = None, **headers: str) -> Json:
    """Run an export, and return its manifest."""
    url = await kick_off(site, path, body, **headers)
    while (status := await site.ask("GET", url, **headers)).status_code == HTTPStatus.ACCEPTED:
        assert {"x-progress", "retry-after"} <= status.headers.keys()
    assert (status.headers["content-type"], "expires" in status.headers) == ("application/json", True)
    manifest: Json = status.json()
    return manifest


async def lines(site: Site, files: list[Json], **headers: str) -> list[Json]:
    resources: list[Json] = []
    for file in files:
        response = await site.ask("GET", file["url"], Accept="application/fhir+ndjson", **headers)
        assert response.headers["content-type"] == "application/fhir+ndjson"
        for resource in map(json.loads, response.content.splitlines()):
            assert resource["resourceType"] == file["type"]
            assert file["type"] == "Binary" or check(resource, file["type"]) == []
            resources.append(resource)
    return resources


async def keys(site: Site, manifest: Json, **headers: str) -> list[str]:
    return [f"{each['resourceType']}/{each['id']}" for each in await lines(site, manifest["output"], **headers)]


async def deleted(site: Site, manifest: Json) -> list[Json]:
    return [entry["request"] for each in await lines(site, manifest["deleted"]) for entry in each["entry"]]


def group(id_: str, *members: Json) -> Json:
    return {"resourceType": "Group", "id": id_, "type": "person", "actual": True, "member": [*members]}


def member(reference: str, **more: object) -> Json:
    return {"entity": {"reference": reference}, **more}


def test_each_level_exports_its_records_and_what_they_refer_to() -> None:
    role = {"resourceType": "PractitionerRole", "id": "1", "practitioner": {"reference": "Practitioner/1"}}
    unknown = {"entity": {"display": "Rosa"}}
    former = member("Patient/2", inactive=True), member("Patient/2", period={"end": "2020"})

    async def main() -> None:
        async with open_site() as site:
            for each in (
                patient("1"),
                patient("2", link=[{"other": {"reference": "Patient/1"}, "type": "seealso"}]),
                observation("1", performer=[{"reference": "PractitionerRole/1"}]),
                observation("2", about="2"),
                role,
                *({"resourceType": "Practitioner", "id": id_} for id_ in "12"),
                group("inner", member("Patient/1"), member("Group/outer")),
                group("outer", member("Group/inner"), unknown, *former),
            ):
                await site.put(each)
            of_one = {"Group/inner", "Observation/1", "Patient/1", "Practitioner/1", "PractitionerRole/1"}
            of_all = of_one | {"Group/outer", "Observation/2", "Patient/2"}
            assert await keys(site, await exported(site, "$export")) == sorted(of_all | {"Practitioner/2"})
            assert await keys(site, await exported(site, "Patient/$export")) == sorted(of_all)
            manifest = await exported(site, "Group/outer/$export?_outputFormat=application/fhir+ndjson")
            assert await keys(site, manifest) == sorted(of_one)
            assert manifest["request"] == f"{site.url}/fhir/Group/outer/$export?_outputFormat=application/fhir+ndjson"
            assert "not references" in str(await lines(site, manifest["error"]))
            body = {"resourceType": "Parameters", "parameter": [{"name": "_type", "valueString": "Practitioner"}]}
            manifest = await exported(site, "Patient/$export?_type=Patient,Device", body)
            assert await keys(site, manifest) == ["Patient/1", "Patient/2", "Practitioner/1"]
            assert len(manifest["output"]) == 2

    asyncio.run(main())


def test_an_export_shows_its_moment_and_the_next_one_what_changed_since() -> None:
    async def main() -> None:
        async with open_site() as site:
            for id_ in "1246":
                await site.put(patient(id_))
            await site.ask("DELETE", "/fhir/Patient/6")
            first = await exported(site, "$export")
            for gender in ("male", "other"):
                await site.put(patient("1", gender=gender))
            await site.ask("DELETE", "/fhir/Patient/2")
            await site.put(patient("3"))
            before = [(each["id"], each.get("gender")) for each in await lines(site, first["output"])]
            assert (before, first["deleted"]) == ([("1", None), ("2", None), ("4", None)], [])
            second = await exported(site, f"Patient/$export?_since={first['transactionTime']}")
            assert await keys(site, second) == ["Patient/1", "Patient/3"]
            assert await deleted(site, second) == [{"method": "DELETE", "url": "Patient/2"}]

    asyncio.run(main())


def test_the_next_export_has_what_arrived_late_from_another_site() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("Patient/1", Ropewalk_Token=(await north.put(patient("1"))).headers["ropewalk-token"])
            await south.ask("PUT", "/exchange/north", {"open": False})
            token = (await north.put(patient("2"))).headers["ropewalk-token"]
            first = await exported(south, "$export")
            await south.ask("PUT", "/exchange/north", {"open": True})
            second = await exported(south, f"$export?_since={first['transactionTime']}", Ropewalk_Token=token)
            assert await keys(south, second) == ["Patient/2"]

    asyncio.run(main())


def test_an_export_is_under_consents_until_its_download_and_is_audited() -> None:
    async def main() -> None:
        async with open_site() as site:
            for id_ in "123":
                await site.put(observation(id_, about=id_))
            await site.put(consent("1", about="1", denies="Practitioner/17"))
            manifest = await exported(site, "$export?_type=Observation", **WHO)
            await site.put(consent("2", about="2", denies="Practitioner/17"))
            assert await keys(site, manifest, **WHO) == ["Observation/3"]
            assert await keys(site, manifest, Ropewalk_Why="ETREAT", **WHO) == ["Observation/3"]
            assert "Patients affected: 1" in str(await lines(site, manifest["error"], **WHO))
            await site.ask("GET", manifest["output"][0]["url"], status=HTTPStatus.NOT_FOUND)
            assert await site.keys("AuditEvent?patient=Patient/3&agent=Practitioner/17")
            urgent = await exported(site, "$export?_type=Observation", Ropewalk_Why="ETREAT", **WHO)
            assert len(await keys(site, urgent, **WHO)) == 3
            for kind in ("refusals", "emergencies"):
                reviews = (await site.ask("GET", f"/audit/{kind}")).json()
                assert {each["patient"] for each in reviews} == {"Patient/1", "Patient/2"}

    asyncio.run(main())


def test_a_patients_export_has_the_large_file_of_a_document_unless_it_is_denied() -> None:
    document = {
        "resourceType": "DocumentReference",
        "id": "1",
        "status": "current",
        "subject": {"reference": "Patient/1"},
        "content": [{"attachment": {"url": "Binary/scan"}}],
    }

    async def main() -> None:
        async with open_site() as site:
            await upload(site)
            await site.put(document)
            [binary] = await lines(site, (await exported(site, "Patient/$export?_type=Binary"))["output"])
            assert b64decode(binary["data"]) == SCAN
            await site.put(consent(denies="Practitioner/17"))
            assert (await exported(site, "$export", **WHO))["output"] == []

    asyncio.run(main())


def test_a_cancelled_export_is_gone_and_makes_room_for_another() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            running = await kick_off(site, "$export")
            await site.ask("DELETE", running, status=HTTPStatus.ACCEPTED)
            file = (await exported(site, "$export"))["output"][0]["url"]
            for _ in range(EXPORTS_KEPT_MAX - 1):
                await exported(site, "$export?_type=Account")
            await site.refused(HTTPStatus.TOO_MANY_REQUESTS, "GET", "$export")
            await site.ask("DELETE", file.rpartition("/")[0], status=HTTPStatus.ACCEPTED)
            for method, url in (("GET", running), ("DELETE", running), ("GET", file)):
                await site.ask(method, url, status=HTTPStatus.NOT_FOUND)
            await kick_off(site, "$export")

    asyncio.run(main())


def test_what_an_export_does_not_support_is_refused_by_name() -> None:
    async def main() -> None:
        async with open_site() as site:
            for query, name in (
                ("_typeFilter=Patient", "_typeFilter"),
                ("_typeFilter=Patient%3Fcolour%3Dred", "colour"),
                ("_typeFilter=Patient%3F_sort%3Dname", "_sort"),
                ("_type=Patients", "Patients"),
                ("_outputFormat=csv", "csv"),
                ("_since=soon", "soon"),
            ):
                assert name in await site.refused(HTTPStatus.BAD_REQUEST, "GET", f"$export?{query}")
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Group/1/$export")
            await site.put({"resourceType": "Group", "id": "1", "type": "person", "actual": False})
            await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "GET", "Group/1/$export")
            manifest = await exported(site, "$export?_elements=id", Prefer="respond-async, handling=lenient")
            assert "_elements" in str(await lines(site, manifest["error"]))
            batch = {
                "resourceType": "Bundle",
                "type": "batch",
                "entry": [{"request": {"method": "GET", "url": "$export"}}],
            }
            assert (await site.ask("POST", "/fhir", batch)).json()["entry"][0]["response"]["status"][:3] == "400"

    asyncio.run(main())


def test_the_files_of_a_type_cover_its_keys_without_overlap() -> None:
    ranges = FileRanges("Patient", has_deletions=False, resources_max=2)
    for id_ in "12345":
        ranges.add(f"Patient/{id_}")
    assert [(each.after[8:], each.last[8:]) for each in ranges.files] == [("", "2"), ("2", "4"), ("4", "5")]


def test_a_resource_must_match_one_of_the_filters_of_its_type() -> None:
    async def main() -> None:
        async with open_site() as site:
            for resource in (patient(), *(observation(code, code=code) for code in "abc")):
                await site.put(resource)
            for filters in (
                "Observation%3Fcode%3Da,b",
                "Observation%3Fcode%3Da%252Cb",
                "Observation%3Fcode%3Da,Observation%3Fcode%3Db%26status%3Dfinal",
                "Observation%3Fcode%3Da&_typeFilter=Observation%3Fcode%3Db",
            ):
                manifest = await exported(site, f"Patient/$export?_typeFilter={filters}")
                assert await keys(site, manifest) == ["Observation/a", "Observation/b", "Patient/1"]

    asyncio.run(main())


@pytest.mark.anyio
async def test_a_group_s_export_since_a_time_has_all_records_of_its_new_members() -> None:
    async with open_site() as site:
        for id_ in "123":
            await site.put({"resourceType": "Practitioner", "id": id_})
            await site.put(observation(id_, about=id_, performer=[{"reference": f"Practitioner/{id_}"}]))
        await site.put(group("inner", member("Patient/3")))
        await site.put(group("all", member("Patient/1"), member("Patient/2", inactive=True)))
        path = "Group/all/$export?_type=Observation,Practitioner"
        first = await exported(site, path)
        await site.put(group("all", member("Patient/1"), member("Patient/2"), member("Group/inner")))
        second = await exported(site, f"{path}&_since={first['transactionTime']}")
        assert await keys(site, second) == ["Observation/2", "Observation/3", "Practitioner/2", "Practitioner/3"]
        assert await keys(site, await exported(site, f"{path}&_since={second['transactionTime']}")) == []
