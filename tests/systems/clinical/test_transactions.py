"""Bundles of requests, and changes on a condition."""

import asyncio
from http import HTTPStatus
from typing import Any

from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.systems.clinical.machine.versions import key_of_version
from tests.systems.clinical.sites import Json, Site, keys_in, observation, open_site, patient


def entry(method: str, url: str, resource: Json | None = None, *, full_url: str = "", **more: str) -> Json:
    told: Json = {"request": {"method": method, "url": url, **more}}
    if resource is not None:
        told["resource"] = resource
    return ({"fullUrl": full_url} if full_url else {}) | told


async def sent(site: Site, kind: str, *entries: Json) -> list[Json]:
    bundle = {"resourceType": "Bundle", "type": kind, "entry": [*entries]}
    answer = (await site.ask("POST", "/fhir", bundle)).json()
    assert answer["type"] == f"{kind}-response"
    found: list[Any] = answer["entry"]
    return found


NEW_PATIENT = {"resourceType": "Patient", "identifier": [{"system": "urn:x", "value": "17"}]}


def test_entries_refer_to_each_other_and_to_what_matches() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put({"resourceType": "Practitioner", "id": "p", "identifier": [{"value": "9"}]})
            about = observation("x", about="x", performer=[{"reference": "Practitioner?identifier=9"}])
            about["subject"]["reference"] = "urn:uuid:a"
            answers = await sent(
                site,
                "transaction",
                entry("POST", "Observation", about),
                entry("POST", "Patient", NEW_PATIENT, full_url="urn:uuid:a"),
                entry("GET", "Patient?identifier=urn:x|17"),
            )
            assert [each["response"]["status"][:3] for each in answers] == ["201", "201", "200"]
            [found] = keys_in(answers[2]["resource"])
            [there] = (await site.get("Observation"))["entry"]
            assert there["resource"]["subject"]["reference"] == found
            assert there["resource"]["performer"] == [{"reference": "Practitioner/p"}]
            assert there["resource"]["id"] != "x"

    asyncio.run(main())


def test_a_bundle_of_another_server_keeps_its_links() -> None:
    """Relative references are meant as at that server, and other links than references count too."""

    async def main() -> None:
        async with open_site() as site:
            there, binary = "http://there.example/fhir", "urn:uuid:6c1e0c7e-0000-4000-8000-000000000009"
            div = f'<div xmlns="http://www.w3.org/1999/xhtml"><a href="{binary}">letter</a></div>'
            letter = {
                "resourceType": "DocumentReference",
                "text": {"status": "generated", "div": div},
                "masterIdentifier": {"value": binary},
                "status": "current",
                "content": [{"attachment": {"url": binary}}],
            }
            content = {"resourceType": "Binary", "contentType": "text/plain", "data": "aGVsbG8="}
            seen = {"reference": "Patient/77/_history/1"}
            bundle = {"resourceType": "Bundle", "type": "transaction"}
            bundle["entry"] = [
                entry("POST", "Patient", patient("77"), full_url=f"{there}/Patient/77"),
                entry(
                    "POST",
                    "Observation",
                    observation("5", about="77", focus=[seen]),
                    full_url=f"{there}/Observation/5",
                ),
                entry("POST", "Observation", observation("6", about="77")),
                entry("POST", "DocumentReference", letter),
                entry("POST", "Binary", content, full_url=binary),
            ]
            answer = (await site.ask("POST", "/fhir", bundle, Prefer="return=representation")).json()
            given = [each["resource"] for each in answer["entry"]]
            assert given[1]["subject"]["reference"] == f"Patient/{given[0]['id']}"
            assert given[1]["focus"] == [given[1]["subject"]]
            assert given[2]["subject"]["reference"] == "Patient/77"
            assert given[3]["content"][0]["attachment"]["url"] == f"Binary/{given[4]['id']}"
            assert f'href="Binary/{given[4]["id"]}"' in given[3]["text"]["div"]
            assert given[3]["masterIdentifier"]["value"] == binary

    asyncio.run(main())


def test_a_transaction_with_one_refused_change_makes_none() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            for status, last in (
                (412, entry("PUT", "Patient/1", patient(), ifMatch='W/"7-00"')),
                (412, entry("PUT", "Patient/1", patient(), ifNoneMatch="*")),
                (400, entry("PUT", "Patient/2", patient("2"))),
                (400, entry("PUT", "Patient/1", patient("3"))),
                (412, entry("POST", "Group", {"resourceType": "Group", "type": "person", "actual": True,
                                              "managingEntity": {"reference": "Practitioner?identifier=1"}})),
            ):  # fmt: skip
                entries = [entry("PUT", "Patient/2", patient("2")), last]
                bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
                await site.ask("POST", "/fhir", bundle, status=status)
                assert await site.keys("Patient") == ["Patient/1"]

    asyncio.run(main())


def test_a_transaction_deletes_no_earlier_version() -> None:
    async def main() -> None:
        async with open_site() as site:
            first = (await site.put(patient())).json()["meta"]["versionId"]
            await site.put(patient(gender="male"))
            earlier = key_of_version("Patient/1", first)
            for url in (earlier, "Patient", "Patient/", "denials/1"):
                bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry("DELETE", url)]}
                assert "names no resource" in await site.refused(HTTPStatus.BAD_REQUEST, "POST", "", bundle)
            assert (await site.get(f"Patient/1/_history/{first}"))["id"] == "1"

    asyncio.run(main())


def test_a_repeated_transaction_creates_nothing_twice() -> None:
    async def main() -> None:
        async with open_site() as site:
            for condition in ({}, {"ifNoneExist": "identifier=17"}):
                entries = [
                    entry("POST", "Patient", NEW_PATIENT, **condition),
                    entry("POST", "Group", {"resourceType": "Group", "type": "person", "actual": True}),
                ]
                bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
                key = f'"{len(condition)}"'
                for _ in range(2):
                    await site.ask("POST", "/fhir", bundle, Idempotency_Key=key)
            assert (len(await site.keys("Patient")), len(await site.keys("Group"))) == (1, 2)

    asyncio.run(main())


def test_a_batch_answers_each_request_by_itself() -> None:
    async def main() -> None:
        async with open_site() as site:
            answers = await sent(
                site,
                "batch",
                entry("PUT", "Patient/1", patient()),
                entry("PUT", "Patient/2", patient("2", gender="x")),
                entry("GET", "Patient/none"),
                entry("GET", "metadata"),
            )
            assert [each["response"]["status"][:3] for each in answers] == ["201", "422", "404", "200"]
            assert answers[1]["response"]["outcome"]["issue"][0]["expression"] == ["Patient.gender"]
            assert await site.keys("Patient") == ["Patient/1"]

    asyncio.run(main())


def test_a_large_transaction_is_whole() -> None:
    async def main() -> None:
        async with open_site() as site:
            text = "heart rate at rest "
            entries = [
                entry("PUT", f"Observation/{number}", observation(f"{number}", note=[{"text": text * 250}]))
                for number in range(250)
            ]
            assert len(text) * 250 * 250 > COMMAND_BYTES_MAX
            await sent(site, "transaction", *entries)
            assert (await site.get("Observation/249"))["note"] == [{"text": text * 250}]
            assert (await site.get("Observation?patient=1&_summary=count"))["total"] == 250

    asyncio.run(main())


def test_parallel_creations_on_the_same_condition_make_one_resource() -> None:
    async def main() -> None:
        async with open_site() as site:
            condition = {"If_None_Exist": "identifier=urn:x|17"}
            answers = await asyncio.gather(
                *[site.ask("POST", "/fhir/Patient", NEW_PATIENT, **condition) for _ in range(50)]
            )
            assert len({answer.json()["id"] for answer in answers}) == 1
            assert [answer.status_code for answer in answers].count(HTTPStatus.CREATED) == 1
            [answer] = await sent(
                site, "transaction", entry("POST", "Patient", NEW_PATIENT, ifNoneExist="identifier=17")
            )
            assert answer["response"]["status"] == "200 OK"
            assert len(await site.keys("Patient")) == 1

    asyncio.run(main())


def test_an_update_or_deletion_on_a_condition_is_of_the_only_match() -> None:
    async def main() -> None:
        async with open_site() as site:
            for gender in ("male", "female"):
                changed = NEW_PATIENT | {"gender": gender}
                await site.ask("PUT", "/fhir/Patient?identifier=17", changed)
            [found] = (await site.get("Patient"))["entry"]
            assert found["resource"]["gender"] == "female"
            await site.put(patient("2", gender="female"))
            await site.refused(HTTPStatus.PRECONDITION_FAILED, "DELETE", "Patient?gender=female")
            await site.ask("DELETE", "/fhir/Patient/2")
            for query in ("", "?_format=json"):
                await site.refused(HTTPStatus.PRECONDITION_FAILED, "DELETE", f"Patient{query}")
            await site.ask("DELETE", "/fhir/Patient?identifier=17")
            assert await site.keys("Patient") == []
            named = {"resourceType": "Patient", "name": [{"family": "Roe&Son"}]}
            for _ in range(2):
                await sent(site, "transaction", entry("PUT", "Patient?family=roe%26son", named))
            assert len(await site.keys("Patient")) == 1

    asyncio.run(main())


def test_conditions_of_a_transaction_also_count_for_what_its_entries_make_and_delete() -> None:
    async def main() -> None:
        async with open_site() as site:
            condition = {"ifNoneExist": "identifier=urn:x|17"}
            about = observation("x")
            about["subject"]["reference"] = "Patient?identifier=17"
            made, again, _ = await sent(
                site,
                "transaction",
                entry("POST", "Patient", NEW_PATIENT, **condition),
                entry("POST", "Patient", NEW_PATIENT, **condition),
                entry("POST", "Observation", about),
            )
            assert [each["response"]["status"][:3] for each in (made, again)] == ["201", "200"]
            assert made["response"]["location"].startswith(again["response"]["location"])
            [before] = await site.keys("Patient")
            assert (await site.get("Observation"))["entry"][0]["resource"]["subject"]["reference"] == before
            # What is deleted first is made anew.
            changes = entry("POST", "Patient", NEW_PATIENT, **condition), entry("DELETE", "Patient?identifier=17")
            created, _ = await sent(site, "transaction", *changes)
            assert created["response"]["status"] == "201 Created"
            [after] = await site.keys("Patient")
            assert after != before
            two = [
                entry("PUT", "Patient?identifier=18", {"resourceType": "Patient", "identifier": [{"value": "18"}]})
            ]
            bundle = {"resourceType": "Bundle", "type": "transaction", "entry": two * 2}
            assert "Two entries" in await site.refused(HTTPStatus.BAD_REQUEST, "POST", "", bundle)

    asyncio.run(main())


def test_an_empty_bundle_gets_a_valid_answer_and_an_empty_etag_replaces_nothing() -> None:
    async def main() -> None:
        async with open_site() as site:
            answer = await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "batch"})
            assert answer.json() == {"resourceType": "Bundle", "type": "batch-response"}
            await site.put(patient())
            told = await site.refused(HTTPStatus.BAD_REQUEST, "PUT", "Patient/1", patient(), If_Match='W/""')
            assert "Invalid If-Match" in told

    asyncio.run(main())


def test_a_conditional_update_may_have_a_foreign_id_but_not_another_record_s() -> None:
    def update(id_: str) -> Json:
        return entry("PUT", "Patient?identifier=a", patient(id_, identifier=[{"value": "a"}], gender="other"))

    async def main() -> None:
        async with open_site() as site:
            for id_ in "ab":
                await site.put(patient(id_, identifier=[{"value": id_}]))
            bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [update("b")]}
            assert "the id of Patient/b" in await site.refused(HTTPStatus.BAD_REQUEST, "POST", "", bundle)
            await sent(site, "transaction", update("elsewhere"))
            assert await site.keys("Patient?gender=other") == ["Patient/a"]

    asyncio.run(main())
