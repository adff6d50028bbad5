"""Python programs ask logistics with types."""

import asyncio

from ropewalk.http.clients.client import connect
from ropewalk.systems.logistics import client as logistics
from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of

FIXES = b'{"device": "van", "time": "2026-01-01T10:00:00Z", "lat": 52.5, "lon": 13.4}\n'


def test_a_program_adds_and_finds_positions_and_shipments() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (http, node), connect(str(http.base_url)) as carrier:
            assert (await carrier.ask(logistics.ADD_FIXES, logistics.Fixes(FIXES))).new == 1
            assert (await carrier.ask(logistics.GET_POSITION, logistics.GetPosition("van"))).lat == 52.5
            track = [each.lon async for each in carrier.each(logistics.GET_TRACK, logistics.TrackPage(device="van"))]
            assert track == [13.4]
            depot = logistics.Circle((13.4, 52.5), 500)
            await carrier.ask(logistics.PUT_GEOFENCE, logistics.PutShape("depot", depot))
            assert await carrier.ask(logistics.GET_GEOFENCE, logistics.GetGeofence("depot")) == depot
            shipment = logistics.Shipment(("urn:epc:1",), "van", logistics.Place(52.5, 13.4, 100))
            await carrier.ask(logistics.PUT_SHIPMENT, logistics.ShipmentAsked("order-7", shipment))
            assert (await carrier.ask(logistics.GET_ARRIVAL, logistics.GetArrival("order-7"))).status == "waiting"
            async with connect(node.companions["tracks"]) as tracks:
                assert (await tracks.ask(logistics.GET_POSITION, logistics.GetPosition("van"))).device == "van"

    asyncio.run(main())
