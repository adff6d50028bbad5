"""Items that need no shipping."""

import asyncio

import pytest

from tests.systems.commerce.checkout.shops import lines, paying, shipping, shop_client


def test_only_items_that_need_shipping_pay_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def main() -> None:
        async with shop_client() as client:
            file = "Handle,Title,SKU,Price,Inventory tracker,Requires shipping\nbook,Book,book,8.00,,false\n"
            await client.post("/catalogue", content=file)
            for body, total, methods in (
                ({"line_items": lines(book=1)}, 800, ["digital"]),
                ({"line_items": lines(book=1), "fulfillment": shipping()}, 800, ["digital"]),
                ({"line_items": lines(book=1, rose=1), "fulfillment": shipping()}, 4800, ["shipping", "digital"]),
            ):
                id_ = (await client.post("/checkout-sessions", json=body)).json()["id"]
                paid = (await client.post(f"/checkout-sessions/{id_}/complete", json=paying())).json()
                order = (await client.get(f"/orders/{paid['order']['id']}")).json()
                assert order["totals"][-1]["amount"] == total
                assert [each["method_type"] for each in order["fulfillment"]["expectations"]] == methods

    asyncio.run(main())
