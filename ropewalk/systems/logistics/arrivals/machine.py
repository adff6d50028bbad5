"""The arrivals machine: it follows each shipment's device until it reaches the destination.

    shipment.planned ──► waiting ──fix──► under way, with an estimate ──fix within `metres`──► arrived

A shipment uses only the fixes that were received after it was planned, and are not suspect. A late fix can make it
arrive, if it is from after the shipment was planned or had its first fix. It changes no estimate.

Standing time does not count for the pace: it moves the trip's earlier points forward in time.

Pure:       no I/O, clock or randomness.
Promise:    a shipment arrives once, with the first fix that is near enough, unless that arrival is withdrawn.
Checked by: tests/systems/logistics/arrivals/test_service.py
"""

from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import chain, islice
from typing import Final, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk import Applied, Entry, Publish
from ropewalk.core import Refused, items_with_prefix, pinned, utc
from ropewalk.events import ReceivedEvent
from ropewalk.systems.logistics.arrivals.estimates import (
    Estimate,
    Made,
    Past,
    Point,
    ahead_of,
    estimate,
    learnt,
    unlearnt,
)
from ropewalk.systems.logistics.arrivals.limits import (
    CLOCK_ERROR_MS,
    FOLLOWED_MAX,
    PROGRESS_M_MIN,
    STANDING_MS_MIN,
    STANDING_MS_PER_M,
)
from ropewalk.systems.logistics.distance import metres_between
from ropewalk.systems.logistics.shipments.messages import DELETED, PLANNED, Place, Shipment
from ropewalk.systems.logistics.tracks.messages import FIXES, LATE_FIXES, Told

ARRIVAL: Final = "shipment.arrival"
"""The kind of event published when a shipment arrives. Its subject is the shipment."""

WITHDRAWN: Final = "shipment.arrival_withdrawn"
"""The kind of event published when an arrival is taken back, with the data of that arrival."""

AWAITED: Final = "shipment.awaited"
"""The kind of internal event published once a shipment's arrival can be queried. Webhooks omit it."""

VERSION: Final = 3
"""The version of the rules.

In version 1, suspect fixes and standing time counted, and late fixes did not. Up to version 2, buffered fixes from
before a shipment's departure counted.
"""

_SCREENS: Final = 2
_HAS_DEPARTURES: Final = 3
_PAST: Final = "past"


class WithdrawArrival(msgspec.Struct, frozen=True, tag=True):
    """Take back a wrong arrival. The shipment waits for its device's next GPS fix."""

    id: str


class GetArrival(msgspec.Struct, frozen=True, tag=True):
    """Get a shipment's estimated or actual arrival."""

    id: str


class GetRecords(msgspec.Struct, frozen=True, tag=True):
    """Get the accuracy of earlier estimates."""


class ListOpen(msgspec.Struct, frozen=True, tag=True):
    """List the shipments that have not arrived, by device and id, after such a pair."""

    after: tuple[str, str]
    limit: int


class Arrival(msgspec.Struct, frozen=True):
    """A shipment's progress. `is_waiting` is True until its device has sent a GPS fix."""

    is_waiting: bool
    estimate: Estimate | None
    arrived_ms: int | None
    fix_ms: int | None = None
    """The time of the GPS fix that the estimate is from."""


class Trip(msgspec.Struct, frozen=True, tag="t"):
    """A shipment's trip: its first and latest distance, and past estimates to score on arrival."""

    device: str
    to: Place
    planned_ns: int
    start: Point | None = None
    now: Point | None = None
    made: tuple[Made, ...] = ()
    arrived_ms: int | None = None
    first_ms: int | None = None
    """The time of the trip's first GPS fix. The time in `start` is later, by the time spent standing still."""
    checked: Point | None = None
    """The trip's last point that was checked for standing still."""
    departs_ms: int | msgspec.UnsetType = msgspec.UNSET
    """The time before which GPS fixes are ignored."""


class Followed(msgspec.Struct, frozen=True, tag="d"):
    """The ids of the shipments that a device is carrying."""

    shipments: tuple[str, ...]


class _Named(msgspec.Struct, frozen=True):
    """A partial decoding of a tracks event: only its device names, since most have no shipment."""

    devices: Sequence[str]


Value = Trip | Followed | Past
State = Mapping[str, Value]
Advance = Callable[[Trip, Past, Sequence[tuple[int, float]]], Trip]
"""A function that advances a trip by its device's GPS fixes: (time, distance to go) pairs in time order."""


def apply(state: State, entry: Entry[ReceivedEvent | WithdrawArrival]) -> Applied[Value]:
    """Withdraw an arrival, or apply an event from another stage: a planned or deleted shipment, or new GPS fixes."""
    heard, is_current = entry.command, entry.version >= _SCREENS
    if isinstance(heard, WithdrawArrival):
        return _withdraw(state, heard.id, entry.time_ns)
    match heard.kind:
        case kind if kind == PLANNED:
            shipment = msgspec.convert(heard.data, Shipment)
            if entry.version < _HAS_DEPARTURES:
                shipment = msgspec.structs.replace(shipment, departs=msgspec.UNSET)
            return _plan(state, heard.subject, shipment, heard.time_ns)
        case kind if kind == DELETED and is_current:
            return _delete(state, heard.subject)
        case kind if kind == FIXES or (kind == LATE_FIXES and is_current):
            named = msgspec.convert(heard.data, _Named)
            carriers = pinned(state, _key_of_device(""))
            if any(_key_of_device(each) in carriers for each in named.devices):
                told = msgspec.convert(heard.data, Told)
                if not is_current:
                    return _follow(state, msgspec.structs.replace(told, suspect=()), heard.time_ns, _forward)
                advance: Advance = _drive if kind == FIXES else _look_back
                if entry.version >= _HAS_DEPARTURES:
                    advance = partial(_after_departure, advance)
                return _follow(state, told, heard.time_ns, advance)
    return Applied(None)


def answer(state: State, query: GetArrival | GetRecords | ListOpen) -> object:
    """Answer a query; None if there is no such shipment."""
    past = cast(Past, state.get(_PAST, Past()))
    if isinstance(query, GetRecords):
        return past.records
    is_on_round = cache(partial(_has_several_destinations, state))
    if isinstance(query, ListOpen):
        trips = islice(_open_trips(state, query.after), query.limit)
        return [(id_, each.device, each.to, _arrival_of(each, past, is_on_round)) for id_, each in trips]
    trip = cast(Trip | None, state.get(_key_of_trip(query.id)))
    return None if trip is None else _arrival_of(trip, past, is_on_round)


def _open_trips(state: State, after: tuple[str, str]) -> Iterator[tuple[str, Trip]]:
    first = _key_of_device(after[0])
    later = items_with_prefix(state, _key_of_device(""), after=first)
    for key, followed in chain([(first, state.get(first, Followed(())))], later):
        for id_ in sorted(cast(Followed, followed).shipments):
            if key != first or id_ > after[1]:
                yield id_, cast(Trip, state[_key_of_trip(id_)])


def _arrival_of(trip: Trip, past: Past, is_on_round: Callable[[str], bool]) -> Arrival:
    if trip.start is None or trip.now is None or trip.arrived_ms is not None:
        return Arrival(trip.start is None and trip.arrived_ms is None, None, trip.arrived_ms)
    if is_on_round(trip.device):
        # The order of its stops is unknown, so the straight distance says little.
        return Arrival(False, None, None)
    return Arrival(False, estimate(past, trip.start, trip.now), None, trip.now.time_ms)


def _has_several_destinations(state: State, device: str) -> bool:
    followed = cast(Followed, state.get(_key_of_device(device), Followed(())))
    places = (cast(Trip, state[_key_of_trip(id_)]).to for id_ in followed.shipments)
    first = next(places, None)
    return first is not None and any((each.lat, each.lon) != (first.lat, first.lon) for each in places)


def _plan(state: State, id_: str, shipment: Shipment, planned_ns: int) -> Applied[Value]:
    """Start following a shipment, or restart if its device, destination or departure has changed."""
    before = cast(Trip | None, state.get(_key_of_trip(id_)))
    departs_ms = msgspec.UNSET if shipment.departs is msgspec.UNSET else int(shipment.departs.timestamp() * 1_000)
    trip = Trip(shipment.device, shipment.to, planned_ns, departs_ms=departs_ms)
    if before is not None and (before.device, before.to, before.departs_ms) == (trip.device, trip.to, departs_ms):
        return Applied(None)
    writes: dict[str, Value | None] = {_key_of_trip(id_): trip}
    if before is not None:
        writes[_key_of_device(before.device)] = _without(state, before.device, id_)
    key = _key_of_device(shipment.device)
    followed = cast(Followed | None, writes.get(key, state.get(key))) or Followed(())
    others = [each for each in followed.shipments if each != id_]
    writes[key] = Followed((*others, id_)[-FOLLOWED_MAX:])
    return Applied(None, writes, (Publish(AWAITED, id_),))


def _delete(state: State, id_: str) -> Applied[Value]:
    trip = cast(Trip | None, state.get(_key_of_trip(id_)))
    if trip is None:
        return Applied(None)
    return Applied(None, {_key_of_trip(id_): None, _key_of_device(trip.device): _without(state, trip.device, id_)})


def _withdraw(state: State, id_: str, now_ns: int) -> Applied[Value]:
    """Withdraw a shipment's wrong arrival: restart its trip, and remove it from the statistics."""
    trip = cast(Trip | None, state.get(_key_of_trip(id_)))
    if trip is None:
        return Applied(Refused("unknown_shipment", f"There is no shipment {id_!r}."))
    if trip.arrived_ms is None:
        return Applied(
            Refused("not_arrived", f"The shipment {id_!r} has not arrived, so there is nothing to withdraw.")
        )
    followed = cast(Followed, state.get(_key_of_device(trip.device), Followed(())))
    writes: dict[str, Value | None] = {
        _key_of_trip(id_): Trip(trip.device, trip.to, now_ns, departs_ms=trip.departs_ms),
        _key_of_device(trip.device): Followed((*followed.shipments, id_)[-FOLLOWED_MAX:]),
        _PAST: unlearnt(cast(Past, state.get(_PAST, Past())), trip.made, trip.arrived_ms),
    }
    return Applied(None, writes, (Publish(WITHDRAWN, id_, _told(id_, trip.device, trip.arrived_ms)),))


def _follow(state: State, told: Told, received_ns: int, advance: Advance) -> Applied[Value]:
    """Advance the shipments of all devices in an event by their GPS fixes."""
    device, time_ms, lat, lon = (np.array(each) for each in (told.device, told.time_ms, told.lat, told.lon))
    # Suspect fixes then belong to no device.
    device[list(told.suspect)] = -1
    legs: list[tuple[str, Trip, NDArray[np.intp]]] = []
    carriers = pinned(state, _key_of_device(""))
    for place, name in enumerate(told.devices):
        followed = cast("Followed | None", carriers.get(_key_of_device(name)))
        if followed is not None:
            rows = np.flatnonzero(device == place)
            trips = [(id_, cast(Trip, state[_key_of_trip(id_)])) for id_ in followed.shipments]
            legs += [(id_, trip, rows) for id_, trip in trips if received_ns >= trip.planned_ns]
    if not legs:
        return Applied(None)

    # All distances at once: one call takes as long for a thousand as for ten.
    chosen = np.concatenate([rows for _, _, rows in legs])
    counts = [len(rows) for _, _, rows in legs]
    goals = [
        np.repeat(each, counts) for each in zip(*[(trip.to.lat, trip.to.lon) for _, trip, _ in legs], strict=True)
    ]
    fixes = zip(time_ms[chosen].tolist(), metres_between(lat[chosen], lon[chosen], *goals).tolist(), strict=True)

    writes: dict[str, Value | None] = {}
    events = []
    past = cast(Past, state.get(_PAST, Past()))
    for (id_, before, _), count in zip(legs, counts, strict=True):
        trip = advance(before, past, list(islice(fixes, count)))
        writes[_key_of_trip(id_)] = trip
        if trip.arrived_ms is not None:
            past = writes[_PAST] = learnt(past, trip.made, trip.arrived_ms)
            writes[_key_of_device(trip.device)] = _without(ChainMap(writes, state), trip.device, id_)  # type: ignore[arg-type]
            events.append(Publish(ARRIVAL, id_, _told(id_, trip.device, trip.arrived_ms)))
    return Applied(None, writes, events)


def _after_departure(advance: Advance, trip: Trip, past: Past, fixes: Sequence[tuple[int, float]]) -> Trip:
    """Advance a trip, but not by the fixes that its device had buffered before it."""
    if trip.departs_ms is not msgspec.UNSET:
        return advance(trip, past, [fix for fix in fixes if fix[0] >= trip.departs_ms])
    planned_ms = trip.planned_ns // 1_000_000 - CLOCK_ERROR_MS
    # An upload that ends before the plan may be a recorded trip. One that reaches it is a live device's buffer.
    if fixes and fixes[0][0] < planned_ms <= fixes[-1][0]:
        visits = [place for place, fix in enumerate(fixes) if fix[0] < planned_ms and fix[1] <= trip.to.metres]
        fixes = fixes[max(visits, default=-1) + 1 :]
    return advance(trip, past, fixes)


def _drive(trip: Trip, past: Past, fixes: Sequence[tuple[int, float]]) -> Trip:
    """Advance a trip by live GPS fixes, excluding the time that the device stands still."""
    for fix in fixes:
        trip = _forward(_without_standing(trip, Point(fix[0], int(fix[1]))), past, (fix,))
        if trip.arrived_ms is not None:
            break
    return trip


def _without_standing(trip: Trip, now: Point) -> Trip:
    """Shift a trip's earlier points forward by the time that the device stood still before `now`."""
    start, checked = trip.start, trip.checked or trip.now
    if start is None or checked is None or now.time_ms < checked.time_ms:
        # The trip begins, or its device has corrected its clock.
        return msgspec.structs.replace(trip, start=None, made=(), first_ms=now.time_ms, checked=now)
    if trip.first_ms is None:
        trip = msgspec.structs.replace(trip, first_ms=start.time_ms, checked=checked)
    passed_ms, moved = now.time_ms - checked.time_ms, now.metres - checked.metres
    is_standing = passed_ms >= STANDING_MS_MIN and abs(moved) * STANDING_MS_PER_M < passed_ms
    if is_standing:
        start = Point(start.time_ms + passed_ms, start.metres + moved)
    elif abs(now.metres - start.metres) < PROGRESS_M_MIN:
        # It has not set off yet.
        passed_ms, start = now.time_ms - start.time_ms, Point(now.time_ms, start.metres)
    else:
        return trip if passed_ms < STANDING_MS_MIN else msgspec.structs.replace(trip, checked=now)
    made = [
        Made(Point(each.point.time_ms + passed_ms, each.point.metres), each.ahead, each.estimate)
        for each in trip.made
    ]
    return msgspec.structs.replace(trip, start=start, made=tuple(made), checked=now)


def _look_back(trip: Trip, _: Past, fixes: Sequence[tuple[int, float]]) -> Trip:
    """Mark a trip as arrived if a late GPS fix shows that the device was at the destination."""
    known = (trip.planned_ns // 1_000_000, trip.first_ms, None if trip.start is None else trip.start.time_ms)
    began_ms = min(each for each in known if each is not None)
    for time_ms, distance in fixes:
        if time_ms >= began_ms and distance <= trip.to.metres:
            made = tuple([each for each in trip.made if each.point.time_ms < time_ms])
            return msgspec.structs.replace(trip, made=made, arrived_ms=time_ms)
    return trip


def _forward(trip: Trip, past: Past, fixes: Sequence[tuple[int, float]]) -> Trip:
    """Advance a trip by live GPS fixes, including any time that the device stood still."""
    start, now, made = trip.start, trip.now, trip.made
    for time_ms, distance in fixes:
        if distance <= trip.to.metres:
            return msgspec.structs.replace(trip, start=start, now=now, made=made, arrived_ms=time_ms)
        now = Point(time_ms, int(distance))
        start = start or now
        # An estimate takes longer than all the rest, so not every fix gets one.
        if made and now.metres * 4 >= made[-1].point.metres * 3:
            continue
        guess = estimate(past, start, now)
        if guess is not None:
            made = (*made, Made(now, ahead_of(guess.at_ms - time_ms), guess))
    return msgspec.structs.replace(trip, start=start, now=now, made=made)


def _told(id_: str, device: str, arrived_ms: int) -> Mapping[str, str]:
    arrived = utc(arrived_ms * 1_000_000, timespec="auto")
    return {"shipment": id_, "device": device, "arrived": arrived}


def _without(state: State, device: str, id_: str) -> Followed | None:
    """Return a device's shipments without `id_`, or None if none are left."""
    followed = cast(Followed | None, state.get(_key_of_device(device)))
    left = tuple([each for each in followed.shipments if each != id_]) if followed is not None else ()
    return Followed(left) if left else None


def _key_of_trip(id_: str) -> str:
    return f"t{id_}"


def _key_of_device(name: str) -> str:
    return f"d{name}"
