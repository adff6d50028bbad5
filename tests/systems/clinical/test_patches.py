"""PATCH over HTTP."""

import asyncio
import json
from base64 import b64encode
from http import HTTPStatus
from typing import Any

from fhirpy import AsyncFHIRClient

from tests.systems.clinical.sites import Json, consent, observation, open_site, patient
from tests.systems.clinical.test_transactions import entry, sent


def test_a_patch_changes_a_part_of_the_version_that_was_read() -> None:
    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient(gender="male", name=[{"family": "Roe"}]))).headers["etag"]
            steps = [{"op": "replace", "path": "/gender", "value": "female"}]
            for _ in range(2):
                # The second one is a repeat, and gets the same answer.
                answer = await site.ask("PATCH", "/fhir/Patient/1", steps, If_Match=etag, Idempotency_Key='"a"')
                assert (answer.json()["gender"], answer.json()["name"]) == ("female", [{"family": "Roe"}])
            assert len((await site.get("Patient/1/_history"))["entry"]) == 2
            await site.refused(HTTPStatus.PRECONDITION_FAILED, "PATCH", "Patient/1", steps, If_Match=etag)
            told = await site.refused(HTTPStatus.BAD_REQUEST, "PATCH", "Patient/1", steps, Idempotency_Key='"b"')
            assert "If-Match" in told
            assert (await site.ask("PATCH", "/fhir/Patient?gender=female", {"gender": None})).json().keys() >= {
                "name"
            }
            assert "gender" not in await site.get("Patient/1")

    asyncio.run(main())


def test_a_patch_that_makes_no_valid_resource_of_this_id_changes_nothing() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            for patch, told in (
                ({"gender": "x"}, "Unknown code"),
                ({"id": "2"}, "can't change the id"),
                ([{"op": "remove", "path": "/gender"}], "There is no /gender"),
            ):
                assert told in await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "PATCH", "Patient/1", patch)
            await site.refused(HTTPStatus.NOT_FOUND, "PATCH", "Patient/none", [])
            await site.refused(HTTPStatus.NOT_FOUND, "PATCH", "Patient?gender=male", [])
            await site.ask("DELETE", "/fhir/Patient/1")
            await site.refused(HTTPStatus.GONE, "PATCH", "Patient/1", [])
            await site.put(patient("2"))
            await site.put(consent(about="2", denies="Practitioner/17"))
            who = {"Ropewalk_Who": "Practitioner/17"}
            assert "denies" in await site.refused(HTTPStatus.FORBIDDEN, "PATCH", "Patient/2", [], **who)

    asyncio.run(main())


def test_patches_come_in_batches_and_from_fhirpy() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(name=[{"family": "Roe"}]))
            data = "W3sib3AiOiJhZGQiLCJwYXRoIjoiL2dlbmRlciIsInZhbHVlIjoib3RoZXIifV0="
            binary = {"resourceType": "Binary", "contentType": "application/json-patch+json", "data": data}
            [answer] = await sent(site, "batch", entry("PATCH", "Patient/1", binary))
            assert answer["resource"]["gender"] == "other"
            wrong = [entry("PATCH", "Patient/1", binary | {"data": "abc"}), entry("PATCH", "Patient/1", [1])]
            answers = await sent(site, "batch", *wrong, entry("GET", "Patient/1"))
            assert [each["response"]["status"][:3] for each in answers] == ["400", "422", "200"]
            found = AsyncFHIRClient(f"{site.url}/fhir").reference("Patient", "1")
            assert (await found.patch(active=True))["gender"] == "other"

    asyncio.run(main())


def binary(patch: Any) -> Json:
    data = b64encode(json.dumps(patch).encode()).decode()
    return {"resourceType": "Binary", "contentType": "application/json-patch+json", "data": data}


def test_a_transaction_may_have_patches() -> None:
    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient(identifier=[{"value": "17"}]))).headers["etag"]
            await site.put(observation("1"))
            doctor = {"resourceType": "Practitioner"}
            steps = [{"op": "add", "path": "/performer", "value": [{"reference": "urn:uuid:a"}]}]
            answers = await sent(
                site,
                "transaction",
                entry("PATCH", "Observation/1", binary(steps)),
                entry("PATCH", "Patient?identifier=17", binary({"gender": "other"}), ifMatch=etag),
                entry("POST", "Practitioner", doctor, full_url="urn:uuid:a"),
            )
            assert [each["response"]["status"][:3] for each in answers] == ["200", "200", "201"]
            [found] = await site.keys("Practitioner")
            changed = await site.get("Observation/1")
            assert (changed["performer"], changed["status"]) == ([{"reference": found}], "final")
            assert (await site.get("Patient/1"))["gender"] == "other"

    asyncio.run(main())


def test_a_patch_that_is_refused_keeps_a_transaction_from_changing_anything() -> None:
    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient())).headers["etag"]
            await site.put(patient(active=True))
            await site.put(patient("2"))
            await site.put(consent(about="2", denies="Practitioner/17"))
            male, key = binary({"gender": "male"}), {"Idempotency_Key": '"a"'}
            for status, wrong, more in (
                (412, entry("PATCH", "Patient/1", male, ifMatch=etag), {}),
                (412, entry("PUT", "Patient/1", patient(), ifMatch=etag), {}),
                (404, entry("PATCH", "Patient/none", male), {}),
                (404, entry("PATCH", "Patient?gender=male", male), {}),
                (422, entry("PATCH", "Patient/1", binary({"gender": "x"})), {}),
                (400, entry("PATCH", "Patient/1", patient()), {}),
                (400, entry("PATCH", "Patient/1", male), key),
                (403, entry("PATCH", "Patient/2", male), {"Ropewalk_Who": "Practitioner/17"}),
            ):
                entries = [entry("PUT", "Patient/3", patient("3")), entry("PATCH", "Patient/2", male), wrong]
                bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries[:: 2 if more else 1]}
                before = (await site.ask("GET", "/audit/seal")).json()["entries"]
                await site.ask("POST", "/fhir", bundle, status=status, **more)
                # However often its patches were applied anew, it is one event.
                assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1
                assert (await site.keys("Patient?gender=male"), await site.keys("Patient?_id=3")) == ([], [])

    asyncio.run(main())


def test_patches_of_a_transaction_are_for_the_newest_versions_whoever_writes_meanwhile() -> None:
    many = 20

    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(active=True))
            updates = [site.put(patient(active=True, multipleBirthInteger=each)) for each in range(many)]
            changes = [entry("PATCH", "Patient/1", binary({"birthDate": str(1950 + each)})) for each in range(many)]
            patches = [sent(site, "transaction", change) for change in changes]
            await asyncio.gather(*(each for pair in zip(updates, patches, strict=True) for each in pair))
            assert len((await site.get("Patient/1/_history?_count=100"))["entry"]) == 1 + 2 * many
            assert (await site.get("Patient/1"))["active"] is True

    asyncio.run(main())


def test_a_patch_without_a_version_is_for_the_newest_one_whoever_writes_meanwhile() -> None:
    many = 30

    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(active=True))
            before = (await site.ask("GET", "/audit/seal")).json()["entries"]
            updates = [site.put(patient(active=True, multipleBirthInteger=each)) for each in range(many)]
            patches = [site.ask("PATCH", "/fhir/Patient/1", {"gender": "female"}) for _ in range(many)]
            await asyncio.gather(*(each for pair in zip(updates, patches, strict=True) for each in pair))
            # Each request is one event, however often its patch was applied anew.
            assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 2 * many

    asyncio.run(main())
