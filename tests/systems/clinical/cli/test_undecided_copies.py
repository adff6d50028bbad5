"""A copy of an undecided record keeps its tag, until its source or a clinician resolves the conflict."""

import json

import pytest

from tests.support.waiting import until
from tests.systems.clinical.cli.test_remote import run
from tests.systems.clinical.sites import open_site, patient

pytestmark = pytest.mark.anyio

ORIGINAL = "MedicationRequest/m"
COPY = "MedicationRequest/north.m"
DRUG = {
    "resourceType": "MedicationRequest",
    "id": "m",
    "status": "active",
    "intent": "order",
    "subject": {"reference": "Patient/1"},
    "medicationCodeableConcept": {"text": "warfarin"},
}
RENEWED = DRUG | {"priority": "routine"}
STOPPED = DRUG | {"status": "stopped"}
NOTE = {"note": [{"text": "asked the ward"}]}


@pytest.fixture
async def apart():
    """North has renewed a drug after south has stopped it, and doesn't know that yet."""
    async with open_site() as north, open_site("south", peers=[north.url]) as south:
        await north.put(patient())
        token = (await north.put(DRUG)).headers["ropewalk-token"]
        await south.get(ORIGINAL, Ropewalk_Token=token)
        await south.ask("PUT", "/exchange/north", {"open": False})
        await south.put(STOPPED)
        await north.put(DRUG | NOTE)
        await north.put(RENEWED)
        yield north, south


@pytest.fixture
async def north(apart):
    return await joined(*apart)


@pytest.fixture
async def clinic():
    async with open_site("clinic") as site:
        yield site


async def joined(north, south):
    await south.ask("PUT", "/exchange/north", {"open": True})
    await until(lambda: north.keys("MedicationRequest?_tag=conflict"))
    return north


async def fetch(clinic, north):
    result = await run(clinic, "import", "--from", f"{north.url}/fhir/Patient/1", "--source", "north")
    return json.loads(result.stdout)


async def state(site, key=COPY):
    """Return a drug's status and tags, after checking that searches and the list of conflicts agree."""
    resource = await site.get(key)
    tags = [each["code"] for each in resource["meta"].get("tag", ())]
    listed = (await site.ask("GET", "/conflicts")).json()["keys"]
    assert await site.keys("MedicationRequest?_tag=conflict&patient=" + resource["subject"]["reference"]) == listed
    assert listed == [key] * len(tags)
    return " ".join([resource["status"], *tags])


async def decide(site, resource):
    await site.put(resource, If_Match=(await site.ask("GET", f"/fhir/{ORIGINAL}")).headers["etag"])


@pytest.mark.parametrize("decision", [STOPPED, RENEWED], ids=["stopped", "renewed"])
async def test_a_fetched_copy_follows_its_source_into_a_conflict_and_out_of_it(apart, clinic, decision) -> None:
    await fetch(clinic, apart[0])
    assert await state(clinic) == "active"
    north = await joined(*apart)
    for _ in range(2):
        assert (await fetch(clinic, north))["undecided"] == [COPY]
        assert await state(clinic) == "active conflict"
    await decide(north, decision)
    assert "undecided" not in await fetch(clinic, north)
    assert await state(clinic) == decision["status"]


async def test_a_clinicians_decision_outlasts_the_next_fetch(north, clinic) -> None:
    await fetch(clinic, north)
    version = (await clinic.get(COPY))["meta"]["versionId"]
    assert (await run(clinic, "resolve", COPY, "--keep", version)).exit_code == 0
    assert (await fetch(clinic, north))["refused"] == []
    assert await state(clinic) == "active"


async def test_edits_that_name_no_version_decide_nothing(north, clinic) -> None:
    await fetch(clinic, north)
    await clinic.ask("PATCH", f"/fhir/{COPY}", NOTE)
    await clinic.put(await clinic.get(COPY) | {"priority": "urgent"})
    assert await state(clinic) == "active conflict"
    await decide(north, RENEWED)
    await fetch(clinic, north)
    assert await state(clinic) == "active"
    assert (await clinic.get(COPY))["priority"] == "urgent"


async def test_a_new_conflict_at_the_source_of_an_edited_copy_is_reported(apart, clinic) -> None:
    await fetch(clinic, apart[0])
    await clinic.ask("PATCH", f"/fhir/{COPY}", NOTE)
    [refusal] = (await fetch(clinic, await joined(*apart)))["refused"]
    assert "conflicting versions at its source" in refusal


async def test_the_tag_survives_two_exports_and_imports(north, clinic, tmp_path) -> None:
    async with open_site("third") as third:
        for source, target in ((north, clinic), (clinic, third)):
            (tmp_path / "export").write_text((await run(source, "export", "Patient", "MedicationRequest")).stdout)
            assert (await run(target, "import", tmp_path / "export")).exit_code == 0
            assert await state(target, ORIGINAL) == "active conflict"


@pytest.mark.parametrize("path", ["_history", f"{ORIGINAL}/_history", f"{ORIGINAL}/$siblings", "MedicationRequest"])
async def test_the_tag_survives_the_import_of_a_bundle(north, clinic, tmp_path, path) -> None:
    (tmp_path / "bundle").write_text(json.dumps(await north.get(path)))
    await run(clinic, "import", tmp_path / "bundle")
    assert await state(clinic, ORIGINAL) == "active conflict"


async def test_another_programs_copy_keeps_the_tag(north, clinic) -> None:
    await clinic.put(await north.get(ORIGINAL))
    assert await state(clinic, ORIGINAL) == "active conflict"


async def test_an_old_export_does_not_undo_the_decision_at_its_source(north, tmp_path) -> None:
    (tmp_path / "export").write_text((await run(north, "export", "MedicationRequest")).stdout)
    await decide(north, STOPPED)
    assert json.loads((await run(north, "import", tmp_path / "export")).stdout)["older"] == 1
    assert await state(north, ORIGINAL) == "stopped"
