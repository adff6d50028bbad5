"""Applies a vehicle's GPS fixes to its delivery round.

The next stop is reached by any fix within its radius, and a later stop only by a halt there.

A fix rewrites only the `Vehicle`, whose size is fixed. That holds enough to tell when the `Round` must be read: near
the next stop, at a halt that may be near another, after a change of plan, and when the vehicle is off schedule.

Pure:       no I/O, clock or randomness.
Promise:    the arrivals are the same as if each fix were compared with each stop.
Checked by: tests/systems/logistics/arrivals/test_rounds.py
"""

from collections.abc import Callable, Container, Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.systems.logistics.arrivals.estimates import Estimate, Made, Point, ahead_of
from ropewalk.systems.logistics.arrivals.limits import (
    BUFFERED_AGES_MS,
    CLOCK_ERROR_MS,
    ETA_CHANGE_MS_MIN,
    ETA_CHANGE_PERCENT_MIN,
    ETA_PAUSE_MS,
    LATE_GAP_MS_MAX,
    RADIUS_M_MAX,
    WAIT_MS_MAX,
)
from ropewalk.systems.logistics.arrivals.motion import Motion, moved
from ropewalk.systems.logistics.arrivals.paces import LegTotals, expected_stay_ms, is_loop
from ropewalk.systems.logistics.arrivals.rounds import (
    Drop,
    Round,
    after_halt_at,
    at_next_stop,
    timetable,
    with_drop,
    without_drops,
)
from ropewalk.systems.logistics.distance import Cartesian, metres_apart

_SAMPLED: Final = (0, 7, 31, 1, 15, 63, 3)
"""The positions on the route whose estimates are sampled in turn, one at each stop, to cover all horizons."""

_STAYS_MAX: Final = 4
"""How many usual stays a long stay counts for at most. The rest is a break."""


class Zone(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The places within `metres` of a point."""

    point: Cartesian
    metres: int


class Vehicle(msgspec.Struct, frozen=True, tag="v", omit_defaults=True, gc=False):
    """The state of a vehicle on a round that each fix reads and writes."""

    motion: Motion | None = None
    next_stop: Zone | None = None
    """A zone that covers all drops of the next stop."""
    clear: Zone | None = None
    """A zone around the last halt in which no stop can be reached."""
    replan_ms: int | None = 0
    """The time from which a fix must look for drops that begin to be under way."""
    compared_ms: int | None = None
    """When the estimates were last compared with the announced ones."""
    due: Point | None = None
    """When the next stop was due at that comparison, and its distance. None if the route has changed since."""


class RoundTracker:
    """The changes that one event's fixes make to a vehicle, its round, and the `fleet`'s totals.

    `with_range(now_ms, due_ms)` adds the likely range to an estimate. `buffered_ms` are the times of the fixes that
    may come from the vehicle's buffer.
    """

    def __init__(
        self,
        vehicle: Vehicle,
        read_round: Callable[[], Round],
        fleet: LegTotals,
        with_range: Callable[[int, int], Estimate],
        *,
        ignores_loops: bool,
        buffered_ms: Container[int],
    ) -> None:
        self.vehicle = vehicle
        self.fleet = fleet
        self.changed_round: Round | None = None
        self.arrivals: list[tuple[Drop, int]] = []
        self.announcements: list[tuple[Drop, Estimate]] = []
        self._read_round = read_round
        self._with_range = with_range
        self._ignores_loops = ignores_loops
        self._buffered_ms = buffered_ms
        self._has_new_drops = False

    @cached_property
    def _stored_round(self) -> Round:
        return self._read_round()

    @property
    def _round(self) -> Round:
        return self.changed_round or self._stored_round

    def drive(self, fixes: Sequence[tuple[int, Cartesian]], received_ns: int) -> None:
        """Apply live fixes, which are in time order."""
        motion = self.vehicle.motion
        for time_ms, point in fixes:
            motion = moved(motion, time_ms, point)
            if self.vehicle.replan_ms is not None and time_ms >= self.vehicle.replan_ms:
                self._replan(time_ms, received_ns)
            may_be_at_later_stop = motion.is_halted and not _covers(self.vehicle.clear, point)
            if may_be_at_later_stop or _covers(self.vehicle.next_stop, point):
                motion = self._reach_stops(motion, upload_end_ms=fixes[-1][0])
        self.vehicle = replace(self.vehicle, motion=motion)
        if motion is not None:
            self._announce(motion)

    def look_back(self, fixes: Sequence[tuple[int, Cartesian]], received_ns: int) -> None:
        """Apply late fixes. They can reveal arrivals, but count for no pace."""
        late = self._round.late
        for time_ms, point in fixes:
            if late is not None and time_ms - late.time_ms > LATE_GAP_MS_MAX:
                late = None
            late = moved(late, time_ms, point)
            while self._reach_late(late, received_ns):
                self._aim()
        self.changed_round = replace(self._round, late=late)

    def _replan(self, time_ms: int, received_ns: int) -> None:
        """Put the waiting drops for which this fix counts on the route."""
        drops = list(self._round.drops)
        departures = []
        for index, drop in enumerate(drops):
            if drop.first_ms is not None:
                continue
            if received_ns >= drop.planned_ns and time_ms >= (drop.departs_ms or 0):
                drops[index] = replace(drop, first_ms=time_ms)
                self._has_new_drops = True
            else:
                departures.append(drop.departs_ms or 0)
        if self._has_new_drops:
            self.changed_round = replace(self._round, drops=tuple(drops))
        self.vehicle = replace(self.vehicle, replan_ms=min(departures, default=None), clear=None)
        self._aim()

    def _aim(self) -> None:
        """Note the next stop in the vehicle, after a change of the route."""
        zone = None
        if drops := at_next_stop(self._round.route):
            centre = drops[0].point
            zone = Zone(centre, max([metres_apart(centre, each.point) + each.metres for each in drops]))
        self.vehicle = replace(self.vehicle, next_stop=zone, due=None)

    def _reach_stops(self, motion: Motion, *, upload_end_ms: int) -> Motion:
        """Deliver all drops that a live fix reaches, and return the motion on the leg that follows."""

        def reached(drops: Sequence[Drop]) -> list[Drop]:
            return [
                each for each in self._near(motion, drops) if not _is_buffered(each, motion.time_ms, upload_end_ms)
            ]

        count = len(self.arrivals)
        while True:
            route = self._round.route
            if drops := reached(at_next_stop(route)):
                self._deliver(drops, motion.time_ms)
                self.changed_round = replace(self._round, is_on_detour=False)
                for drop in drops:
                    motion = self._end_leg(motion, drop, stood_ms=0)
            elif motion.is_halted and not self._is_clear(motion, route) and (drops := reached(route)):
                self._deliver(drops, motion.anchor_ms)
                # A neighbour of the stop at which the vehicle stands says nothing about the order.
                if not motion.is_at_stop:
                    self.changed_round = after_halt_at(self._round, drops[0])
                    motion = self._end_leg(motion, drops[0], stood_ms=motion.still_ms)
            else:
                break
        if len(self.arrivals) > count:
            self._aim()
            self._sample(motion)
        return motion

    def _near(self, motion: Motion, drops: Sequence[Drop]) -> list[Drop]:
        """Return the drops around a fix, except those whose plan it predates as a buffered fix."""
        near = _around(motion, drops)
        if motion.time_ms not in self._buffered_ms:
            return near
        return [
            each
            for each in near
            if each.departs_ms is not None or not has_buffered_age(motion.time_ms, each.planned_ns)
        ]

    def _is_clear(self, motion: Motion, route: Sequence[Drop]) -> bool:
        """Return whether no stop is within reach, and note how far the vehicle can move before one is."""
        # A metre less, since distances are rounded up.
        metres = (
            min([metres_apart(motion.point, each.point) - each.metres for each in route], default=RADIUS_M_MAX) - 1
        )
        self.vehicle = replace(self.vehicle, clear=Zone(motion.point, metres))
        return metres > 0

    def _reach_late(self, late: Motion, received_ns: int) -> bool:
        """Deliver the drops of one stop that a late fix reaches. Return False if there is none."""
        route = [
            each for each in self._round.drops if received_ns >= each.planned_ns and late.time_ms >= _began_ms(each)
        ]
        # Before the newest arrival, another stop was the next one.
        is_current = late.time_ms >= self._round.reached_ms
        if is_current and (drops := self._near(late, at_next_stop(route))):
            self._deliver(drops, late.time_ms)
        elif late.is_halted and (drops := self._near(late, route)):
            self._deliver(drops, late.anchor_ms)
        else:
            return False
        if is_current and (live := self.vehicle.motion):
            # The leg had stops in it, so its time says nothing about the pace.
            restarted = replace(live, origin=live.point, stop_m=None, stay_ms=0, driven_ms=0)
            self.vehicle = replace(self.vehicle, motion=restarted)
        return True

    def _deliver(self, drops: Sequence[Drop], time_ms: int) -> None:
        # A halt may have begun before a shipment did.
        self.arrivals += [(each, max(time_ms, _began_ms(each))) for each in drops]
        remaining = without_drops(self._round, [each.id for each in drops])
        self.changed_round = replace(remaining, reached_ms=max(time_ms, remaining.reached_ms))

    def _end_leg(self, motion: Motion, drop: Drop, *, stood_ms: int) -> Motion:
        """Count the leg to a drop, at which the vehicle has been for `stood_ms`, and begin the next leg."""
        metres = metres_apart(motion.origin, drop.point)
        legs = self._round.legs
        stay_ms = None
        if motion.stop_m is not None:
            stay_ms = min(motion.stay_ms, max(WAIT_MS_MAX, _STAYS_MAX * expected_stay_ms(legs, self.fleet)))
        driven_ms = max(0, motion.driven_ms - min(stood_ms, motion.wait_ms_max))
        is_ignored = self._ignores_loops and is_loop(metres, driven_ms)
        if metres and (driven_ms or stay_ms is not None) and not is_ignored:
            self.fleet = self.fleet.plus(metres, driven_ms, stay_ms)
            self.changed_round = replace(self._round, legs=legs.plus(metres, driven_ms, stay_ms))
        return replace(motion, origin=drop.point, stop_m=drop.metres, stay_ms=stood_ms, driven_ms=0)

    def _timetable(self, motion: Motion) -> Iterator[tuple[Drop, int]]:
        return timetable(self._round, motion, self.fleet, ignores_loops=self._ignores_loops)

    def _sample(self, motion: Motion) -> None:
        """Keep one drop's estimate, whose error will give later estimates their range."""
        position = _SAMPLED[self._round.legs.stays.count % len(_SAMPLED)] % max(1, len(self._round.drops))
        for drop, due_ms in islice(self._timetable(motion), position, None):
            if drop.sample is None:
                estimate = self._with_range(motion.time_ms, due_ms)
                sample = Made(Point(motion.time_ms, 0), ahead_of(due_ms - motion.time_ms), estimate)
                self.changed_round = with_drop(self._round, replace(drop, sample=sample))
                return

    def _announce(self, motion: Motion) -> None:
        """Announce first estimates, and large changes if a comparison is due."""
        compares = _is_comparison_due(self.vehicle, motion)
        if not compares and not self._has_new_drops:
            return
        times = list(self._timetable(motion))
        announced = {}
        for drop, due_ms in times:
            if drop.announced_ms is None or (compares and _is_large(drop.announced_ms, due_ms, motion.time_ms)):
                announced[drop.id] = replace(drop, announced_ms=due_ms)
                self.announcements.append((drop, self._with_range(motion.time_ms, due_ms)))
        if announced:
            drops = [announced.get(each.id, each) for each in self._round.drops]
            self.changed_round = replace(self._round, drops=tuple(drops))
        if compares:
            due = Point(times[0][1], metres_apart(motion.point, times[0][0].point)) if times else None
            self.vehicle = replace(self.vehicle, compared_ms=motion.time_ms, due=due)


def _is_comparison_due(vehicle: Vehicle, motion: Motion) -> bool:
    """Return whether the pause is over, and the route has changed or the vehicle is off schedule."""
    if vehicle.next_stop is None:
        return False
    if vehicle.compared_ms is None:
        return True
    # A parked vehicle gets later for ever, so its pauses double.
    if abs(motion.time_ms - vehicle.compared_ms) < max(ETA_PAUSE_MS, motion.still_ms // 2):
        return False
    if vehicle.due is None:
        return True
    left_m = metres_apart(motion.point, vehicle.next_stop.point)
    due_ms = motion.time_ms + left_m * (vehicle.due.time_ms - vehicle.compared_ms) // max(1, vehicle.due.metres)
    # Half of a large change, since the last comparison may have let a small one pass.
    return 2 * abs(due_ms - vehicle.due.time_ms) >= _large_change_ms(due_ms - motion.time_ms)


def _is_large(announced_ms: int, due_ms: int, now_ms: int) -> bool:
    return abs(due_ms - announced_ms) >= _large_change_ms(due_ms - now_ms)


def _large_change_ms(ahead_ms: int) -> int:
    return max(ETA_CHANGE_MS_MIN, ahead_ms * ETA_CHANGE_PERCENT_MIN // 100)


def _covers(zone: Zone | None, point: Cartesian) -> bool:
    return zone is not None and metres_apart(zone.point, point) <= zone.metres


def _around(motion: Motion, drops: Sequence[Drop]) -> list[Drop]:
    return [each for each in drops if metres_apart(motion.point, each.point) <= each.metres]


def has_buffered_age(time_ms: int, planned_ns: int) -> bool:
    """Return whether a device's own fix, or a lone one, comes from a tracker's buffer, and predates a shipment."""
    return planned_ns // 1_000_000 - time_ms in BUFFERED_AGES_MS


def _is_buffered(drop: Drop, time_ms: int, upload_end_ms: int) -> bool:
    """Return whether a fix predates a drop. An upload that ends before the plan counts, as a recorded trip."""
    if drop.departs_ms is not None:
        return time_ms < drop.departs_ms
    return time_ms < drop.planned_ns // 1_000_000 - CLOCK_ERROR_MS <= upload_end_ms


def _began_ms(drop: Drop) -> int:
    """Return the earliest time at which a drop can have arrived."""
    planned_ms = drop.planned_ns // 1_000_000
    return max(drop.departs_ms or 0, min(planned_ms, drop.first_ms or planned_ms))
