"""A poll with `_since` finds what another site wrote earlier, and one with `_lastUpdated` is warned."""

from random import Random

import pytest

from ropewalk.core.limits import EVENTS_BYTES_KEPT
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.systems.clinical.fhir.validation import check
from tests.systems.clinical.sites import Json, Site, consent, keys_in, link_in, observation, open_site, patient
from tests.systems.clinical.test_bulk_export import WHO, exported, keys, lines
from tests.systems.clinical.test_history import history, now_at
from tests.systems.clinical.test_large_files import upload
from tests.systems.clinical.test_sites import switched
from tests.systems.clinical.test_strong import caught_up, linked

pytestmark = pytest.mark.anyio

FORGETFUL = EventsKept(for_s=0.001, bytes_max=1)


async def expire_feed(site: Site) -> None:
    """Displace the changes of a `FORGETFUL` site, so that it can send only its whole state."""
    await upload(site, Random(1).randbytes(EVENTS_BYTES_KEPT + 2**20))


def summary(bundle: Json) -> tuple[int, list[str]]:
    assert check(bundle, "Bundle") == []
    return bundle["total"], [
        each["resource"]["issue"][0]["code"] if each["search"]["mode"] == "outcome" else each["resource"]["id"]
        for each in bundle.get("entry", [])
    ]


async def test_since_finds_a_late_change_and_last_updated_warns() -> None:
    async with linked() as (north, south):
        await south.put(observation("old"))
        await south.put(consent(about="2", denies="Practitioner/17"))
        await caught_up(north)
        await switched(south, "north", is_open=False)
        await now_at(south)
        for each in (observation("late"), observation("denied", about="2"), observation("other", code="x")):
            await south.put(each)
        await north.put(observation("seen"))
        since = await now_at(north)
        await north.put(observation("new"))
        await switched(south, "north", is_open=True)
        await caught_up(north)
        await now_at(north)

        poll = f"Observation?code=8867-4&_since={since}"
        assert summary(await north.get(poll, **WHO)) == (2, ["new", "late"])
        page = await north.get(f"{poll}&_count=2&_sort=_id")
        rest = (await north.ask("GET", link_in(page, "next"))).json()
        assert (summary(page), keys_in(rest)) == ((3, ["denied", "late"]), ["Observation/new"])
        assert await north.keys(f"Observation?_since={page['meta']['lastUpdated']}") == []
        assert summary(await north.get(f"Patient/1/$everything?_since={since}")) == (3, ["new", "late", "other"])
        assert await history(north, f"Observation/late/_history?_since={since}") == ["PUT Observation/late 1"]
        assert summary(await north.get(f"Observation?_lastUpdated=ge{since}")) == (1, ["new", "incomplete"])
        assert summary(await north.get("Observation?_lastUpdated=lt2000")) == (0, [])
        assert summary(await north.get("Observation?_lastUpdated=lt2000,gt9000")) == (0, ["incomplete"])
        for report in ("Observation?_lastUpdated=ge1990&_lastUpdated=lt2000", "Observation?_lastUpdated=2000"):
            assert summary(await north.get(report)) == (0, [])
        assert summary(await north.get("AuditEvent?_lastUpdated=gt9000")) == (0, [])
        assert await north.get("Observation/late") == await south.get("Observation/late")


async def test_a_single_site_polls_without_a_warning_and_refuses_an_invalid_time() -> None:
    async with open_site() as site:
        await site.put(patient())
        for query in ("_lastUpdated=gt2000", "_since=2000", "_since=0001"):
            assert summary(await site.get(f"Patient?{query}")) == (1, ["1"])
        assert await site.keys("Patient?_since=9999-12-31T23:59:59-10:00") == []
        for query in ("Patient?_since=soon", "Patient?_since=2020&_since=2021", "AuditEvent?_since=2020"):
            assert "_since" in await site.refused(400, "GET", query)


async def test_since_includes_what_came_with_a_whole_state(monkeypatch) -> None:
    # A whole state has no event, so the search itself must notice that the index lacks it.
    monkeypatch.setattr("ropewalk.systems.clinical.search.search_index._WAIT_S", 60.0)
    async with open_site(kept=FORGETFUL) as north, open_site("south", peers=[north.url]) as south:
        await caught_up(south)
        await switched(south, "north", is_open=False)
        await north.put(patient("late"))
        await south.put(patient("own"))
        await expire_feed(north)
        since = await now_at(south)
        await switched(south, "north", is_open=True)
        await caught_up(south)
        assert await keys(south, await exported(south, f"$export?_type=Patient&_since={since}")) == ["Patient/late"]
        assert summary(await south.get(f"Patient?_since={since}")) == (1, ["late", "informational"])
        assert summary(await south.get(f"Patient/late/$everything?_since={since}")) == (1, ["late", "informational"])
        await south.put(observation("1"))
        assert await south.keys(f"Patient?_since={await now_at(south)}") == []


async def test_an_export_lists_the_conflicts_that_its_caller_may_see() -> None:
    async with linked() as (north, south):
        await switched(south, "north", is_open=False)
        for site, gender in ((north, "male"), (south, "female")):
            for each in (patient("1", gender=gender), patient("2"), patient("3", gender=gender)):
                await site.put(each)
        await switched(south, "north", is_open=True)
        await caught_up(north)
        manifest = await exported(north, "$export", **WHO)
        assert await keys(north, manifest, **WHO) == ["Patient/1", "Patient/2", "Patient/3"]
        await north.put(consent(about="3", denies="Practitioner/17"))
        issues = [each["issue"][0] for each in await lines(north, manifest["error"], **WHO)]
        [url] = [each["diagnostics"].split()[-1] for each in issues if each["code"] == "conflict"]
        assert keys_in((await north.ask("GET", url)).json()) == ["Patient/1"] * 2
