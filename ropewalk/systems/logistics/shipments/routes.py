"""Shipments and the status of items, over HTTP and to Python programs.

    PUT /shipments/order-7 {"epcs": ["urn:epc:…"], "device": "van-3", "to": {"lat": 52.5, "lon": 13.4, "metres": 100}}
    GET /status?epc=urn:epc:id:sscc:…

Checked by: tests/systems/logistics/shipments/test_shipments.py
"""

from contextlib import suppress
from datetime import datetime
from http import HTTPStatus
from typing import Annotated, Any, Final

import msgspec

from ropewalk import Stale
from ropewalk.errors import RopewalkError
from ropewalk.http import CallOptions, Endpoint, Problem, Router, bad_request, operation_of, operations_of
from ropewalk.runtime import Node, Reply, ServiceHandle
from ropewalk.systems.logistics.shipments.limits import FOLLOWED_MAX, SHIPMENT_EPCS_MAX, STOP_MAX, TEXT_CHARS_MAX
from ropewalk.systems.logistics.shipments.messages import (
    DeleteShipment,
    GetShipment,
    GetStatus,
    IsFull,
    ListShipments,
    Place,
    PutShipment,
    Shipment,
    ShipmentRow,
    Standing,
    Status,
)

_ROUTER: Final = Router(
    group="shipments",
    meanings={"id": "Id of the shipment.", "epc": "The EPC, as a URI."},
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)

_ROOM_S: Final = 0.25
"""How long a new shipment waits to learn whether its device has room."""

_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=TEXT_CHARS_MAX)]


class _To(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A shipment's destination: a point, and the arrival radius in metres."""

    lat: Annotated[float, msgspec.Meta(ge=-90, le=90)]
    lon: Annotated[float, msgspec.Meta(ge=-180, le=180)]
    metres: Annotated[float, msgspec.Meta(gt=0)]


class _Given(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The schema of a shipment in a request body."""

    device: _Text
    to: _To
    epcs: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=SHIPMENT_EPCS_MAX)] = ()
    departs: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    stop: Annotated[int, msgspec.Meta(ge=-STOP_MAX, le=STOP_MAX)] | None = None


class ShipmentAsked(msgspec.Struct, frozen=True):
    """A request to add or replace the shipment with this id."""

    id: _Text
    shipment: Any


class ShipmentId(msgspec.Struct, frozen=True):
    """The id of a deleted shipment."""

    id: str


class ItemStatus(msgspec.Struct, frozen=True):
    """The status of an item, the time of the event that gave it, and the id of that event.

    An exception has its `disposition`, such as `stolen`, or `received_elsewhere`.
    """

    status: Status
    since: str
    event: str
    disposition: str | msgspec.UnsetType = msgspec.UNSET


async def _put(shipments: ServiceHandle, asked: ShipmentAsked, terms: CallOptions) -> Reply:
    try:
        given = msgspec.convert(asked.shipment, _Given)
    except msgspec.ValidationError as error:
        raise bad_request(f"Invalid shipment: {error}") from error
    to = Place(given.to.lat, given.to.lon, given.to.metres)
    stop = msgspec.UNSET if given.stop is None else given.stop
    shipment = Shipment(given.epcs, given.device, to, given.departs or msgspec.UNSET, stop)
    if await _is_full(shipments, IsFull(given.device, asked.id, given.stop is not None)):
        detail = f"{given.device!r} has {FOLLOWED_MAX:,} open shipments. Delete those that it no longer carries."
        raise Problem(HTTPStatus.CONFLICT, "too_many_shipments", detail)
    return Reply(shipment, (await _ROUTER.submit(shipments, PutShipment(asked.id, shipment), terms)).token)


async def _is_full(shipments: ServiceHandle, query: IsFull) -> bool:
    """Ask the arrivals stage. If that can't answer, the shipment is accepted, and followed beyond the limit."""
    system = shipments.parent if isinstance(shipments, Node) else None
    if system is not None and "arrivals" in system.companions:
        with suppress(RopewalkError):
            return bool((await system.companions["arrivals"].ask(query, level=Stale(1.0), deadline_s=_ROOM_S)).value)
    return False


async def _delete(shipments: ServiceHandle, asked: DeleteShipment, terms: CallOptions) -> Reply:
    return Reply(ShipmentId(asked.id), (await _ROUTER.submit(shipments, asked, terms)).token)


PUT_SHIPMENT: Final[Endpoint[ShipmentAsked, Shipment]] = _ROUTER.endpoint(
    "/shipments/{id}",
    "Add a shipment, or replace it",
    answer=Shipment,
    handler=_put,
    method="PUT",
    content="shipment",
)
GET_SHIPMENT: Final = _ROUTER.query(
    "/shipments/{id}", "Show a shipment", GetShipment, answer=Shipment, missing="There is no shipment {id!r}."
)
LIST_SHIPMENTS: Final = _ROUTER.pages(
    "/shipments", "List the shipments by id", ListShipments, row=ShipmentRow, cursor="id"
)
DELETE_SHIPMENT: Final = _ROUTER.endpoint(
    "/shipments/{id}", "Delete a shipment with its arrival", answer=ShipmentId, handler=_delete, method="DELETE"
)
GET_STATUS: Final = _ROUTER.query(
    "/status",
    "Show the status of an item",
    GetStatus,
    answer=ItemStatus,
    found=Standing,
    to_response=lambda found: ItemStatus(found.status, found.since, found.event, found.disposition),
    missing="No event has given {epc!r} a status.",
)

SHIPMENT_OPERATIONS: Final = (
    operation_of(PUT_SHIPMENT, body=Shipment),
    *operations_of([GET_SHIPMENT, LIST_SHIPMENTS, DELETE_SHIPMENT, GET_STATUS]),
)
