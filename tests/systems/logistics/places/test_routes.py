"""Geofences over HTTP: who is where, and since when."""

import asyncio
from http import HTTPStatus

from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx

DEPOT = {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500}
CITY = {"type": "Polygon", "coordinates": [[[13, 52], [14, 52], [14, 53], [13, 53], [13, 52]]]}
START = 1_700_000_000_000


def lines(*fixes: tuple[str, int, float, float]) -> str:
    return "\n".join(
        f'{{"device": "{device}", "time": {START + hour * 3_600_000}, "lat": {lat}, "lon": {lon}}}'
        for device, hour, lat, lon in fixes
    )


async def events_of(client: httpx.AsyncClient, count: int) -> list[tuple[str, str]]:
    """The first events of places, when there are so many."""
    told: list[dict[str, object]] = []
    while len(told) < count:
        told += (await client.get(f"/places/events/0?wait_s=15&after={len(told)}")).json()["events"]
    return [(each["kind"], each["data"]["geofence"]) for each in told]


def test_a_device_enters_and_leaves_in_turn_also_when_its_fixes_come_shuffled_and_twice() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            for id_, shape in (("depot", DEPOT), ("city", CITY)):
                assert (await client.put(f"/geofences/{id_}", json=shape)).json() == shape
                assert (await client.get(f"/geofences/{id_}")).json() == shape
            trip = [("van", 0, 52.5, 13.4), ("van", 1, 52.6, 13.4), ("van", 2, 52.5, 13.4), ("van", 3, 54, 13.4)]
            for upload in ([trip[1], trip[0], trip[1]], [trip[0]], trip[::-1]):
                await client.post("/fixes", content=lines(*upload))
            assert await events_of(client, 6) == [
                ("geofence.entered", "city"),
                ("geofence.entered", "depot"),
                ("geofence.left", "depot"),
                ("geofence.entered", "depot"),
                ("geofence.left", "city"),
                ("geofence.left", "depot"),
            ]
            visits = (await client.get("/visits?device=van&geofence=depot")).json()["items"]
            assert [(each["entered"][11:13], each["left"][11:13]) for each in visits] == [("22", "23"), ("00", "01")]

    asyncio.run(main())


def test_visits_are_listed_over_all_partitions() -> None:
    async def main() -> None:
        async with client_of(logistics_with(partitions=3)) as (client, node):
            await client.put("/geofences/depot", json=DEPOT)
            devices = [f"van-{number}" for number in range(8)]
            await client.post("/fixes", content=lines(*[(each, 0, 52.5, 13.4) for each in devices]))
            for partition in node.companions["places"].partitions:
                await partition.read_events(0, wait_s=15)
            visits = (await client.get("/visits?geofence=depot")).json()["items"]
            assert [(each["device"], each["left"]) for each in visits] == [(each, None) for each in devices]
            assert (await client.get("/visits?device=nobody")).json() == {"items": []}

    asyncio.run(main())


def test_an_invalid_geofence_is_refused() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            open_ring = {"type": "Polygon", "coordinates": [[[13, 52], [14, 52], [14, 53], [13, 53]]]}
            for shape in (open_ring, {**DEPOT, "coordinates": [13, 95]}, {"type": "Point", "coordinates": [13, 52]}):
                assert (await client.put("/geofences/x", json=shape)).is_client_error
            missing = await client.get("/geofences/x")
            assert (missing.status_code, missing.json()["detail"]) == (404, "Nothing was found for id 'x'.")

    asyncio.run(main())


def test_geofences_are_listed_by_name_page_by_page() -> None:
    async def main() -> None:
        async with client_of(logistics_with(partitions=2)) as (client, _):
            assert (await client.get("/geofences")).json() == {"items": [], "next": None}
            for id_, shape in (("depot", DEPOT), ("city", CITY)):
                await client.put(f"/geofences/{id_}", json=shape)
            first = (await client.get("/geofences?limit=1")).json()
            assert first == {"items": [{"id": "city", "shape": CITY}], "next": "city"}
            rest = (await client.get("/geofences?after=city")).json()
            assert rest == {"items": [{"id": "depot", "shape": DEPOT}], "next": None}
            assert (await client.get("/geofences?limit=101")).status_code == HTTPStatus.BAD_REQUEST

    asyncio.run(main())


def test_a_shape_may_have_the_other_fields_of_geojson() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            for shape in (DEPOT, CITY):
                exported = {**shape, "bbox": [13, 52, 14, 53], "crs": {"type": "name"}}
                assert (await client.put("/geofences/x", json=exported)).json() == shape

    asyncio.run(main())


def test_features_and_collections_are_reduced_to_their_shape() -> None:
    def feature(geometry: object, **properties: object) -> dict[str, object]:
        return {"type": "Feature", "id": 1, "properties": properties, "geometry": geometry}

    async def main() -> None:
        point = {"type": "Point", "coordinates": DEPOT["coordinates"]}
        twice = {"type": "MultiPolygon", "coordinates": [CITY["coordinates"]] * 2}
        async with client_of(logistics_with()) as (client, _):
            for given, shape in (
                (feature(CITY), CITY),
                (feature(point, radius=500), DEPOT),
                ({"type": "FeatureCollection", "name": "x", "features": [feature(CITY), feature(CITY)]}, twice),
                ({"type": "GeometryCollection", "geometries": [twice]}, twice),
            ):
                assert (await client.put("/geofences/x", json=given)).json() == shape
            for given, cause in (
                (feature(point), "no area"),
                (feature({"type": "LineString", "coordinates": []}), "no area"),
                (feature({"type": "Polygon"}), "coordinates"),
                ({"type": "FeatureCollection", "features": []}, "no geometry"),
                ({"type": "GeometryCollection", "geometries": [CITY, DEPOT]}, "circle"),
            ):
                assert cause in (await client.put("/geofences/x", json=given)).json()["detail"]

    asyncio.run(main())


def test_a_device_with_a_line_break_in_its_name_is_deleted_by_that_name() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            await client.post("/fixes", content=lines(*[(name, 0, 52.5, 13.4) for name in ("a", "a\\nb")]))
            for escaped, name in ("a%0Ab", "a\nb"), ("a", "a"):
                assert (await client.delete(f"/devices/{escaped}")).json() == {"device": name}

    asyncio.run(main())


def test_a_deleted_geofence_or_device_leaves_no_visit() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            for id_, shape in (("depot", DEPOT), ("city", CITY)):
                await client.put(f"/geofences/{id_}", json=shape)
            await client.post("/fixes", content=lines(("a/van", 0, 52.5, 13.4), ("bus", 0, 52.5, 13.4)))
            await events_of(client, 4)
            assert (await client.delete("/geofences/depot")).json() == DEPOT
            assert (await client.delete("/devices/a/van")).json() == {"device": "a/van"}
            for path in ("/geofences/depot", "/devices/a/van"):
                assert (await client.delete(path)).status_code == HTTPStatus.NOT_FOUND
            await client.post("/fixes", content=lines(("bus", 1, 54, 13.4)))
            assert (await events_of(client, 5))[4:] == [("geofence.left", "city")]
            visits = (await client.get("/visits")).json()["items"]
            assert [(each["device"], each["geofence"]) for each in visits] == [("bus", "city")]
            assert [each["device"] for each in (await client.get("/devices")).json()["items"]] == ["bus"]

    asyncio.run(main())


def test_a_polygon_across_longitude_180_is_refused_until_it_is_cut() -> None:
    def box(west: int, east: int) -> list[list[list[int]]]:
        return [[[west, -20], [east, -20], [east, -15], [west, -15], [west, -20]]]

    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            for shape in (
                {"type": "Polygon", "coordinates": box(177, -178)},
                {"type": "Feature", "geometry": {"type": "MultiPolygon", "coordinates": [box(1, 2), box(177, -180)]}},
            ):
                refused = await client.put("/geofences/fiji", json=shape)
                assert (refused.status_code, "longitude 180" in refused.text) == (422, True)
            for id_, boxes in (("fiji", [box(177, 180), box(-180, -178)]), ("band", [box(-180, 180)])):
                put = await client.put(f"/geofences/{id_}", json={"type": "MultiPolygon", "coordinates": boxes})
                assert put.is_success
            await client.post("/fixes", content=lines(("ship", 0, -17, -179)))
            assert {geofence for _, geofence in await events_of(client, 2)} == {"band", "fiji"}

    asyncio.run(main())
