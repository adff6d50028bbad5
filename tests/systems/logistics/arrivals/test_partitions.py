"""Arrivals and notices in several partitions, with rounds, over HTTP."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.cli.data.restore import restore
from ropewalk.errors import Rejected
from ropewalk.storage.local.identity import FolderRegister, resume_all
from ropewalk.systems.logistics.service import logistics, logistics_with
from tests.events.webhooks.receiver import receiving
from tests.runtime.backups.test_backup import back_up
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

pytestmark = pytest.mark.anyio

VANS = [f"van/{number}" for number in range(8)]
PARTITIONED = logistics_with(partitions=2, arrival_partitions=2, notice_partitions=3)


async def plan(client: httpx.AsyncClient, id_: str, device: str, stop: int) -> None:
    shipment = {"device": device, "stop": stop, "to": {"lat": 52 + stop / 100, "lon": 13, "metres": 100}}
    assert (await client.put(f"/shipments/{id_}", json=shipment)).json()["stop"] == stop


async def drive_to(client: httpx.AsyncClient, stop: int) -> None:
    fix = {"time": f"2026-01-01T09:{3 * stop:02}:00Z", "lat": 52 + stop / 100, "lon": 13}
    lines = [json.dumps({"device": each, **fix}) for each in VANS]
    (await client.post("/fixes", content="\n".join(lines))).raise_for_status()


async def open_shipments(client: httpx.AsyncClient) -> list[tuple[str, str]]:
    page: dict[str, Any] = {"next": ":"}
    rows = []
    while page["next"]:
        page = (await client.get("/open-shipments", params={"limit": 3, "after": page["next"]})).json()
        rows += [(each["device"], each["id"]) for each in page["items"]]
    return rows


async def until_open(client: httpx.AsyncClient, expected: list[tuple[str, str]]) -> None:
    wait = Wait()
    while await open_shipments(client) != expected:
        await wait.pause()


async def test_a_shipment_is_followed_by_one_partition_as_it_changes_its_van(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with client_of(PARTITIONED) as (client, _):
        for stop, van in enumerate(VANS):
            await plan(client, "parcel", van, stop)
            assert (await client.get("/arrivals/parcel")).is_success
            await until_open(client, [(van, "parcel")])
            await drive_to(client, stop)
            await until_open(client, [])
            assert (await client.delete("/arrivals/parcel")).is_success
            assert (await client.get("/round", params={"device": van})).json()["items"][0]["arrival"]["stop"] == stop
        await client.delete("/shipments/parcel")
        await until_open(client, [])
        assert (await client.get("/arrivals/parcel")).status_code == 404
        assert (await client.delete("/arrivals/parcel")).status_code == 404
    assert "goes on without" not in caplog.text


async def test_rounds_and_webhooks_go_on_after_tracks_is_split(tmp_path: Path) -> None:
    parcels = [(f"{van[-1]}-{stop}", van, stop) for van in VANS for stop in (1, 2)]
    async with receiving() as general, receiving() as estimates:
        async with client_of(PARTITIONED, engine=f"sqlite:{tmp_path / 'two'}") as (client, node):
            await client.post("/webhooks", json={"url": general.url})
            await client.post("/webhooks", json={"url": estimates.url, "kinds": ["shipment.eta"]})
            for each in parcels:
                await plan(client, *each)
            await drive_to(client, 0)
            await estimates.wait_until(lambda: len({got.event["subject"] for got in estimates.got}) == len(parcels))
            assert await open_shipments(client) == [(van, id_) for id_, van, _ in parcels]
            await drive_to(client, 1)
            (tmp_path / "backup").write_bytes(await back_up(node))
        engine = f"sqlite:{tmp_path / 'four'}"
        words = [str(tmp_path / "backup"), "logistics", "--partitions", "4", "--engine", engine]
        restored = await asyncio.to_thread(CliRunner().invoke, restore, words)
        assert restored.exit_code == 0, restored.output
        await resume_all(FolderRegister(tmp_path / "four"))
        grown = logistics_with(partitions=4, arrival_partitions=2, notice_partitions=3)
        async with client_of(grown, engine=engine) as (client, _):
            await until_open(client, [(van, id_) for id_, van, stop in parcels if stop == 2])
            await drive_to(client, 2)
            await general.wait_until(lambda: len({got.event["subject"] for got in general.got}) == len(parcels))
            assert {got.event["type"] for got in general.got} == {"shipment.arrival"}
            assert (await client.get("/arrivals")).json()["items"][0]["estimates"] == len(VANS)


async def test_existing_data_keeps_its_layout(tmp_path: Path) -> None:
    engine = f"sqlite:{tmp_path}"
    async with client_of(logistics_with(partitions=2), engine=engine) as (client, _):
        await plan(client, "parcel", "van", 1)
        await until_open(client, [("van", "parcel")])
    more_arrivals = logistics_with(partitions=2, arrival_partitions=2)
    more_notices = logistics_with(partitions=2, notice_partitions=2)
    for changed in (more_arrivals, more_notices):
        with pytest.raises(Rejected, match=r"was started with 2\. Start it with 1\. Its state can't be divided"):
            async with client_of(changed, engine=engine):
                pass
    async with client_of(logistics_with(partitions=2), engine=engine) as (client, _):
        assert await open_shipments(client) == [("van", "parcel")]


def test_arrivals_must_divide_tracks() -> None:
    with pytest.raises(Rejected, match="Use --partitions 2, or a multiple"):
        logistics_with(partitions=3, arrival_partitions=2)


async def test_a_stop_must_be_an_integer() -> None:
    async with client_of(logistics) as (client, _):
        for stop in ("1", 1.5, True, 2**64):
            shipment = {"device": "van", "stop": stop, "to": {"lat": 1, "lon": 1, "metres": 1}}
            assert (await client.put("/shipments/parcel", json=shipment)).status_code == 400
