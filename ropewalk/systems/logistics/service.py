"""Logistics as a service: `open_node(logistics, …)` runs it in a program, `ropewalk up logistics` over HTTP.

Checked by: tests/systems/logistics/test_stages.py, tests/systems/logistics/devices/test_mqtt.py
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Final

import msgspec

from ropewalk import Service
from ropewalk.errors import Rejected
from ropewalk.http import check_url, with_feed
from ropewalk.storage import EventsKept
from ropewalk.systems.logistics.arrivals.service import ARRIVALS, arrivals_with
from ropewalk.systems.logistics.devices.mqtt import reports_of
from ropewalk.systems.logistics.devices.names import SPEED_UNITS
from ropewalk.systems.logistics.devices.routes import device_operations
from ropewalk.systems.logistics.map.tiles import Tiles
from ropewalk.systems.logistics.notices.service import NOTICES, notices_with
from ropewalk.systems.logistics.panel import show
from ropewalk.systems.logistics.places.limits import BORDER_M
from ropewalk.systems.logistics.places.service import NAME as PLACES
from ropewalk.systems.logistics.places.service import places_with
from ropewalk.systems.logistics.shipments.service import SHIPMENTS
from ropewalk.systems.logistics.shipments.upkeep import keep_up
from ropewalk.systems.logistics.stages import EVENTS_KEPT, NOBODY, joined
from ropewalk.systems.logistics.tracks.plausibility import THRESHOLDS, Thresholds
from ropewalk.systems.logistics.tracks.service import NAME as TRACKS
from ropewalk.systems.logistics.tracks.service import tracks_with

_KEPT_DAYS_MAX: Final = 36_500

STAGES: Final = (TRACKS, PLACES, *(each.service.name for each in (SHIPMENTS, ARRIVALS, NOTICES)))
"""The names of all stages."""


def logistics_with(
    *,
    partitions: int = 1,
    arrival_partitions: int = 1,
    notice_partitions: int = 1,
    stages: Collection[str] = (),
    elsewhere: Mapping[str, str] = NOBODY,
    mqtt: str = "",
    encoding: str | None = None,
    speed_unit: str | None = None,
    events_kept: EventsKept = EVENTS_KEPT,
    accept_missed: bool = False,
    thresholds: Thresholds = THRESHOLDS,
    border_m: int = BORDER_M,
    tiles: Tiles | None = None,
    keep_tracks_days: int | None = None,
    keep_visits_days: int | None = None,
    keep_shipments_days: int | None = None,
) -> Service:
    """Return the logistics service with the given `stages`, or all, and devices spread over `partitions`.

    `arrival_partitions` and `notice_partitions` are those of the two last stages, and can't change once they have
    data. The first must divide `partitions`.

    `elsewhere` maps stages that run on other nodes to their URLs. If `mqtt` is set, reports are also read from that
    MQTT server. `events_kept` and `accept_missed` are passed to `joined`. `thresholds` decide which fixes
    are suspect, and a visit ends with a fix that is more than `border_m` outside. `tiles` are the streets of the map.
    Fixes expire after `keep_tracks_days`, visits `keep_visits_days` after their end, and shipments
    `keep_shipments_days` after their last change; by default never.

    `encoding` is that of trackers' queries and forms. `speed_unit` (`mps`, `kmh`, `kn` or `mph`) is the unit of their
    speeds, unless they state one or come from a recognized app.

    Raises Rejected if a name or URL is invalid, or if a stage subscribes to one that runs nowhere.
    """
    for days in (keep_tracks_days, keep_visits_days, keep_shipments_days):
        if days is not None and (type(days) is not int or not 1 <= days <= _KEPT_DAYS_MAX):
            raise Rejected(f"Invalid retention period {days!r}. Use 1 to {_KEPT_DAYS_MAX} whole days, or None.")
    if speed_unit is not None and speed_unit not in SPEED_UNITS:
        raise Rejected(f"Invalid speed_unit {speed_unit!r}. Use {', '.join(SPEED_UNITS)}.")
    known = {
        stage.service.name: stage
        for stage in (
            tracks_with(
                partitions,
                device_operations(encoding, SPEED_UNITS.get(speed_unit or "")),
                runs=reports_of(mqtt) if mqtt else None,
                thresholds=thresholds,
                tiles=tiles,
                retention_days=keep_tracks_days,
            ),
            places_with(partitions, border_m=border_m, retention_days=keep_visits_days),
            msgspec.structs.replace(SHIPMENTS, runs=partial(keep_up, retention_days=keep_shipments_days)),
            arrivals_with(arrival_partitions),
            notices_with(notice_partitions),
        )
    }
    for name in (*stages, *elsewhere):
        if name not in known:
            raise Rejected(f"There is no stage {name!r}. Use {', '.join(known)}.")
    for url in elsewhere.values():
        check_url(url)
    if partitions % arrival_partitions and (not stages or TRACKS in stages):
        raise Rejected(
            f"{arrival_partitions} partitions of arrivals can't follow {partitions} of tracks. "
            f"Use --partitions {arrival_partitions}, or a multiple of it."
        )
    chosen = [stage for name, stage in known.items() if not stages or name in stages]
    service = joined(chosen, elsewhere=elsewhere, events_kept=events_kept, accept_missed=accept_missed)
    return msgspec.structs.replace(with_feed(service, NOTICES.service.name), panel=show)


logistics: Final = logistics_with()
"""The default logistics service: all stages, each with one partition."""
