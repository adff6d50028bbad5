"""Patient summaries to unpack, and the answers to them."""

import asyncio
import json
from pathlib import Path

from click.testing import CliRunner, Result

from ropewalk.systems.clinical.cli.import_command import load
from ropewalk.systems.clinical.fhir.validation import check
from tests.systems.clinical.sites import Json, Site

SUBJECT = {"reference": "Patient/1"}
FULL = {"type": {"coding": [{"system": "http://loinc.org", "code": "60591-5"}]}}


def identifiers(**values: str) -> list[Json]:
    return [{"system": f"urn:{system}", "value": value} for system, value in values.items()]


def person(given: str = "", **more: object) -> Json:
    name = {"name": [{"family": "Holt", "given": given.split()}]} if given else {}
    return {"resourceType": "Patient", "id": "1", "identifier": identifiers(policy="F-77"), **name, **more}


def drug(text: str, status: str = "active", **more: object) -> Json:
    named = {"medicationCodeableConcept": {"text": text}} if text else {}
    return {"resourceType": "MedicationStatement", "status": status, "subject": SUBJECT, **named, **more}


def allergy(text: str, /, **more: object) -> Json:
    return {"resourceType": "AllergyIntolerance", "patient": SUBJECT, "code": {"text": text}, **more}


def clinic(name: str) -> Json:
    return {"identifier": identifiers(clinics=name)[0]}


def summary(day: int, *resources: Json, **composition: object) -> Json:
    """Return a summary of Bay Clinic about the entry Patient/1, which is `person()` unless it is given."""
    header = {"resourceType": "Composition", "status": "final", "type": {"text": "summary"}, "title": "Summary"}
    header |= {"date": f"2026-03-{day:02}", "subject": SUBJECT, "author": [clinic("bay")], **composition}
    patients = [] if any(each["resourceType"] == "Patient" for each in resources) else [person()]
    entries = [{"resource": each} for each in (header, *patients, *resources)]
    return {"resourceType": "Bundle", "type": "document", "entry": entries}


async def unpack(site: Site, document: Json, query: str = "", **headers: str) -> dict[str, list[str]]:
    """Return the references and warnings in the answer, by their names."""
    result = (await site.ask("POST", f"/fhir/Bundle/$unpack?{query}", document, **headers)).json()
    assert check(result) == []
    answer: dict[str, list[str]] = {name: [] for name in ("missing", "retired", "warning", "original")}
    for each in result["parameter"]:
        value = each.get("valueString") or each.get("valueReference", {}).get("reference")
        answer.setdefault(each["name"], []).append(value)
    return answer


async def imported(site: Site, folder: Path, document: Json, *options: str) -> Result:
    (file := folder / "summary.json").write_text(json.dumps(document))
    return await asyncio.to_thread(CliRunner().invoke, load, [str(file), "--url", site.url, "--unpack", *options])


async def texts(site: Site, search: str) -> list[str]:
    """Return the names of the drugs, allergies or tests that a search finds."""
    found = [each["resource"] for each in (await site.get(search)).get("entry", [])]
    assert [check(each) for each in found] == [[]] * len(found)
    return sorted((each.get("code") or each.get("medicationCodeableConcept", {})).get("text", "") for each in found)
