"""What would change a write's meaning, and is not acted on, is refused by its name before any effect."""

import pytest

from tests.systems.clinical.sites import Json, observation, open_site, patient
from tests.systems.clinical.summaries import drug, summary
from tests.systems.clinical.test_consents import DENY, DOCTOR, PERMIT, actor, coded, nested, policy, purpose

pytestmark = pytest.mark.anyio

LONG_AGO = "Mon, 01 Jan 2001 00:00:00 GMT"


async def test_a_condition_or_an_effect_that_a_write_would_not_have_is_refused() -> None:
    async with open_site() as site:
        etag = (await site.put(patient())).headers["etag"]
        for method, path, headers, expected in (
            ("PUT", "Patient/1", {"If_None_Exist": "gender=male"}, "If-None-Exist"),
            ("PUT", "Patient/1", {"If_None_Match": 'W/"1"'}, "If-None-Match"),
            ("PUT", "Patient/1", {"If_Unmodified_Since": LONG_AGO}, "If-Unmodified-Since"),
            ("PUT", "Patient/1?gender:not=male", {}, "gender"),
            ("POST", "Patient?_id=1", {}, "_id"),
            ("POST", "Patient", {"If_Match": etag}, "If-Match"),
            ("POST", "Patient", {"X_Provenance": "{}"}, "X-Provenance"),
            ("POST", "Patient", {"X_HTTP_Method_Override": "PUT"}, "X-HTTP-Method-Override"),
            ("DELETE", "Patient/1", {"X_Cascade": "delete"}, "X-Cascade"),
            ("DELETE", "Patient/1?_cascade=delete", {}, "_cascade"),
        ):
            body = patient(gender="male") if method[0] == "P" else None
            assert (await site.refused(400, method, path, body, **headers)).startswith(f"{expected} is not")
        assert len(await site.keys("_history")) == 1
        await site.put(patient(gender="male"), If_Match=etag, If_Unmodified_Since=LONG_AGO)


@pytest.mark.parametrize(
    "request_",
    [
        {"ifNoneExist": "gender=male"},
        {"url": "Patient/b?active=true"},
        {"method": "POST", "url": "Patient", "ifMatch": 'W/"1"'},
    ],
)
async def test_a_misplaced_condition_fails_a_whole_transaction_and_one_entry_of_a_batch(request_: Json) -> None:
    entries = [{"resource": patient(id_), "request": {"method": "PUT", "url": f"Patient/{id_}"}} for id_ in "ab"]
    entries[1]["request"] |= request_
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
    async with open_site() as site:
        [issue] = (await site.ask("POST", "/fhir", bundle, status=400)).json()["issue"]
        assert (issue["expression"], await site.keys("Patient")) == (["Bundle.entry[1].request"], [])
        await site.ask("POST", "/fhir", bundle | {"type": "batch"})
        assert await site.keys("Patient") == ["Patient/a"]


async def test_a_document_with_a_modifier_extension_is_not_unpacked_but_a_plain_write_stores_one() -> None:
    negated = {"modifierExtension": [{"url": "urn:do-not-give", "valueBoolean": True}]}
    async with open_site() as site:
        response = await site.ask("POST", "/fhir/Bundle/$unpack", summary(1, drug("warfarin", **negated)), status=422)
        assert response.json()["issue"][0]["expression"] == ["Bundle.entry[2].resource.modifierExtension"]
        assert await site.keys("_history") == []
        await site.put(observation("o", **negated))


@pytest.mark.parametrize(
    ("consent", "status"),
    [
        (policy("theirs"), 422),
        (policy("theirs", PERMIT | actor(DOCTOR)), 422),
        (policy("theirs", nested(PERMIT | purpose("TREAT"))), 422),
        (policy("theirs", PERMIT | actor(DOCTOR), status="draft"), 201),
        (policy("theirs", PERMIT | actor(DOCTOR), scope=coded("treatment")), 201),
        (policy("theirs", PERMIT), 201),
        (policy("theirs", DENY | nested(PERMIT | actor(DOCTOR))), 201),
        (policy("OPTOUT", PERMIT | actor(DOCTOR), policy=[{"uri": "urn:theirs"}]), 201),
    ],
)
async def test_a_consent_that_leaves_other_callers_to_an_unknown_policy_is_refused(
    consent: Json, status: int
) -> None:
    async with open_site() as site:
        await site.put(consent, status=status)
