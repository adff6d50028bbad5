"""Searches: they find what was acknowledged before, in pages that stay right while others write."""

import asyncio
import json
import shutil
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from http import HTTPStatus
from pathlib import Path

import pytest

from ropewalk.storage.indexes.inverted_index import IndexDocument
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.clinical.machine.audit_trail import Audited, line_of
from ropewalk.systems.clinical.machine.messages import Asked
from ropewalk.systems.clinical.search import search_index
from tests.storage.test_inverted_index import damage
from tests.support import patient_httpx as httpx
from tests.systems.clinical.sites import WAIT, Site, consent, keys_in, link_in, observation, open_site, patient
from tests.systems.clinical.test_transactions import entry


async def all_pages(site: Site, path: str, between: list[dict[str, object]]) -> list[str]:
    """Read every page of a search, and write a resource after each."""
    url: str | None = path if path.startswith("http") else f"{site.url}/fhir/{path}"
    found = []
    while url:
        page = (await site.ask("GET", url)).json()
        found += keys_in(page)
        if between:
            await site.put(between.pop())
        url = link_in(page, "next")
    return found


def test_pages_have_each_match_once_while_others_write() -> None:
    async def main() -> None:
        async with open_site() as site:
            for number in range(7):
                await site.put(observation(f"{number}", date=f"2026-01-{10 - number:02}"))
            await site.put(observation("other", code="1"))
            early = [observation(f"new{number}", date="2020-01-01") for number in range(2)]
            late = [observation(f"late{number}", date="2027-01-01") for number in range(2)]
            falling = await all_pages(site, "Observation?patient=1&code=8867-4&_sort=-date&_count=2", late)
            assert falling == [f"Observation/{number}" for number in range(7)]
            rising = await all_pages(site, "Observation?patient=1&code=8867-4&_sort=date&_count=3", early)
            assert [key for key in rising if "late" not in key] == falling[::-1]
            in_order = await all_pages(site, "Observation?code=http://loinc.org|8867-4&_count=2", [])
            assert (len(in_order), len({*in_order})) == (11, 11)

    asyncio.run(main())


def test_a_change_is_found_as_it_is_now() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient(gender="male"))
            assert await site.keys("Patient?gender=male") == ["Patient/1"]
            await site.put(patient(gender="female"))
            assert await site.keys("Patient?gender=male") == []
            assert await site.keys("Patient?gender:not=male") == ["Patient/1"]
            await site.ask("DELETE", "/fhir/Patient/1")
            assert await site.keys("Patient") == []

    asyncio.run(main())


def test_what_matches_brings_what_it_refers_to_and_what_refers_to_it() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(patient())
            await site.put(observation("1"))
            there = await site.get("Observation?_include=Observation:subject")
            assert [entry["search"]["mode"] for entry in there["entry"]] == ["match", "include"]
            assert keys_in(there) == ["Observation/1", "Patient/1"]
            assert await site.keys("Patient?_revinclude=Observation:subject") == ["Patient/1", "Observation/1"]
            assert await site.keys("Patient/1/$everything") == ["Patient/1", "Observation/1"]
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Patient/2/$everything")
            assert await site.keys("Patient/1/$everything?_type=Observation") == ["Observation/1"]
            both = await site.keys("Patient/1/$everything?_type=Observation&_type=Patient")
            assert both == ["Patient/1", "Observation/1"]
            assert await site.keys("Patient/1/$everything?_since=2999") == []
            asked = {"resourceType": "Parameters", "parameter": [{"name": "_type", "valueString": "Patient"}]}
            assert keys_in((await site.ask("POST", "/fhir/Patient/1/$everything", asked)).json()) == ["Patient/1"]
            assert "'begin'" in await site.refused(HTTPStatus.BAD_REQUEST, "GET", "Patient/1/$everything?begin=2020")
            part = await site.get("Observation?_elements=subject&_include=*")
            match, included = (entry["resource"] for entry in part["entry"])
            assert ("effectiveDateTime" in match, "subject" in match, "tag" in match["meta"]) == (False, True, True)
            assert "tag" not in included["meta"]

    asyncio.run(main())


def test_matches_are_counted_and_unknown_parameters_refused() -> None:
    async def main() -> None:
        async with open_site() as site, httpx.AsyncClient() as http:
            for number in range(3):
                await site.put(observation(f"{number}"))
            for path in (
                "Observation?_summary=count",
                "Observation?patient=1&_summary=count",
                "Observation?_count=0",
            ):
                counted = await site.get(path)
                assert (counted["total"], "entry" in counted) == (3, False)
            assert (await site.get("Observation?patient=1&_count=1"))["total"] == 3
            assert "total" not in await site.get("Observation?_total=none")
            answer = await site.ask("GET", "/fhir/Observation?colour=red", status=HTTPStatus.BAD_REQUEST)
            assert answer.json()["issue"][0]["expression"] == ["colour"]
            for query in ("_colour=red", "colour=red"):
                found = await site.get(f"Observation?{query}&_count=1", Prefer="handling=lenient")
                told = found["entry"][-1]
                assert (told["search"]["mode"], told["resource"]["issue"][0]["severity"]) == ("outcome", "warning")
                assert link_in(found, "self") == f"{site.url}/fhir/Observation?_count=1"
                assert len(await all_pages(site, f"{link_in(found, 'next')}", [])) == 2
            assert len(await site.keys("Observation/_search?patient=1")) == 3
            posted = await http.post(f"{site.url}/fhir/Observation/_search", data={"patient": "Patient/1"})
            assert len(keys_in(posted.json())) == 3
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Colour")
            for path in (
                "Observation?_after=x",
                "Observation?_sort=date&_after=7",
                "Observation?_sort=date&_after=[[],7]",
            ):
                assert "_after" in await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "GET", path)

    asyncio.run(main())


def test_transactions_go_on_when_the_index_has_caught_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_index, "_TOGETHER", 4)
    monkeypatch.setattr(search_index, "_BEHIND_MAX", 2)
    numbers = range(100)

    async def main() -> None:
        async with open_site(index=tmp_path / "search.db") as site:
            bundles = [
                {"resourceType": "Bundle", "type": "transaction", "entry": [entry("PUT", f"Patient/{number}", each)]}
                for number in numbers
                for each in [patient(f"{number}")]
            ]
            await asyncio.gather(*(site.ask("POST", "/fhir", bundle) for bundle in bundles))
            assert (await site.get("Patient?_summary=count"))["total"] == len(numbers)

    asyncio.run(main())


def test_a_transaction_does_not_wait_for_ever_for_an_index_that_is_far_behind() -> None:
    async def main() -> None:
        finder = search_index.Finder(None)
        finder._is_near.clear()
        await finder.keep_up(0.0)

    asyncio.run(main())


def test_an_index_that_was_removed_is_made_again(tmp_path: Path) -> None:
    async def main() -> None:
        engine, index = MemoryEngine(), tmp_path / "search.db"
        async with open_site(engine=engine, index=index) as site:
            await site.put(patient())
            assert await site.keys("Patient") == ["Patient/1"]
        for path in tmp_path.iterdir():
            path.unlink()
        async with open_site(engine=engine, index=index) as site:
            assert await site.keys("Patient") == ["Patient/1"]
        async with open_site(engine=engine, index=index) as site:
            assert await site.keys("Patient") == ["Patient/1"]
        async with open_site(index=index) as site:
            assert await site.keys("Patient") == []

    asyncio.run(main())


def test_an_index_of_an_earlier_release_is_made_again(tmp_path: Path) -> None:
    async def main() -> None:
        engine, index = MemoryEngine(), tmp_path / "search.db"
        async with open_site(engine=engine, index=index) as site:
            await site.put(patient(name=[{"family": "Ortega Brandt"}]))
            assert await site.keys("Patient") == ["Patient/1"]
        with closing(sqlite3.connect(index)) as database, database:
            # As 0.2.0 left it: up to date, and without the later words of names.
            database.execute("UPDATE progress SET form = '1'")
            assert database.execute("DELETE FROM entries WHERE key LIKE 'brandt%'").rowcount
        async with open_site(engine=engine, index=index) as site:
            assert await site.keys("Patient?family=brandt") == ["Patient/1"]

    asyncio.run(main())


def test_a_damaged_index_comes_back_by_itself(tmp_path: Path) -> None:
    async def main() -> None:
        engine, index = MemoryEngine(), tmp_path / "search.db"
        async with open_site(engine=engine, index=index) as site:
            await site.put(patient())
            assert await site.keys("Patient") == ["Patient/1"]
        damage(index)
        async with open_site(engine=engine, index=index) as site:
            # The first search may find the damage.
            await site.http.get(f"{site.url}/fhir/Patient", headers=WAIT)
            assert await site.keys("Patient") == ["Patient/1"]

    asyncio.run(main())


@pytest.mark.parametrize("is_marked", [True, False])
def test_an_index_that_is_ahead_of_a_restored_log_or_of_another_one_is_made_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_marked: bool
) -> None:
    index, backup, log = (tmp_path / name for name in ("search.db", "backup", "log"))

    @asynccontextmanager
    async def opened(index: Path = index) -> AsyncIterator[Site]:
        async with open_site(engine=SqliteEngine(log), index=index) as site:
            yield site

    def restore() -> None:
        shutil.rmtree(log)
        shutil.copytree(backup, log)

    async def reads(site: Site, who: str) -> int:
        return len((await site.get(f"AuditEvent?agent={who}"))["entry"])

    async def main() -> None:
        async with opened() as site:
            await site.put(patient())
        shutil.copytree(log, backup)
        async with opened() as site:
            for _ in range(9):
                await site.get("Patient/1", Ropewalk_Who="Practitioner/1")
            assert await reads(site, "Practitioner/1") == 9
        # The trail of the restored log is shorter than what the index has.
        restore()
        async with opened() as site:
            await site.get("Patient/1", Ropewalk_Who="Practitioner/2")
            assert await reads(site, "Practitioner/2") == 1
            assert "entry" not in await site.get("AuditEvent?agent=Practitioner/1")
            await site.put(patient("2"))
            assert await site.keys("Patient") == ["Patient/1", "Patient/2"]
        if not is_marked:
            return
        # This one is as long, but another one.
        restore()
        async with opened(tmp_path / "other.db") as site:
            for _ in range(4):
                await site.get("Patient/1", Ropewalk_Who="Practitioner/3")
            await site.put(patient("3"))
        async with opened() as site:
            assert await site.keys("Patient") == ["Patient/1", "Patient/3"]
            assert await reads(site, "Practitioner/3") == 4

    if not is_marked:
        # So were indexes of earlier releases.
        monkeypatch.setattr(search_index._Marks, "moved", lambda marks, *_, **__: (marks.base,))
    asyncio.run(main())


def test_the_patients_of_a_large_answer_are_indexed_and_not_kept_in_memory() -> None:
    def indexed(*patients: str) -> IndexDocument:
        audited = Audited(Asked("Practitioner/17", "TREAT", "search-type"), HTTPStatus.OK, patients=patients)
        return search_index._event(line_of(audited, site="north", number=1, time_ms=0).event)

    indexed("Patient/1")
    before = search_index._same_entries_of.cache_info().currsize
    found = indexed(*[f"Patient/{number}" for number in range(100)])
    assert [name for name, _ in found.entries].count("AuditEvent.entity.what") == 100
    assert search_index._same_entries_of.cache_info().currsize == before


@pytest.mark.parametrize("number", ["1.2000E+400", "9" * 400])
def test_a_number_that_no_float_holds_is_kept_and_its_resource_is_found(number: str) -> None:
    async def main() -> None:
        async with open_site() as site:
            for resource in (observation("1"), consent(denies="Practitioner/1")):
                type_ = resource["resourceType"]
                body = json.dumps(resource | {"extension": [{"url": "urn:size", "valueDecimal": "NUMBER"}]})
                content = body.replace('"NUMBER"', number)
                (await site.http.put(f"{site.url}/fhir/{type_}/1", content=content, headers=WAIT)).raise_for_status()
                assert f'"valueDecimal":{number}' in (await site.ask("GET", f"/fhir/{type_}?patient=1")).text

    asyncio.run(main())


def test_sites_exchange_records_while_their_index_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        has_failed = asyncio.Event()

        async def take(*_: object) -> int:
            has_failed.set()
            raise KeyError("planted")

        monkeypatch.setattr(search_index.Finder, "_take", take)
        async with open_site() as north, open_site("south", peers=[north.url]) as south:
            await has_failed.wait()
            token = (await north.put(patient())).headers["ropewalk-token"]
            assert (await south.get("Patient/1", Ropewalk_Token=token))["id"] == "1"

    asyncio.run(main())


def test_a_request_is_refused_rather_than_answered_without_a_part_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with open_site() as site:
            for resource in (patient(), observation("1"), observation("2", code="other")):
                await site.put(resource)
            for method, path, named in (
                ("DELETE", "Observation?code=other&_lastupdated=lt2020", "_lastupdated"),
                ("GET", "Patient/1/$everything?_elements=id", "_elements"),
                ("GET", "Patient/1/$everything?_count=few", "_count"),
                ("GET", "Patient/1/_history?_list=1", "_list"),
                ("GET", "Patient/1/_history?_count=-1", "_count"),
                ("GET", "_history?_count=few", "_count"),
                ("GET", "Patient?_revinclude=Observation:subject", "_revinclude"),
            ):
                assert named in await site.refused(HTTPStatus.BAD_REQUEST, method, path)
            lenient = await site.get("Patient/1/$everything?_elements=id", Prefer="handling=lenient")
            assert (lenient["total"], lenient["entry"][-1]["search"]["mode"]) == (3, "outcome")

    monkeypatch.setattr("ropewalk.systems.clinical.search.search.INCLUDED_MAX", 1)
    asyncio.run(main())
