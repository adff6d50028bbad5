"""Shipments on their way: they arrive once, with the first fix that is near enough, whatever is heard first."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec import to_builtins

from ropewalk.core.chain import Position
from ropewalk.core.keyed import Entry
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.subscriptions import heard_all
from ropewalk.http.clients.client import connect
from ropewalk.runtime.node.node import Node
from ropewalk.systems.logistics.arrivals.estimates import Estimate, Made, Past, Point, estimate, learnt
from ropewalk.systems.logistics.arrivals.machine import _drive, _forward, apply
from ropewalk.systems.logistics.arrivals.state import Followed, Trip, Value
from ropewalk.systems.logistics.service import logistics_with
from ropewalk.systems.logistics.shipments.limits import FOLLOWED_MAX
from ropewalk.systems.logistics.shipments.messages import PLANNED, Place, Shipment
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.logistics.shipments.events import document, event

GOAL = {"lat": 52.5, "lon": 13.4, "metres": 200}
NOTHING = dict.fromkeys(("early", "eta", "late", "arrived"))


def fix(minute: int, north: float, device: str = "van") -> dict[str, Any]:
    """A fix so many degrees north of the goal."""
    return {"device": device, "time": f"2026-01-01T09:{minute:02}:00Z", "lat": 52.5 + north, "lon": 13.4}


class Depot:
    """Logistics, with what its users do."""

    def __init__(self, client: httpx.AsyncClient, node: Node) -> None:
        self.client = client
        self._stages = node.companions

    async def send(self, *fixes: dict[str, Any]) -> None:
        assert (await self.client.post("/fixes", content="\n".join(map(json.dumps, fixes)))).is_success

    async def plan(self, id_: str = "order-7", device: str = "van") -> None:
        shipment = {"epcs": [], "device": device, "to": GOAL}
        assert (await self.client.put(f"/shipments/{id_}", json=shipment)).is_success

    async def arrival(self, id_: str = "order-7") -> dict[str, Any]:
        """When a shipment arrives, as soon as all that was sent is heard."""
        for name in ("shipments", "tracks"):
            async with connect(self._stages[name]) as stage:
                await heard_all(self._stages["arrivals"], name, stage)
        told: dict[str, Any] = (await self.client.get(f"/arrivals/{id_}")).json()
        return told


@asynccontextmanager
async def depot(*stages: str, engine: str = "memory:") -> AsyncIterator[Depot]:
    async with client_of(logistics_with(stages=stages), engine=engine) as (client, node):
        yield Depot(client, node)


def with_depot(check: Callable[[Depot], Awaitable[None]]) -> None:
    async def main() -> None:
        async with depot() as opened:
            await check(opened)

    asyncio.run(main())


def test_a_shipment_waits_is_under_way_and_arrives_once() -> None:
    async def check(depot: Depot) -> None:
        assert problem(await depot.client.get("/arrivals/order-7"))["status"] == 404
        await depot.send(fix(0, 0.0))
        await depot.plan()
        assert (await depot.client.get("/arrivals/order-7")).json() == {"status": "waiting", **NOTHING}
        await depot.send(fix(10, 0.2), fix(20, 0.1))
        assert await depot.arrival() == {"estimated_at": "2026-01-01T09:20:00Z", "is_stale": True} | {
            **NOTHING,
            "status": "under_way",
            "eta": "2026-01-01T09:30:00Z",
        }
        arrived = {**NOTHING, "status": "arrived", "arrived": "2026-01-01T09:31:00Z"}
        await depot.send(fix(31, 0.001), fix(32, 0.0), fix(33, 0.3))
        assert await depot.arrival() == arrived
        await depot.send(fix(25, 0.0), fix(40, 0.0))
        assert await depot.arrival() == arrived
        told = (await depot.client.get("/arrivals/events/0")).json()["events"]
        assert [each["data"] for each in told if each["kind"] == "shipment.arrival"] == [
            {"shipment": "order-7", "device": "van", "arrived": "2026-01-01T09:31:00Z"}
        ]

    with_depot(check)


def test_a_stage_that_was_stopped_finds_out_which_fixes_came_after_their_shipment(tmp_path: Path) -> None:
    engine = f"sqlite:{tmp_path}"
    items = [f"urn:x:{number}" for number in range(4 * EVENTS_READ_MAX)]

    async def main() -> None:
        async with depot("tracks", "shipments", engine=engine) as opened:
            # So much is told before the shipment that its fix is read long before it.
            assert (await opened.client.post("/epcis/capture", json=document(event(epcList=items)))).is_success
            await opened.send(fix(0, 0.0))
            await opened.plan()
            await opened.send(fix(1, 0.1), fix(2, 0.0))
        async with depot("tracks", "shipments", "arrivals", engine=engine) as opened:
            assert (await opened.arrival())["arrived"] == "2026-01-01T09:02:00Z"

    asyncio.run(main())


def test_a_shipment_that_gets_another_device_begins_again() -> None:
    async def check(depot: Depot) -> None:
        await depot.plan()
        await depot.send(fix(1, 0.1))
        assert (await depot.arrival())["status"] == "under_way"
        await depot.plan(device="lorry")
        assert (await depot.arrival())["status"] == "waiting"
        await depot.send(fix(2, 0.0), fix(3, 0.0, "lorry"))
        assert (await depot.arrival())["arrived"] == "2026-01-01T09:03:00Z"

    with_depot(check)


def test_shipments_of_one_device_arrive_each_at_its_place() -> None:
    async def check(depot: Depot) -> None:
        for id_ in ("order-1", "order-2"):
            await depot.plan(id_)
        far = {"epcs": [], "device": "van", "to": {**GOAL, "lat": 52.4}}
        assert (await depot.client.put("/shipments/order-3", json=far)).is_success
        await depot.send(fix(1, 0.1), fix(2, 0.0), fix(1, 0.0, "lorry"), fix(3, -0.05))
        arrived = [(await depot.arrival(f"order-{number}"))["arrived"] for number in (1, 2, 3)]
        assert arrived == ["2026-01-01T09:02:00Z"] * 2 + [None]
        await depot.send(fix(4, -0.1))
        assert (await depot.arrival("order-3"))["arrived"] == "2026-01-01T09:04:00Z"

    with_depot(check)


def test_later_shipments_have_a_range_and_the_record_says_how_often_it_held() -> None:
    async def check(depot: Depot) -> None:
        for number in range(3):
            device = f"van-{number}"
            await depot.plan(device, device)
            await depot.send(fix(0, 0.3, device), fix(10, 0.2, device))
            assert ((await depot.arrival(device))["early"] is None) == (number == 0)
            await depot.send(fix(20, 0.1, device), fix(30, 0.0, device))
            assert (await depot.arrival(device))["status"] == "arrived"
        items = (await depot.client.get("/arrivals")).json()["items"]
        assert [(each["ahead_s"], each["estimates"], each["held"]) for each in items] == [
            (900, 3, 1.0),
            (1_800, 5, 1.0),
        ]

    with_depot(check)


def test_a_fix_at_the_very_place_is_estimated_once() -> None:
    trip = Trip("van", Place(52.5, 13.4, 0.001), 0)
    past = learnt(Past(), [Made(Point(0, 1_000), 0, Estimate(60_000))], 60_000)
    assert len(_forward(trip, past, [(time_ms, 0.5) for time_ms in range(20)]).made) == 1


@pytest.mark.parametrize(("version", "first"), [(5, 2), (6, 0)])
def test_only_old_records_end_the_following_of_a_devices_oldest_shipments(version: int, first: int) -> None:
    state: dict[str, Value] = {}
    for number in range(FOLLOWED_MAX + 2):
        shipment = Shipment((), "van", Place(52.5, 13.4, 200))
        planned = ReceivedEvent("shipments/0", number + 1, 0, PLANNED, f"order-{number}", to_builtins(shipment))
        state.update(apply(state, Entry(planned, 0, Position(1), version=version)).writes)  # type: ignore[arg-type]
    followed = state["dvan"]
    assert isinstance(followed, Followed)
    assert followed.shipments == tuple(f"order-{number}" for number in range(first, FOLLOWED_MAX + 2))


@pytest.mark.anyio
@pytest.mark.parametrize("stop", [{}, {"stop": 1}])
async def test_a_shipment_is_refused_while_its_device_has_too_many_open_ones(stop, monkeypatch) -> None:
    monkeypatch.setattr("ropewalk.systems.logistics.arrivals.machine.FOLLOWED_MAX", 2)
    monkeypatch.setattr("ropewalk.systems.logistics.shipments.routes._ROOM_S", 20.0)
    shipment = {"device": "van", "to": {"lat": 52.5, "lon": 13.4, "metres": 200}, **stop}
    async with client_of(logistics_with()) as (client, _):

        async def is_followed(id_: str) -> bool:
            return (await client.get(f"/arrivals/{id_}")).is_success

        for id_ in "abb":
            (await client.put(f"/shipments/{id_}", json=shipment)).raise_for_status()
            await until(partial(is_followed, id_))
        refused = await client.put("/shipments/c", json=shipment)
        assert (refused.status_code, (await client.get("/shipments/c")).status_code) == (409, 404)
        assert (await client.put("/shipments/c", json=shipment | {"device": "lorry"})).is_success


def test_a_vague_fix_and_a_jump_do_not_arrive_but_a_stored_fix_does() -> None:
    async def check(depot: Depot) -> None:
        await depot.plan()
        await depot.send(fix(10, 0.9), fix(11, 0.0), fix(12, 0.9), {**fix(30, 0.0), "accuracy": 3_500}, fix(59, 0.1))
        await depot.send(fix(0, 0.0))
        assert (await depot.arrival())["status"] == "under_way"
        await depot.send(fix(40, 0.0))
        assert (await depot.arrival())["arrived"] == "2026-01-01T09:40:00Z"

    with_depot(check)


@pytest.mark.parametrize("night", [range(0, 720, 1), range(0, 720, 30), (0,)])
def test_standing_time_does_not_count_for_the_estimate(night: Iterable[int]) -> None:
    """A lorry drives 10 km at 1 km a minute, stands for 12 hours, and drives 10 km more."""
    before = [(minute - 10, 110 - minute) for minute in range(10)]
    fixes = [*before, *[(minute, 100) for minute in night], *[(720 + minute, 100 - minute) for minute in range(11)]]
    trip = _drive(Trip("van", Place(0, 0, 200), 0), Past(), [(minute * 60_000, km * 1e3) for minute, km in fixes])
    assert estimate(Past(), trip.start, trip.now).at_ms / 60_000 - 730 == pytest.approx(90, rel=0.2)


def test_a_withdrawn_arrival_is_published_and_forgotten_and_can_happen_again() -> None:
    async def check(depot: Depot) -> None:
        await depot.plan()
        await depot.send(fix(0, 0.2), fix(10, 0.1), fix(20, 0.0))
        assert (await depot.arrival())["status"] == "arrived"
        assert (await depot.client.delete("/arrivals/order-7")).json()["status"] == "waiting"
        assert (await depot.client.delete("/arrivals/order-7")).status_code == 409
        assert (await depot.client.get("/arrivals")).json() == {"items": []}
        await depot.send(fix(30, 0.0))
        assert (await depot.arrival())["arrived"] == "2026-01-01T09:30:00Z"
        told = (await depot.client.get("/arrivals/events/0")).json()["events"]
        assert [each["kind"][9:] for each in told[1:]] == ["arrival", "arrival_withdrawn", "arrival"]

    with_depot(check)


def test_shipments_are_listed_and_a_deleted_one_never_arrives() -> None:
    async def check(depot: Depot) -> None:
        for id_ in ("order-7", "order-8", "order-9"):
            await depot.plan(id_)
        assert (await depot.client.delete("/shipments/order-7")).json() == {"id": "order-7"}
        assert (await depot.client.delete("/shipments/order-7")).status_code == 404
        first = (await depot.client.get("/shipments?limit=1")).json()
        assert first == {"items": [{"id": "order-8", "device": "van", "to": GOAL, "items": 0}], "next": "order-8"}
        assert len((await depot.client.get("/shipments?after=order-8")).json()["items"]) == 1
        await depot.send(fix(0, 0.0))
        await depot.arrival("order-8")
        told = (await depot.client.get("/arrivals/events/0")).json()["events"]
        assert [each["subject"] for each in told if each["kind"] == "shipment.arrival"] == ["order-8", "order-9"]

    with_depot(check)


def test_an_old_estimate_is_stale_and_a_round_has_none() -> None:
    async def check(depot: Depot) -> None:
        await depot.plan()
        await depot.plan("same place")
        await depot.send(fix(0, 0.3), fix(10, 0.2))
        arrival = await depot.arrival()
        assert (arrival["estimated_at"], arrival["is_stale"]) == ("2026-01-01T09:10:00Z", True)
        await depot.client.put("/shipments/elsewhere", json={"device": "van", "to": GOAL | {"lon": 14}})
        assert await depot.arrival() == {"status": "under_way", **NOTHING}

    with_depot(check)


def test_buffered_fixes_from_before_a_shipment_are_no_arrival() -> None:
    async def check(depot: Depot) -> None:
        def ago(minutes: int) -> str:
            return (datetime.now(UTC) - timedelta(minutes=minutes)).isoformat()

        await depot.client.put("/shipments/timed", json={"device": "van", "to": GOAL, "departs": ago(30)})
        await depot.send(fix(0, 0) | {"time": ago(90)})
        assert (await depot.arrival("timed"))["status"] == "waiting"
        await depot.plan()
        await depot.send(
            *(fix(0, north) | {"time": ago(minutes)} for minutes, north in ((60, 0), (10, 0.3), (0, 0.2)))
        )
        assert [(await depot.arrival(each))["is_stale"] for each in ("timed", "order-7")] == [False, False]

    with_depot(check)


@pytest.mark.parametrize("stop", [{}, {"stop": 1}])
@pytest.mark.parametrize(("path", "status"), [("/", "under_way"), ("/fixes", "arrived")])
def test_an_earlier_visit_counts_in_a_recorded_trip_but_not_in_a_device_s_buffer(path, status, stop) -> None:
    async def check(depot: Depot) -> None:
        async def send(*places: tuple[int, float]) -> None:
            fixes = [
                fix(0, north) | {"time": (datetime.now(UTC) - timedelta(minutes=ago)).isoformat()}
                for ago, north in places
            ]
            if path == "/fixes":
                await depot.send(*fixes)
                return
            rows = [
                {"coords": {"latitude": it["lat"], "longitude": it["lon"]}, "timestamp": it["time"]} for it in fixes
            ]
            assert (await depot.client.post(path, json={"device_id": "van", "location": rows})).is_success

        await depot.client.put("/shipments/order-7", json={"device": "van", "to": GOAL, **stop})
        await send((185, -0.02), (180, 0), (175, 0.02))
        await send((60, 0.1), (30, 0.1))
        await send((120, 0), (118, 0), (116, 0))
        assert (await depot.arrival())["status"] == status
        await send((1, 0.01), (0, 0))
        assert (await depot.arrival())["status"] == "arrived"

    with_depot(check)
