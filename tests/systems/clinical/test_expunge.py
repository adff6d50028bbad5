"""`$expunge` erases versions at every site."""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ropewalk import open_engine
from ropewalk.core import NO_ID, Batch, Request, decode_value, encode_message, encode_value
from ropewalk.core.chain import Position
from ropewalk.host import now_ns
from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.clinical.machine.chunks import CHUNK_BYTES, CHUNK_KEY
from ropewalk.systems.clinical.machine.messages import Asked, Command, Erase, Look, Restricted, StoreChunk
from ropewalk.systems.clinical.machine.versions import Versions
from ropewalk.systems.clinical.service import clinical_with
from ropewalk.systems.clinical.site import failed_uploads, large_files
from ropewalk.systems.clinical.site.large_files import store_chunk
from tests.access.secured import secured
from tests.support.waiting import Wait, until
from tests.systems.clinical.sites import Site, consent, document, observation, open_site, patient
from tests.systems.clinical.test_large_files import SCAN, download, upload
from tests.systems.clinical.test_machine import machine

pytestmark = pytest.mark.anyio


async def expunge(site: Site, path: str, **given: object) -> list:
    parameters = [
        {"name": name, "valueBoolean" if value is True else "valueInteger": value} for name, value in given.items()
    ]
    response = await site.ask(
        "POST", f"/fhir/{path}$expunge", {"resourceType": "Parameters", "parameter": parameters}
    )
    return [each.get("valueInteger", each.get("valueReference")) for each in response.json()["parameter"]]


async def test_only_the_requested_versions_are_erased() -> None:
    async with open_site() as site:
        for number, id_ in enumerate(("1", "1", "1.1", "1.1", "10", "10", "10")):
            await site.put(observation(id_, valueInteger=number))
        await site.ask("DELETE", "/fhir/Observation/1")
        for query in ("", "?expungeEverything=true", "?expungeDeletedResources=yes", "?other=true", "?limit=0"):
            await site.refused(400, "POST", f"Observation/$expunge{query}")
        await site.refused(404, "POST", "Observation/2/$expunge?expungeEverything=true")
        await site.refused(403, "POST", "AuditEvent/trail-north-1/$expunge?expungeEverything=true")
        assert await expunge(site, "Observation/10/", expungeDeletedResources=True) == [0]
        assert await expunge(site, "", expungeDeletedResources=True, limit=1) == [1]
        assert await expunge(site, "", expungeDeletedResources=True) == [2]
        await site.refused(404, "GET", "Observation/1")
        await site.refused(404, "GET", "Observation/1/_history")
        assert await expunge(site, "Observation/10/", expungePreviousVersions=True) == [2]
        assert await site.keys("_history") == ["Observation/10", "Observation/1.1", "Observation/1.1"]
        await site.put(consent(denies="Practitioner/1"))
        await site.refused(403, "POST", "Consent/1/$expunge?expungeEverything=true", ropewalk_who="Practitioner/1")


async def test_a_patient_is_erased_at_every_site_and_others_keep_their_records() -> None:
    shared, own = bytes(CHUNK_BYTES), b"own" * CHUNK_BYTES
    async with open_site() as north, open_site("south", peers=[north.url]) as south:
        for id_, content in (("1", shared + own), ("2", shared + b"other" * 100_000)):
            await north.ask("PUT", f"/fhir/Patient/{id_}", patient(id_))
            data = b64encode(content).decode()
            await north.put({"resourceType": "Binary", "id": id_, "contentType": "text/plain", "data": data})
        for resource in (
            document("1", content=[{"attachment": {"url": "Binary/1"}}]),
            *(observation("moved", about=each) for each in "12"),
            observation("deleted"),
            observation("both", about="2", performer=[{"reference": "Patient/1"}]),
            consent(denies="Practitioner/1"),
        ):
            await north.put(resource)
        await north.ask("DELETE", "/fhir/Observation/deleted")
        assert await expunge(north, "Patient/1/", expungeEverything=True) == [
            6,
            {"reference": "Observation/both"},
            {"reference": "Consent/1"},
        ]
        await north.put(patient("last"))
        async with asyncio.timeout(60):
            wait = Wait()
            while "Patient/last" not in await south.keys("Patient"):
                await wait.pause()
        for site in (north, south):
            assert sorted(await site.keys("_history")) == [
                *("Binary/2", "Consent/1", "Observation/both", "Observation/moved", "Patient/2", "Patient/last")
            ]
            assert await site.keys("DocumentReference") == []
            assert (await site.ask("GET", "/fhir/Binary/2", accept="text/plain")).content.startswith(shared)
            await site.refused(403, "GET", "Observation/both", ropewalk_who="Practitioner/1")


async def test_after_a_purge_an_erased_text_is_in_no_file_and_no_backup(tmp_path) -> None:
    marker, data = b"marker7f3a", tmp_path / "data"
    service = at_site(clinical_with(data / "search.db"), "north", secret="")

    def files() -> list[str]:
        return [each.name for each in data.rglob("*") if each.is_file() and marker in each.read_bytes()]

    async with secured(service, tmp_path / "acc", open_engine(f"sqlite:{data}")) as node:
        site, clerk = Site(node.url, node.http), await node.key("clerk", "client", **{"as": "Practitioner/1"})
        file = b64encode(marker * 100_000).decode()
        for resource in (
            patient("1", name=[{"family": marker.decode()}]),
            patient("1", name=[{"given": [marker.decode()]}]),
            patient("2"),
            observation("1", code=marker.decode()),
            {"resourceType": "Binary", "id": "1", "contentType": "text/plain", "data": file},
            document("1", content=[{"attachment": {"url": "Binary/1"}}]),
        ):
            await site.put(resource, **clerk)
        assert len(await site.keys("Patient", **clerk)) == 2
        assert any(name.startswith("search.db") for name in files())
        await site.refused(403, "POST", "Patient/1/$expunge?expungeEverything=true", **clerk)
        await site.ask("POST", "/fhir/Patient/1/$expunge?expungeEverything=true", **node.admin)
        await site.ask("POST", "/access/purge", {"before": "now"}, **node.admin)
        assert files() == []
        assert marker not in (await site.ask("POST", "/backup", **node.admin)).content
        assert await site.keys("Patient", **clerk) == await site.keys("_history", **clerk) == ["Patient/2"]


def test_stored_commands_keep_their_meaning() -> None:
    asked, stored = Asked("Patient/1", "HOPERAT", "read"), b"\x96\xa9Patient/1\xa7HOPERAT\xa4read\xa0\x00\xa0"
    look = b"\x94\xaarestricted\x96\xa4look%b\x91\xa9Patient/1\xa0\x90\xc2\xa9Patient/1\xa5TREAT" % stored
    erase = b"\x93\xa5erase%b\x91\x92\xa9Patient/1\xaa1-4f1c09ab" % stored
    assert decode_value(look, Command) == Restricted(Look(asked, ("Patient/1",)), "Patient/1", "TREAT")
    assert decode_value(erase, Command) == Erase(asked, (("Patient/1", "1-4f1c09ab"),))


async def test_the_chunks_of_a_failed_upload_are_erased_after_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    kept, failed = bytes(CHUNK_BYTES) + b"kept", bytes(CHUNK_BYTES) + b"failed"
    async with open_site() as site:

        async def send(content: bytes, **headers: str) -> str:
            headers["Content-Type"] = "image/png"
            response = await site.http.put(f"{site.url}/fhir/Binary/1", content=content, headers=headers)
            return response.headers.get("location", "")

        async def erased() -> int:
            response = await site.ask("POST", "/fhir/Binary/$expunge?expungeFailedUploads=true")
            return response.json()["parameter"][1]["valueInteger"]

        first = await send(kept)
        await site.ask("DELETE", "/fhir/Binary/1")
        assert not await send(failed, **{"If-Match": '"9-00000000"'})
        assert await erased() == 0
        monkeypatch.setattr(failed_uploads, "now_ns", lambda: now_ns() + 25 * 3_600 * 10**9)
        assert [await erased(), await erased()] == [2, 0]
        for url, content in ((first, kept), (await send(failed), failed)):
            assert (await site.ask("GET", url, Accept="image/png")).content == content
        assert await site.keys("AuditEvent")
        await site.refused(400, "POST", "Patient/$expunge?expungeFailedUploads=true")


async def test_an_erasure_spares_a_chunk_that_was_sent_again() -> None:
    site, key = machine(MemorySegmentStore()), f"{CHUNK_KEY}ab"

    def apply(day: int, command: Command) -> None:
        site.apply(Batch(Position(day), day * 86_400 * 10**9, [Request(NO_ID, encode_message(command))], version=5))

    apply(1, StoreChunk(key, b"scan"))
    [sent] = decode_value(site.read(encode_value("uploaded/ab")), Versions)
    apply(3, StoreChunk(key, b"scan"))
    apply(4, Erase(Asked("", "", "operation"), ((key, ""), ("uploaded/ab", sent.id))))
    assert decode_value(site.read(encode_value(key)), Versions)[0].content == b"scan"


async def test_a_site_erases_failed_uploads_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failed_uploads, "_HOUR_S", 0.002)
    async with open_site() as site:
        for end, condition in ((b"kept", {}), (b"failed", {"If-Match": '"9-00000000"'})):
            headers = {"Content-Type": "image/png", **condition}
            await site.http.put(f"{site.url}/fhir/Binary/1", content=bytes(CHUNK_BYTES) + end, headers=headers)
        monkeypatch.setattr(failed_uploads, "now_ns", lambda: now_ns() + 25 * 3_600 * 10**9)
        await until(lambda: site.keys("AuditEvent?agent=Organization/north"))
        assert await expunge(site, "Binary/", expungeFailedUploads=True) == [0, 0]
        assert (await site.ask("GET", "/fhir/Binary/1", Accept="image/png")).content == bytes(CHUNK_BYTES) + b"kept"


async def chunk_count(site: Site) -> int:
    return sum(key.startswith(CHUNK_KEY) for key in (await site.node.keys(limit=1_000)).keys)


async def test_an_unchanged_file_stores_nothing_again() -> None:
    async with open_site() as site:
        etags = {(await upload(site)).headers["etag"] for _ in range(2)}
        assert (len(etags), await chunk_count(site)) == (1, 5)


@pytest.mark.parametrize(("id_", "status"), [("right", 201), ("wrong", 503)])
async def test_an_upload_during_the_erasure_of_an_equal_file_is_whole_or_refused(id_: str, status: int) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield SCAN[:-9]
        await until(lambda: len(stored) == 8)
        await expunge(site, "Binary/wrong/", expungeEverything=True)
        yield SCAN[-9:]

    async def note_stored(*arguments: Any) -> bytes:
        stored.append(await store_chunk(*arguments))
        return stored[-1]

    stored: list[bytes] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(large_files, "store_chunk", note_stored)
        async with open_site() as site:
            await upload(site, id_="wrong")
            assert (await upload(site, pieces(), id_=id_)).status_code == status
            if status == 503:
                await upload(site, id_=id_)
            assert (await download(site, id_), await chunk_count(site)) == (SCAN, 5)
