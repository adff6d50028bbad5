"""What happens to goods reaches endpoints over HTTP, once."""

import asyncio

import pytest

from ropewalk import open_engine, open_node
from ropewalk.events import following
from ropewalk.systems.logistics.service import logistics, logistics_with
from ropewalk.systems.logistics.workloads.deliveries import PEOPLE
from tests.events.webhooks.receiver import receiving
from tests.runtime.served import client_of
from tests.support.waiting import Wait
from tests.systems.logistics.shipments.events import PALLET, document, event
from tests.systems.logistics.shipments.test_shipments import SHIPMENT

pytestmark = pytest.mark.anyio


def test_a_new_status_is_sent_and_no_event_between_stages() -> None:
    async def main() -> None:
        async with receiving() as receiver, client_of(logistics) as (client, _):
            assert (await client.post("/webhooks", json={"url": receiver.url})).is_success
            await client.put("/shipments/order-7", json=SHIPMENT)
            for given in (event("packing"), event("packing"), event("shipping", minute=5, eventID="urn:x:1")):
                await client.post("/epcis/capture", json=document(given))
            await receiver.wait_until(lambda: len(receiver.got) == 2)
            assert [got.event["type"] for got in receiver.got] == ["shipment.status"] * 2
            newest = max((got.event for got in receiver.got), key=lambda told: str(told["sequence"]))
            assert newest["subject"] == PALLET
            assert newest["data"] == {
                "epc": PALLET, "status": "in_transit", "since": "2026-03-02T08:05:00Z", "event": "urn:x:1",
            }  # fmt: skip

    asyncio.run(main())


@pytest.mark.parametrize("is_remote", [True, False])
async def test_a_subscriber_of_logistics_gets_the_notices(*, is_remote: bool) -> None:
    async with (
        client_of(logistics_with(notice_partitions=2)) as (client, node),
        open_node(PEOPLE, open_engine("memory:")) as people,
        following(people, "logistics", at=str(client.base_url) if is_remote else node),
    ):
        await client.post("/epcis/capture", json=document(event("packing")))
        wait = Wait()
        while not (await people.get(f"shipment.status {PALLET}")).value:
            await wait.pause()
        assert (await client.get("/events")).json() == (await client.get("/notices/events")).json()


async def test_a_process_without_notices_says_where_the_events_are() -> None:
    async with client_of(logistics_with(stages=["tracks"])) as (client, _):
        assert "come from notices, which does not run here" in (await client.get("/events")).json()["detail"]
