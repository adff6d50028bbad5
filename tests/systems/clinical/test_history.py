"""The history of a type and of the whole server."""

import asyncio
from http import HTTPStatus
from random import Random

from ropewalk.core.limits import EVENTS_BYTES_KEPT
from ropewalk.storage.indexes.event_history import EventsKept
from tests.systems.clinical.sites import Json, Site, consent, link_in, observation, open_site, patient
from tests.systems.clinical.test_large_files import download, upload


async def history(site: Site, path: str, **headers: str) -> list[str]:
    """Return the method, key and version number of each entry on all pages."""
    entries: list[Json] = []
    url: str | None = f"/fhir/{path}"
    while url:
        page = (await site.ask("GET", url, **headers)).json()
        entries += page.get("entry", [])
        url = link_in(page, "next")
    return [f"{each['request']['method']} {each['request']['url']} {each['response']['etag'][3]}" for each in entries]


async def now_at(site: Site) -> str:
    """Return a time that is after all changes so far, and not after any later one."""
    times: list[str] = []
    while len({*times}) < 2:
        times.append((await site.get("Account/_history"))["meta"]["lastUpdated"])
    return times[-1]


def test_a_history_has_each_version_and_deletion_once_and_the_newest_first() -> None:
    async def main() -> None:
        async with open_site() as site:
            entries = [
                {"resource": each, "request": {"method": "PUT", "url": f"{each['resourceType']}/{each['id']}"}}
                for each in (patient("1"), patient("2"), observation("1"))
            ]
            await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": entries})
            since = await now_at(site)
            await site.put(patient("1", gender="other"))
            await site.ask("DELETE", "/fhir/Observation/1")
            later = ["DELETE Observation/1 2", "PUT Patient/1 2"]
            whole = [*later, "PUT Observation/1 1", "PUT Patient/1 1", "PUT Patient/2 1"]
            for count in (1, 2, 3, 100):
                assert await history(site, f"_history?_count={count}") == whole
            assert await history(site, f"_history?_since={since}") == later
            assert await history(site, "Observation/_history") == [whole[0], whole[2]]
            versions = [each["resource"].get("gender") for each in (await site.get("Patient/_history"))["entry"]]
            assert versions == ["other", None, None]
            for query in ("_since=soon", "_at=2026", "_list=1", "_after=x", "_after=99.0"):
                await site.refused(HTTPStatus.BAD_REQUEST, "GET", f"_history?{query}")
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Nothing/_history")

    asyncio.run(main())


def test_a_copy_learns_of_a_deletion_that_arrives_late_from_another_site() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("Patient/1", Ropewalk_Token=(await north.put(patient())).headers["ropewalk-token"])
            await south.ask("PUT", "/exchange/north", {"open": False})
            token = (await north.ask("DELETE", "/fhir/Patient/1")).headers["ropewalk-token"]
            since = await now_at(south)
            await south.ask("PUT", "/exchange/north", {"open": True})
            assert await history(south, f"_history?_since={since}", Ropewalk_Token=token) == ["DELETE Patient/1 2"]

    asyncio.run(main())


def test_a_history_leaves_out_the_versions_that_a_consent_denies_and_is_audited() -> None:
    async def main() -> None:
        async with open_site() as site:
            await site.put(observation("1", about="1"))
            await site.put(observation("1", about="2"))
            await site.put(consent(about="1", denies="Practitioner/17"))
            who = {"Ropewalk_Who": "Practitioner/17"}
            assert await history(site, "_history", **who) == ["PUT Observation/1 2"]
            assert len(await history(site, "_history", Ropewalk_Why="ETREAT", **who)) == 3
            for kind in ("refusals", "emergencies"):
                reviews = (await site.ask("GET", f"/audit/{kind}")).json()
                assert {(each["patient"], each["interaction"]) for each in reviews} == {
                    ("Patient/1", "history-system")
                }
            assert await site.keys("AuditEvent?patient=Patient/2&subtype=history-system")

    asyncio.run(main())


def test_a_history_is_whole_when_changes_have_expired_or_came_with_a_whole_state() -> None:
    scan = Random(1).randbytes(EVENTS_BYTES_KEPT + 2**20)
    old = ["PUT Patient/1 2", "PUT Patient/1 1", "DELETE Patient/2 2", "PUT Patient/2 1"]

    async def main() -> None:
        async with open_site("north", kept=EventsKept(for_s=0.001, bytes_max=1)) as north:
            for each in (patient("1"), patient("2"), patient("1", gender="other")):
                await north.put(each)
            await north.ask("DELETE", "/fhir/Patient/2")
            since = await now_at(north)
            # Its chunks displace the earlier changes.
            token = (await upload(north, scan)).headers["ropewalk-token"]
            async with open_site("south", peers=[north.url]) as south:
                assert await download(south, Ropewalk_Token=token) == scan
                token = (await north.put(patient("3"))).headers["ropewalk-token"]
                for site in (north, south):
                    for count in (1, 100):
                        whole = await history(site, f"_history?_count={count}", Ropewalk_Token=token)
                        assert whole == ["PUT Patient/3 1", "PUT Binary/scan 1", *old]
                assert await history(north, f"Patient/_history?_since={since}") == ["PUT Patient/3 1"]
                # All of them have reached south since then.
                assert await history(south, f"Patient/_history?_since={since}") == ["PUT Patient/3 1", *old]

    asyncio.run(main())
