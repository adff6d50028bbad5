"""What tracks answers over HTTP."""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import pytest

from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx

Asked = Callable[[httpx.AsyncClient], Awaitable[None]]


def with_client(asked: Asked, partitions: int = 3) -> None:
    async def main() -> None:
        async with client_of(logistics_with(partitions=partitions)) as (client, _):
            await asked(client)

    asyncio.run(main())


def lines(*fixes: str) -> str:
    return "\n".join(
        f'{{"device": "{device}", "time": "{time}", "lat": 52.5, "lon": 13.4}}'
        for device, time in map(str.split, fixes)
    )


def test_an_upload_for_many_partitions_is_added_once() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        upload = lines(*[f"van-{number} 2026-01-31T09:10:11Z" for number in range(50)])
        for told in ({"new": 50, "repeated": 0, "set_aside": 0}, {"new": 0, "repeated": 50, "set_aside": 0}):
            assert (await client.post("/fixes", content=upload)).json() == told
        assert (await client.get("/position?device=van-7")).json() == {
            "device": "van-7", "time": "2026-01-31T09:10:11Z", "lat": 52.5, "lon": 13.4,
        }  # fmt: skip
        near = (await client.get("/nearby?lat=52.5&lon=13.41&metres=700&limit=40")).json()["items"]
        assert (len(near), near[0]["metres"]) == (40, pytest.approx(676.9, abs=0.1))

    with_client(asked)


def test_a_track_is_listed_by_time_page_by_page() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        times = [f"2026-01-31T09:10:{second:02}.500Z" for second in range(10)]
        await client.post("/fixes", content=lines(*[f"van {time}" for time in reversed(times)]))
        seen, after = [], ""
        while after is not None:
            page = (await client.get(f"/track?device=van&limit=4{after and f'&after={after}'}")).json()
            seen += [each["time"][:23] + "Z" for each in page["items"]]
            after = page["next"]
        assert seen == times
        some = await client.get("/track", params={"device": "van", "from": times[2], "to": times[4]})
        assert len(some.json()["items"]) == 3

    with_client(asked)


def test_what_is_not_known_is_not_found() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        for path in ("/position?device=van", "/track?device=van"):
            assert (await client.get(path)).status_code == HTTPStatus.NOT_FOUND
        assert (await client.get("/nearby?lat=1&lon=2&metres=3")).json() == {"items": []}

    with_client(asked)


def test_what_cannot_be_right_is_a_success_and_listed() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        upload = (
            '{"device": "van", "time": 99999999999999, "lat": 1, "lon": 1}\n{"device": "van", "lat": 0, "lon": 0}'
        )
        assert (await client.post("/fixes", content=upload)).json() == {"new": 0, "repeated": 0, "set_aside": 2}
        listed = (await client.get("/set-aside")).json()["items"]
        assert sorted(each["reason"][:3] for each in listed) == ["0,0", "mor"]
        assert (await client.get("/position?device=van")).status_code == HTTPStatus.NOT_FOUND

    with_client(asked)


def test_positions_are_the_newest_of_each_device_over_all_partitions() -> None:
    async def asked(client: httpx.AsyncClient) -> None:
        assert (await client.get("/positions")).json() == {"items": []}
        fixes = [f"van-{number} 2026-01-31T09:10:{10 + number}Z" for number in range(9)]
        await client.post("/fixes", content=lines(*fixes, "van-0 2026-01-31T09:11:00Z", "van-8 2026-01-31T09:00:00Z"))
        items = (await client.get("/positions?limit=3")).json()["items"]
        assert [each["device"] for each in items] == ["van-0", "van-8", "van-7"]
        assert items[0] == {"device": "van-0", "time": "2026-01-31T09:11:00Z", "lat": 52.5, "lon": 13.4}

    with_client(asked)
