"""The vehicles workload: late, duplicate and reordered GPS fixes, through tracks in two partitions into geofences.

An oracle in plain Python checks every reply and every track. At every moment, entering and leaving alternate. At
rest, a device is where its newest fix is, unless that is suspect or on the border of the geofence.

Checked by: tests/testing/simulation/test_multi_partition.py
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import hypot
from random import Random
from typing import Any, Final

import msgspec
import numpy as np

from ropewalk.core import NO_ID, Batch, Machine, PartitionId, Request, decode_value, encode_message, encode_value
from ropewalk.errors import Rejected, invariant
from ropewalk.storage import SegmentStore
from ropewalk.systems.logistics.distance import DEGREE_M
from ropewalk.systems.logistics.places.limits import BORDER_M
from ropewalk.systems.logistics.places.machine import ListVisits, PutGeofence
from ropewalk.systems.logistics.places.service import places_with
from ropewalk.systems.logistics.places.shapes import Polygon
from ropewalk.systems.logistics.places.visits import Visit
from ropewalk.systems.logistics.tracks.ingest import commands_of
from ropewalk.systems.logistics.tracks.machine import TracksMachine
from ropewalk.systems.logistics.tracks.messages import (
    REPORTED,
    AddFixes,
    Fix,
    GetNearby,
    GetTrack,
    ListSetAside,
    ListSuspect,
    SetAside,
)
from ropewalk.systems.logistics.tracks.oracle import Oracle
from ropewalk.systems.logistics.tracks.plausibility import THRESHOLDS
from ropewalk.systems.logistics.tracks.service import tracks_with
from ropewalk.testing import Asked, Cut, Subscription

PARTITIONS: Final = 2
DEVICES: Final = tuple(f"van-{number}" for number in range(6))
FIRST_MS: Final = 1_000_000_000_000
"""A time after 2000, and before the simulation's clock."""

_TRACKS: Final = tracks_with(PARTITIONS, ()).service
_PLACES: Final = places_with(PARTITIONS).service
_SIDE: Final = 0.002
"""The side of the geofence in degrees: 222 m, so that a device can leave it within a second."""

_SQUARE: Final = Polygon((((0.0, 0.0), (_SIDE, 0.0), (_SIDE, _SIDE), (0.0, _SIDE), (0.0, 0.0)),))
_FENCE: Final = "depot"
_TRACK_MAX: Final = 10_000


class Vehicles:
    """The vehicles workload: GPS fixes pass through tracks into geofences, checked against an oracle."""

    places: Sequence[PartitionId] = [*_TRACKS.places, *_PLACES.places]
    quiet_s = 5.0
    subscriptions = (Subscription(_PLACES, of=_TRACKS),)

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        if place.service == _TRACKS.name:
            # So small that fixes go to the segment store, and are merged there.
            return TracksMachine(shelf, in_memory=16, piece_fixes=8)
        return _PLACES.machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        fence = encode_value(PutGeofence(_FENCE, _SQUARE))
        return [(place.log_name, Request(bytes(15) + b"\1", fence)) for place in _PLACES.places]

    def request(self, random: Random) -> Asked:
        device = random.choice(DEVICES)
        fixes = [_fix(random, device) for _ in range(random.choice((1, 1, 4)))]
        return _TRACKS.log_of(device), Request(NO_ID, next(commands_of(fixes)))

    def query(self, random: Random) -> tuple[str, bytes]:
        device = random.choice(DEVICES)
        if random.random() < 0.5:
            return _PLACES.log_of(device), encode_value(ListVisits(device))
        return _TRACKS.log_of(device), encode_message(random.choice((GetNearby(0, 0, 1e8, 9), ListSetAside(9))))

    def judge(self, place: PartitionId) -> _Judge | None:
        return _Judge() if place.service == _TRACKS.name else None

    def check(self, cut: Cut) -> None:
        for device in DEVICES:
            visits = msgspec.convert(cut.read(_PLACES.log_of(device), ListVisits(device)), list[Visit])
            times = [time for each in visits for time in (each.entered_ms, each.left_ms) if time is not None]
            is_inside = bool(visits) and visits[-1].left_ms is None
            invariant(all(a <= b for a, b in pairwise(times)), "entering and leaving alternate", visits=visits)
            invariant(all(each.left_ms for each in visits[:-1]), "only the newest visit is open", visits=visits)
            if cut.is_at_rest:
                track = _track(cut.machines[_TRACKS.log_of(device)], device)
                should_be = _is_inside(cut.machines[_TRACKS.log_of(device)], track[-1]) if track else False
                is_right = should_be in (None, is_inside)
                invariant(is_right, "at rest a device is where its newest fix is", device=device)


class _Judge:
    """The oracle for tracks, fed with the GPS fixes of each request."""

    def __init__(self) -> None:
        self._oracle = Oracle(THRESHOLDS)

    def expect(self, batch: Batch) -> Sequence[bytes]:
        now_ms = batch.time_ns // 1_000_000
        return [
            encode_value(self._oracle.add(_fixes_in(request.command), now_ms=now_ms)) for request in batch.requests
        ]

    def check(self, machine: Machine) -> None:
        for device, track in self._oracle.tracks.items():
            expected = [track[time_ms] for time_ms in sorted(track)]
            invariant(_track(machine, device) == expected, "tracks are those of the rules", device=device)


def _fix(random: Random, device: str) -> Fix:
    """Return a fix from a small range of times, so that many are duplicates or late. Some are invalid or suspect."""
    time_ms = FIRST_MS + random.randrange(60) * 1_000
    if random.random() < 0.05:
        return Fix(device, random.choice((0, time_ms)), 0.0, 0.0)
    lat, lon = (random.uniform(0.1, 1.9) * _SIDE for _ in range(2))
    return Fix(device, time_ms, lat + (random.random() < 0.1), lon, accuracy=random.choice((None, None, 5, 70, 900)))


def _is_inside(tracks: Machine, fix: Fix) -> bool | None:
    """Return whether a GPS fix puts its device in the geofence, or None if it changes nothing."""
    suspect = decode_value(tracks.read(encode_message(ListSuspect(_TRACK_MAX))), list[SetAside])
    if any((each.device, each.time_ms) == (fix.device, fix.time_ms) for each in suspect):
        return None
    outside_m = hypot(max(0, fix.lat - _SIDE), max(0, fix.lon - _SIDE)) * DEGREE_M
    return None if 0 < outside_m <= max(BORDER_M, fix.accuracy or 0) else outside_m == 0


def _fixes_in(command: bytes) -> Iterator[Fix]:
    added: AddFixes = decode_value(command, AddFixes)
    for row in np.frombuffer(added.rows, REPORTED).tolist():
        device, time_ms, lat, lon, *others = row
        yield Fix(added.devices[device], time_ms, lat, lon, *[None if each != each else each for each in others])


def _track(machine: Any, device: str) -> list[Fix]:
    try:
        track: list[Fix] = decode_value(
            machine.read(encode_message(GetTrack(device, 0, 2**62, _TRACK_MAX))), list[Fix]
        )
    except Rejected:
        return []
    return track
