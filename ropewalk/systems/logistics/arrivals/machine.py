"""The arrivals machine: it follows each shipment's device until it reaches the destination.

    shipment.planned ──► waiting ──fix──► under way, with an estimate ──fix within `metres`──► arrived

A shipment uses only the fixes that were received after it was planned, and are not suspect. A late fix can make it
arrive, if it is from after the shipment was planned or had its first fix. It changes no estimate.

Standing time does not count for the pace: it moves the trip's earlier points forward in time.

A shipment with a `stop` is part of its device's delivery round instead: see `round_tracker`.

Pure:       no I/O, clock or randomness.
Promise:    a shipment arrives once, with the first fix that is near enough, unless that arrival is withdrawn.
Checked by: tests/systems/logistics/arrivals/test_service.py
"""

from collections import ChainMap
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from heapq import merge
from itertools import chain, groupby, islice
from typing import Final, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk import Applied, Entry, Publish
from ropewalk.core import Refused, items_with_prefix, pinned
from ropewalk.events import ReceivedEvent
from ropewalk.systems.logistics.arrivals.estimates import (
    Made,
    Past,
    Point,
    ahead_of,
    estimate,
    learnt,
    merged,
    unlearnt,
)
from ropewalk.systems.logistics.arrivals.fleet import FleetRounds
from ropewalk.systems.logistics.arrivals.limits import (
    CLOCK_ERROR_MS,
    PROGRESS_M_MIN,
    STANDING_MS_MIN,
    STANDING_MS_PER_M,
)
from ropewalk.systems.logistics.arrivals.messages import (
    ARRIVAL,
    AWAITED,
    WITHDRAWN,
    Arrival,
    GetArrival,
    GetRecords,
    GetRound,
    ListOpen,
    Query,
    WithdrawArrival,
    arrival_data,
)
from ropewalk.systems.logistics.arrivals.round_tracker import has_buffered_age
from ropewalk.systems.logistics.arrivals.state import (
    FOLLOWED,
    PAST,
    PAST_ROUNDS,
    TRIP,
    VEHICLE,
    Followed,
    State,
    Trip,
    Value,
    Writes,
)
from ropewalk.systems.logistics.distance import metres_between
from ropewalk.systems.logistics.shipments.limits import FOLLOWED_MAX
from ropewalk.systems.logistics.shipments.messages import DELETED, PLANNED, UNLOADED, IsFull, Place, Shipment
from ropewalk.systems.logistics.tracks.messages import DEVICE_DELETED, FIXES, LATE_FIXES, Told

VERSION: Final = 8
"""The version of the rules.

In version 1, suspect fixes and standing time counted, and late fixes did not. Up to version 2, buffered fixes from
before a shipment's departure counted. Up to version 3, stops were ignored. In version 4, loops counted for the pace.
Up to version 5, a shipment beyond `FOLLOWED_MAX` evicted its device's oldest. Up to version 6, a buffered fix that
was uploaded alone could be an arrival, and up to version 7 one in a device's batch.
"""

_SCREENS: Final = 2
_HAS_DEPARTURES: Final = 3
_HAS_ROUNDS: Final = 4
_IGNORES_LOOPS: Final = 5
_FOLLOWS_ALL: Final = 6
_CHECKS_LONE_FIXES: Final = 7
_CHECKS_BUFFERS: Final = 8


class _Named(msgspec.Struct, frozen=True):
    """A partial decoding of a tracks event: only its device names, since most have no shipment."""

    devices: Sequence[str]


Advance = Callable[[Trip, Past, Sequence[tuple[int, float]]], Trip]
"""A function that advances a trip by its device's GPS fixes: (time, distance to go) pairs in time order."""


def apply(state: State, entry: Entry[ReceivedEvent | WithdrawArrival]) -> Applied[Value]:
    """Withdraw an arrival, or apply an event from another stage: a planned or deleted shipment, or new GPS fixes."""
    heard, is_current = entry.command, entry.version >= _SCREENS
    evicts = entry.version < _FOLLOWS_ALL
    if isinstance(heard, WithdrawArrival):
        return _withdraw(state, heard.id, entry.time_ns, evicts=evicts)
    match heard.kind:
        case kind if kind == PLANNED:
            shipment = msgspec.convert(heard.data, Shipment)
            if entry.version < _HAS_DEPARTURES:
                shipment = msgspec.structs.replace(shipment, departs=msgspec.UNSET)
            if entry.version < _HAS_ROUNDS:
                shipment = msgspec.structs.replace(shipment, stop=msgspec.UNSET)
            return _plan(state, heard.subject, shipment, heard.time_ns, evicts=evicts)
        case kind if (kind == DELETED and is_current) or (kind == UNLOADED and entry.version >= _HAS_ROUNDS):
            return _delete(state, heard.subject)
        case kind if kind == DEVICE_DELETED:
            writes: Writes = {}
            FleetRounds(state, writes).forget_positions(heard.subject)
            return Applied(None, writes)
        case kind if kind == FIXES or (kind == LATE_FIXES and is_current):
            return _apply_fixes(state, heard, entry.version)
    return Applied(None)


def _apply_fixes(state: State, event: ReceivedEvent, version: int) -> Applied[Value]:
    devices = msgspec.convert(event.data, _Named).devices
    has_trips = _has_any(state, FOLLOWED, devices)
    has_rounds = _has_any(state, VEHICLE, devices)
    if not has_trips and not has_rounds:
        return Applied(None)
    told = msgspec.convert(event.data, Told)
    if version < _CHECKS_BUFFERS:
        told = msgspec.structs.replace(told, buffered=())
    if version < _SCREENS:
        return _follow(state, msgspec.structs.replace(told, suspect=()), event.time_ns, _forward)
    advance: Advance = _drive if event.kind == FIXES else _look_back
    checks_lone_fixes = version >= _CHECKS_LONE_FIXES
    if version >= _HAS_DEPARTURES:
        advance = partial(_after_departure, advance, checks_lone_fixes)
    applied: Applied[Value] = _follow(state, told, event.time_ns, advance) if has_trips else Applied(None)
    if not has_rounds:
        return applied
    writes = dict(applied.writes)
    rounds = FleetRounds(state, writes)
    rounds.follow(
        told,
        event.time_ns,
        are_late=event.kind == LATE_FIXES,
        ignores_loops=version >= _IGNORES_LOOPS,
        checks_lone_fixes=checks_lone_fixes,
    )
    return Applied(None, writes, (*applied.effects, *rounds.events))


def _has_any(state: State, prefix: str, devices: Sequence[str]) -> bool:
    values = pinned(state, prefix)
    return bool(values) and any(prefix + each in values for each in devices)


def answer(state: State, query: Query) -> object:
    """Answer a query; None if there is no such shipment."""
    past = cast(Past, state.get(PAST, Past()))
    match query:
        case GetRecords():
            of_rounds = cast(Past, state.get(PAST_ROUNDS, Past()))
            return [merged(pair) for pair in zip(past.records, of_rounds.records, strict=True)]
        case ListOpen(after, limit):
            return list(islice(_open_shipments(state, past, after), limit))
        case GetRound(device):
            progress = FleetRounds(state, {}).progress(device)
            return [(id_, device, cast(Trip, state[TRIP + id_]).to, arrival) for id_, arrival in progress]
        case GetArrival(id_):
            return _get_arrival(state, past, id_)
        case IsFull():
            return _is_full(state, query)


def _is_full(state: State, asked: IsFull) -> bool:
    trip = cast(Trip | None, state.get(TRIP + asked.id))
    if trip is not None and (trip.device, trip.stop is not msgspec.UNSET) == (asked.device, asked.has_stop):
        return False
    if asked.has_stop:
        return len(FleetRounds(state, {}).round_of(asked.device).drops) >= FOLLOWED_MAX
    return len(cast(Followed, state.get(FOLLOWED + asked.device, Followed(()))).shipments) >= FOLLOWED_MAX


def _get_arrival(state: State, past: Past, id_: str) -> Arrival | None:
    trip = cast(Trip | None, state.get(TRIP + id_))
    if trip is None:
        return None
    if trip.stop is msgspec.UNSET:
        return _arrival_of(trip, past, partial(_has_several_destinations, state))
    if trip.arrived_ms is None:
        for _, arrival in FleetRounds(state, {}).progress(trip.device, only=id_):
            return arrival
    return Arrival(trip.arrived_ms is None, None, trip.arrived_ms, stop=trip.stop)


def _open_shipments(state: State, past: Past, after: tuple[str, str]) -> Iterator[tuple[str, str, Place, Arrival]]:
    is_on_round = cache(partial(_has_several_destinations, state))
    rounds = FleetRounds(state, {})
    later = merge(_devices_after(state, FOLLOWED, after[0]), _devices_after(state, VEHICLE, after[0]))
    for device, _ in groupby(chain([after[0]], later)):
        with_stop = dict(rounds.progress(device))
        followed = cast(Followed, state.get(FOLLOWED + device, Followed(())))
        for id_ in sorted([*followed.shipments, *with_stop]):
            if (device, id_) > after:
                trip = cast(Trip, state[TRIP + id_])
                yield id_, device, trip.to, with_stop.get(id_) or _arrival_of(trip, past, is_on_round)


def _devices_after(state: State, prefix: str, device: str) -> Iterator[str]:
    return (key.removeprefix(prefix) for key, _ in items_with_prefix(state, prefix, after=prefix + device))


def _arrival_of(trip: Trip, past: Past, is_on_round: Callable[[str], bool]) -> Arrival:
    if trip.start is None or trip.now is None or trip.arrived_ms is not None:
        return Arrival(trip.start is None and trip.arrived_ms is None, None, trip.arrived_ms)
    if is_on_round(trip.device):
        # The order of its stops is unknown, so the straight distance says little.
        return Arrival(False, None, None)
    return Arrival(False, estimate(past, trip.start, trip.now), None, trip.now.time_ms)


def _has_several_destinations(state: State, device: str) -> bool:
    followed = cast(Followed, state.get(FOLLOWED + device, Followed(())))
    ids = chain(followed.shipments, [each.id for each in FleetRounds(state, {}).round_of(device).drops])
    places = (cast(Trip, state[TRIP + id_]).to for id_ in ids)
    first = next(places, None)
    return first is not None and any((each.lat, each.lon) != (first.lat, first.lon) for each in places)


def _plan(state: State, id_: str, shipment: Shipment, planned_ns: int, *, evicts: bool) -> Applied[Value]:
    """Start following a shipment, or restart if its device, destination or departure has changed."""
    before = cast(Trip | None, state.get(TRIP + id_))
    departs_ms = msgspec.UNSET if shipment.departs is msgspec.UNSET else int(shipment.departs.timestamp() * 1_000)
    trip = Trip(shipment.device, shipment.to, planned_ns, departs_ms=departs_ms, stop=shipment.stop)
    writes: Writes = {TRIP + id_: trip}
    if before is not None and (before.device, before.to, before.departs_ms) == (trip.device, trip.to, departs_ms):
        if before.stop == trip.stop:
            return Applied(None)
        if before.stop is not msgspec.UNSET and trip.stop is not msgspec.UNSET:
            writes[TRIP + id_] = msgspec.structs.replace(before, stop=trip.stop)
            FleetRounds(state, writes).renumber(id_, trip.device, trip.stop)
            return Applied(None, writes)
        if before.arrived_ms is not None:
            # Its estimates were counted in the other statistics, where a withdrawal would no longer look.
            return Applied(None, {TRIP + id_: msgspec.structs.replace(before, stop=trip.stop, made=())})
    if before is not None:
        _unload(state, writes, id_, before)
    _load(state, writes, id_, trip, evicts=evicts)
    return Applied(None, writes, (Publish(AWAITED, id_),))


def _load(state: State, writes: Writes, id_: str, trip: Trip, *, evicts: bool) -> None:
    """Add the writes by which a trip's device follows it."""
    if trip.stop is not msgspec.UNSET:
        FleetRounds(state, writes).add(id_, trip, trip.stop, evicts=evicts)
        return
    key = FOLLOWED + trip.device
    followed = cast(Followed | None, writes.get(key, state.get(key))) or Followed(())
    others = [each for each in followed.shipments if each != id_]
    writes[key] = Followed((*others, id_)[-FOLLOWED_MAX if evicts else 0 :])


def _unload(state: State, writes: Writes, id_: str, trip: Trip) -> None:
    """Add the writes by which a trip's device no longer follows it."""
    if trip.stop is msgspec.UNSET:
        writes[FOLLOWED + trip.device] = _without(state, trip.device, id_)
    elif trip.arrived_ms is None:
        FleetRounds(state, writes).remove(id_, trip.device)


def _delete(state: State, id_: str) -> Applied[Value]:
    trip = cast(Trip | None, state.get(TRIP + id_))
    if trip is None:
        return Applied(None)
    writes: Writes = {TRIP + id_: None}
    _unload(state, writes, id_, trip)
    return Applied(None, writes)


def _withdraw(state: State, id_: str, now_ns: int, *, evicts: bool) -> Applied[Value]:
    """Withdraw a shipment's wrong arrival: restart its trip, and remove it from the statistics."""
    trip = cast(Trip | None, state.get(TRIP + id_))
    if trip is None:
        return Applied(Refused("unknown_shipment", f"There is no shipment {id_!r}."))
    if trip.arrived_ms is None:
        return Applied(
            Refused("not_arrived", f"The shipment {id_!r} has not arrived, so there is nothing to withdraw.")
        )
    restarted = Trip(trip.device, trip.to, now_ns, departs_ms=trip.departs_ms, stop=trip.stop)
    writes: Writes = {TRIP + id_: restarted}
    _load(state, writes, id_, restarted, evicts=evicts)
    statistics = PAST if trip.stop is msgspec.UNSET else PAST_ROUNDS
    writes[statistics] = unlearnt(cast(Past, state.get(statistics, Past())), trip.made, trip.arrived_ms)
    return Applied(None, writes, (Publish(WITHDRAWN, id_, arrival_data(id_, trip.device, trip.arrived_ms)),))


def _follow(state: State, told: Told, received_ns: int, advance: Advance) -> Applied[Value]:
    """Advance the shipments of all devices in an event by their GPS fixes."""
    device, time_ms, lat, lon = (np.array(each) for each in (told.device, told.time_ms, told.lat, told.lon))
    # Suspect fixes then belong to no device.
    device[list(told.suspect)] = -1
    legs: list[tuple[str, Trip, NDArray[np.intp]]] = []
    carriers = pinned(state, FOLLOWED)
    for place, name in enumerate(told.devices):
        followed = cast("Followed | None", carriers.get(FOLLOWED + name))
        if followed is not None:
            rows = np.flatnonzero(device == place)
            trips = [(id_, cast(Trip, state[TRIP + id_])) for id_ in followed.shipments]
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

    writes: Writes = {}
    events = []
    past = cast(Past, state.get(PAST, Past()))
    buffered = set(told.buffered)
    for id_, before, rows in legs:
        own = list(islice(fixes, len(rows)))
        if buffered:
            own = _after_buffered_visits(before, own, [row in buffered for row in rows.tolist()])
        trip = advance(before, past, own)
        writes[TRIP + id_] = trip
        if trip.arrived_ms is not None:
            past = writes[PAST] = learnt(past, trip.made, trip.arrived_ms)
            writes[FOLLOWED + trip.device] = _without(ChainMap(writes, state), trip.device, id_)  # type: ignore[arg-type]
            events.append(Publish(ARRIVAL, id_, arrival_data(id_, trip.device, trip.arrived_ms)))
    return Applied(None, writes, events)


def _after_buffered_visits(
    trip: Trip, fixes: list[tuple[int, float]], are_buffered: Sequence[bool]
) -> list[tuple[int, float]]:
    """Return the fixes that follow the last visit which a device had buffered before a trip was planned."""
    if trip.departs_ms is not msgspec.UNSET:
        return fixes
    visits = [
        place
        for place, (time_ms, distance) in enumerate(fixes)
        if are_buffered[place] and distance <= trip.to.metres and has_buffered_age(time_ms, trip.planned_ns)
    ]
    return fixes[max(visits, default=-1) + 1 :]


def _after_departure(
    advance: Advance, checks_lone_fixes: bool, trip: Trip, past: Past, fixes: Sequence[tuple[int, float]]
) -> Trip:
    """Advance a trip, but not by the fixes that its device had buffered before it."""
    if trip.departs_ms is not msgspec.UNSET:
        return advance(trip, past, [fix for fix in fixes if fix[0] >= trip.departs_ms])
    planned_ms = trip.planned_ns // 1_000_000 - CLOCK_ERROR_MS
    # An upload that ends before the plan may be a recorded trip. One that reaches it is a live device's buffer.
    if fixes and fixes[0][0] < planned_ms <= fixes[-1][0]:
        visits = [place for place, fix in enumerate(fixes) if fix[0] < planned_ms and fix[1] <= trip.to.metres]
        fixes = fixes[max(visits, default=-1) + 1 :]
    elif checks_lone_fixes and len(fixes) == 1:
        # Many trackers empty their buffer one fix a request.
        [(time_ms, distance)] = fixes
        if distance <= trip.to.metres and has_buffered_age(time_ms, trip.planned_ns):
            return trip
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


def _without(state: State, device: str, id_: str) -> Followed | None:
    """Return a device's shipments without `id_`, or None if none are left."""
    followed = cast(Followed | None, state.get(FOLLOWED + device))
    left = tuple([each for each in followed.shipments if each != id_]) if followed is not None else ()
    return Followed(left) if left else None
