"""What changes a request's meaning and is not acted on is reported to the sender and to the operator."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.systems.clinical.cli.import_command import load
from ropewalk.systems.clinical.fhir.validation import check
from tests.events.webhooks.receiver import receiving
from tests.support.attention import ignored_notices
from tests.systems.clinical.sites import Json, consent, observation, open_site, patient
from tests.systems.clinical.subscriptions.hooks import backported, subscription

pytestmark = pytest.mark.anyio

NEGATED = {"modifierExtension": [{"url": "https://bay.example/nié", "valueBoolean": True}]}
CONFIDENTIALITY = "http://terminology.hl7.org/CodeSystem/v3-Confidentiality"


def labelled(code: str) -> Json:
    return {"meta": {"security": [{"system": CONFIDENTIALITY, "code": code}]}}


def elements_in(outcome: Json) -> list[str]:
    return [each["expression"][0] for each in outcome.get("issue", ()) if each["severity"] == "warning"]


async def test_a_write_succeeds_with_a_warning_for_each_ignored_element(caplog: pytest.LogCaptureFixture) -> None:
    denial, clerk = consent(denies="Practitioner/17"), {"Ropewalk_Who": "Practitioner/1"}
    for_care = {"type": "permit", "purpose": [{"code": "TREAT"}]}
    async with open_site() as site:
        for resource, expected in (
            (patient(**labelled("N"), extension=NEGATED["modifierExtension"]), []),
            (denial | {"policyRule": {"coding": [{"code": "OPTIN"}]}}, []),
            (observation("o", **NEGATED), ["Observation.modifierExtension"]),
            (patient(contact=[{"gender": "male"}, NEGATED]), ["Patient.contact[1].modifierExtension"]),
            (patient(implicitRules="urn:rules", **labelled("R")), ["Patient.implicitRules", "Patient.meta.security"]),
            (denial | {"policy": [{"uri": "urn:theirs"}]}, []),
            (denial | {"policy": [{"uri": "urn:theirs"}], "provision": for_care}, ["Consent.policy"]),
            (denial | {"verification": [{"verified": False}]}, ["Consent.verification"]),
        ):
            response = await site.put(resource, Prefer="return=OperationOutcome", **clerk)
            headers = [
                each.removeprefix('299 - "').partition(":")[0] for each in response.headers.get_list("warning")
            ]
            assert (elements_in(response.json()), headers, check(response.json())) == (expected, expected, [])
            validated = await site.ask("POST", f"/fhir/{resource['resourceType']}/$validate", resource)
            assert elements_in(validated.json()) == expected
        assert (await site.get("Observation/o", **clerk))["modifierExtension"] == NEGATED["modifierExtension"]
        many = await site.put(patient(contact=[NEGATED] * 500))
        assert sum(map(len, many.headers.get_list("warning"))) < 2_500
        health = await site.ask("GET", "/health")
    assert ("FHIR modifierExtension" in ignored_notices(health.json()), "bay.example" in health.text) == (True, False)
    assert (caplog.text.count("modifierExtension is ignored"), "bay.example" in caplog.text) == (1, False)


async def test_a_header_or_parameter_without_effect_gets_a_warning() -> None:
    async with open_site() as site:
        for method, path, headers, expected in (
            ("PUT", "Patient/1?_format=json", {"If_None_Match": "*", "Accept": "*/*; fhirVersion=4.0"}, ""),
            ("POST", "Patient?gender=male", {}, ""),
            ("GET", "Patient/1?_summary=text", {}, ""),
            ("PUT", "Patient/1?client=ward", {}, "client"),
            ("GET", "Patient/1", {"Accept": "application/fhir+json; fhirVersion=3.0"}, "fhirVersion"),
        ):
            response = await site.ask(method, f"/fhir/{path}", patient() if method[0] == "P" else None, **headers)
            assert [expected in each for each in response.headers.get_list("warning")] == [True] * bool(expected)


@pytest.mark.parametrize("type_", ["transaction", "batch"])
async def test_each_entry_of_a_bundle_has_its_own_warnings(type_: str) -> None:
    def put(id_: str, request: Json | None = None, **more: object) -> Json:
        return {
            "resource": patient(id_, **more),
            "request": {"method": "PUT", "url": f"Patient/{id_}"} | (request or {}),
        }

    entries = [put("a"), put("b", **NEGATED), put("c") | NEGATED]
    entries += [put("e", {"url": "Patient/e?client=ward"}), put("f", {"url": "Patient?gender=other"})]
    bundle = {"resourceType": "Bundle", "type": type_, "entry": entries}
    async with open_site() as site:
        answer = (await site.ask("POST", "/fhir", bundle)).json()
        assert [elements_in(each["response"].get("outcome", {})) for each in answer["entry"]] == [
            *([], ["Patient.modifierExtension"], ["Bundle.entry[2].modifierExtension"]),
            *(["query"], []),
        ]
        assert check(answer) == []
        response = await site.ask("POST", "/fhir", bundle | labelled("V") | {"entry": entries[:1]})
        assert elements_in(response.json()["entry"][0]["response"]["outcome"]) == ["Bundle.meta.security"]
        many = (await site.ask("POST", "/fhir", bundle | {"entry": [put("g", contact=[NEGATED] * 30)]})).json()
        assert check(many) == []


async def test_an_import_counts_equal_warnings_and_names_what_it_leaves_out_of_a_bundle(tmp_path: Path) -> None:
    entries: list[Json] = [{"resource": patient(id_, **NEGATED)} for id_ in "abc"]
    history = {"resourceType": "Bundle", "type": "history", "entry": entries, **labelled("R")}
    (file := tmp_path / "history.json").write_text(json.dumps(history))
    async with open_site() as site:
        result = await asyncio.to_thread(CliRunner().invoke, load, [str(file), "--url", site.url, "--json"])
    label, modifier = json.loads(result.stdout)["warnings"]
    assert (result.exit_code, "Bundle.meta.security" in label) == (0, True)
    assert "Bundle.entry[0] and 2 more: Patient.modifierExtension" in modifier


async def test_a_subscription_that_asks_for_heartbeats_is_warned(caplog: pytest.LogCaptureFixture) -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        wish = subscription(hook.url, **backported("heartbeat-period", valueUnsignedInt=60))
        response = await site.put(wish, Prefer="return=OperationOutcome")
        assert elements_in(response.json()) == ["Subscription.channel.extension"]
    assert "Subscription.channel.extension is ignored" in caplog.text
