"""Devices are listed, and tracks exported as GeoJSON and GPX."""

from http import HTTPStatus
from xml.etree import ElementTree as ET

from ropewalk.systems.logistics.tracks.limits import TRACK_ROWS_MAX
from tests.support import patient_httpx as httpx
from tests.systems.logistics.tracks.test_routes import lines, with_client

GPX = {"": "http://www.topografix.com/GPX/1/1"}


def test_devices_are_listed_by_name_over_all_partitions() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        await client.post("/fixes", content=lines(*[f"van-{n} 2026-01-31T09:10:1{n}Z" for n in (3, 1, 4, 0, 2)]))
        first = (await client.get("/devices?limit=3")).json()
        rest = (await client.get("/devices", params={"limit": 3, "after": first["next"]})).json()
        assert [each["device"] for each in first["items"] + rest["items"]] == [f"van-{n}" for n in range(5)]
        assert rest["items"][0] == {"device": "van-3", "last_seen": "2026-01-31T09:10:13Z", "lat": 52.5, "lon": 13.4}
        assert rest["next"] is None

    with_client(asked)


def test_a_track_longer_than_a_page_is_exported_whole() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        count = TRACK_ROWS_MAX + 1
        rows = [f'{{"device": "a&b", "time": {1767258611000 + n}, "lat": 1e-5, "lon": 7}}' for n in range(count)]
        await client.post("/fixes", content="\n".join(rows))
        features = (await client.get("/track.geojson?device=a%26b")).json()["features"]
        assert [len(each["geometry"]["coordinates"]) for each in features] == [TRACK_ROWS_MAX, 2]
        assert features[0]["geometry"]["coordinates"][0] == [7, 1e-5]
        assert features[1]["properties"]["coordTimes"][-1] == "2026-01-01T09:10:21Z"
        gpx = ET.fromstring((await client.get("/track.gpx?device=a%26b")).content)
        points = gpx.findall("trk/trkseg/trkpt", GPX)
        assert (gpx.findtext("trk/name", namespaces=GPX), len(points)) == ("a&b", count)
        assert points[0].attrib == {"lat": "0.00001", "lon": "7"}
        [one] = (await client.get("/track.geojson?device=a%26b&to=1767258611000")).json()["features"]
        assert one["geometry"]["type"] == "Point"
        assert (await client.get("/track.geojson?device=a%26b&to=1")).json()["features"] == []
        assert (await client.get("/track.gpx?device=nobody")).status_code == HTTPStatus.NOT_FOUND
        assert (await client.get("/track.gpx")).status_code == HTTPStatus.BAD_REQUEST

    with_client(asked, partitions=1)
