"""Single resources over HTTP: they come back as they were sent, in every version."""

import asyncio
import gzip
from http import HTTPStatus

from ropewalk.systems.clinical.limits import RESOURCE_BYTES_MAX
from tests.support import patient_httpx as httpx
from tests.systems.clinical.sites import keys_in, link_in, observation, open_site, patient


def test_a_resource_comes_back_to_the_last_digit_with_the_meta_of_the_server() -> None:
    async def main() -> None:
        async with open_site() as site, httpx.AsyncClient() as http:
            text = b'{"resourceType":"Observation","meta":{"versionId":"x","tag":[{"code":"t"}]},"status":"final",'
            text += b'"code":{"text":"dose"},"valueQuantity":{"value":1.500}}'
            created = await http.post(f"{site.url}/fhir/Observation", content=text)
            assert created.status_code == HTTPStatus.CREATED
            version = created.json()["meta"]["versionId"]
            assert created.headers["etag"] == f'W/"{version}"'
            assert created.headers["location"].endswith(
                f"/fhir/Observation/{created.json()['id']}/_history/{version}"
            )
            found = await http.get(created.headers["location"])
            assert found.content == created.content
            assert b'"value":1.500}' in found.content
            assert found.json()["meta"]["tag"] == [{"code": "t"}]

    asyncio.run(main())


def test_a_deleted_resource_is_gone_and_its_versions_stay() -> None:
    async def main() -> None:
        async with open_site() as site:
            first = (await site.put(patient(gender="male"))).json()
            await site.put(patient(gender="female"))
            assert (await site.ask("DELETE", "/fhir/Patient/1")).status_code == HTTPStatus.NO_CONTENT
            assert "deleted" in await site.refused(HTTPStatus.GONE, "GET", "Patient/1")
            history = await site.get("Patient/1/_history")
            assert [entry["request"]["method"] for entry in history["entry"]] == ["DELETE", "PUT", "PUT"]
            assert await site.get(f"Patient/1/_history/{first['meta']['versionId']}") == first
            again = await site.put(patient(gender="male"))
            assert again.status_code == HTTPStatus.CREATED

    asyncio.run(main())


def test_a_history_is_read_in_pages() -> None:
    async def main() -> None:
        async with open_site() as site:
            written = [
                (await site.put(patient(gender=each))).json() for each in ("male", "female", "other", "unknown")
            ]
            url: str | None = f"{site.url}/fhir/Patient/1/_history?_count=1"
            found = []
            while url:
                page = (await site.ask("GET", url)).json()
                assert len(keys_in(page)) == 1
                found += [entry["resource"] for entry in page["entry"]]
                url = link_in(page, "next")
            assert found == written[::-1]

    asyncio.run(main())


def test_a_history_shows_versions_since_a_time_and_siblings_are_named_as_such() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            for since, count in (("2020-01-01T00:00:00Z", 1), ("2999", 0)):
                page = await site.get(f"Patient/1/_history?_since={since}")
                assert (len(page.get("entry", [])), link_in(page, "next")) == (count, None)
            await site.refused(HTTPStatus.BAD_REQUEST, "GET", "Patient/1/_history?_since=x")
            siblings = await site.get("Patient/1/$siblings")
            assert link_in(siblings, "self") == f"{site.url}/fhir/Patient/1/$siblings"
            for path in ("_history", "$siblings"):
                assert "no Patient/none" in await site.refused(HTTPStatus.NOT_FOUND, "GET", f"Patient/none/{path}")
            assert "no version '9'" in await site.refused(HTTPStatus.NOT_FOUND, "GET", "Patient/1/_history/9")

    asyncio.run(main())


def test_a_read_gives_the_part_and_the_format_that_are_wanted() -> None:
    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient(gender="male", active=True))).headers["etag"]
            same = await site.ask("GET", "/fhir/Patient/1", status=HTTPStatus.NOT_MODIFIED, If_None_Match=etag)
            assert (same.content, same.headers["etag"]) == (b"", etag)
            await site.get("Patient/1", If_None_Match='W/"1-00000000"')
            part = await site.get("Patient/1?_elements=gender")
            assert part.keys() == {"resourceType", "id", "meta", "gender"}
            assert "SUBSETTED" in await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "PUT", "Patient/1", part)
            for accepted in ("application/fhir+xml, application/json;q=0.1", "text/html,application/xml;q=0.9,*/*"):
                await site.get("Patient/1", Accept=accepted)
            await site.refused(HTTPStatus.NOT_ACCEPTABLE, "GET", "Patient/1", Accept="application/fhir+xml")
            await site.refused(HTTPStatus.NOT_ACCEPTABLE, "GET", "metadata?_format=xml")
            await site.get("Patient/1?_format=json", Accept="application/fhir+xml")

    asyncio.run(main())


def test_an_answer_to_a_change_has_what_the_caller_prefers() -> None:
    async def main() -> None:
        async with open_site() as site:
            minimal = await site.put(patient(), Prefer="return=minimal")
            assert (minimal.status_code, minimal.content) == (HTTPStatus.CREATED, b"")
            assert "content-type" not in minimal.headers
            outcome = await site.put(patient(), Prefer='handling=strict, return="OperationOutcome"')
            assert outcome.json()["resourceType"] == "OperationOutcome"

    asyncio.run(main())


def test_bodies_may_be_compressed_and_have_a_byte_order_mark() -> None:
    async def main() -> None:
        async with open_site() as site, httpx.AsyncClient() as http:
            body, packed = b'\xef\xbb\xbf{"resourceType":"Patient"}\r\n', {"content-encoding": "gzip"}
            huge = gzip.compress(b" " * (RESOURCE_BYTES_MAX + 1))
            for status, content in (
                (HTTPStatus.CREATED, gzip.compress(body)),
                (HTTPStatus.BAD_REQUEST, gzip.compress(body)[:-4]),
                (HTTPStatus.BAD_REQUEST, body),
                (HTTPStatus.REQUEST_ENTITY_TOO_LARGE, huge),
            ):
                answer = await http.post(f"{site.url}/fhir/Patient", content=content, headers=packed)
                assert answer.status_code == status, answer.text
            answer = await http.post(f"{site.url}/fhir/Patient", content=body, headers={"content-encoding": "br"})
            assert answer.status_code == HTTPStatus.UNSUPPORTED_MEDIA_TYPE

    asyncio.run(main())


def test_an_update_of_another_version_than_was_read_is_refused() -> None:
    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient())).headers["etag"]
            await site.put(patient(gender="male"), If_Match=etag)
            told = await site.refused(HTTPStatus.PRECONDITION_FAILED, "PUT", "Patient/1", patient(), If_Match=etag)
            assert "expects" in told
            await site.refused(HTTPStatus.PRECONDITION_FAILED, "PUT", "Patient/1", patient(), If_None_Match="*")
            await site.put(patient("2"), If_None_Match="*")
            assert (await site.get("Patient/1"))["gender"] == "male"

    asyncio.run(main())


def test_what_is_wrong_is_named_with_its_element_or_place() -> None:
    async def main() -> None:
        async with open_site() as site, httpx.AsyncClient() as http:
            wrong = patient(birthDate="yesterday", gender="x")
            answer = await site.ask("PUT", "/fhir/Patient/1", wrong, status=HTTPStatus.UNPROCESSABLE_ENTITY)
            named = [issue["expression"] for issue in answer.json()["issue"]]
            assert named == [["Patient.birthDate"], ["Patient.gender"]]
            for body, told in ((b'{"resourceType":\n}', "line 2, column 1"), (b"[1]", "object")):
                answer = await http.post(f"{site.url}/fhir/Patient", content=body)
                assert answer.status_code == HTTPStatus.BAD_REQUEST
                assert told in answer.json()["issue"][0]["diagnostics"]
            xml = {"content-type": "application/fhir+xml"}
            answer = await http.post(f"{site.url}/fhir/Patient", content=b"<Patient/>", headers=xml)
            assert answer.status_code == HTTPStatus.UNSUPPORTED_MEDIA_TYPE
            large = b'{"resourceType":"Patient","id":"' + b"1" * RESOURCE_BYTES_MAX
            answer = await http.post(f"{site.url}/fhir/Patient", content=large)
            assert answer.status_code == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
            assert "If-Match" in await site.refused(
                HTTPStatus.BAD_REQUEST, "PUT", "Patient/1", patient(), If_Match="1"
            )
            assert "needs the id '1'" in await site.refused(HTTPStatus.BAD_REQUEST, "PUT", "Patient/1", patient("2"))
            assert "Ropewalk-Who" in await site.refused(HTTPStatus.BAD_REQUEST, "GET", "Patient/1", Ropewalk_Who="me")
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Patient/none")
            await site.refused(HTTPStatus.METHOD_NOT_ALLOWED, "POST", "Patient/1")
            for path in ("Patient/1/2/3", "Patient/$count", "Patient/_other", "_other"):
                assert "no path" in await site.refused(HTTPStatus.NOT_FOUND, "GET", path)
            for method in ("GET", "PUT", "DELETE"):
                assert "no resource type 'Foo'" in await site.refused(HTTPStatus.NOT_FOUND, method, "Foo/1")

    asyncio.run(main())


def test_a_repeat_with_its_key_creates_nothing_new() -> None:
    async def main() -> None:
        async with open_site() as site:
            once = await site.ask("POST", "/fhir/Patient", {"resourceType": "Patient"}, Idempotency_Key='"one"')
            again = await site.ask("POST", "/fhir/Patient", {"resourceType": "Patient"}, Idempotency_Key='"one"')
            assert once.json() == again.json()
            assert await site.keys("Patient") == [f"Patient/{once.json()['id']}"]

    asyncio.run(main())


def test_the_capability_statement_names_what_the_paths_do() -> None:
    async def main() -> None:
        async with open_site() as site:
            told = await site.get("metadata")
            assert (told["resourceType"], told["fhirVersion"]) == ("CapabilityStatement", "4.0.1")
            assert told["implementation"]["url"] == f"{site.url}/fhir"
            await site.put(observation("1"))
            [of_type] = [each for each in told["rest"][0]["resource"] if each["type"] == "Observation"]
            assert {"read", "vread", "search-type"} <= {each["code"] for each in of_type["interaction"]}
            declared = {
                (each["type"], one["name"])
                for each in told["rest"][0]["resource"]
                for one in each.get("operation", ())
            }
            assert {("Patient", "everything"), ("Group", "export"), ("DocumentReference", "docref")} <= declared
            assert not any("profile" in name.lower() for each in told["rest"][0]["resource"] for name in each)

    asyncio.run(main())


def test_records_are_shown_only_by_way_of_the_trail() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            for path in ("/state/Patient/1", "/state", "/versions/Patient/1"):
                await site.ask("GET", path, status=HTTPStatus.NOT_FOUND)

    asyncio.run(main())


def test_an_unchanged_write_makes_no_version() -> None:
    async def main() -> None:
        async with open_site() as site:
            first = (await site.put(patient(gender="male"))).json()
            assert (await site.put(first)).json() == first
            assert (await site.ask("PATCH", "/fhir/Patient/1", {"gender": "male"})).json() == first
            await site.refused(HTTPStatus.PRECONDITION_FAILED, "PUT", "Patient/1", first, If_Match='"0-0"')
            assert len((await site.get("Patient/1/_history"))["entry"]) == 1

    asyncio.run(main())


def test_the_refusal_of_an_invalid_id_names_the_element() -> None:
    async def main() -> None:
        async with open_site() as site:
            response = await site.ask("PUT", "/fhir/Patient/a_b", patient("a_b"), status=HTTPStatus.BAD_REQUEST)
            assert response.json()["issue"][0]["expression"] == ["Patient.id"]

    asyncio.run(main())
