"""The query endpoints of tracks: positions, tracks, and rejected GPS fixes.

Checked by: tests/systems/logistics/tracks/test_routes.py
"""

from datetime import datetime
from typing import Annotated, Final

import msgspec

from ropewalk.core import ROWS_DEFAULT, ROWS_MAX, Page, Paged, VectorClock, encode_message, page_of, page_type
from ropewalk.http import CallOptions, EncodedRouter, after_number, check_page, not_found
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.systems.logistics.timestamps import ms_in_text, time_of
from ropewalk.systems.logistics.tracks.limits import TRACK_ROWS_MAX
from ropewalk.systems.logistics.tracks.messages import (
    DeleteDevice,
    Fix,
    GetNearby,
    GetPosition,
    GetTrack,
    ListDevices,
    ListPositions,
    ListSetAside,
    ListSuspect,
    Near,
    SetAside,
)

_ROUTER: Final = EncodedRouter(
    encode_message,
    reply=bool,
    key="device",
    meanings={
        "device": "Name of the device.",
        "from_": "Time of the first fix, as ISO 8601 or in milliseconds since 1970.",
        "to": "Time of the last fix.",
        "lat": "Latitude in degrees.",
        "lon": "Longitude in degrees.",
        "metres": "The largest distance.",
    },
    group="tracks",
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)
OWN_DEVICE: Final = {"device": "device"}
"""The owner rule of routes that a device may use for itself."""

_ALWAYS: Final = 2**62


class Position(msgspec.Struct, frozen=True, omit_defaults=True):
    """A device's position at one time. Unknown fields are omitted."""

    device: str
    time: datetime
    lat: float
    lon: float
    speed: float | None = None
    heading: float | None = None
    altitude: float | None = None
    accuracy: float | None = None


class DevicesPage(Paged, frozen=True):
    """A request for a page of devices, by name."""


class Device(msgspec.Struct, frozen=True):
    """A device, with the time and position of its newest GPS fix."""

    device: str
    last_seen: datetime
    lat: float
    lon: float


class DeviceName(msgspec.Struct, frozen=True):
    """The name of a device."""

    device: str


class TrackPage(Paged, frozen=True):
    """A request for a page of a device's GPS fixes, in time order."""

    device: str
    from_: str | None = msgspec.field(default=None, name="from")
    to: str | None = None


class PositionsAsked(msgspec.Struct, frozen=True):
    """A request for the newest positions of up to `limit` devices."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=TRACK_ROWS_MAX)] = ROWS_DEFAULT


class PositionItems(msgspec.Struct, frozen=True):
    """The newest GPS fix of each device, the newest first."""

    items: list[Position]


class Around(msgspec.Struct, frozen=True):
    """A request for up to `limit` devices within `metres` of a point."""

    lat: Annotated[float, msgspec.Meta(ge=-90, le=90)]
    lon: Annotated[float, msgspec.Meta(ge=-180, le=180)]
    metres: Annotated[float, msgspec.Meta(ge=0)]
    limit: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = ROWS_DEFAULT


class Items(msgspec.Struct, frozen=True):
    """The nearest devices, the nearest first."""

    items: list[Near]


class Aside(msgspec.Struct, frozen=True):
    """A rejected fix, with the reason. `time` is as the device sent it, in milliseconds if it is not a valid date.

    An unreadable MQTT `message` has its topic as the device, and no position: 0, 0.
    """

    device: str
    time: datetime | int
    lat: float
    lon: float
    reason: str
    received: datetime
    message: str | msgspec.UnsetType = msgspec.UNSET


class AsideItems(msgspec.Struct, frozen=True):
    """Rejected or suspect GPS fixes, newest first."""

    items: list[Aside]


class AsideAsked(msgspec.Struct, frozen=True):
    """A request for up to `limit` rejected or suspect GPS fixes."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = ROWS_DEFAULT


async def _get_position(tracks: ServiceHandle, asked: GetPosition, terms: CallOptions) -> Reply:
    place = tracks.partition_of(asked.device)
    fix, token = await _ROUTER.ask(tracks, asked, terms, answer=Fix, partition=place)
    return Reply(shown(fix), token)


async def _list_positions(tracks: ServiceHandle, asked: PositionsAsked, terms: CallOptions) -> Reply:
    fixes, token = await _ROUTER.ask(tracks, ListPositions(asked.limit), terms, answer=list[Fix])
    newest = sorted(fixes, key=lambda each: -each.time_ms)[: asked.limit]
    return Reply(PositionItems([shown(each) for each in newest]), token)


async def _list_devices(tracks: ServiceHandle, asked: DevicesPage, terms: CallOptions) -> Reply:
    check_page(asked, rows_max=TRACK_ROWS_MAX)
    fixes, token = await _ROUTER.ask(tracks, ListDevices(asked.after or "", asked.limit), terms, answer=list[Fix])
    first = sorted(fixes, key=lambda each: each.device)[: asked.limit]
    devices = [Device(each.device, time_of(each.time_ms), each.lat, each.lon) for each in first]
    return Reply(page_of(devices, asked, cursor="device"), token)


async def _delete_device(tracks: ServiceHandle, asked: DeviceName, terms: CallOptions) -> Reply:
    reply = await _ROUTER.submit(
        tracks, DeleteDevice(asked.device), terms, partition=tracks.partition_of(asked.device)
    )
    if not reply.value:
        raise not_found(f"There is no device {asked.device!r}.")
    return Reply(asked, reply.token)


async def _get_track(tracks: ServiceHandle, asked: TrackPage, terms: CallOptions) -> Reply:
    rows, token = await read_track(tracks, asked, terms)
    after = str(rows[-1].time_ms) if len(rows) == asked.limit else None
    return Reply(Page([shown(each) for each in rows], after), token)


async def read_track(tracks: ServiceHandle, asked: TrackPage, terms: CallOptions) -> tuple[list[Fix], VectorClock]:
    """Return a page of a device's fixes, and the token of the read. Raises Problem (404) for an unknown device."""
    check_page(asked, rows_max=TRACK_ROWS_MAX)
    first = 0 if asked.from_ is None else ms_in_text(asked.from_)
    last = _ALWAYS if asked.to is None else ms_in_text(asked.to)
    query = GetTrack(asked.device, max(first, after_number(asked) + 1), last, asked.limit)
    return await _ROUTER.ask(tracks, query, terms, answer=list[Fix], partition=tracks.partition_of(asked.device))


async def _get_nearby(tracks: ServiceHandle, asked: Around, terms: CallOptions) -> Reply:
    query = GetNearby(asked.lat, asked.lon, asked.metres, asked.limit)
    found, token = await _ROUTER.ask(tracks, query, terms, answer=list[Near])
    near = sorted(found, key=lambda each: each.metres)
    return Reply(Items([Near(each.device, round(each.metres, 2)) for each in near[: asked.limit]]), token)


async def _list_aside(tracks: ServiceHandle, asked: AsideAsked, terms: CallOptions) -> Reply:
    return await _list_with_reasons(tracks, ListSetAside(asked.limit), terms)


async def _list_suspect(tracks: ServiceHandle, asked: AsideAsked, terms: CallOptions) -> Reply:
    return await _list_with_reasons(tracks, ListSuspect(asked.limit), terms)


async def _list_with_reasons(tracks: ServiceHandle, asked: ListSetAside | ListSuspect, terms: CallOptions) -> Reply:
    found, token = await _ROUTER.ask(tracks, asked, terms, answer=list[SetAside])
    aside = sorted(found, key=lambda each: -each.received_ms)
    items = [
        Aside(
            each.device,
            _calendar(each.time_ms),
            each.lat,
            each.lon,
            each.reason,
            time_of(each.received_ms),
            each.message,
        )
        for each in aside[: asked.limit]
    ]
    return Reply(AsideItems(items), token)


def _calendar(time_ms: int) -> datetime | int:
    try:
        return time_of(time_ms)
    except OverflowError:
        return time_ms


def shown(fix: Fix) -> Position:
    """Convert a GPS fix to its API form."""
    device, time_ms, *others = msgspec.structs.astuple(fix)
    return Position(device, time_of(time_ms), *others)


GET_POSITION: Final = _ROUTER.endpoint(
    "/position", "Show the newest fix of a device", answer=Position, handler=_get_position, owner=OWN_DEVICE
)
LIST_POSITIONS: Final = _ROUTER.endpoint(
    "/positions",
    "List where devices are, those that were heard from last first",
    answer=PositionItems,
    handler=_list_positions,
)
LIST_DEVICES: Final = _ROUTER.endpoint(
    "/devices",
    "List the devices by name, with when each was last seen",
    answer=page_type(Device),
    handler=_list_devices,
)
DELETE_DEVICE: Final = _ROUTER.endpoint(
    "/devices/{device:path}",
    "Delete a device with its track and visits",
    answer=DeviceName,
    handler=_delete_device,
    method="DELETE",
)
GET_TRACK: Final = _ROUTER.endpoint(
    "/track", "List the fixes of a device by time", answer=page_type(Position), handler=_get_track, owner=OWN_DEVICE
)
GET_NEARBY: Final = _ROUTER.endpoint(
    "/nearby", "List the devices near a point, the nearest first", answer=Items, handler=_get_nearby
)
LIST_SET_ASIDE: Final = _ROUTER.endpoint(
    "/set-aside",
    "List the fixes that can't be right and are in no track, the newest first",
    answer=AsideItems,
    handler=_list_aside,
)
LIST_SUSPECT: Final = _ROUTER.endpoint(
    "/suspect",
    "List the fixes that are in a track but cause no visit or arrival, the newest first",
    answer=AsideItems,
    handler=_list_suspect,
)
TRACK_OFFERS: Final = tuple(_ROUTER.endpoints)
