"""Devices report over HTTP as they do to other servers."""

import asyncio
from http import HTTPStatus

import msgspec
import pytest

from ropewalk.systems.logistics.service import logistics, logistics_with
from tests.runtime.served import client_of
from tests.support.attention import ignored_notices
from tests.support.waiting import until

TRACCAR = """
{"device_id": "van", "location": {"timestamp": 1401873011000, "coords": {"latitude": 1.5, "longitude": 2.5}}}
"""
FORWARDED = """
{"position": {"id": 0, "attributes": {"motion": true}, "deviceId": 3, "protocol": "gt06",
  "serverTime": "2014-06-04T09:10:19.000+00:00", "deviceTime": "2014-06-04T09:10:15.000+00:00",
  "fixTime": "2014-06-04T09:10:11.000+00:00", "valid": true, "latitude": 1.5, "longitude": 2.5, "altitude": 7.0,
  "speed": 36.0, "course": 90.0, "address": null, "accuracy": 0.0, "network": null, "geofenceIds": null},
 "device": {"id": 3, "attributes": {}, "name": "Blue van", "uniqueId": "van", "status": "online"}}
"""


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", "/?id=van&lat=1.5&lon=2.5&timestamp=1401873011&altitude_accuracy=3&batt=5", ""),
        ("POST", "/?id=van&lat=1.5&lon=2.5&timestamp=1401873011", ""),
        ("POST", "/", "id=van&lat=1.5&lon=2.5&timestamp=1401873011"),
        ("POST", "/?id=van", "lat=1.5&lon=2.5&timestamp=1401873011"),
        ("POST", "/", TRACCAR),
        ("POST", "/", FORWARDED),
        ("POST", "/fixes", '{"device": "van", "time": 1401873011000, "lat": 1.5, "lon": 2.5}'),
        ("POST", "/pub", '{"_type": "location", "topic": "van", "lat": 1.5, "lon": 2.5, "tst": 1401873011}'),
        ("POST", "/", '{"_type": "location", "topic": "van", "lat": 1.5, "lon": 2.5, "tst": 1401873011}'),
    ],
)  # fmt: skip
def test_the_same_fix_by_any_way_is_a_repeat(method: str, path: str, body: str) -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            for _ in range(2):
                told = await client.request(method, path, content=body)
                assert told.status_code == HTTPStatus.OK, told.text
            again = await client.get("/?id=van&lat=1.5&lon=2.5&timestamp=1401873011")
            assert again.json() == {"new": 0, "repeated": 1, "set_aside": 0}
            assert [each["lat"] for each in (await client.get("/track?device=van")).json()["items"]] == [1.5]

    asyncio.run(main())


def test_owntracks_is_answered_with_an_empty_list_also_for_an_empty_message() -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            for message in ("", '{"_type": "lwt", "tst": 1}', '{"_type": "location", "lat": 1, "lon": 2}'):
                told = await client.post("/pub", content=message, headers={"X-Limit-U": "ada", "X-Limit-D": "phone"})
                assert (told.status_code, told.json()) == (HTTPStatus.OK, [])
            assert (await client.get("/position?device=owntracks/ada/phone")).json()["lon"] == 2

    asyncio.run(main())


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_owntracks_headers_may_name_a_device_in_either_encoding(encoding: str) -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            headers = {"X-Limit-U": "jürgen".encode(encoding), "X-Limit-D": b"phone"}
            await client.post("/pub", content='{"_type": "location", "lat": 1, "lon": 2}', headers=headers)
            assert (await client.get("/position?device=owntracks/jürgen/phone")).json()["lon"] == 2

    asyncio.run(main())


def test_a_browser_is_shown_what_there_is() -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            shown = await client.get("/", headers={"accept": "text/html"})
            assert (shown.status_code, shown.headers["location"]) == (HTTPStatus.TEMPORARY_REDIRECT, "/docs")
            assert (await client.get("/")).status_code == HTTPStatus.BAD_REQUEST

    asyncio.run(main())


def test_a_forwarded_position_is_in_knots_and_an_invalid_one_is_set_aside() -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            invalid = await client.post("/", content=FORWARDED.replace('"valid": true', '"valid": false'))
            assert invalid.json() == {"new": 0, "repeated": 0, "set_aside": 1}
            assert "not valid" in (await client.get("/set-aside")).json()["items"][0]["reason"]
            await client.post("/", content=FORWARDED)
            position = (await client.get("/position?device=van")).json()
            assert (position["speed"], position["heading"], "accuracy" in position) == (
                pytest.approx(18.52),
                90,
                False,
            )

    asyncio.run(main())


def test_owntracks_may_name_its_user_and_device_in_the_query() -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            await client.post("/pub?u=kim&d=phone", json={"_type": "location", "tid": "ne", "lat": 1, "lon": 2})
            assert (await client.get("/position?device=owntracks/kim/phone")).is_success

    asyncio.run(main())


@pytest.mark.anyio
async def test_an_element_that_changes_a_reports_meaning_is_reported_and_its_fix_is_kept() -> None:
    query, location = "id=van&lat=1.5&lon=2.5", '{"_type": "location", "topic": "van", "lat": 1.5, "lon": 2.5, '
    reports = {
        f"{query}&batt=5&mock=false&alarm=&cell=1,2,3,4": [],
        FORWARDED.replace('{"motion": true}', "null"): [],
        location + '"t": ["u"]}': [],
        f"{query}&alarm=sos&driverUniqueId=7": ["driverUniqueId"],
        "id=van&wifi=00-11,-60": ["cell or wifi"],
        location.replace("location", "transition") + '"event": "enter"}': ["transition"],
    }
    async with client_of(logistics) as (client, _):
        for body, names in reports.items():
            response = (await client.post("/", content=body)).raise_for_status()
            assert [each[7:].partition(" is ignored")[0] for each in response.headers.get_list("warning")] == names
        assert len(ignored_notices((await client.get("/health")).json())) == 3
        assert (await client.get("/set-aside")).json()["items"] == []


@pytest.mark.parametrize(
    ("encoding", "path", "body", "charset"),
    [
        ("cp1250", "/?id=%A3%F3d%9F&lat=1&lon=2&timestamp=1401873011", "", ""),
        (None, "/", "id=Łódź&lat=1&lon=2&timestamp=1401873011", "; charset=windows-1250"),
        (None, "/fixes", '{"device": "Łódź", "time": 1401873011, "lat": 1, "lon": 2}', '; charset="cp1250"'),
    ],
)
def test_another_encoding_is_read_only_if_it_is_named(
    encoding: str | None, path: str, body: str, charset: str
) -> None:
    async def main() -> None:
        async with client_of(logistics) as (client, _):
            refused = await client.post(path, content=body.encode("cp1250"))
            assert (refused.status_code, "is not UTF-8" in refused.text) == (HTTPStatus.BAD_REQUEST, True)
        async with client_of(logistics_with(encoding=encoding)) as (client, _):
            await client.post(path, content=body.encode("cp1250"), headers={"content-type": f"text/plain{charset}"})
            assert "Łódź" in (await client.get("/positions")).text

    asyncio.run(main())


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("body", "reason"),
    [
        ("id=van&lat=1.5&lon=2.5&mock=true", "simulated"),
        (TRACCAR.replace('"coords"', '"mock": true, "coords"'), "simulated"),
        (FORWARDED.replace("motion", "approximate"), "approximate"),
        (
            FORWARDED.replace('"attributes"', '"outdated": true, "attributes"'),
            "last known",
        ),
        ('{"_type": "location", "topic": "van", "lat": 1.5, "lon": 2.5, "t": "l"}', "last known"),
    ],
    ids=["query", "client", "approximate", "outdated", "owntracks"],
)
async def test_a_fix_that_its_device_doubts_is_suspect(body: str, reason: str) -> None:
    async with client_of(logistics) as (client, _):
        assert "warning" not in (await client.post("/", content=body)).raise_for_status().headers
        [suspect] = (await client.get("/suspect")).json()["items"]
        assert reason in suspect["reason"]


@pytest.mark.anyio
async def test_a_simulated_fix_among_real_ones_makes_no_shipment_arrive() -> None:
    def at(minute: int, lat: float, **marks: object) -> dict[str, object]:
        return {"timestamp": f"2026-01-01T10:{minute}:00Z", "coords": {"latitude": lat, "longitude": 2.5}, **marks}

    async with client_of(logistics) as (client, _):
        await client.put("/shipments/a", json={"device": "van", "to": {"lat": 1.5, "lon": 2.5, "metres": 50}})
        locations = [at(10, 1.6), at(20, 1.5, mock=True), at(21, 1.5, mock=True)]
        assert (await client.post("/", json={"device_id": "van", "locations": locations})).json()["suspect"] == 2
        await client.post("/", json={"device_id": "van", "location": at(30, 1.5)})

        async def arrived() -> str | None:
            return (await client.get("/arrivals/a")).json()["arrived"]

        assert await until(arrived) == "2026-01-01T10:30:00Z"


@pytest.mark.anyio
async def test_each_alarm_is_a_public_event_once_even_without_a_position() -> None:
    reports = [
        "id=van&lat=1.5&lon=2.5&timestamp=1767258611",
        *["id=van&lat=1.5&lon=2.5&timestamp=1767258611&alarm=sos"] * 2,
        "id=van&timestamp=1767258612&alarm=powerCut",
        '{"device_id": "van", "location": {"timestamp": 1767258613, "extras": {"alarm": "sos"}}}',
        '{"_type": "location", "topic": "van", "lat": 1.5, "lon": 2.5, "tst": 1767258614, "t": "!"}',
    ]
    async with client_of(logistics) as (client, node):
        for body in reports:
            assert "warning" not in (await client.post("/", content=body)).raise_for_status().headers

        async def alarms() -> list[dict[str, object]]:
            page = await node.companions["notices"].partitions[0].read_events(0)
            found = [msgspec.msgpack.decode(each.event.data) for each in page.events]
            return found if found and found[-1]["alarm"] == "tow" else []

        assert [(each["alarm"], each["time"], each["lat"]) for each in await until(alarms)] == [
            ("sos", "2026-01-01T09:10:11Z", 1.5),
            ("powerCut", "2026-01-01T09:10:12Z", None),
            ("sos", "2026-01-01T09:10:13Z", None),
            ("tow", "2026-01-01T09:10:14Z", 1.5),
        ]


@pytest.mark.anyio
@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize(("unit", "speed"), [(None, None), ("kmh", 10)])
async def test_a_speed_without_a_unit_has_the_nodes_or_is_left_out_with_a_warning(method, unit, speed) -> None:
    async with client_of(logistics_with(speed_unit=unit)) as (client, _):
        response = await client.request(method, "/?id=van&lat=1&lon=2&timestamp=1700000000000&speed=36")
        assert ("speed_unit" in response.headers.get("warning", "")) == (speed is None)
        assert (await client.get("/position?device=van")).json().get("speed") == speed
