"""Files that are too large for one resource."""

import asyncio
import gzip
import json
from base64 import b64decode, b64encode, encodebytes
from collections.abc import AsyncIterator
from hashlib import sha256
from http import HTTPStatus
from pathlib import Path
from random import Random

import pytest

from ropewalk.core.codec import decode_value, encode_value
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.clinical.limits import BINARY_BYTES_MAX
from ropewalk.systems.clinical.machine.chunks import CHUNK_BYTES, CHUNK_KEY, Manifest, file_in
from ropewalk.systems.clinical.machine.versions import Versions
from ropewalk.systems.clinical.site.binary_reader import decoded, string_start
from ropewalk.systems.clinical.site.outcomes import Refused
from tests.support import patient_httpx as httpx
from tests.support.stored import replay
from tests.systems.clinical.sites import WAIT, Json, Site, consent, open_site, patient
from tests.systems.clinical.test_machine import machine

SCAN = Random(1).randbytes(3 * CHUNK_BYTES + 1_001)
PDF = "application/pdf"


async def upload(site: Site, content: bytes = SCAN, *, id_: str = "scan", **more: str) -> httpx.Response:
    headers = WAIT | {"Content-Type": PDF} | {name.replace("_", "-"): value for name, value in more.items()}
    return await site.http.put(f"{site.url}/fhir/Binary/{id_}", content=content, headers=headers)


async def download(site: Site, path: str = "scan", **headers: str) -> bytes:
    return (await site.ask("GET", f"/fhir/Binary/{path}", Accept=PDF, **headers)).content


def binary() -> Json:
    return {"resourceType": "Binary", "id": "scan", "data": b64encode(SCAN).decode(), "contentType": PDF}


async def pieces(text: bytes, size: int) -> AsyncIterator[bytes]:
    for start in range(0, len(text), size):
        yield text[start : start + size]


def test_a_large_file_comes_back_whole_in_ranges_as_a_resource_and_after_a_restart(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_site(engine=SqliteEngine(tmp_path)) as site:
            first = (await upload(site)).json()["meta"]["versionId"]
            await upload(site, SCAN[::-1])
        async with open_site(engine=SqliteEngine(tmp_path)) as site:
            assert await download(site) == SCAN[::-1]
            assert await download(site, f"scan/_history/{first}") == SCAN
            start, stop = CHUNK_BYTES - 5, 2 * CHUNK_BYTES + 5
            assert await download(site, Range=f"bytes={start}-{stop - 1}") == SCAN[::-1][start:stop]
            await site.ask("GET", "/fhir/Binary/scan", status=416, Accept=PDF, Range=f"bytes={len(SCAN)}-")
            head = await site.ask("HEAD", "/fhir/Binary/scan", Accept=PDF)
            assert (head.headers["content-length"], head.headers["content-type"]) == (str(len(SCAN)), PDF)
            resource = await site.get("Binary/scan")
            assert (b64decode(resource["data"]), "_data" in resource) == (SCAN[::-1], False)

    asyncio.run(main())


def test_a_large_file_may_come_as_json_compressed_or_in_a_bundle() -> None:
    wrapped = json.dumps(binary() | {"data": encodebytes(SCAN).decode()}).replace("+", "\\u002b").encode()
    members = gzip.compress(SCAN[:1_000], 1) + gzip.compress(SCAN[1_000:], 1)

    async def main() -> None:
        async with open_site() as site:
            for content, headers in (
                (wrapped, {"Content_Type": "application/fhir+json"}),
                (json.dumps(binary()).encode(), {}),
                (members, {"Content_Encoding": "gzip"}),
            ):
                assert (await upload(site, content, **headers)).status_code == HTTPStatus.CREATED
                assert await download(site) == SCAN
                await site.ask("DELETE", "/fhir/Binary/scan")
            for type_ in ("transaction", "batch"):
                entries = [{"resource": binary(), "request": {"method": "PUT", "url": "Binary/scan"}}]
                await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": type_, "entry": entries})
                assert await download(site) == SCAN
                await site.ask("DELETE", "/fhir/Binary/scan")

    asyncio.run(main())


def test_a_broken_or_oversized_upload_changes_no_record() -> None:
    whole, as_json = json.dumps(binary()).encode(), {"Content_Type": "application/fhir+json"}

    async def main() -> None:
        async with open_site() as site:
            for content, headers, status in (
                (whole[:-100], as_json, HTTPStatus.BAD_REQUEST),
                (whole[:-100] + b"!" + whole[-99:], as_json, HTTPStatus.UNPROCESSABLE_ENTITY),
                (whole.replace(b"contentType", b"colour"), as_json, HTTPStatus.UNPROCESSABLE_ENTITY),
                (whole.replace(b'"data"', b'"text"'), as_json, HTTPStatus.REQUEST_ENTITY_TOO_LARGE),
                (gzip.compress(SCAN, 1)[:-9], {"Content_Encoding": "gzip"}, HTTPStatus.BAD_REQUEST),
            ):
                assert (await upload(site, content, **headers)).status_code == status
            reader, writer = await asyncio.open_connection(*site.url.removeprefix("http://").split(":"))
            writer.write(
                b"PUT /fhir/Binary/scan HTTP/1.1\r\nHost: localhost\r\nContent-Type: image/png\r\n"
                b"Content-Length: %d\r\n\r\n" % (BINARY_BYTES_MAX + 1)
            )
            assert b" 413 " in await reader.readline()
            writer.close()
            await site.refused(HTTPStatus.NOT_FOUND, "GET", "Binary/scan")

    asyncio.run(main())


def test_a_large_file_reaches_another_site_where_consents_protect_it() -> None:
    async def main() -> None:
        async with open_site("north") as north, open_site("south", peers=[north.url]) as south:
            await north.put(patient())
            await upload(north, X_Security_Context="Patient/1")
            token = (await north.put(consent(denies="Practitioner/17"))).headers["ropewalk-token"]
            assert await download(south, Ropewalk_Token=token) == SCAN
            await south.refused(
                HTTPStatus.FORBIDDEN, "GET", "Binary/scan", Accept=PDF, Ropewalk_Who="Practitioner/17"
            )

    asyncio.run(main())


def test_the_reference_to_a_large_file_is_valid_only_in_its_own_binary() -> None:
    async def main() -> None:
        async with open_site() as site:
            await upload(site, X_Security_Context="Patient/1")
            entries = [{"request": {"method": "GET", "url": "Binary/scan"}}]
            batch = await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "batch", "entry": entries})
            listed = batch.json()["entry"][0]["resource"]
            copy = listed | {"id": "copy"}
            assert "by its id" in await site.refused(HTTPStatus.UNPROCESSABLE_ENTITY, "PUT", "Binary/copy", copy)
            await site.put(listed)
            await site.ask("PATCH", "/fhir/Binary/scan", {"language": "en"})
            assert await download(site) == SCAN
            await site.put(consent(denies="Practitioner/17"))
            del listed["securityContext"]
            await site.refused(HTTPStatus.FORBIDDEN, "PUT", "Binary/scan", listed, Ropewalk_Who="Practitioner/17")

    asyncio.run(main())


def test_base64_is_decoded_wherever_the_body_is_divided() -> None:
    async def read(text: bytes, size: int) -> tuple[bytes, bytes]:
        tail = bytearray()
        return b"".join([each async for each in decoded(pieces(text, size), tail)]), bytes(tail)

    async def main() -> None:
        for size in range(1, 40):
            assert await read(rb'\/\/8\u002b\r\n aGk\u003d","a":"b"}', size) == (b"\xff\xff>hi", b'","a":"b"}')
            for wrong in (b'aGk=aGk="', b'aGk"', rb'aGk=\""', rb'aG\u00"', 'aGké"'.encode(), b"aGk="):
                with pytest.raises(Refused):
                    await read(wrong, size)

    asyncio.run(main())


def test_only_a_top_level_member_is_taken_for_the_data() -> None:
    head = rb'{"id": "data", "meta": {"data": "x", "a": ["}\"data\":\""]}, "data" : "'
    assert (string_start(head + b"AAAA", b"data"), string_start(b'[{"data": "', b"data")) == (len(head), None)


def test_a_stored_log_with_a_file_in_chunks_is_read() -> None:
    site = machine(MemorySegmentStore())
    replay(Path(__file__).parent / "stored" / "chunks.txt", site)

    def content(key: str) -> bytes:
        return bytes(decode_value(site.read(encode_value(key)), Versions)[0].content)

    file = file_in(content("Binary/scan"))
    assert file is not None
    assert (file.size, content(CHUNK_KEY + content(CHUNK_KEY + file.manifest).hex())) == (4, b"scan")


def test_a_stored_manifest_is_read_with_or_without_a_salt() -> None:
    digest = sha256(b"scan").digest()
    assert Manifest.decode(digest * 2) == ([digest.hex()] * 2, b"")
    assert Manifest.decode(digest + b"0123456789abcdef") == ([digest.hex()], b"0123456789abcdef")


def test_a_retry_of_a_new_large_file_gets_the_first_one_s_id() -> None:
    async def main() -> None:
        async with open_site() as site:
            headers = WAIT | {"Content-Type": PDF, "Idempotency-Key": "scan-1"}
            responses = [await site.http.post(f"{site.url}/fhir/Binary", content=SCAN, headers=headers) for _ in "12"]
            assert [each.status_code for each in responses] == [HTTPStatus.CREATED] * 2
            assert responses[0].headers["location"] == responses[1].headers["location"]

    asyncio.run(main())
