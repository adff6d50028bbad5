"""No caller lifts a consent's denial from itself: by the directory, by the consent, or by naming nobody."""

from pathlib import Path

import pytest

from tests.events.webhooks.receiver import receiving
from tests.systems.clinical.sites import Json, observation, open_site, patient
from tests.systems.clinical.subscriptions.hooks import ids_until, subscription
from tests.systems.clinical.test_access import bundle, open_clinic
from tests.systems.clinical.test_consents import DENY, DOCTOR, NURSE, PERMIT, actor, nested, policy, purpose
from tests.systems.clinical.test_identities import CLINIC, role, to

pytestmark = pytest.mark.anyio

NPI = {"system": "urn:npi", "value": "9"}
WARD = {"resourceType": "Organization", "id": "ward", "partOf": to(CLINIC)}
PERSON = {"resourceType": "Practitioner", "id": "nurse", "identifier": [NPI]}
PUMP = {"resourceType": "Device", "id": "pump", "owner": to(CLINIC)}
ROLE = role("1", {"identifier": NPI}, to("Organization/ward"))
DENIAL = policy("OPTIN", DENY | actor(CLINIC) | nested(PERMIT | actor("Organization/exempt")))


def without(resource: Json, element: str) -> Json:
    return {name: each for name, each in resource.items() if name != element}


async def test_only_another_operator_changes_whom_a_denial_covers(tmp_path: Path) -> None:
    async with open_clinic(tmp_path) as clinic:
        for each in (patient(), WARD, PERSON, PUMP, ROLE, DENIAL):
            await clinic.site.put(each, **clinic.clerk)
        nurse = await clinic.key("nurse", "client", who=NURSE)
        nurse_as_operator = await clinic.key("senior", "operator", who=NURSE)
        for caller in (nurse, nurse_as_operator, clinic.clerk):
            for change in (
                ROLE | {"active": False},
                ROLE | {"period": {"end": "2999"}},
                ROLE | {"organization": to("Organization/other")},
                without(WARD, "partOf"),
                without(PERSON, "identifier"),
                role("2", to(NURSE), to("Organization/exempt")),
            ):
                assert await clinic.put(caller, change) == 403, change
            assert await clinic.status(caller, "PractitionerRole/1", "PATCH", {"active": False}) == 403
            deletion = bundle("transaction", ("DELETE", "PractitionerRole/1"))
            assert await clinic.status(caller, "", "POST", deletion) == 403
        assert await clinic.put(clinic.clerk, without(PUMP, "owner")) == 403
        assert await clinic.status(nurse, "Patient/1") == 403
        feed = await clinic.key("feed", "operator", who="Device/directory")
        assert await clinic.put(feed, ROLE | {"active": False}) == 200
        assert await clinic.status(nurse, "Patient/1") == 200


async def test_a_client_makes_the_changes_of_the_directory_that_lift_no_denial(tmp_path: Path) -> None:
    elsewhere = role("3", to(DOCTOR), to("Organization/other"))
    async with open_clinic(tmp_path) as clinic:
        for each in (
            *(WARD, PERSON, ROLE, DENIAL, elsewhere),
            WARD | {"name": "Ward 3"},
            ROLE | {"telecom": [{"system": "phone", "value": "3"}]},
            PERSON | {"identifier": [NPI, {"system": "urn:staff", "value": "1"}]},
            role("2", to("Practitioner/new"), to(CLINIC)),
            elsewhere | {"active": False},
            DENIAL | {"status": "inactive"},
            ROLE | {"active": False},
        ):
            await clinic.site.put(each, **clinic.clerk)


async def test_a_caller_can_not_end_a_denial_of_itself_for_another_purpose() -> None:
    async with open_site() as site:
        await site.put(policy("OPTIN", actor(NURSE) | purpose("HRESCH")))
        assert "has a denial of" in await site.refused(403, "DELETE", "Consent/1", Ropewalk_Who=NURSE)
        await site.ask("DELETE", "/fhir/Consent/1", Ropewalk_Who=DOCTOR)


@pytest.mark.parametrize("denial", [policy("OPTOUT"), policy("OPTIN", actor(NURSE))])
async def test_a_request_that_names_nobody_is_denied_like_anybody(denial: Json) -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        nobody = {"Ropewalk_Who": ""}
        await site.put(subscription(hook.url), **nobody)
        for each in (patient(), denial, observation("denied"), observation("other", about="2")):
            await site.put(each)
        assert "Name the caller in Ropewalk-Who" in await site.refused(403, "GET", "Patient/1", **nobody)
        await site.refused(403, "DELETE", "Consent/1", **nobody)
        for path in ("Observation", "Observation/_history"):
            assert await site.keys(path, **nobody) == ["Observation/other"]
        assert await ids_until(hook, "other") == ["other"]
        await site.ask("DELETE", "/fhir/Consent/1", Ropewalk_Who="Patient/1")
        await site.get("Patient/1", **nobody)
