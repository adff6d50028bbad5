"""The warehouse is an app. It packs what the shop has sold, and its vans bring it to the doorsteps.

    the shop says      order_placed         a parcel is packed
    15 parcels         are on a van         it leaves, and reports at each stop where it is, and what is on it
    the carrier says   shipment.arrival     a parcel is delivered, and the shop is notified

One report comes twice, and one comes when its parcels are delivered. Neither changes what is known since.
"""

import os
from dataclasses import dataclass
from datetime import datetime, timedelta
from hashlib import sha256
from typing import Any

from ropewalk import App, Flow, this_step

from .systems import NO_TRACE, Trace, opened

SHOP = os.environ.get("SHOP_URL", "http://127.0.0.1:8080")
CARRIER = os.environ.get("CARRIER_URL", "http://127.0.0.1:8082")

ON_A_VAN = 15
LOADING_TIME = timedelta(seconds=20)
STOPS = 10
DEPOT, DOORSTEPS = 52.3, 52.5
LON = 13.4
TWICE, LATE = ("van-1", 4), ("van-1", 7)
"""The van and the stop whose report comes twice, and those whose report comes late."""

app = App("warehouse")


@dataclass
class Parcel:
    order: str
    line: str
    epc: str
    van: str
    trace: dict[str, str]
    is_delivered: bool = False


@dataclass
class Van:
    id: str
    tour: str = ""
    """The id of its workflow's run, once it has left."""


parcels = app.table(Parcel, key="order")
parcels_by_van = parcels.index("van")
vans = app.table(Van)


@app.subscribe("commerce", "order_placed", at=SHOP)
def pack(_subject: str, order: dict[str, Any], *, trace: dict[str, str]) -> None:
    van = vans.get(f"van-{len(vans)}")
    if van is None or van.tour:
        vans.add(van := Van(f"van-{len(vans) + 1}"))
        depart.using(after=LOADING_TIME).enqueue(van.id)
    epc = f"urn:epc:id:sscc:4012345.{len(parcels):010}"
    parcels.add(Parcel(order["id"], order["line_items"][0]["id"], epc, van.id, trace))
    app.publish("packed", order["id"], {"van": van.id})
    if len(list(parcels_by_van.find(van.id))) == ON_A_VAN:
        depart(van.id)


@app.command(internal=True)
def depart(van: str) -> None:
    """Start a van's tour, unless it has left."""
    if not vans[van].tour:
        vans[van].tour = drive.enqueue(van, list(parcels_by_van.find(van)), app.now())


@app.workflow
async def drive(flow: Flow, van: str, load: list[Parcel], now: datetime) -> None:
    """Hand the parcels to the carrier, and report each stop. The story plays in the last two hours."""
    epcs = [parcel.epc for parcel in load]
    for parcel in load:
        await flow.do(ship, parcel, now, key=parcel.order)
    for stop in range(STOPS + 1):
        if (van, stop) != LATE:
            await flow.do(report, van, stop, epcs, now, key=str(stop))
        if (van, stop) == TWICE:
            await flow.do(report, van, stop, epcs, now, key="twice")
            await flow.do(announce, "reported twice", van, key="twice")
    if van == LATE[0]:
        await flow.wait("empty", timeout_s=3_600)
        await flow.do(report, *LATE, epcs, now, key="late")
        await flow.do(announce, "reported late", van, key="late")


@app.subscribe("arrivals", "shipment.arrival", at=f"{CARRIER}/arrivals")
def arrive(order: str, arrival: dict[str, Any]) -> None:
    hand_over.enqueue(parcels[order], datetime.fromisoformat(arrival["arrived"]), app.now())


@app.job
async def hand_over(parcel: Parcel, arrived: datetime, now: datetime) -> None:
    await scan("receiving", [parcel.epc], arrived, parcel.trace)
    await tell_shop(parcel, now, "shipped", "delivered")
    await mark_delivered.using(key=this_step().key).call(parcel.order)


@app.command
def mark_delivered(order: str) -> None:
    parcel = parcels[order]
    parcel.is_delivered = True
    app.publish("delivered", order)
    if parcel.van == LATE[0] and all(each.is_delivered for each in parcels_by_van.find(parcel.van)):
        drive.answer(vans[parcel.van].tour, "empty", True)


@app.command
def announce(kind: str, van: str) -> None:
    app.publish(kind, van)


# Requests to the other systems.


async def ship(parcel: Parcel, now: datetime) -> None:
    shipment = {"epcs": [parcel.epc], "device": parcel.van, "to": {"lat": DOORSTEPS, "lon": LON, "metres": 500}}
    shipment["departs"] = (now - timedelta(hours=2)).isoformat()
    await send(CARRIER, "PUT", f"/shipments/{parcel.order}", shipment, parcel.trace)
    await scan("packing", [parcel.epc], now - timedelta(hours=2), parcel.trace)
    await tell_shop(parcel, now, "shipped")


async def report(van: str, stop: int, epcs: list[str], now: datetime) -> None:
    """Say where a van was at a stop, and what was on it."""
    time = now - timedelta(minutes=3 * (STOPS - stop))
    lat = DEPOT + (DOORSTEPS - DEPOT) * stop / STOPS
    await send(CARRIER, "POST", "/fixes", {"device": van, "time": time.isoformat(), "lat": lat, "lon": LON})
    if stop < STOPS:
        await scan("transporting", epcs, time)


async def scan(step: str, epcs: list[str], time: datetime, trace: Trace = NO_TRACE) -> None:
    """Tell the carrier what has happened to parcels: an event of GS1's standard EPCIS."""
    event = {
        "type": "ObjectEvent",
        "eventTime": time.isoformat(),
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE",
        "bizStep": step,
        "epcList": epcs,
    }
    document = {
        "@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"],
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": time.isoformat(),
        "epcisBody": {"eventList": [event]},
    }
    await send(CARRIER, "POST", "/epcis/capture", document, trace)


async def tell_shop(parcel: Parcel, now: datetime, *steps: str) -> None:
    """Tell the shop all that has happened to an order, which the buyer sees there."""
    lines = [{"id": parcel.line, "quantity": 1}]
    events = [{"id": step, "type": step, "occurred_at": now.isoformat(), "line_items": lines} for step in steps]
    await send(SHOP, "PUT", f"/orders/{parcel.order}", {"fulfillment": {"events": events}}, parcel.trace)


async def send(url: str, method: str, path: str, body: object, trace: Trace = NO_TRACE) -> None:
    """Send a request of a step. It takes effect once, even if the step is repeated after a crash."""
    key = sha256(f"{this_step().key} {path}".encode()).hexdigest()
    async with opened(url) as system:
        await system.do(method, path, body, trace={**trace, "Idempotency-Key": key})
