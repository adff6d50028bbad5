"""The stock's events reach subscribers at /inventory, and the webhooks that name their kind."""

import pytest

from ropewalk.systems.commerce.service import commerce_with
from ropewalk.systems.commerce.stock.messages import Supply
from tests.events.webhooks.receiver import receiving
from tests.runtime.served import client_of
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

pytestmark = pytest.mark.anyio


async def sell_out(client: httpx.AsyncClient, sku: str) -> None:
    (await client.post("/reservations", json={"lines": [{"sku": sku, "quantity": 1}]})).raise_for_status()


async def test_the_feed_has_what_sold_out_and_hides_no_sku() -> None:
    async with client_of(commerce_with()) as (client, node):
        await node.companions["stock"].call(Supply("events", 1))
        await sell_out(client, "events")
        events = (await client.get("/inventory/events/0")).json()["events"]
        assert [(each["kind"], each["data"]) for each in events] == [("availability", {"events": False})]
        assert (await client.get("/stock/events")).json()["reserved"] == 1


async def test_a_webhook_gets_availability_from_when_it_names_that_kind() -> None:
    skus = [f"sku-{number}" for number in range(9)]
    async with receiving() as added, receiving() as changed, client_of(commerce_with(partitions=2)) as (client, node):
        await client.post("/webhooks", json={"endpoint": "changed", "url": changed.url})
        for sku in skus:
            if sku == skus[3]:
                await client.post(
                    "/webhooks", json={"endpoint": "added", "url": added.url, "kinds": ["availability"]}
                )
            if sku in skus[6:]:
                (await client.post("/webhooks/changed/change", json={"kinds": ["availability"]})).raise_for_status()
            await node.companions["stock"].call(Supply(sku, 1))
            await sell_out(client, sku)
        wait = Wait()
        while any(each["behind"] for each in (await client.get("/webhooks")).json()["items"]):
            await wait.pause()
        for receiver, expected in ((added, skus[3:]), (changed, skus[6:])):
            assert {str(got.event["data"]) for got in receiver.got} == {str({sku: False}) for sku in expected}

        async def readers() -> set[str]:
            rows = (await client.get("/event-readers")).json()["readers"]
            return {each["reader"] for each in rows if each["service"] == "stock"}

        await client.post("/webhooks/changed/change", json={"kinds": []})
        while await readers() != {"webhook:added"}:
            await wait.pause()
