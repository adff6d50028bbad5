"""A restored or copied site answers its requests, and sends nothing."""

import asyncio
from http import HTTPStatus

import pytest

from ropewalk.storage.local.memory import MemoryEngine
from tests.systems.clinical.sites import observation, open_site, patient
from tests.systems.clinical.test_strong import slot

pytestmark = pytest.mark.anyio


async def test_a_held_site_searches_exports_and_erases() -> None:
    async with open_site(copy=True) as site:
        for resource in (patient(), observation("o"), slot("s")):
            await site.put(resource)
        assert await site.keys("Observation?_lastUpdated=gt2020") == ["Observation/o"]
        assert await site.keys("Patient", ropewalk_consistency="strong") == ["Patient/1"]
        assert await site.keys("Patient/1/$everything") == ["Patient/1", "Observation/o"]
        assert await site.keys("AuditEvent?patient=1") != []
        await site.ask("POST", "/fhir/Patient", patient(), status=HTTPStatus.OK, if_none_exist="_id=1")
        await site.ask("GET", "/fhir/$export", status=HTTPStatus.ACCEPTED, prefer="respond-async")
        await site.ask("POST", "/fhir/Observation/o/$expunge?expungeEverything=true")


async def test_a_held_site_calls_no_peer_and_no_subscriber_until_it_is_resumed() -> None:
    requests: asyncio.Queue[bytes] = asyncio.Queue()

    async def note(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.put_nowait(await reader.readline())
        writer.close()

    async with await asyncio.start_server(note, "127.0.0.1", 0) as server:
        url, engine = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", MemoryEngine()
        channel = {"type": "rest-hook", "endpoint": f"{url}/hook"}
        subscription = {"status": "requested", "reason": "a test", "criteria": "Patient", "channel": channel}
        async with open_site(engine=engine, copy=True):
            pass
        async with open_site(engine=engine, peers=[f"{url}/peer"], subscriptions=True) as site:
            await site.put({"resourceType": "Subscription", "id": "s", **subscription})
            await site.put(patient())
            assert "Patient/1" in await site.keys("Patient")
            await site.refused(HTTPStatus.SERVICE_UNAVAILABLE, "PUT", "Slot/s", slot("s"))
            assert requests.empty()
            await site.node.cluster.hold.resume()
            async with asyncio.timeout(30):
                lines = b""
                while not (b"/hook" in lines and b"/peer" in lines):
                    lines += await requests.get()
