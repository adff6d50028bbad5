"""The places stage: it receives GPS fixes from tracks, and publishes when devices enter and leave geofences.

Checked by: tests/systems/logistics/places/test_routes.py
"""

from collections.abc import Sequence
from datetime import datetime
from http import HTTPStatus
from typing import Annotated, Any, Final

import msgspec

from ropewalk import Service
from ropewalk.core import ROWS_DEFAULT, Refused, encode_value, page_of, page_type
from ropewalk.errors import Rejected
from ropewalk.events import ReceivedEvent
from ropewalk.http import CallOptions, Endpoint, Router, check_page, not_found, operations_of
from ropewalk.runtime import Reply, ServiceHandle, ask_each, merge_tokens
from ropewalk.systems.logistics.places.features import GeoJson, shape_of
from ropewalk.systems.logistics.places.limits import BORDER_M, GEOFENCES_LISTED_MAX, VISITS_KEPT
from ropewalk.systems.logistics.places.machine import (
    VERSION,
    Command,
    DeleteGeofence,
    GetGeofence,
    ListGeofences,
    ListVisits,
    Message,
    NamedShape,
    PutGeofence,
    Settings,
    Value,
    answer,
    apply,
    device_of,
)
from ropewalk.systems.logistics.places.shapes import Shape, ambiguous_edge, fault_of
from ropewalk.systems.logistics.places.visits import Visit, newest
from ropewalk.systems.logistics.stages import Stage
from ropewalk.systems.logistics.timestamps import time_of

NAME: Final = "places"

_SHAPE: Final[Any] = Shape
"""`Shape` typed as Any: a response type may be a union, which `type[...]` can't express."""

_ROUTER: Final = Router(
    statuses=dict.fromkeys(("invalid_geofence", "too_many_geofences"), HTTPStatus.BAD_REQUEST),
    meanings={"id": "Name of the geofence.", "device": "Only of this device.", "geofence": "Only to this geofence."},
    group=NAME,
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)


class PutShape(msgspec.Struct, frozen=True):
    """Set a geofence's shape: GeoJSON polygons, bare or as features, or a point with a radius in `metres`."""

    id: str
    shape: GeoJson


class Visits(msgspec.Struct, frozen=True):
    """A request for the newest `limit` visits, optionally filtered by device or geofence."""

    device: str | None = None
    geofence: str | None = None
    limit: Annotated[int, msgspec.Meta(ge=1, le=VISITS_KEPT)] = ROWS_DEFAULT


class VisitView(msgspec.Struct, frozen=True):
    """A device's visit to a geofence. `left` is null while the device is inside."""

    device: str
    geofence: str
    entered: datetime
    left: datetime | None


class VisitItems(msgspec.Struct, frozen=True):
    """A list of geofence visits, ordered by time of entry."""

    items: Sequence[VisitView]


async def _put(places: ServiceHandle, asked: PutShape, terms: CallOptions) -> Reply:
    command = PutGeofence(asked.id, shape_of(asked.shape))
    # Each partition has all geofences. To send one again is harmless.
    told = await ask_each(
        places.partitions, lambda partition: _ROUTER.submit(places, command, terms, partition=partition)
    )
    return Reply(told[0].value, merge_tokens(each.token for each in told))


async def _delete(places: ServiceHandle, asked: DeleteGeofence, terms: CallOptions) -> Reply:
    replies = await ask_each(
        places.partitions, lambda partition: _ROUTER.submit(places, asked, terms, partition=partition)
    )
    # After an interrupted request, only some partitions still have it.
    shape = next((each.value for each in replies if each.value is not None), None)
    if shape is None:
        raise not_found(f"There is no geofence {asked.id!r}.")
    return Reply(shape, merge_tokens(each.token for each in replies))


async def _get(places: ServiceHandle, asked: GetGeofence, terms: CallOptions) -> Reply:
    return Reply(*await _ROUTER.ask(places, asked, terms, answer=_SHAPE))


async def _list(places: ServiceHandle, asked: ListGeofences, terms: CallOptions) -> Reply:
    check_page(asked, rows_max=GEOFENCES_LISTED_MAX)
    rows, token = await _ROUTER.ask(places, asked, terms, answer=list[NamedShape])
    return Reply(page_of(rows, asked, cursor="id"), token)


async def _visits(places: ServiceHandle, asked: Visits, terms: CallOptions) -> Reply:
    query = ListVisits(asked.device, asked.geofence, asked.limit)
    rows, token = await _ROUTER.ask(places, query, terms, answer=list[Visit])
    items = [
        VisitView(
            each.device,
            each.geofence,
            time_of(each.entered_ms),
            None if each.left_ms is None else time_of(each.left_ms),
        )
        for each in rows
    ]
    return Reply(VisitItems(items), token)


PUT_GEOFENCE: Final[Endpoint[PutShape, Any]] = _ROUTER.endpoint(
    "/geofences/{id}", "Set a geofence", answer=_SHAPE, handler=_put, method="PUT", content="shape"
)
GET_GEOFENCE: Final[Endpoint[GetGeofence, Any]] = _ROUTER.endpoint(
    "/geofences/{id}", "Show a geofence", answer=_SHAPE, handler=_get
)
DELETE_GEOFENCE: Final[Endpoint[DeleteGeofence, Any]] = _ROUTER.endpoint(
    "/geofences/{id}", "Delete a geofence with its visits", answer=_SHAPE, handler=_delete, method="DELETE"
)
LIST_GEOFENCES: Final = _ROUTER.endpoint(
    "/geofences", "List all geofences by name", answer=page_type(NamedShape, "GeofencePage"), handler=_list
)
LIST_VISITS: Final = _ROUTER.endpoint(
    "/visits",
    "List when devices entered and left geofences",
    answer=VisitItems,
    handler=_visits,
    owner={"device": "device"},
)


def places_with(partitions: int, *, border_m: int = BORDER_M, retention_days: int | None = None) -> Stage:
    """Return the places stage. `partitions` must equal the number of partitions of tracks.

    A visit ends with a fix that is more than `border_m` outside, and is deleted `retention_days` later.
    """
    service = Service.keyed(
        NAME,
        commands=Command,
        messages=Message,
        value=Value,
        reply=Shape | Refused | None,
        apply=apply,
        vet=_vet,
        queries=GetGeofence | ListGeofences | ListVisits,
        answer=answer,
        join=_join,
        key=_key,
        partition_key=device_of,
        partitions=partitions,
        version=VERSION,
        settings=encode_value(Settings(border_m, retention_days or 0, partitions)),
        on_disk=True,
        exact=True,
        cached=True,
    )
    return Stage(service, operations_of(_ROUTER.endpoints), hears=("tracks",))


def _vet(command: Command | Message) -> None:
    """Raise Rejected for a polygon that may be meant to cross the antimeridian, and would cover the other side."""
    if isinstance(command, PutGeofence) and (edge := ambiguous_edge(command.shape)) and not fault_of(command.shape):
        raise Rejected(
            f"The edge from longitude {edge[0]:g} to {edge[1]:g} spans more than half of the earth. If it should "
            "cross longitude 180, cut the polygon there into a MultiPolygon. If not, add a position in between."
        )


def _key(about: Command | Message | GetGeofence | ListGeofences | ListVisits) -> str:
    """Return the device that a message is about. Raises AttributeError if it is for all partitions."""
    return about.subject if isinstance(about, ReceivedEvent) else about.device  # type: ignore[union-attr, return-value]


def _join(query: GetGeofence | ListGeofences | ListVisits, answers: Sequence[Any]) -> object:
    if not isinstance(query, ListVisits):
        return answers[0]
    visits = [visit for visits in answers for visit in msgspec.convert(visits, list[Visit])]
    # Partitions that were divided all have the earlier visits. Only one of them knows when such a device left.
    visits.sort(key=lambda each: each.left_ms is not None)
    return newest({(each.entered_ms, each.device, each.geofence): each for each in visits}.values(), query.limit)
