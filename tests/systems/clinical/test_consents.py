"""Consents: what is accepted is enforced, for files too, and what can't be enforced is refused."""

import asyncio
from http import HTTPStatus
from pathlib import Path

import pytest

from ropewalk import open_node
from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.systems.clinical import service
from ropewalk.systems.clinical.fhir.codec import write
from ropewalk.systems.clinical.machine import messages
from ropewalk.systems.clinical.machine.consents import CORRECT, Access, denies, problems_of
from ropewalk.systems.clinical.machine.versions import ResourceVersion
from ropewalk.systems.clinical.site.requests import denied_keys
from tests.support.stored import records_in, replay
from tests.systems.clinical.sites import Json, consent, link_in, observation, open_site
from tests.systems.clinical.test_machine import machine

NURSE, DOCTOR = "Practitioner/nurse", "Practitioner/doctor"
NOW_MS = 1_767_225_600_000  # 2026-01-01
ROLES = "http://terminology.hl7.org/CodeSystem/v3-ParticipationType"


def coded(code: str) -> Json:
    return {"coding": [{"code": code}]}


def actor(reference: str, role: str = "PRCP") -> Json:
    return {"actor": [{"role": {"coding": [{"system": ROLES, "code": role}]}, "reference": {"reference": reference}}]}


def purpose(code: str) -> Json:
    return {"purpose": [{"code": code}]}


def nested(*provisions: Json) -> Json:
    return {"provision": [*provisions]}


def policy(rule: str, provision: Json | None = None, **more: object) -> Json:
    made = consent(denies="") | {"policyRule": coded(rule), "provision": provision, **more}
    return {name: value for name, value in made.items() if value is not None}


DENY, PERMIT, CLASS = {"type": "deny"}, {"type": "permit"}, {"class": [{"code": "Observation"}]}
LETTER = {
    "resourceType": "DocumentReference",
    "id": "letter",
    "status": "current",
    "subject": {"reference": "Patient/1"},
    "content": [{"attachment": {"url": "Binary/attached"}}],
}
FILE = {"resourceType": "Binary", "id": "attached", "contentType": "text/plain", "data": "b2s="}


def denied_by(resource: Json, *, why: str = "TREAT", action: str = "access") -> list[str]:
    version = ResourceVersion(1, "aa", 0, write(resource))
    callers = (NURSE, DOCTOR, "Patient/1")
    return [who for who in callers if denies(version, "Patient/1", Access(who, why, NOW_MS, action))]


@pytest.mark.parametrize(
    ("resource", "expected"),
    [
        (policy("OPTIN"), []),
        (policy("OPTOUT"), [NURSE, DOCTOR]),
        (policy("OPTOUT", status="inactive"), []),
        (policy("OPTOUT", scope=coded("adr")), []),
        (policy("OPTOUT", patient={"reference": "Patient/2"}), []),
        (policy("ours", DENY), [NURSE, DOCTOR]),
        (policy("OPTIN", actor(NURSE)), [NURSE]),
        (policy("OPTIN", actor("Patient/1")), ["Patient/1"]),
        (policy("OPTIN", PERMIT | actor(NURSE)), []),
        (policy("OPTOUT", actor(DOCTOR)), [NURSE]),
        (policy("OPTOUT", DENY | nested(PERMIT | actor(DOCTOR))), [NURSE]),
        (policy("OPTOUT", nested(PERMIT | purpose("TREAT") | nested(DENY | actor(NURSE)))), [NURSE]),
        (policy("OPTIN", nested(PERMIT | actor(NURSE), DENY | actor(NURSE))), [NURSE]),
        (policy("OPTIN", {"period": {"end": "2025"}} | nested(DENY | actor(NURSE))), []),
        (policy("OPTOUT", {"period": {"start": "2026-01-01T00:00:01Z"}}), []),
        (policy("OPTOUT", {"period": {"start": "1950-02", "end": "2026-01-01"}}), [NURSE, DOCTOR]),
        (policy("OPTOUT", nested(PERMIT | actor(DOCTOR) | {"period": {"end": "2025-12"}})), [NURSE, DOCTOR]),
    ],
)
def test_the_policy_decides_unless_a_provision_makes_an_exception(resource: Json, expected: list[str]) -> None:
    assert (problems_of(resource), denied_by(resource)) == ([], expected)


def test_a_purpose_includes_its_narrower_ones() -> None:
    for resource in (policy("OPTIN", purpose("HRESCH")), policy("OPTOUT", scope=coded("research"))):
        assert [denied_by(resource, why=why) != [] for why in ("TREAT", "HRESCH", "CLINTRCH")] == [False, True, True]


def test_corrections_are_denied_only_by_name() -> None:
    only_writes = policy("OPTIN", actor(NURSE) | {"action": [coded("correct")]})
    assert (denied_by(only_writes), denied_by(only_writes, action=CORRECT)) == ([], [NURSE])
    assert denied_by(policy("OPTOUT"), action=CORRECT) == []


@pytest.mark.parametrize(
    ("resource", "element", "when_stored"),
    [
        (policy("OPTIN", actor(NURSE) | CLASS), "provision.class", [NURSE]),
        (policy("OPTOUT", actor(NURSE) | CLASS), "provision.class", [NURSE, DOCTOR]),
        (policy("OPTIN", PERMIT | CLASS | nested(DENY | actor(NURSE))), "provision.class", [NURSE]),
        (policy("OPTIN", actor("Organization/1", "CST")), "provision.actor[0].role", [NURSE, DOCTOR]),
        (policy("OPTIN", actor("CareTeam/1")), "provision.actor[0].reference", []),
        (policy("OPTIN", actor("http://there/fhir/Practitioner/1")), "provision.actor[0].reference", []),
        (policy("OPTIN", purpose("ETREAT")), "provision.purpose", []),
        (policy("OPTIN", actor(NURSE) | {"action": [coded("print")]}), "provision.action[0]", [NURSE]),
        (policy("OPTOUT", {"action": [coded("access")]}), "provision.type", [NURSE, DOCTOR]),
        (policy("OPTIN", nested(actor(NURSE))), "provision.provision[0].type", [NURSE]),
        (policy("OPTOUT", actor(DOCTOR) | nested(DENY | actor(NURSE))), "provision.provision[0].actor", [NURSE]),
        (policy("ours", actor(NURSE)), "policyRule", [NURSE]),
        (policy("OPTOUT", patient={"identifier": {"value": "1"}}), "patient", []),
    ],
)
def test_what_can_not_be_enforced_is_named_and_fails_closed(
    resource: Json, element: str, when_stored: list[str]
) -> None:
    assert [each.expression for each in problems_of(resource)] == [f"Consent.{element}"]
    assert denied_by(resource) == when_stored
    assert problems_of(resource | {"status": "draft"}) == []


def test_a_consent_protects_files_stops_corrections_and_is_refused_on_every_path() -> None:
    async def main() -> None:
        async with open_site() as site:
            in_context = FILE | {"id": "context", "securityContext": {"reference": "DocumentReference/letter"}}
            rule = policy("OPTIN", actor(NURSE) | {"action": [coded("access"), coded("correct")]})
            for resource in (FILE, in_context, FILE | {"id": "other"}, LETTER, rule):
                await site.put(resource)
            for path in ("Binary/attached", "Binary/context", "Binary/context/_history"):
                await site.refused(HTTPStatus.FORBIDDEN, "GET", path, Ropewalk_Who=NURSE)
                await site.get(path, Ropewalk_Who=DOCTOR)
            assert await site.keys("Binary", Ropewalk_Who=NURSE) == ["Binary/other"]
            await site.put(observation("1"), Ropewalk_Who=NURSE)
            await site.refused(HTTPStatus.FORBIDDEN, "DELETE", "Observation/1", Ropewalk_Who=NURSE)

            narrow, status = policy("OPTIN", actor(NURSE) | CLASS), HTTPStatus.UNPROCESSABLE_ENTITY
            entry = {"resource": narrow, "request": {"method": "POST", "url": "Consent"}}
            for method, path, body in (
                ("PUT", "Consent/1", narrow),
                ("PATCH", "Consent/1", {"provision": narrow["provision"]}),
                ("POST", "", {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}),
            ):
                assert "can't be enforced" in await site.refused(status, method, path, body)

    asyncio.run(main())


def test_a_search_that_names_a_denying_patient_gets_a_warning_whatever_it_finds() -> None:
    async def main() -> None:
        async with open_site() as site:
            for resource in (observation("open", about="2"), observation("hidden"), policy("OPTIN", actor(NURSE))):
                await site.put(resource)
            match, warning = (await site.get("Observation?patient=2,1", Ropewalk_Who=NURSE))["entry"]
            assert (match["resource"]["id"], warning["resource"]["issue"][0]["code"]) == ("open", "suppressed")
            for path in (
                "Observation?subject=1&code=absent",
                f"Observation?performer={site.url}/fhir/Patient/1",
                "Patient?_id=1&birthdate=1900",
            ):
                assert await site.suppresses(path, Ropewalk_Who=NURSE)
                await site.get(path, Ropewalk_Who=DOCTOR)
            for path in ("Observation?performer=1", "Observation?subject=Group/1", "Observation?patient=2"):
                await site.get(path, Ropewalk_Who=NURSE)

    asyncio.run(main())


@pytest.mark.parametrize("context", ["Patient/1", "DocumentReference/letter"])
def test_a_security_context_protects_the_earlier_versions_of_its_file(context: str) -> None:
    async def main() -> None:
        async with open_site() as site:
            file = FILE | {"id": "scan"}
            first = (await site.put(file)).headers["location"]
            for resource in (LETTER, file | {"securityContext": {"reference": context}}, policy("OPTOUT")):
                await site.put(resource)
            later_page = link_in(await site.get("Binary/scan/_history?_count=1", Ropewalk_Who="Patient/1"), "next")
            for url in (first, str(later_page)):
                await site.ask("GET", url, status=HTTPStatus.FORBIDDEN, Ropewalk_Who=NURSE)

    asyncio.run(main())


STORED = Path(__file__).parent / "stored" / "consents.txt"
"""A log in which 0.2.0 stored an opt-out and showed the patient's file. Version 2 then indexed both, and refused."""


def test_each_record_is_replayed_by_the_rules_of_its_version() -> None:
    replay(STORED, machine(MemorySegmentStore()))


def test_consents_and_files_of_version_1_are_protected_after_the_upgrade() -> None:
    async def main() -> None:
        engine = MemoryEngine()
        log = (await engine.open(at_site(service.clinical, "north", secret="").name, 0)).log
        for text, stored in zip(
            STORED.read_text().split("\n\n"), records_in(STORED, machine_version_max=2), strict=True
        ):
            if stored.record.machine_version == 1:
                await log.append(bytes.fromhex(text))
        asked, keys = messages.Asked(NURSE, "TREAT", "read"), ("Patient/1", "Patient/2", "Binary/attached")
        async with open_site(engine=engine) as site:
            await site.get("Patient")
            for path in ("Patient/1", "Binary/attached"):
                await site.refused(HTTPStatus.FORBIDDEN, "GET", path, Ropewalk_Who=NURSE)
        async with open_node(at_site(service.clinical, "north", secret=""), engine) as node:
            assert await denied_keys(node, asked, keys) == {"Patient/1": "Patient/1", "Binary/attached": "Patient/1"}

    asyncio.run(main())
