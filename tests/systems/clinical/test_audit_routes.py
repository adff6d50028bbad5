"""Who may see, and who has seen: consents, the trail, and what is reviewed."""

import asyncio
from http import HTTPStatus

import pytest

from ropewalk.systems.clinical.machine.audit_trail import verified
from tests.systems.clinical.sites import Site, consent, keys_in, observation, open_site, patient

WHO = {"Ropewalk_Who": "Practitioner/17"}


async def with_denial(site: Site) -> None:
    await site.put(patient())
    await site.put(patient("2"))
    await site.put(observation("1"))
    await site.put(consent(denies="Practitioner/17"))


@pytest.mark.parametrize(
    "path",
    [
        "Patient/1",
        "Patient/1/_history",
        "Patient/1/$siblings",
        "Patient/1/$everything",
        "Observation/1",
        "Observation?patient=1",
        "Observation?patient=1&_summary=count",
        "AuditEvent?patient=Patient/1",
    ],
)
def test_a_denial_holds_wherever_the_record_would_be_shown(path: str) -> None:
    async def main() -> None:
        async with open_site() as site:
            await with_denial(site)
            if "?" in path:
                assert await site.suppresses(path, **WHO)
            else:
                assert "Patient/1 denies Practitioner/17" in await site.refused(
                    HTTPStatus.FORBIDDEN, "GET", path, **WHO
                )
            await site.get(path, Ropewalk_Who="Practitioner/18")
            await site.get("Patient/2", **WHO)
            await site.put(consent(denies="Practitioner/17", status="inactive"))
            await site.get(path, **WHO)

    asyncio.run(main())


def test_refusals_and_emergencies_are_listed_for_review() -> None:
    async def main() -> None:
        async with open_site() as site:
            await with_denial(site)
            for _ in range(2):
                await site.refused(HTTPStatus.FORBIDDEN, "GET", "Patient/1", **WHO)
            await site.get("Patient/1", Ropewalk_Why="ETREAT", **WHO)
            refusals = (await site.ask("GET", "/audit/refusals")).json()
            [seen] = (await site.get("AuditEvent?patient=Patient/1&_sort=-date&_count=1"))["entry"]
            assert seen["resource"]["subtype"][0]["code"] == "operation"
            [emergency] = (await site.ask("GET", "/audit/emergencies")).json()
            assert [(each["who"], each["patient"], each["exception"]) for each in refusals] == [
                ("Practitioner/17", "Patient/1", "171.202")
            ] * 2
            assert (emergency["why"], emergency["patient"]) == ("ETREAT", "Patient/1")
            rest = (await site.ask("GET", f"/audit/refusals?after={refusals[0]['number']}")).json()
            assert rest == refusals[1:]
            event = await site.get(f"AuditEvent/{emergency['event']}")
            assert event["agent"][0]["who"]["reference"] == "Practitioner/17"

    asyncio.run(main())


def test_each_access_and_each_refusal_is_one_event_about_its_patient() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(), **WHO)
            await site.put(observation("1"), **WHO)
            await site.get("Observation?code=8867-4", **WHO, Ropewalk_Why="HOPERAT")
            await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "PUT", "Patient/1", patient(gender="x"), **WHO)
            await site.get("Patient?gender=male", **WHO)
            found = await site.get("AuditEvent?patient=Patient/1&_sort=date")
            told = [(each["resource"]["subtype"][0]["code"], each["resource"]["outcome"]) for each in found["entry"]]
            assert told == [("update", "0"), ("update", "0"), ("search-type", "0"), ("update", "4")]
            searched = found["entry"][2]["resource"]
            assert searched["purposeOfEvent"][0]["coding"][0]["code"] == "HOPERAT"
            named = [each["what"]["reference"] for each in searched["entity"] if "what" in each]
            assert named == ["Patient/1", "Observation/1"]
            by_agent = await site.get("AuditEvent?agent=Practitioner/17&date=ge2020")
            assert len(keys_in(by_agent)) == 5

    asyncio.run(main())


@pytest.mark.parametrize(
    ("method", "path", "outcome"),
    [
        ("POST", "/backup", "0"),
        ("GET", "/conflicts", "0"),
        ("GET", "/audit/export", "0"),
        ("GET", "/audit/refusals", "0"),
        ("GET", "/audit/emergencies", "0"),
        ("POST", "/fhir/Patient/1", "4"),
        ("GET", "/fhir/Patient/", "0"),
        ("GET", "/fhir/Patient/?_id=1", "0"),
        ("GET", "/fhir", "4"),
        ("GET", "/fhir/Foo/1", "4"),
        ("GET", "/fhir/Patient/1/_history?_cuont=1", "4"),
        ("GET", "/fhir/Patient/none/_history", "4"),
    ],
)
def test_what_shows_records_or_is_refused_leaves_one_event(method: str, path: str, outcome: str) -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            before = (await site.ask("GET", "/audit/seal")).json()["entries"]
            await site.http.request(method, f"{site.url}{path}", headers={"Ropewalk-Who": "Practitioner/17"})
            assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1
            event = await site.get(f"AuditEvent/trail-north-{before + 1}")
            assert (event["agent"][0]["who"]["reference"], event["outcome"]) == ("Practitioner/17", outcome)

    asyncio.run(main())


def test_a_request_of_a_batch_that_can_not_be_asked_leaves_an_event() -> None:
    async def main() -> None:
        async with open_site() as site:
            before = (await site.ask("GET", "/audit/seal")).json()["entries"]
            bundle = {"resourceType": "Bundle", "type": "batch"}
            bundle["entry"] = [{"request": {"method": "HEAD", "url": "Patient/1"}}]
            answer = (await site.ask("POST", "/fhir", bundle)).json()
            assert answer["entry"][0]["response"]["status"] == "405 Method Not Allowed"
            assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1

    asyncio.run(main())


@pytest.mark.parametrize("type_", ["batch", "transaction"])
def test_an_empty_bundle_leaves_an_event(type_: str) -> None:
    async def main() -> None:
        async with open_site() as site:
            before = (await site.ask("GET", "/audit/seal")).json()["entries"]
            await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": type_})
            assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1

    asyncio.run(main())


def test_a_condition_tells_nobody_of_a_record_without_a_trail_or_in_spite_of_a_consent() -> None:
    create = {"method": "POST", "url": "Patient", "ifNoneExist": "_id=1"}
    bundle = {
        "resourceType": "Bundle",
        "type": "transaction",
        "entry": [{"request": create, "resource": {"resourceType": "Patient"}}],
    }

    async def main() -> None:
        async with open_site() as site:
            await with_denial(site)
            seen = "AuditEvent?patient=Patient/1&_summary=count"
            before = (await site.get(seen))["total"]
            told = (await site.ask("POST", "/fhir", bundle)).json()
            assert told["entry"][0]["response"]["location"].endswith("/Patient/1")
            assert "Patient/1 denies" in await site.refused(HTTPStatus.FORBIDDEN, "POST", "", bundle, **WHO)
            await site.ask("POST", "/fhir", bundle, Ropewalk_Why="ETREAT", **WHO)
            [emergency] = (await site.ask("GET", "/audit/emergencies")).json()
            assert emergency["patient"] == "Patient/1"
            # Each count is an event of its own, and so is the list of emergencies.
            assert (await site.get(seen))["total"] == before + 5
            events = (await site.ask("GET", "/audit/seal")).json()["entries"]
            await site.ask("DELETE", "/fhir/Patient?_id=none")
            assert (await site.ask("GET", "/audit/seal")).json()["entries"] == events + 1

    asyncio.run(main())


def test_no_error_tells_what_a_record_has_that_a_consent_hides() -> None:
    guess = [{"op": "test", "path": "/gender", "value": "female"}]

    async def main() -> None:
        async with open_site() as site:
            etag = (await site.put(patient(gender="male"))).headers["etag"]
            await site.put(patient(gender="other"))
            await site.put(patient("2", gender="other"))
            await site.put(consent(denies="Practitioner/17"))
            old, wrong = {"If_Match": etag}, {"If_Match": 'W/"9-00000000"'}
            event = await site.get("AuditEvent/trail-north-1")
            asked: list[tuple[str, str, object, dict[str, str]]] = [
                ("PATCH", "Patient/1", guess, {}),
                ("PATCH", "Patient/1", guess, old),
                ("PATCH", "Patient?_id=1&gender=other", guess, {}),
                ("PUT", "Patient?_id=1&gender=other", patient("3"), {}),
                ("PUT", "Patient?gender=other", patient("3"), {}),
                ("DELETE", "Patient?_id=1&gender=other", None, wrong),
                ("POST", "AuditEvent", event, {"If_None_Exist": "patient=Patient/1"}),
            ]
            for method, path, body, more in asked:
                before = (await site.ask("GET", "/audit/seal")).json()["entries"]
                told = await site.refused(HTTPStatus.FORBIDDEN, method, path, body, **WHO, **more)
                assert "Patient/1 denies" in told
                assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1

    asyncio.run(main())


def test_whatever_an_emergency_comes_to_is_listed_for_review_if_it_depends_on_a_record_that_a_consent_hides() -> None:
    guess = [{"op": "test", "path": "/gender", "value": "female"}]
    emergency, wrong = WHO | {"Ropewalk_Why": "ETREAT"}, {"If_Match": 'W/"9-00000000"'}

    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(gender="other"))
            await site.put(patient("2", gender="other"))
            await site.put(patient("3"))
            await site.ask("DELETE", "/fhir/Patient/3")
            for about in ("1", "3"):
                await site.put(consent(about, about=about, denies="Practitioner/17"))
            asked: list[tuple[str, str, object, HTTPStatus, dict[str, str]]] = [
                ("PATCH", "Patient/1", guess, HTTPStatus.UNPROCESSABLE_ENTITY, {}),
                ("PATCH", "Patient/1", {"gender": "male"}, HTTPStatus.PRECONDITION_FAILED, wrong),
                ("PATCH", "Patient/1", {"active": True}, HTTPStatus.OK, {}),
                ("PUT", "Patient?gender=other", patient("3"), HTTPStatus.PRECONDITION_FAILED, {}),
                ("PUT", "Patient?_id=1", patient(gender="other"), HTTPStatus.OK, {}),
                ("DELETE", "Patient?_id=1", None, HTTPStatus.PRECONDITION_FAILED, wrong),
                ("GET", "Patient/3", None, HTTPStatus.GONE, {}),
                ("GET", "Patient/1/_history/9-00000000", None, HTTPStatus.NOT_FOUND, {}),
                ("DELETE", "Patient?_id=1", None, HTTPStatus.NO_CONTENT, {}),
            ]
            for number, (method, path, body, status, more) in enumerate(asked, 1):
                before = (await site.ask("GET", "/audit/seal")).json()["entries"]
                await site.ask(method, f"/fhir/{path}", body, status=status, **emergency, **more)
                assert (await site.ask("GET", "/audit/seal")).json()["entries"] == before + 1
                found = (await site.ask("GET", "/audit/emergencies")).json()
                assert len(found) == number, (method, path)
                about = "Patient/3" if path == "Patient/3" else "Patient/1"
                assert (found[-1]["patient"], found[-1]["event"]) == (about, f"trail-north-{before + 1}")
                event = await site.get(f"AuditEvent/{found[-1]['event']}")
                assert about in [each["what"]["reference"] for each in event["entity"] if "what" in each]
            assert (await site.ask("GET", "/audit/refusals")).json() == []
            # Nobody denies anything about this one.
            await site.get("Patient/2", **emergency)
            assert len((await site.ask("GET", "/audit/emergencies")).json()) == len(asked)

    asyncio.run(main())


def test_records_are_told_by_no_other_path_and_not_counted_behind_the_last_page() -> None:
    async def main() -> None:
        async with open_site() as site:
            await with_denial(site)
            for path in ("/events", "/events/0", "/versions/Patient/1"):
                await site.ask("GET", path, status=HTTPStatus.NOT_FOUND)
            behind = await site.get("Observation?status=final&_after=99", **WHO)
            assert not behind.keys() & {"total", "entry"}

    asyncio.run(main())


def test_nobody_writes_into_the_trail() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            event = await site.get("AuditEvent/trail-north-1")
            path = f"AuditEvent/{event['id']}"
            assert "audit trail" in await site.refused(HTTPStatus.FORBIDDEN, "PUT", path, event)
            await site.ask("DELETE", f"/fhir/{path}", status=HTTPStatus.FORBIDDEN)
            told = await site.refused(
                HTTPStatus.PRECONDITION_FAILED, "POST", "AuditEvent", event, If_None_Exist="patient=Patient/1"
            )
            assert "audit trail" in told
            copy = (await site.ask("POST", "/fhir/AuditEvent", event)).json()
            assert await site.get(path) == event
            assert copy["id"] != event["id"]

    asyncio.run(main())


def test_an_altered_or_removed_line_of_an_export_is_found() -> None:
    async def main() -> None:
        async with open_site() as site:
            for number in range(3):
                await site.put(patient(f"{number}"), **WHO)
            exported = (await site.ask("GET", "/audit/export", **WHO)).content
            lines = exported.splitlines()
            seal = (await site.ask("GET", "/audit/seal")).json()
            assert verified(lines) == (4, seal["seal"], "")
            for at in range(0, len(lines[1]), 7):
                changed = bytes([*lines[1][:at], lines[1][at] ^ 1, *lines[1][at + 1 :]])
                assert verified([lines[0], changed, *lines[2:]])[0] == 1
            count, _, problem = verified([lines[0], *lines[2:]])
            assert (count, "removed" in problem) == (1, True)

    asyncio.run(main())


def test_a_caller_who_is_denied_access_can_not_end_the_denial_even_in_an_emergency() -> None:
    async def main() -> None:
        async with open_site() as site:
            await with_denial(site)
            ended = consent(denies="Practitioner/17", status="inactive")
            entry = {"request": {"method": "DELETE", "url": "Consent/1"}}
            transaction = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}
            for asked in (("DELETE", "Consent/1", None), ("PUT", "Consent/1", ended), ("POST", "", transaction)):
                assert "denies Practitioner/17" in await site.refused(HTTPStatus.FORBIDDEN, *asked, **WHO)
            assert len((await site.ask("GET", "/audit/refusals")).json()) == 3
            await site.refused(HTTPStatus.FORBIDDEN, "GET", "Patient/1", **WHO)
            await site.put(consent("2", about="2", denies="Practitioner/18"), **WHO)
            await site.put(ended, status=HTTPStatus.FORBIDDEN, Ropewalk_Why="ETREAT", **WHO)
            [emergency] = (await site.ask("GET", "/audit/emergencies")).json()
            assert (emergency["interaction"], emergency["patient"]) == ("update", "Patient/1")

    asyncio.run(main())
