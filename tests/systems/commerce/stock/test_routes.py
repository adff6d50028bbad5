"""Stock over HTTP: the same for programs, with refusals that say what to change."""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import pytest

from ropewalk.runtime.node.node import Node
from ropewalk.systems.commerce.service import commerce
from ropewalk.systems.commerce.stock.messages import Supply
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx


def with_roses(check: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            await stock(node).call(Supply("ROSES/RED", 5))
            await check(client)

    asyncio.run(main())


def stock(node: Node) -> Node:
    return node.companions["stock"]


def test_units_are_reserved_and_claimed() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        lines = [{"sku": "ROSES/RED", "quantity": 2}]
        headers = {"Idempotency-Key": '"order-1"'}
        reserved = await client.post("/reservations", json={"lines": lines, "ttl_s": 600}, headers=headers)
        again = await client.post("/reservations", json={"lines": lines, "ttl_s": 600}, headers=headers)
        assert (reserved.status_code, reserved.json()["state"]) == (HTTPStatus.CREATED, "reserved")
        assert again.json() == reserved.json()
        at = f"/reservations/{reserved.json()['id']}"
        assert (await client.get("/stock/ROSES/RED")).json() == {"on_hand": 5, "reserved": 2, "available": 3}
        assert (await client.post(f"{at}/claim")).json()["state"] == "claimed"
        refused = await client.post(f"{at}/release")
        assert (refused.status_code, problem(refused)["type"]) == (409, "urn:ropewalk:problem:claimed")
        assert (await client.get(at)).json()["state"] == "claimed"
        moved = await client.post("/stock/ROSES%2FRED/movements", json={"kind": "return", "quantity": 1})
        assert moved.json() == {"on_hand": 4, "reserved": 0, "available": 4}

    with_roses(check)


@pytest.mark.parametrize(
    ("body", "status", "said"),
    [
        ('{"lines": [{"sku": "ROSES/RED", "quantity": 6}]}', 409, "6 were asked for and 5 are available"),
        ('{"lines": [{"sku": "TULIPS", "quantity": 1}]}', 404, "no SKU 'TULIPS'"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": 0}]}', 422, "Use 1 to"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": -1}]}', 422, "Use 1 to"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": 1.5}]}', 422, "Expected `int`"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": "1"}]}', 422, "Expected `int`"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": 1' + "0" * 30 + "}]}", 422, "`$.lines[0].quantity`"),
        ('{"lines": []}', 422, "1 to 1000 lines, not 0"),
        ("{}", 422, "`lines`"),
        ('{"lines": [{"sku": "ROSES/RED", "quantity": 1, "size": 4}]}', 422, "`size`"),
        ('{"lines": [', 400, "not JSON"),
        ('{"lines": ' + "[" * 100_000, 422, "got `array`"),
    ],
)
def test_a_reservation_that_can_not_be_is_refused_and_changes_nothing(body: str, status: int, said: str) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = await client.post("/reservations", content=body)
        assert (refused.status_code, said in problem(refused)["detail"]) == (status, True), refused.text
        assert (await client.get("/stock/ROSES/RED")).json() == {"on_hand": 5, "reserved": 0, "available": 5}

    with_roses(check)


@pytest.mark.parametrize(
    ("path", "body", "status", "said"),
    [
        ("ROSES/RED", '{"kind": "receive", "quantity": 0}', 422, "Use 1 to"),
        ("ROSES/RED", '{"kind": "return", "quantity": -1}', 422, "Use 1 to"),
        ("ROSES/RED", '{"kind": "adjust", "quantity": 1.5}', 422, "Expected `int`"),
        ("ROSES/RED", '{"kind": "adjust", "quantity": "1"}', 422, "Expected `int`"),
        ("ROSES/RED", '{"kind": "adjust", "quantity": 1' + "0" * 30 + "}", 422, "`$.quantity`"),
        ("ROSES/RED", '{"kind": "adjust", "quantity": -6}', 409, "can take away 5, not 6"),
        ("ROSES/RED", '{"kind": "steal", "quantity": 1}', 422, "steal"),
        ("ROSES/RED", '{"quantity": 1}', 422, "`kind`"),
        ("ROSES/RED", "", 400, "it is empty"),
        ("TULIPS", '{"kind": "receive", "quantity": 1}', 404, "no SKU 'TULIPS'"),
    ],
)
def test_a_movement_that_can_not_be_is_refused_and_changes_nothing(
    path: str, body: str, status: int, said: str
) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = await client.post(f"/stock/{path}/movements", content=body)
        assert (refused.status_code, said in problem(refused)["detail"]) == (status, True), refused.text
        assert (await client.get("/stock/ROSES/RED")).json() == {"on_hand": 5, "reserved": 0, "available": 5}

    with_roses(check)


def test_what_is_not_there_is_named() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        for method, path in (
            ("GET", "/stock/TULIPS"),
            ("GET", "/reservations/none"),
            ("POST", "/reservations/none/claim"),
            ("POST", "/reservations/none/release"),
        ):
            answer = await client.request(method, path)
            assert (answer.status_code, "There is no" in problem(answer)["detail"]) == (404, True), answer.text

    with_roses(check)
