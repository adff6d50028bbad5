"""Discount codes with an end, a minimum and a limit of uses."""

import asyncio
from typing import Any

import pytest

from tests.support import patient_httpx as httpx
from tests.systems.commerce.checkout.shops import SHOP, lines, paying, shipping, shop_client


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")


async def offer(client: httpx.AsyncClient, **conditions: object) -> None:
    discount = {"code": "Early", "type": "fixed", "value": 100, "title": "Early", **conditions}
    (await client.put("/shop", json={**SHOP, "discounts": [discount]})).raise_for_status()


async def checkout(client: httpx.AsyncClient, roses: int = 1) -> Any:
    body = {"line_items": lines(rose=roses), "fulfillment": shipping(), "discounts": {"codes": ["EARLY"]}}
    return (await client.post("/checkout-sessions", json=body)).json()


async def paid(client: httpx.AsyncClient, begun: Any, token: str = "success_token") -> str:
    """Return the checkout's status, or the code of its refusal."""
    body = (await client.post(f"/checkout-sessions/{begun['id']}/complete", json=paying(token))).json()
    return str(body["messages"][0]["code"] if "detail" in body else body["status"])


def warnings(begun: Any) -> list[str]:
    return [each["code"] for each in begun.get("messages", ())]


def test_buyers_at_the_same_time_do_not_exceed_the_limit_and_a_declined_one_uses_nothing() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await offer(client, uses_max=2)
            begun = [await checkout(client) for _ in range(6)]
            assert await paid(client, begun[0], "fail_token") == "payment_failed"
            results = await asyncio.gather(*[paid(client, each) for each in begun])
            assert sorted(results) == ["completed"] * 2 + ["discount_unavailable"] * 4
            assert warnings(await checkout(client)) == ["discount_code_used_up"]

    asyncio.run(main())


def test_a_code_that_ends_while_a_checkout_is_open_is_refused_and_an_update_removes_it() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await offer(client, ends_at="2999-01-01T00:00:00+02:00")
            begun = await checkout(client)
            await offer(client, ends_at="2020-01-01T00:00:00+02:00")
            for token in ("success_token", "slow_token"):
                assert await paid(client, begun, token) == "discount_unavailable"
            updated = (await client.put(f"/checkout-sessions/{begun['id']}", json={})).json()
            assert (warnings(updated), updated["totals"][-1]["amount"]) == (["discount_code_expired"], 4000)
            assert await paid(client, begun) == "completed"

    asyncio.run(main())


def test_a_code_applies_from_its_minimum() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await offer(client, min_subtotal=7000)
            assert warnings(await checkout(client, 1)) == ["discount_code_minimum_not_met"]
            assert (await checkout(client, 2))["totals"][-1]["amount"] == 7400

    asyncio.run(main())
