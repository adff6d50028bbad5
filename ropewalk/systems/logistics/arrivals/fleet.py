"""The delivery rounds of one partition: reads them from its state, and turns their changes into writes and events.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/arrivals/test_rounds.py
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from math import ceil
from typing import cast

import msgspec
from msgspec.structs import replace

from ropewalk import Publish
from ropewalk.core import pinned
from ropewalk.systems.logistics.arrivals.estimates import Estimate, Past, ahead_of, error_range, learnt, ranged
from ropewalk.systems.logistics.arrivals.limits import RADIUS_M_MAX
from ropewalk.systems.logistics.arrivals.messages import ARRIVAL, ETA, Arrival, arrival_data, eta_data
from ropewalk.systems.logistics.arrivals.paces import LegTotals
from ropewalk.systems.logistics.arrivals.round_tracker import RoundTracker, Vehicle
from ropewalk.systems.logistics.arrivals.rounds import Drop, Round, timetable, with_drop, without_drops
from ropewalk.systems.logistics.arrivals.state import (
    LEGS,
    PAST_ROUNDS,
    ROUND,
    TRIP,
    VEHICLE,
    State,
    Trip,
    Value,
    Writes,
)
from ropewalk.systems.logistics.distance import Cartesian, cartesian
from ropewalk.systems.logistics.tracks.messages import Told


class FleetRounds:
    """A view of the rounds for one command or query. It adds its changes to `writes` and `events`."""

    def __init__(self, state: State, writes: Writes) -> None:
        self.events: list[Publish] = []
        self._state = state
        self._writes = writes
        self._error_ranges: dict[int, tuple[int, int] | None] = {}

    def add(self, id_: str, trip: Trip, stop: int, *, evicts: bool) -> None:
        """Put a shipment on its device's round, in place of an earlier plan."""
        departs_ms = None if trip.departs_ms is msgspec.UNSET else trip.departs_ms
        metres = ceil(min(trip.to.metres, RADIUS_M_MAX))
        drop = Drop(id_, stop, cartesian(trip.to.lat, trip.to.lon), metres, trip.planned_ns, departs_ms)
        self._replan(trip.device, with_drop(self.round_of(trip.device), drop, evicts=evicts))

    def renumber(self, id_: str, device: str, stop: int) -> None:
        """Give an open shipment another stop. It stays under way, and is no longer skipped."""
        round_ = self.round_of(device)
        for drop in round_.drops:
            if drop.id == id_:
                self._replan(device, with_drop(round_, replace(drop, stop=stop, is_skipped=False, sample=None)))

    def remove(self, id_: str, device: str) -> None:
        """Take a shipment off its device's round."""
        self._replan(device, without_drops(self.round_of(device), [id_]))

    def forget_positions(self, device: str) -> None:
        """Erase a deleted device's positions. Its round continues with its next fix."""
        round_ = self.round_of(device)
        if round_.drops:
            self._store(device, Vehicle(), replace(round_, late=None))

    def follow(
        self, told: Told, received_ns: int, *, are_late: bool, ignores_loops: bool, checks_lone_fixes: bool
    ) -> None:
        """Advance the rounds of all devices in an event by their trusted fixes."""
        vehicles = pinned(self._state, VEHICLE)
        suspect = set(told.suspect)
        tracks: dict[str, list[tuple[int, Cartesian]]] = defaultdict(list)
        for row, index in enumerate(told.device):
            device = told.devices[index]
            if row not in suspect and VEHICLE + device in vehicles:
                tracks[device].append((told.time_ms[row], cartesian(told.lat[row], told.lon[row])))
        buffered_ms: dict[str, set[int]] = defaultdict(set)
        for row in told.buffered:
            buffered_ms[told.devices[told.device[row]]].add(told.time_ms[row])
        legs = self._legs()
        for device, fixes in tracks.items():
            vehicle = cast(Vehicle, vehicles[VEHICLE + device])
            tracker = RoundTracker(
                vehicle,
                partial(self.round_of, device),
                legs,
                self._with_range,
                ignores_loops=ignores_loops,
                buffered_ms={fixes[0][0]} if checks_lone_fixes and len(fixes) == 1 else buffered_ms.get(device, ()),
            )
            if are_late:
                tracker.look_back(fixes, received_ns)
            else:
                tracker.drive(fixes, received_ns)
            if tracker.changed_round is None:
                self._writes[VEHICLE + device] = tracker.vehicle
                continue
            self._store(device, tracker.vehicle, tracker.changed_round)
            legs = self._writes[LEGS] = tracker.fleet
            for drop, arrived_ms in tracker.arrivals:
                self._arrive(drop, arrived_ms)
            for drop, estimate in tracker.announcements:
                self.events.append(
                    Publish(ETA, drop.id, eta_data(drop.id, device, drop.stop, estimate, fixes[-1][0]))
                )

    def progress(self, device: str, *, only: str | None = None) -> Iterator[tuple[str, Arrival]]:
        """Yield the id and progress of each shipment on a round, or `only` of one. Waiting ones come last."""
        round_ = self.round_of(device)
        motion = self._vehicle(device).motion
        times = timetable(round_, motion, self._legs()) if motion else iter(())
        stops: dict[int, int] = {}
        for drop in round_.route:
            stops_before = stops.setdefault(drop.stop, len(stops))
            due = next(times, None)
            if only not in (None, drop.id):
                continue
            arrival = Arrival(False, None, None, None, drop.stop, stops_before, drop.is_skipped)
            if motion and due:
                arrival = replace(arrival, estimate=self._with_range(motion.time_ms, due[1]), fix_ms=motion.time_ms)
            yield drop.id, arrival
        for drop in round_.drops:
            if drop.first_ms is None and only in (None, drop.id):
                yield drop.id, Arrival(True, None, None, stop=drop.stop)

    def round_of(self, device: str) -> Round:
        """Return a device's round, which is empty if it has none."""
        return cast(Round, self._get(ROUND + device) or Round())

    def _arrive(self, drop: Drop, arrived_ms: int) -> None:
        trip = replace(cast(Trip, self._get(TRIP + drop.id)), arrived_ms=arrived_ms)
        if drop.sample is not None and drop.sample.point.time_ms < arrived_ms:
            trip = replace(trip, made=(drop.sample,))
            self._writes[PAST_ROUNDS] = learnt(self._past(), trip.made, arrived_ms)
        self._writes[TRIP + drop.id] = trip
        self.events.append(Publish(ARRIVAL, drop.id, arrival_data(drop.id, trip.device, arrived_ms)))

    def _with_range(self, now_ms: int, due_ms: int) -> Estimate:
        ahead = ahead_of(due_ms - now_ms)
        if ahead not in self._error_ranges:
            self._error_ranges[ahead] = error_range(self._past(), ahead)
        estimate = ranged(due_ms, self._error_ranges[ahead])
        if estimate.early_ms is not None and estimate.early_ms < now_ms:
            return replace(estimate, early_ms=now_ms)
        return estimate

    def _replan(self, device: str, round_: Round) -> None:
        self._store(device, replace(self._vehicle(device), replan_ms=0), round_)

    def _store(self, device: str, vehicle: Vehicle, round_: Round) -> None:
        self._writes[VEHICLE + device] = vehicle if round_.drops else None
        self._writes[ROUND + device] = round_ if round_.drops else None

    def _vehicle(self, device: str) -> Vehicle:
        return cast(Vehicle, self._get(VEHICLE + device) or Vehicle())

    def _legs(self) -> LegTotals:
        return cast(LegTotals, self._get(LEGS) or LegTotals())

    def _past(self) -> Past:
        # It is too large for the state's cache.
        past = self._writes.get(PAST_ROUNDS) or pinned(self._state, PAST_ROUNDS).get(PAST_ROUNDS)
        return cast(Past, past or Past())

    def _get(self, key: str) -> Value | None:
        return self._writes[key] if key in self._writes else self._state.get(key)
