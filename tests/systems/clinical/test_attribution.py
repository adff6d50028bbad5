"""Consents, searches, exports, erasure and the audit trail agree on whose a record is."""

from pathlib import Path

import pytest

from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.systems.clinical.service import clinical
from tests.support.stored import records_in, replay
from tests.systems.clinical.sites import Json, Site, consent, keys_in, link_in, observation, open_site, patient
from tests.systems.clinical.test_access import open_clinic
from tests.systems.clinical.test_bulk_export import exported, keys
from tests.systems.clinical.test_consents import DOCTOR, NURSE
from tests.systems.clinical.test_expunge import expunge
from tests.systems.clinical.test_identities import MRN, status, to
from tests.systems.clinical.test_machine import machine
from tests.systems.clinical.test_strong import linked

pytestmark = pytest.mark.anyio

STORED = Path(__file__).parent / "stored" / "attribution.txt"
"""A log in which version 5 showed a merged patient's record to a denied nurse. Version 6 refused, and erased."""


def link(type_: str, other: str) -> list[Json]:
    return [{"type": type_, "other": to(f"Patient/{other}")}]


FAMILY = {"system": "urn:policy", "value": "5"}
CERTAIN = [
    observation("contained", subject=to("#p"), contained=[patient("p", identifier=[MRN])]),
    observation("direct"),
    observation("identifier", subject={"identifier": MRN}),
    observation("merged", about="old"),
    observation("merged-twice", about="older"),
]
POSSIBLE = [
    observation("ambiguous", subject={"identifier": FAMILY}),
    observation("no-system", subject={"identifier": {"value": "17"}}),
    observation("performer", about="2", performer=[{"identifier": MRN}]),
    observation("see-also", about="alias"),
    observation("url", subject=to("https://old.example/fhir/Patient/1")),
]
RECORDS = [
    patient(identifier=[FAMILY], gender="female", link=link("replaces", "old")),
    patient("old", identifier=[MRN]),
    patient("older", identifier=[MRN], link=link("replaced-by", "old")),
    patient("alias", link=link("seealso", "1")),
    patient("2", identifier=[FAMILY]),
    observation("stranger", about="2"),
    *CERTAIN,
    *POSSIBLE,
]
CERTAIN_KEYS, POSSIBLE_KEYS = ([f"Observation/{each['id']}" for each in some] for some in (CERTAIN, POSSIBLE))


async def found(site: Site, path: str, **headers: str) -> tuple[list[str], list[str]]:
    """Return the observations on all pages, and the codes of the warnings."""
    resources, url = [], f"/fhir/{path}"
    while url:
        page = (await site.ask("GET", url, **headers)).json()
        resources, url = resources + [each["resource"] for each in page.get("entry", [])], link_in(page, "next")
    observations = [f"Observation/{each['id']}" for each in resources if each["resourceType"] == "Observation"]
    return sorted(observations), sorted({issue["code"] for each in resources for issue in each.get("issue", [])})


@pytest.mark.parametrize("order", [1, -1])
async def test_certain_records_are_found_exported_and_audited_with_their_patient(order: int) -> None:
    group = {
        "resourceType": "Group",
        "id": "g",
        "type": "person",
        "actual": True,
        "member": [{"entity": to("Patient/1")}],
    }
    async with open_site() as site:
        for each in [*RECORDS, group][::order]:
            await site.put(each)
        for path in (
            "Observation?patient=1&_count=2",
            "Observation?subject=Patient/1&_sort=-date&_count=2",
            "Observation?patient.gender=female",
            "Patient/1/Observation",
            "Patient/1/$everything?_count=2",
        ):
            assert await found(site, path) == (CERTAIN_KEYS, ["incomplete"]), path
        assert await found(site, "Observation?patient=1&code=other") == ([], [])
        assert await found(site, "Observation?patient=older") == (["Observation/merged-twice"], ["incomplete"])
        assert (await found(site, "Patient?_id=1&_revinclude=Observation:patient"))[0] == CERTAIN_KEYS
        assert await keys(site, await exported(site, "Group/g/$export?_type=Observation")) == CERTAIN_KEYS
        for key, each in zip(CERTAIN_KEYS, CERTAIN, strict=True):
            assert await site.keys(f"Patient?gender=female&_has:Observation:patient:_id={each['id']}") == [
                "Patient/1"
            ]
            assert await site.keys(f"Observation?_id={each['id']}&patient.gender:missing=false") == [key]
            await site.get(key, Ropewalk_Who=DOCTOR)
        assert len(await site.keys(f"AuditEvent?patient=1&agent={DOCTOR}")) == len(CERTAIN)


@pytest.mark.parametrize(("about", "limit"), [("1", 100), ("older", 1)])
async def test_no_step_of_an_erasure_opens_a_record(about: str, limit: int) -> None:
    async with open_site() as site:

        async def erase() -> list[str]:
            for _ in range(20):
                assert (await found(site, "Observation", Ropewalk_Who=NURSE))[0] == ["Observation/stranger"]
                assert (await site.get("Observation?_count=0", Ropewalk_Who=NURSE))["total"] == 1
                count, *kept = await expunge(site, "Patient/1/", expungeEverything=True, limit=limit)
                if not count:
                    return [each["reference"] for each in kept]
            raise AssertionError("the erasure does not end")

        for each in (*RECORDS, consent(about=about, denies=NURSE)):
            await site.put(each)
        assert await erase() == [*POSSIBLE_KEYS, "Patient/alias", "Consent/1"]
        assert [await status(site, key) for key in (*CERTAIN_KEYS, *POSSIBLE_KEYS)] == [404] * 5 + [403] * 5
        assert "Observation/ambiguous" not in (await found(site, "Observation?patient=2"))[0]
        for key in (*POSSIBLE_KEYS, "Patient/alias"):
            await expunge(site, f"{key}/", expungeEverything=True)
        assert await erase() == await site.keys("Consent") == []


async def test_erasing_a_replaced_patient_spares_the_survivor() -> None:
    async with open_site() as site:
        for each in RECORDS:
            await site.put(each)
        assert (await expunge(site, "Patient/older/", expungeEverything=True))[0] == 2
        assert (await found(site, "Observation?patient=1"))[0] == CERTAIN_KEYS[:-1]
        await site.ask("DELETE", "/fhir/Patient/old")
        assert (await found(site, "Observation?patient=1"))[0] == CERTAIN_KEYS[:-1]


async def test_only_an_update_by_a_permitted_caller_ends_a_merge() -> None:
    async with open_site() as site:
        for each in (patient(), patient("old", link=link("replaced-by", "1")), CERTAIN[3], consent(denies=NURSE)):
            await site.put(each)
        for _ in range(2):
            await site.refused(403, "PUT", "Patient/old", patient("old"), Ropewalk_Who=NURSE)
            await site.ask("DELETE", "/fhir/Patient/old")
            assert await site.keys("Observation?patient=1") == ["Observation/merged"]
            assert await status(site, "Observation/merged") == 403
        await site.put(patient("old"), Ropewalk_Who=DOCTOR)
        assert (await status(site, "Observation/merged"), await site.keys("Observation?patient=1")) == (200, [])


async def test_a_link_gives_a_limited_caller_nothing(tmp_path: Path) -> None:
    async with open_clinic(tmp_path) as clinic:
        site, limited = clinic.site, await clinic.key("app", "client", only={"patient": "1"})
        for each in RECORDS:
            await site.put(each, **clinic.clerk)
        for path in ("Observation?patient=1", "Patient/1/$everything", "Patient?_revinclude=Observation:patient"):
            assert await found(site, path, **limited) == (["Observation/direct"], [])
        assert await keys(site, (await clinic.export(limited, "$export"))[1], **limited) == [
            "Observation/direct",
            "Patient/1",
        ]
        assert [await clinic.status(limited, key) for key in CERTAIN_KEYS] == [404, 200, 404, 404, 404]
        matches = await site.ask("POST", "/fhir/Patient/$match", patient(identifier=[FAMILY, MRN]), **limited)
        assert keys_in(matches.json()) == ["Patient/1"]
        for changed, expected in (
            (RECORDS[0], 200),
            (patient(), 403),
            (patient(link=link("replaced-by", "old")), 403),
        ):
            assert await clinic.put(limited, changed) == expected


async def test_a_denial_of_a_site_is_refused() -> None:
    async with linked() as sites:
        for site in sites:
            assert "the site south" in await site.refused(
                422, "PUT", "Consent/1", consent(denies="Organization/south")
            )
        await sites[0].put(consent(denies="Organization/lab"))


async def test_a_site_that_joins_after_its_denial_shows_nothing() -> None:
    async with open_site() as north:
        await north.put(consent(denies="Organization/south"))
        token = (await north.put(observation("1"))).headers["ropewalk-token"]
        async with open_site("south", peers=[north.url]) as south:
            await south.refused(403, "GET", "Observation/1", Ropewalk_Who=NURSE, Ropewalk_Token=token)
            assert await south.suppresses("Observation?patient=1", Ropewalk_Who=NURSE)
            assert await status(north, "Observation/1") == 200


async def test_records_of_version_5_replay_unchanged_and_are_attributed_after_the_upgrade() -> None:
    replay(STORED, machine(MemorySegmentStore()))
    engine = MemoryEngine()
    log = (await engine.open(at_site(clinical, "north", secret="").name, 0)).log
    for text, stored in zip(STORED.read_text().split("\n\n"), records_in(STORED, machine_version_max=6), strict=True):
        if stored.record.machine_version == 5:
            await log.append(bytes.fromhex(text))
    async with open_site(engine=engine) as site:
        assert (await found(site, "Observation?patient=1"))[0] == ["Observation/identifier", "Observation/merged"]
        assert await status(site, "Observation/merged") == 403
