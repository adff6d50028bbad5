"""Stages run as companions of one service, and hear one another."""

import asyncio
from collections.abc import Mapping
from http import HTTPStatus

import pytest

from ropewalk import Applied, Entry, Publish, Service, open_engine, open_node
from ropewalk.core.event_feed import Feed
from ropewalk.core.partitioning import partition_of
from ropewalk.errors import Rejected
from ropewalk.events.messages import ReceivedEvent
from ropewalk.host.ports import claim_ports
from ropewalk.http.server import serving
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.systems.logistics.devices.routes import device_operations
from ropewalk.systems.logistics.service import logistics_with
from ropewalk.systems.logistics.stages import Stage, joined
from ropewalk.systems.logistics.tracks.messages import fixes_in
from ropewalk.systems.logistics.tracks.service import tracks_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until


def _echo(_: Mapping[str, int], entry: Entry[ReceivedEvent]) -> Applied[int]:
    return Applied(None, effects=[Publish("seen", fix.device) for fix in fixes_in(entry.command.data)])


def test_a_stage_hears_the_fixes_of_tracks_and_its_events_are_below_its_name() -> None:
    echo = Service.keyed("echo", commands=ReceivedEvent, messages=ReceivedEvent, value=int, apply=_echo)

    async def main() -> None:
        async with client_of(joined([tracks_with(1, device_operations()), Stage(echo, hears=("tracks",))])) as (
            client,
            _,
        ):
            assert (await client.get("/?id=van&lat=52.5&lon=13.4")).json()["new"] == 1
            told = (await client.get("/echo/events/0?wait_s=15")).json()["events"]
            assert [(each["kind"], each["subject"]) for each in told] == [("seen", "van")]

    asyncio.run(main())


def test_stages_on_two_nodes_hear_each_other_and_answer_only_for_themselves() -> None:
    async def main() -> None:
        tracks = logistics_with(stages=["tracks"], partitions=2)
        async with open_node(tracks, open_engine("memory:")) as one, serving(one, port=0) as url:
            places = logistics_with(stages=["places"], partitions=2, elsewhere={"tracks": url})
            async with client_of(places) as (client, _), httpx.AsyncClient(base_url=url) as devices:
                await client.put("/geofences/depot", json={"type": "Point", "coordinates": [13.4, 52.5], "metres": 9})
                assert (await devices.get("/?id=van&lat=52.5&lon=13.4")).is_success
                partition = partition_of("van", 2)
                told = await client.get(f"/places/events/{partition}?wait_s=15", timeout=20)
                assert [each["kind"] for each in told.json()["events"]] == ["geofence.entered"]
                assert [each["left"] for each in (await client.get("/visits?device=van")).json()["items"]] == [None]
                assert (await client.get("/position?device=van")).status_code == HTTPStatus.NOT_FOUND

    asyncio.run(main())


def test_arrivals_reads_no_fix_before_its_plan_while_shipments_is_down(caplog: pytest.LogCaptureFixture) -> None:
    [port] = claim_ports(1)
    others = logistics_with(stages=["tracks", "arrivals"], elsewhere={"shipments": f"http://127.0.0.1:{port}"})
    plan = {"epcs": [], "device": "van", "to": {"lat": 52.5, "lon": 13.4, "metres": 200}}

    async def main() -> None:
        async with client_of(logistics_with(stages=["shipments"])) as (planner, shipments):
            assert (await planner.put("/shipments/order-7", json=plan)).is_success
            async with client_of(others) as (client, _):
                for hour, lat in enumerate((52.6, 52.5, 52.4)):
                    fix = f"/?id=van&lat={lat}&lon=13.4&timestamp={1_767_225_600 + 3_600 * hour}"
                    assert (await client.get(fix)).is_success
                await until(lambda: "arrivals follows tracks/0: It waits for the events of shipments" in caplog.text)
                async with serving(shipments, port=port):
                    wait = Wait()
                    while not (arrived := (await client.get("/arrivals/order-7")).json().get("arrived")):
                        await wait.pause(0.05)
                    assert arrived == "2026-01-01T01:00:00Z"

    asyncio.run(main())


def test_a_stage_that_only_hears_in_order_goes_on_without_an_unreachable_source() -> None:
    [port] = claim_ports(1)
    echo = Service.keyed("echo", commands=ReceivedEvent, messages=ReceivedEvent, value=int, apply=_echo)
    stages = [tracks_with(1, device_operations()), Stage(echo, hears=("shipments", "tracks"), hears_in_order=True)]

    async def main() -> None:
        async with client_of(joined(stages, elsewhere={"shipments": f"http://127.0.0.1:{port}"})) as (client, _):
            assert (await client.get("/?id=van&lat=52.5&lon=13.4")).is_success
            events = (await client.get("/echo/events/0?wait_s=60", timeout=70)).json()["events"]
            assert [each["subject"] for each in events] == ["van"]

    asyncio.run(main())


def test_a_stage_that_was_away_for_too_long_says_so_and_may_go_on(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(Feed.__init__, "__kwdefaults__", {"count_max": 2, "bytes_max": 10_000})

    async def main() -> None:
        tracks = logistics_with(stages=["tracks"], events_kept=EventsKept(for_s=1e-9))
        async with open_node(tracks, open_engine("memory:")) as one, serving(one, port=0) as url:
            async with httpx.AsyncClient(base_url=url) as devices:
                for second in range(6):
                    fix = f"/?id=van&lat=52.5&lon=13.4&timestamp={1_767_225_600 + second}"
                    assert (await devices.get(fix)).is_success
            for accept_missed in (False, True):
                echo = Service.keyed("echo", commands=ReceivedEvent, messages=ReceivedEvent, value=int, apply=_echo)
                stages = joined(
                    [Stage(echo, hears=("tracks",))], elsewhere={"tracks": url}, accept_missed=accept_missed
                )
                async with client_of(stages) as (client, _):
                    if accept_missed:
                        told = (await client.get("/echo/events/0?wait_s=60", timeout=70)).json()["events"]
                        assert {each["subject"] for each in told} == {"van"}
                        continue
                    async with asyncio.timeout(60):
                        wait = Wait()
                        while "So echo has missed 4 events, and hears nothing more of tracks/0" not in caplog.text:
                            await wait.pause(0)

    asyncio.run(main())


def test_a_stage_needs_to_know_where_the_stages_run_that_it_hears() -> None:
    with pytest.raises(Rejected, match="places hears tracks, which does not run here"):
        logistics_with(stages=["places"])
    for url in ("", "localhost:8080", "ftp://localhost"):
        with pytest.raises(Rejected, match="Invalid URL"):
            logistics_with(stages=["places"], elsewhere={"tracks": url})
    with pytest.raises(Rejected, match="no stage 'place'"):
        logistics_with(stages=["place"])
