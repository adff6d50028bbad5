"""What is no checkout gets a 4xx that says what to change, and changes nothing."""

import asyncio
from http import HTTPStatus
from typing import Any

import pytest

from tests.runtime.served import problem
from tests.systems.commerce.checkout.shops import begin, lines, paying, shop_client

DEEP = b'{"line_items": ' + b"[" * 100_000 + b"]" * 100_000 + b"}"


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


@pytest.mark.parametrize("quantity", [0, -1, 1.5, "1", 10**30, None, True])
def test_a_quantity_is_a_whole_number_of_at_least_one(quantity: Any) -> None:
    async def main() -> None:
        async with shop_client() as client:
            said = {"line_items": [{"item": {"id": "rose"}, "quantity": quantity}]}
            refused = await client.post("/checkout-sessions", json=said)
            assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY
            assert "quantity" in problem(refused)["detail"]

    asyncio.run(main())


@pytest.mark.parametrize(
    ("body", "status", "says"),
    [
        (b"{", HTTPStatus.BAD_REQUEST, "not JSON"),
        (DEEP, HTTPStatus.BAD_REQUEST, "JSON"),
        (b"[]", HTTPStatus.UNPROCESSABLE_ENTITY, "object"),
        (b"{}", HTTPStatus.UNPROCESSABLE_ENTITY, "line_items"),
        (b'{"line_items": []}', HTTPStatus.UNPROCESSABLE_ENTITY, "line_items"),
    ],
)
def test_a_body_that_is_no_checkout_says_why(body: bytes, status: HTTPStatus, says: str) -> None:
    async def main() -> None:
        async with shop_client() as client:
            refused = await client.post("/checkout-sessions", content=body)
            assert (refused.status_code, says in problem(refused)["detail"]) == (status, True), refused.text

    asyncio.run(main())


def test_two_lines_of_one_sku_are_added_up() -> None:
    async def main() -> None:
        async with shop_client() as client:
            refused = await client.post("/checkout-sessions", json={"line_items": lines(pot=1) + lines(pot=2)})
            assert refused.status_code == HTTPStatus.CONFLICT
            both = await client.post("/checkout-sessions", json={"line_items": lines(pot=1) + lines(pot=1)})
            assert [line["id"] for line in both.json()["line_items"]] == ["li_1", "li_2"]

    asyncio.run(main())


def test_a_handler_that_the_shop_does_not_have_charges_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with shop_client() as client:
            at = await begin(client, pot=1)
            other = {"payment": {"instruments": [{"handler_id": "gold", "credential": {"type": "token"}}]}}
            assert "gold" in problem(await client.post(f"{at}/complete", json=other))["detail"]
            assert (await client.post(f"{at}/complete", json={})).status_code == HTTPStatus.UNPROCESSABLE_ENTITY
            monkeypatch.delenv("SIMULATION_SECRET")
            refused = await client.post(f"{at}/complete", json=paying())
            assert "SIMULATION_SECRET" in problem(refused)["detail"]
            assert (await client.get("/payments")).json() == {"items": [], "next": None, "payments": []}

    asyncio.run(main())


def test_settings_that_name_something_twice_are_refused() -> None:
    async def main() -> None:
        async with shop_client() as client:
            before = (await client.get("/shop")).json()
            rates = before["shipping_rates"] + before["shipping_rates"][:1]
            refused = await client.put("/shop", json={**before, "shipping_rates": rates})
            assert "'post' twice" in problem(refused)["detail"]
            assert (await client.get("/shop")).json() == before

    asyncio.run(main())


def test_a_discount_of_more_than_all_is_refused() -> None:
    async def main() -> None:
        async with shop_client() as client:
            before = (await client.get("/shop")).json()
            discount = {"code": "OOPS", "type": "percentage", "value": 101, "title": "All and more"}
            refused = await client.put("/shop", json={**before, "discounts": [discount]})
            assert problem(refused)["detail"] == "Discount 'OOPS' takes 101 % off. Use 0 to 100."
            assert (await client.get("/shop")).json() == before

    asyncio.run(main())


def test_an_email_address_has_a_limit() -> None:
    async def main() -> None:
        async with shop_client() as client:
            said = {"line_items": lines(rose=1), "buyer": {"email": f"{'a' * 300}@example.com"}}
            refused = await client.post("/checkout-sessions", json=said)
            assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY

    asyncio.run(main())
