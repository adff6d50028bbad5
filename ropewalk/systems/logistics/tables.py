"""The SQL tables of logistics: shipments, their items and arrivals, and visits to geofences.

Each table reads one stage, and a node has the tables of the stages that it runs. Stages follow each other, so an
acknowledged fix may not have its visit or arrival yet.

Checked by: tests/systems/test_sql.py
"""

from collections.abc import Iterator
from datetime import datetime
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.core import items_with_prefix
from ropewalk.runtime import SystemSnapshot, SystemTable, SystemTables
from ropewalk.systems.logistics.arrivals.service import NAME as ARRIVALS
from ropewalk.systems.logistics.arrivals.state import TRIP
from ropewalk.systems.logistics.places.machine import all_visits
from ropewalk.systems.logistics.places.service import NAME as PLACES
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.logistics.shipments.messages import GetStatus, Standing
from ropewalk.systems.logistics.shipments.queries import answer as answer_shipments
from ropewalk.systems.logistics.shipments.service import NAME as SHIPMENTS
from ropewalk.systems.logistics.shipments.state import key_of_shipment
from ropewalk.systems.logistics.timestamps import time_of

_SHIPMENT_PREFIX: Final = key_of_shipment("")


class _Shipment(NamedTuple):
    """A shipment, in the stage `shipments`."""

    id: str
    device: str
    stop: int | None
    to_lat: float
    to_lon: float
    to_metres: float
    items: int
    departs_at: datetime | None
    changed_at: datetime | None


class _ShipmentItem(NamedTuple):
    """An item of a shipment with its status, in the stage `shipments`."""

    shipment_id: str
    epc: str
    status: str | None
    since: datetime | None


class _Arrival(NamedTuple):
    """A shipment that has arrived, in the stage `arrivals`."""

    shipment_id: str
    device: str
    arrived_at: datetime


class _Visit(NamedTuple):
    """A device's visit to a geofence, in the stage `places`.

    - The table has only what the system retains: the newest 1,000 visits of each device, and of each geofence.
    - `left_at` is NULL while the device is inside.
    """

    device: str
    geofence: str
    entered_at: datetime
    left_at: datetime | None
    duration_ms: int | None


def _shipments(snapshot: SystemSnapshot) -> Iterator[_Shipment]:
    [state] = snapshot.states(SHIPMENTS)
    for key, planned in items_with_prefix(state, _SHIPMENT_PREFIX):
        shipment = planned.shipment
        yield _Shipment(
            id=key.removeprefix(_SHIPMENT_PREFIX),
            device=shipment.device,
            stop=None if shipment.stop is msgspec.UNSET else shipment.stop,
            to_lat=shipment.to.lat,
            to_lon=shipment.to.lon,
            to_metres=shipment.to.metres,
            items=len(shipment.epcs),
            departs_at=None if shipment.departs is msgspec.UNSET else shipment.departs,
            changed_at=None if planned.changed_ns is msgspec.UNSET else time_of(planned.changed_ns // 10**6),
        )


def _shipment_items(snapshot: SystemSnapshot) -> Iterator[_ShipmentItem]:
    [state] = snapshot.states(SHIPMENTS)
    for key, planned in items_with_prefix(state, _SHIPMENT_PREFIX):
        for epc in dict.fromkeys(planned.shipment.epcs):
            standing = cast(Standing, answer_shipments(state, GetStatus(epc)) or Standing(epc, None, None, None))
            yield _ShipmentItem(
                shipment_id=key.removeprefix(_SHIPMENT_PREFIX),
                epc=epc,
                status=standing.status.value if standing.status else None,
                since=datetime.fromisoformat(standing.since) if standing.since else None,
            )


def _arrivals(snapshot: SystemSnapshot) -> Iterator[_Arrival]:
    trips = merge(*[items_with_prefix(state, TRIP) for state in snapshot.states(ARRIVALS)], key=itemgetter(0))
    for key, versions in groupby(trips, key=itemgetter(0)):
        # While a shipment changes its device, two partitions have it.
        trip = max((trip for _, trip in versions), key=lambda trip: trip.planned_ns)
        if trip.arrived_ms is not None:
            yield _Arrival(key.removeprefix(TRIP), trip.device, time_of(trip.arrived_ms))


def _visits(snapshot: SystemSnapshot) -> Iterator[_Visit]:
    for state in snapshot.states(PLACES):
        for visit in all_visits(state):
            yield _Visit(
                device=visit.device,
                geofence=visit.geofence,
                entered_at=time_of(visit.entered_ms),
                left_at=None if visit.left_ms is None else time_of(visit.left_ms),
                duration_ms=None if visit.left_ms is None else visit.left_ms - visit.entered_ms,
            )


TABLES: Final = SystemTables(
    [service for service in logistics.together() if service.name in (SHIPMENTS, ARRIVALS, PLACES)],
    [
        SystemTable("shipments", _Shipment, key=["id"], reads=[SHIPMENTS], rows=_shipments, indexes=["device"]),
        SystemTable(
            "shipment_items",
            _ShipmentItem,
            key=["shipment_id", "epc"],
            reads=[SHIPMENTS],
            rows=_shipment_items,
            indexes=["epc"],
        ),
        SystemTable("arrivals", _Arrival, key=["shipment_id"], reads=[ARRIVALS], rows=_arrivals),
        SystemTable(
            "visits",
            _Visit,
            key=["device", "entered_at", "geofence"],
            reads=[PLACES],
            rows=_visits,
            indexes=["geofence"],
        ),
    ],
)
