"""Orders: what buyers can expect, what has happened, and what agents are told."""

import asyncio
import json
from http import HTTPStatus
from typing import Any

import pytest

from tests.support import patient_httpx as httpx
from tests.systems.commerce.checkout.listening import listening_agent
from tests.systems.commerce.checkout.shops import begin, paying, shop_client

SECRET = {"simulation-secret": "s3cret"}


@pytest.fixture(autouse=True)
def _simulated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", SECRET["simulation-secret"])


async def bought(client: httpx.AsyncClient, **options: Any) -> Any:
    done = await client.post(f"{await begin(client, rose=2)}/complete", json=paying(), **options)
    return (await client.get(f"/orders/{done.json()['order']['id']}")).json()


def test_an_order_says_where_it_goes_and_how() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order = await bought(client)
            (expected,) = order["fulfillment"]["expectations"]
            assert (expected["description"], expected["destination"]["street_address"]) == ("Post", "2 Pier")
            assert order["line_items"][0]["quantity"] == {"original": 2, "total": 2, "fulfilled": 0}
            assert order["permalink_url"] == f"{str(client.base_url).rstrip('/')}/orders/{order['id']}"

    asyncio.run(main())


def test_events_and_adjustments_are_kept_with_members_that_only_others_know() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order = await bought(client)
            some = [{"id": order["line_items"][0]["id"], "quantity": 1}]
            when = "2026-01-01T00:00:00Z"
            event = {"id": "e1", "occurred_at": when, "type": "shipped", "line_items": some, "carrier": "Sloop"}
            refund = {"id": "a1", "type": "refund", "occurred_at": when, "status": "pending", "amount": 500}
            order["fulfillment"]["events"] = [event]
            changed = (await client.put(f"/orders/{order['id']}", json={**order, "adjustments": [refund]})).json()
            assert (changed["fulfillment"]["events"], changed["adjustments"]) == ([event], [refund])
            assert (changed["line_items"][0]["status"], changed["line_items"][0]["quantity"]["fulfilled"]) == (
                "partial",
                1,
            )
            for broken in (
                {"adjustments": [{**refund, "status": "perhaps"}]},
                {"adjustments": [{**refund, "occurred_at": "lately"}]},
                {"fulfillment": {"events": [{**event, "occurred_at": "lately"}]}},
            ):
                refused = await client.put(f"/orders/{order['id']}", json=broken)
                assert refused.status_code == HTTPStatus.UNPROCESSABLE_ENTITY

    asyncio.run(main())


def test_only_who_has_the_secret_can_simulate_shipping() -> None:
    async def main() -> None:
        async with shop_client() as client:
            order = await bought(client)
            at = f"/testing/simulate-shipping/{order['id']}"
            assert (await client.post(at)).status_code == HTTPStatus.FORBIDDEN
            keyed = {**SECRET, "idempotency-key": "ships"}
            shipped = await client.post(at, headers=keyed)
            assert shipped.json()["line_items"][0]["status"] == "fulfilled"
            assert (await client.post(at, headers=keyed)).json() == shipped.json()

    asyncio.run(main())


def test_an_agent_of_a_named_host_is_sent_the_whole_order_each_time() -> None:
    async def main() -> None:
        async with listening_agent() as (agent, events), shop_client() as client:
            client.headers["ucp-agent"] = agent
            order = await bought(client)
            await client.post(f"/testing/simulate-shipping/{order['id']}", headers=SECRET)
            async with asyncio.timeout(20):
                received = [
                    (each.headers["x-event-type"], json.loads(each.body))
                    for each in [await events.get() for _ in range(2)]
                ]
        # Webhooks are delivered in no fixed order.
        received.sort(key=lambda each: each[0])
        assert [kind for kind, _ in received] == ["order_placed", "order_shipped"]
        assert received[0][1] == order
        assert received[1][1]["fulfillment"]["events"][0]["type"] == "shipped"

    asyncio.run(main())


def test_the_last_page_of_payments_says_that_it_is() -> None:
    async def main() -> None:
        async with shop_client() as client:
            orders = [(await bought(client))["id"] for _ in range(2)]
            pages = [(await client.get("/payments", params={"limit": 1})).json()]
            pages.append((await client.get("/payments", params={"limit": 1, "after": pages[0]["next"]})).json())
            assert [[each["order_id"] for each in page["items"]] for page in pages] == [orders[:1], orders[1:]]
            assert [page["payments"] for page in pages] == [page["items"] for page in pages]
            assert pages[1]["next"] is None

    asyncio.run(main())


def test_orders_are_listed_in_pages_and_by_what_is_not_sent() -> None:
    async def main() -> None:
        async with shop_client() as client:
            await client.post(f"{await begin(client, rose=1)}/complete", json=paying("fail_token"))
            orders = [(await bought(client))["id"] for _ in range(3)]
            await client.post(f"/testing/simulate-shipping/{orders[1]}", headers=SECRET)
            first = (await client.get("/orders", params={"limit": 2})).json()
            last = (await client.get("/orders", params={"after": first["next"]})).json()
            assert ([each["id"] for each in first["items"] + last["items"]], last["next"]) == (orders, None)
            unsent = (await client.get("/orders", params={"unsent": "true"})).json()["items"]
            assert [(each["id"], each["unsent"]) for each in unsent] == [(orders[0], 2), (orders[2], 2)]
            assert (await client.get("/orders", auth=None)).status_code == HTTPStatus.FORBIDDEN

    asyncio.run(main())


def test_an_archived_product_is_not_sold_but_an_earlier_purchase_keeps_its_answer() -> None:
    async def main() -> None:
        async with shop_client() as client:
            paid, late = await begin(client, pot=1), await begin(client, pot=1)
            key = {"idempotency-key": "k"}
            first = await client.post(f"{paid}/complete", json=paying(), headers=key)
            await client.post(
                "/catalogue", content=b"Handle,Title,Variant SKU,Variant Price,Status\npot,Pot,pot,15,archived\n"
            )
            refused = (await client.post(f"{late}/complete", json=paying())).json()
            assert (refused["ucp"]["status"], refused["messages"][0]["code"]) == ("error", "item_unavailable")
            assert (await client.post(f"{paid}/complete", json=paying(), headers=key)).json() == first.json()

    asyncio.run(main())
