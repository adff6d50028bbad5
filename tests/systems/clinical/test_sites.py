"""Sites that change the same record without having seen each other's change."""

import asyncio
from http import HTTPStatus
from pathlib import Path

import pytest

from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from tests.systems.clinical.sites import Json, Site, consent, open_site, patient


async def switched(site: Site, other: str, *, is_open: bool) -> None:
    await site.ask("PUT", f"/exchange/{other}", {"open": is_open})


def test_concurrent_versions_are_a_conflict_until_somebody_decides() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            token = (await north.put(patient(gender="unknown"))).headers["ropewalk-token"]
            await south.get("Patient/1", Ropewalk_Token=token)
            [given, *_] = (await north.get("AuditEvent?patient=Patient/1&agent=Organization/south"))["entry"]
            assert given["resource"]["subtype"][0]["code"] == "history-system"
            await switched(south, "north", is_open=False)
            one = (await north.put(patient(gender="male"))).headers["ropewalk-token"]
            other = (await south.put(patient(gender="female"))).headers["ropewalk-token"]
            missing = await south.refused(
                HTTPStatus.SERVICE_UNAVAILABLE, "GET", "Patient/1", Ropewalk_Token=one, Ropewalk_Deadline="0.2"
            )
            assert "north" in missing
            [noted] = (await south.get("AuditEvent?patient=Patient/1&_sort=-date&_count=1"))["entry"]
            assert noted["resource"]["outcomeDesc"] == "HTTP 503"
            await switched(south, "north", is_open=True)

            shown = [
                await north.get("Patient/1", Ropewalk_Token=other),
                await south.get("Patient/1", Ropewalk_Token=one),
            ]
            assert shown[0] == shown[1]
            assert [tag["code"] for tag in shown[0]["meta"]["tag"]] == ["conflict"]
            siblings = await north.get("Patient/1/$siblings")
            assert {entry["resource"]["gender"] for entry in siblings["entry"]} == {"male", "female"}
            assert (
                await north.keys("Patient?_tag=conflict")
                == await south.keys("Patient?_tag=conflict")
                == ["Patient/1"]
            )
            assert (await south.ask("GET", "/conflicts")).json()["keys"] == ["Patient/1"]

            decided = patient(gender="other")
            assert "$siblings" in await south.refused(HTTPStatus.CONFLICT, "PUT", "Patient/1", decided)
            etag = f'W/"{shown[0]["meta"]["versionId"]}"'
            token = (await south.put(decided, If_Match=etag)).headers["ropewalk-token"]
            found = await north.get("Patient/1", Ropewalk_Token=token)
            assert (found["gender"], "tag" in found["meta"]) == ("other", False)
            assert await north.keys("Patient?_tag=conflict") == []
            genders = [entry["resource"]["gender"] for entry in (await north.get("Patient/1/_history"))["entry"]]
            assert (genders[0], set(genders[1:3]), genders[3:]) == ("other", {"male", "female"}, ["unknown"])

    asyncio.run(main())


def test_a_consent_holds_at_every_site_that_has_it() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await north.put(patient())
            token = (await north.put(consent(denies="Practitioner/17"))).headers["ropewalk-token"]
            who = {"Ropewalk_Who": "Practitioner/17", "Ropewalk_Token": token}
            assert "consent" in await south.refused(HTTPStatus.FORBIDDEN, "GET", "Patient/1", **who)
            assert (await south.get("Patient/1", Ropewalk_Who="Practitioner/18"))["id"] == "1"

    asyncio.run(main())


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_a_site_goes_on_after_a_restart(is_on_disk: bool, tmp_path: Path) -> None:
    async def main() -> None:
        memory = MemoryEngine()

        def engine() -> Engine:
            return SqliteEngine(tmp_path) if is_on_disk else memory

        async with open_site("north", engine=engine()) as north:
            await north.put(patient(gender="male"))
            written = (await north.put(patient(gender="female"))).json()
        async with open_site("north", engine=engine()) as north:
            assert await north.get("Patient/1") == written
            assert await north.keys("Patient?gender=female") == ["Patient/1"]
            assert len((await north.get("Patient/1/_history"))["entry"]) == 2
            assert (await north.ask("GET", "/audit/seal")).json()["entries"] == 5

    asyncio.run(main())


def test_the_token_of_a_bundle_or_of_a_deleted_record_makes_another_site_wait() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("Patient/1", Ropewalk_Token=(await north.put(patient())).headers["ropewalk-token"])
            for kind in ("transaction", "batch", "deleted"):
                await switched(south, "north", is_open=False)
                if kind == "deleted":
                    await north.ask("DELETE", "/fhir/Patient/1")
                    answer = await north.ask("GET", "/fhir/Patient/1", status=HTTPStatus.GONE)
                else:
                    entry = {"request": {"method": "PUT", "url": f"Patient/{kind}"}, "resource": patient(kind)}
                    answer = await north.ask(
                        "POST", "/fhir", {"resourceType": "Bundle", "type": kind, "entry": [entry]}
                    )
                token = {"Ropewalk_Token": answer.headers["ropewalk-token"]}
                late = HTTPStatus.SERVICE_UNAVAILABLE
                assert "north" in await south.refused(late, "GET", "Patient", Ropewalk_Deadline="0.05", **token)
                await switched(south, "north", is_open=True)
                assert await south.keys("Patient", **token) == await north.keys("Patient")

    asyncio.run(main())


@pytest.mark.parametrize("is_on_disk", [False, True])
def test_the_largest_records_are_replaced_and_decided_about_and_keep_their_versions(
    tmp_path: Path, *, is_on_disk: bool
) -> None:
    def large(letter: str) -> Json:
        return patient(name=[{"text": letter * 1_040_000}])

    async def letters(site: Site, token: str) -> list[str]:
        history = await site.get("Patient/1/_history", Ropewalk_Token=token)
        return sorted(entry["resource"]["name"][0]["text"][0] for entry in history["entry"])

    async def main() -> None:
        engine = SqliteEngine(tmp_path) if is_on_disk else MemoryEngine()
        async with open_site("north", engine=engine) as north, open_site("south", peers=[north.url]) as south:
            token = (await north.put(large("a"))).headers["ropewalk-token"]
            assert await letters(south, token) == ["a"]
            await switched(south, "north", is_open=False)
            first, again = [await north.put(large("b"), Idempotency_Key="once") for _ in range(2)]
            assert first.headers["etag"] == again.headers["etag"]
            assert await letters(north, token) == ["a", "b"]
            token = (await south.put(large("c"))).headers["ropewalk-token"]
            await switched(south, "north", is_open=True)
            both = await north.ask("GET", "/fhir/Patient/1", Ropewalk_Token=token)
            token = (await north.put(large("d"), If_Match=both.headers["etag"])).headers["ropewalk-token"]
            assert await letters(south, token) == ["a", "b", "c", "d"]

    asyncio.run(main())


def test_equal_concurrent_versions_are_no_conflict_and_each_stays_readable() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await south.get("Patient/1", Ropewalk_Token=(await north.put(patient())).headers["ropewalk-token"])
            await switched(south, "north", is_open=False)
            there, here = [await each.put(patient(gender="male")) for each in (north, south)]
            await switched(south, "north", is_open=True)
            both = await south.get("Patient/1", Ropewalk_Token=there.headers["ropewalk-token"])
            assert "tag" not in both["meta"]
            assert (await south.ask("GET", "/conflicts")).json()["keys"] == []
            assert (await south.put(patient(gender="male"))).json() == both
            await south.put(patient(gender="other"), If_Match=here.headers["etag"])
            for each in (there.json(), here.json()):
                assert await south.get(f"Patient/1/_history/{each['meta']['versionId']}") == each

    asyncio.run(main())
