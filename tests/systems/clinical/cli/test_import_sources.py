"""An import replaces no record of another source unasked, and can give its records their own ids."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.systems.clinical.cli.export import export
from ropewalk.systems.clinical.cli.import_command import load
from tests.systems.clinical.sites import Json, Site, document, observation, open_site, patient
from tests.systems.clinical.test_sites import switched
from tests.systems.clinical.test_strong import caught_up, linked

pytestmark = pytest.mark.anyio


async def imported(site: Site, folder: Path, lines: list[Json], *options: str) -> tuple[int, int, Any]:
    """Return the exit code, the number of loaded resources, and the problems."""
    (file := folder / "records.ndjson").write_text("\n".join(map(json.dumps, lines)))
    result = await asyncio.to_thread(CliRunner().invoke, load, [str(file), "--url", site.url, "--json", *options])
    report = json.loads(result.stdout)
    return result.exit_code, report["loaded"], [*report["refused"], *report.get("broken_links", [])]


def transaction(*entries: Json) -> Json:
    return {"resourceType": "Bundle", "type": "transaction", "entry": [*entries]}


async def test_a_record_of_another_site_stops_the_whole_import(tmp_path: Path) -> None:
    async with linked() as (north, south):
        await north.put(patient(gender="female"))
        await caught_up(south)
        for clash in (
            patient(gender="male"),
            transaction({"resource": patient(), "request": {"method": "PUT", "url": "/Patient/1"}}),
            transaction({"request": {"method": "DELETE", "url": "Patient/1"}}),
        ):
            code, loaded, [problem] = await imported(south, tmp_path, [observation("o"), clash])
            assert (code, loaded, problem.endswith("Patient/1 was created at the site north.")) == (1, 0, True)
        assert await south.keys("Observation") == []
        assert await imported(south, tmp_path, [patient(gender="female")]) == (0, 1, [])
        assert await imported(south, tmp_path, [patient(gender="male")], "--replace") == (0, 1, [])


async def test_two_sources_at_one_site_are_told_apart_by_their_content(tmp_path: Path) -> None:
    async with open_site() as site:
        first = patient(identifier=[{"system": "urn:a", "value": "1"}], name=[{"text": "A"}], birthDate="1950")
        assert await imported(site, tmp_path, [first, observation("o", meta={"source": "urn:a#1"})]) == (0, 2, [])
        for other in (
            patient(identifier=[{"system": "urn:b", "value": "1"}]),
            patient(name=[{"text": "B"}], birthDate="2001"),
            observation("o", about="2"),
            observation("o", meta={"source": "urn:b"}),
        ):
            assert (await imported(site, tmp_path, [other]))[:2] == (1, 0)
        updates = [first | {"name": [{"text": "Married"}]}, observation("o", meta={"source": "urn:a#2"})]
        assert await imported(site, tmp_path, updates) == (0, 2, [])


async def test_a_replacement_needs_more_than_an_equal_id(tmp_path: Path) -> None:
    uuid = "00000000-0000-4000-8000-000000000001"
    async with open_site() as site:
        link = {"type": "seealso", "other": {"reference": f"urn:uuid:{uuid}"}}
        measured = patient("2", extension=[{"url": "urn:weight", "valueDecimal": 3.25}], link=[link])
        for _ in range(2):
            lines = [patient(gender="male"), patient(uuid), measured, observation("o")]
            assert await imported(site, tmp_path, lines) == (0, 4, [])
        for other in (patient(gender="female"), observation("o", code="other"), observation("o", date="2026-02-02")):
            code, loaded, [problem] = await imported(site, tmp_path, [other])
            assert (code, loaded, "nothing but the id" in problem) == (1, 0, True)
        exported = await site.get("Patient/1") | {"gender": "other"}
        updates = [exported, patient(uuid, gender="other"), observation("o", status="amended")]
        assert await imported(site, tmp_path, updates) == (0, 3, [])


async def test_a_link_leads_to_no_record_that_came_from_another_server(tmp_path: Path) -> None:
    def found_at(server: str, *resources: Json) -> list[Json]:
        base = f"https://{server}.example/fhir"
        entries = [{"fullUrl": f"{base}/{it['resourceType']}/{it['id']}", "resource": it} for it in resources]
        return [{"resourceType": "Bundle", "type": "searchset", "entry": entries}]

    ada = patient(identifier=[{"system": "urn:national", "value": "1"}])
    async with open_site() as site:
        await imported(site, tmp_path, found_at("north", ada))
        code, loaded, [problem] = await imported(site, tmp_path, found_at("south", observation("a")))
        assert (code, loaded, "came from https://north.example/fhir/Patient/1" in problem) == (1, 0, True)
        assert await site.keys("Observation") == []
        await site.put(patient("2"))
        for lines, *options in (
            (found_at("north", observation("b")),),
            ([observation("c")],),
            (found_at("south", observation("d", about="2")),),
            (found_at("south", observation("e")), "--replace"),
            (found_at("south", observation("e")),),
            (found_at("south", observation("f"), ada),),
            (found_at("south", observation("g")),),
            (found_at("north", observation("h")),),
        ):
            assert (await imported(site, tmp_path, lines, *options))[::2] == (0, [])


async def test_two_files_of_one_import_replace_no_record_of_each_other(tmp_path: Path) -> None:
    (south := tmp_path / "south.json").write_text(json.dumps(patient(name=[{"text": "B"}])))
    async with open_site() as site:
        code, loaded, [problem] = await imported(site, tmp_path, [patient(name=[{"text": "A"}])], str(south))
        assert (code, loaded, "is also in" in problem) == (1, 0, True)


@pytest.mark.parametrize(("options", "prefix"), [((), ""), (("--source", "s"), "s.")])
async def test_a_history_s_deletion_deletes_only_an_unedited_copy(
    tmp_path: Path, options: tuple[str, ...], prefix: str
) -> None:
    def deletion(id_: str) -> Json:
        response = {"status": "204", "lastModified": "2026-05-02T08:00:00Z"}
        return {"request": {"method": "DELETE", "url": f"Observation/{id_}"}, "response": response}

    copies = [of_day(day, "final") | {"id": id_} for id_, day in (("copy", 1), ("edited", 1), ("newer", 3))]
    entries = [*map(deletion, ("copy", "edited", "newer", "local", "absent"))]
    history = {"resourceType": "Bundle", "type": "history", "entry": entries}
    async with open_site() as site:
        await imported(site, tmp_path, [patient(), *copies], *options)
        await site.put(observation(f"{prefix}local"))
        await site.ask("PATCH", f"/fhir/Observation/{prefix}edited", {"status": "amended"})
        code, _, problems = await imported(site, tmp_path, [history], *options)
        assert (code, "edited here" in problems[0], "no origin" in problems[1], len(problems)) == (1, True, True, 2)
        assert await site.keys("Observation?_sort=_id") == [
            f"Observation/{prefix}{each}" for each in ("edited", "local", "newer")
        ]
        assert await imported(site, tmp_path, [history, copies[2]], *options, "--replace") == (0, 1, [])
        assert await site.keys("Observation") == [f"Observation/{prefix}newer"]


async def test_records_get_the_ids_of_their_source_and_keep_their_links(tmp_path: Path) -> None:
    long, uuid, there = "x" * 64, "00000000-0000-4000-8000-000000000001", "https://south.example/fhir/Patient/2"

    def about(id_: str, reference: str) -> Json:
        return observation(id_, subject={"reference": reference})

    lines = [
        *(patient(each, gender="male") for each in ("1", long, uuid)),
        about("a", "Patient/1/_history/4"),
        about("b", f"Patient/{long}"),
        about("c", f"urn:uuid:{uuid}"),
        about("d", "Patient?_id=1"),
        {"resourceType": "Binary", "id": "4", "contentType": "text/plain"},
        document("letter", content=[{"attachment": {"url": "Binary/4"}}]),
        transaction(
            {
                "fullUrl": there,
                "resource": patient("2", gender="male"),
                "request": {"method": "PUT", "url": "Patient/2"},
            },
            {"resource": about("e", there), "request": {"method": "PUT", "url": "Observation/e"}},
        ),
    ]
    async with open_site() as site:
        await site.put(patient(gender="female"))
        for _ in range(2):
            assert await imported(site, tmp_path, lines, "--source", "south") == (0, 11, [])
        assert await site.keys("Observation?patient.gender=male&_sort=_id") == [
            f"Observation/south.{each}" for each in "abcde"
        ]
        assert "Binary/south.4" in await site.keys("Patient/south.1/$everything")
        assert await site.keys("Patient/1/$everything") == ["Patient/1"]


async def test_an_import_and_an_export_warn_once_at_a_site_that_is_behind() -> None:
    async with linked() as (_, south):
        await switched(south, "north", is_open=False)
        for command, words in ((load, ["-"]), (export, ["Patient", "Slot"])):
            result = await asyncio.to_thread(
                CliRunner().invoke, command, [*words, "--url", south.url], json.dumps(patient())
            )
            assert (result.exit_code, result.stderr.count("may be missing from: north")) == (0, 1)
        assert json.loads(result.stdout)["id"] == "1"


def of_day(day: int, status: str) -> Json:
    return observation("o", status=status, meta={"lastUpdated": f"2026-05-0{day}T08:00:00Z"})


async def export_of(site: Site) -> list[Json]:
    return [
        entry["resource"]
        for each in ("Patient", "Observation")
        for entry in (await site.get(f"{each}?_sort=_id"))["entry"]
    ]


@pytest.mark.parametrize(("options", "key"), [((), "Observation/o"), (("--source", "s"), "Observation/s.o")])
async def test_an_import_never_takes_a_record_back_in_time(tmp_path: Path, options: tuple, key: str) -> None:
    async with open_site() as site:

        async def after(line: Json, *more: str) -> tuple[int, str]:
            code, loaded, problems = await imported(site, tmp_path, [patient(), line], *options, *more)
            assert (code, problems) == (0, [])
            return loaded - 1, (await site.get(key))["status"]

        put = {"resource": of_day(2, "final"), "request": {"method": "PUT", "url": "Observation/o"}}
        for day in (1, 3, 3):
            assert await after(of_day(day, "cancelled")) == (1, "cancelled")
        assert len(await site.keys(f"{key}/_history")) == 2
        assert await after(of_day(2, "final")) == await after(transaction(put)) == (0, "cancelled")
        await site.put(await site.get(key) | {"status": "amended", "meta": {"versionId": "1"}})
        assert await after(of_day(2, "final")) == await after(of_day(3, "cancelled")) == (0, "amended")
        if options:
            assert (await imported(site, tmp_path, [of_day(4, "corrected")], *options))[:2] == (1, 0)
            await site.put(await site.get(key) | {"status": "corrected"})
        assert await after(of_day(4, "corrected")) == (1, "corrected")
        assert await after(of_day(2, "final"), "--replace") == (1, "final")


async def test_of_concurrent_imports_the_newest_wins() -> None:
    async with open_site() as site:
        await site.put(observation("o"))
        puts = [
            {"resource": of_day(day, "final"), "request": {"method": "PUT", "url": "Observation/o"}}
            for day in range(9, 0, -1)
        ]
        await asyncio.gather(*(site.ask("POST", "/fhir", transaction(it), Ropewalk_Import="newer") for it in puts))
        assert "2026-05-09" in str((await site.get("Observation/o"))["meta"]["extension"])


async def test_an_own_export_changes_nothing_and_restores_only_deleted_records(tmp_path: Path) -> None:
    async with open_site() as site:
        for each in (patient(), observation("edited"), observation("deleted")):
            await site.put(each)
        lines = await export_of(site)
        await site.put(observation("edited", status="cancelled"))
        await site.ask("DELETE", "/fhir/Observation/deleted")
        assert await imported(site, tmp_path, lines) == (0, 2, [])
        assert await site.get("Patient/1") == lines[0]
        assert await site.keys("Observation?status=final") == ["Observation/deleted"]


async def test_servers_that_import_each_other_copy_no_copies(tmp_path: Path) -> None:
    async with open_site() as north, open_site() as south:

        async def exchange() -> None:
            for giver, taker, name in ((north, south, "north"), (south, north, "south")) * 2:
                assert (await imported(taker, tmp_path, await export_of(giver), "--source", name))[::2] == (0, [])

        for each in (patient(), observation("a"), observation("b")):
            await north.put(each)
        await exchange()
        await south.put(observation("new", about="north.1"))
        await south.ask("PATCH", "/fhir/Observation/north.b", {"status": "cancelled"})
        await exchange()
        assert [each["id"] for each in await export_of(south)] == ["north.1", "new", "north.a", "north.b"]
        assert [each["id"] for each in await export_of(north)] == ["1", "a", "b", "south.new", "south.north.b"]
        assert (await north.get("Observation?patient=1"))["total"] == 4


async def test_a_source_may_have_any_id(tmp_path: Path) -> None:
    ids, base = ["e" * 129 + "1", "e" * 129 + "2", "a_b=ü"], "https://ehr.example/R4"
    records = [
        it for id_ in ids for it in (patient(id_), observation(id_, subject={"reference": f"{base}/Patient/{id_}"}))
    ]
    entries = [{"fullUrl": f"{base}/{each['resourceType']}/{each['id']}", "resource": each} for each in records]
    async with open_site() as site:
        page = {"resourceType": "Bundle", "type": "searchset", "entry": entries}
        assert await imported(site, tmp_path, [page], "--source", "ehr") == (0, 6, [])
        assert len(await site.keys("Observation?_include=Observation:patient")) == 6
        assert entries[0]["fullUrl"] in str([each["meta"] for each in await export_of(site)])


async def test_a_source_s_next_export_may_change_any_record_of_its_patients(tmp_path: Path) -> None:
    def export_of(mrn: str, code: str) -> list[Json]:
        return [observation("o", code=code), patient(identifier=[{"system": "urn:mrn", "value": mrn}])]

    async with open_site() as site:
        assert await imported(site, tmp_path, export_of("42", "first")) == (0, 2, [])
        assert (await imported(site, tmp_path, export_of("77", "second")))[:2] == (1, 0)
        code, loaded, [problem] = await imported(site, tmp_path, export_of("42", "second")[:1])
        assert (code, loaded, "add its source's Patient/1" in problem) == (1, 0, True)
        assert await imported(site, tmp_path, export_of("42", "second")) == (0, 2, [])
        (earlier := tmp_path / "earlier.ndjson").write_text("\n".join(map(json.dumps, export_of("42", "third"))))
        assert (await imported(site, tmp_path, export_of("42", "fourth"), str(earlier)))[::2] == (0, [])


async def test_a_link_to_an_id_that_a_named_source_has_too_needs_its_source(tmp_path: Path) -> None:
    async with open_site() as site:
        await site.put(patient("oid.1"))
        for lines in ([patient()], [observation("a")]):
            assert await imported(site, tmp_path, lines) == (0, 1, [])
        await imported(site, tmp_path, [patient(gender="male")], "--source", "south")
        without_id = {name: each for name, each in observation("b").items() if name != "id"}
        created = transaction({"resource": without_id, "request": {"method": "POST", "url": "Observation"}})
        for line in (observation("b"), without_id, created):
            code, loaded, [problem] = await imported(site, tmp_path, [line])
            assert (code, loaded, "--local-ids" in problem) == (1, 0, True)
        for lines, *options in (
            ([observation("a", status="amended")],),
            ([observation("b")], "--source", "south"),
            ([observation("c")], "--local-ids"),
            ([observation("d"), patient()],),
        ):
            assert (await imported(site, tmp_path, lines, *options))[::2] == (0, [])
