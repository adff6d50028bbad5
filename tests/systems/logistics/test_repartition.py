"""Logistics gets more partitions: no fix, geofence or visit is lost or doubled, and the stages go on."""

import asyncio
import json
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk import open_node
from ropewalk.cli.data.restore import restore
from ropewalk.errors import Rejected
from ropewalk.http.server import serving
from ropewalk.storage.local.identity import FolderRegister, resume_all
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.logistics.repartition import logistics_to_divide
from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.backups.test_backup import back_up
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

DEVICES = [f"van-{number}" for number in range(20)]
DEPOT = {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500}


def fixes(hour: int, *, lat: float) -> str:
    """A fix of each device."""
    rows = [{"device": each, "time": f"2026-01-01T{hour:02}:00:00Z", "lat": lat, "lon": 13.4} for each in DEVICES]
    return "\n".join(map(json.dumps, rows))


async def visits(client: httpx.AsyncClient) -> list[tuple[str, str, str | None]]:
    """The visits of all devices, when each has so many."""
    items = (await client.get("/visits?limit=1000")).json()["items"]
    return sorted((each["device"], each["entered"][11:13], each["left"] and each["left"][11:13]) for each in items)


async def visits_until(client: httpx.AsyncClient, wanted: list[tuple[str, str, str | None]]) -> None:
    async with asyncio.timeout(60):
        wait = Wait()
        while await visits(client) != wanted:
            await wait.pause()


async def told(client: httpx.AsyncClient) -> dict[str, Any]:
    """What users see of each device and geofence."""
    paths = [f"/track?device={each}" for each in DEVICES] + [f"/position?device={each}" for each in DEVICES]
    return {path: (await client.get(path)).raise_for_status().json() for path in (*paths, "/geofences", "/set-aside")}


@asynccontextmanager
async def client_at(node: Any) -> Any:
    async with serving(node, port=0) as url, httpx.AsyncClient(base_url=url, timeout=60) as client:
        yield client


def test_everything_is_there_in_more_partitions_and_goes_on(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            open_node(logistics_with(partitions=2), SqliteEngine(tmp_path / "two")) as node,
            client_at(node) as client,
        ):
            await client.put("/geofences/depot", json=DEPOT)
            await client.post("/fixes", content=fixes(8, lat=52.5))
            await client.post("/fixes", content=fixes(9, lat=53.0))
            await client.post("/fixes", content=json.dumps({"device": "boat", "lat": 0, "lon": 0}))
            before = await told(client)
            # Places may not have heard of these yet.
            await client.post("/fixes", content=fixes(10, lat=52.5))
            (tmp_path / "backup").write_bytes(await back_up(node))
        words = ["logistics", "--partitions", "4", "--engine", f"sqlite:{tmp_path / 'four'}"]
        restored = await asyncio.to_thread(CliRunner().invoke, restore, [str(tmp_path / "backup"), *words])
        assert restored.exit_code == 0, restored.output
        await resume_all(FolderRegister(tmp_path / "four"))
        assert "Next: start it with --partitions 4." in restored.output
        async with (
            open_node(logistics_with(partitions=4), SqliteEngine(tmp_path / "four")) as node,
            client_at(node) as client,
        ):
            await visits_until(
                client, sorted([(each, "08", "09") for each in DEVICES] + [(each, "10", None) for each in DEVICES])
            )
            after = await told(client)
            for path in ("/geofences", "/set-aside"):
                assert after[path] == before[path]
            for device in DEVICES:
                items = after[f"/track?device={device}"]["items"]
                assert items[:2] == before[f"/track?device={device}"]["items"]
                assert [each["time"][11:13] for each in items] == ["08", "09", "10"]
            again = (await client.post("/fixes", content=fixes(9, lat=53.0))).json()
            assert (again["new"], again["repeated"]) == (0, len(DEVICES))
            await client.post("/fixes", content=fixes(11, lat=53.0))
            await visits_until(
                client, sorted([(each, "08", "09") for each in DEVICES] + [(each, "10", "11") for each in DEVICES])
            )
            for device in DEVICES[1:]:
                await client.delete(f"/devices/{device}")
            await visits_until(client, [(DEVICES[0], "08", "09"), (DEVICES[0], "10", "11")])

    asyncio.run(main())


def test_tracks_and_places_are_divided_together() -> None:
    with pytest.raises(Rejected, match="tracks and places can only be divided together, but the data has tracks"):
        logistics_to_divide(["tracks"], partitions=2)
