"""A delivery round: a vehicle's open shipments in the order of their stops, and the time at which each is due.

    vehicle ──drive──► stop 4 ─stay─ ──drive──► stop 5 ─stay─ ──drive──► stop 2, which was skipped

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/arrivals/test_rounds.py, test_round_estimates.py
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.systems.logistics.arrivals.estimates import Made
from ropewalk.systems.logistics.arrivals.limits import (
    AHEAD_MS_MAX,
    LEG_CLASSES_M,
    MS_PER_KM_DEFAULT,
    MS_PER_KM_MAX,
    PROGRESS_M_MIN,
    SKIPPED_MAX,
)
from ropewalk.systems.logistics.arrivals.motion import Motion
from ropewalk.systems.logistics.arrivals.paces import LegTotals, expected_paces
from ropewalk.systems.logistics.distance import Cartesian, metres_apart
from ropewalk.systems.logistics.shipments.limits import FOLLOWED_MAX

_ORDER: Final = attrgetter("is_skipped", "stop", "point", "id")


class Drop(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An open shipment on a round, to be delivered within `metres` of `point`."""

    id: str
    stop: int
    point: Cartesian
    metres: int
    planned_ns: int
    departs_ms: int | None
    first_ms: int | None = None
    """The time of its first fix. Until then it waits, and is no part of the route."""
    is_skipped: bool = False
    announced_ms: int | None = None
    """The estimate that was published last."""
    sample: Made | None = None
    """An estimate to compare with its arrival."""


class Round(msgspec.Struct, frozen=True, tag="r"):
    """A vehicle's drops in the order in which they are expected, and the legs that it has finished."""

    drops: tuple[Drop, ...] = ()
    legs: LegTotals = LegTotals()
    reached_ms: int = 0
    """The time of the newest arrival."""
    is_on_detour: bool = False
    """Whether the last stop was out of turn, and has left the order unchanged."""
    late: Motion | None = None
    """The motion according to late fixes, which have halts of their own."""

    @property
    def route(self) -> list[Drop]:
        """The drops that are under way."""
        return [each for each in self.drops if each.first_ms is not None]


def with_drop(round_: Round, drop: Drop, *, evicts: bool = False) -> Round:
    """Add a drop, or replace the one with its id. With `evicts`, a full round loses its oldest."""
    others = [each for each in round_.drops if each.id != drop.id]
    if evicts and len(others) >= FOLLOWED_MAX:
        others.remove(min(others, key=attrgetter("planned_ns")))
    return replace(round_, drops=tuple(sorted([*others, drop], key=_ORDER)))


def without_drops(round_: Round, ids: Iterable[str]) -> Round:
    """Remove the drops with these ids."""
    removed = set(ids)
    return replace(round_, drops=tuple([each for each in round_.drops if each.id not in removed]))


def at_next_stop(route: Iterable[Drop]) -> list[Drop]:
    """Return the drops of a route's first stop."""
    drops: list[Drop] = []
    for each in route:
        if drops and each.stop != drops[0].stop:
            break
        drops.append(each)
    return drops


def after_halt_at(round_: Round, drop: Drop) -> Round:
    """Return the round after a stop that was out of turn.

    The round continues from there if it is a few stops ahead, or the second such stop in a row. The stops before it
    are then skipped, and come last.
    """
    passed = {each.stop for each in round_.route if not each.is_skipped and each.stop < drop.stop}
    if not round_.is_on_detour and (drop.is_skipped or len(passed) > SKIPPED_MAX):
        return replace(round_, is_on_detour=True)
    drops = [replace(each, is_skipped=each.first_ms is not None and each.stop < drop.stop) for each in round_.drops]
    return replace(round_, drops=tuple(sorted(drops, key=_ORDER)), is_on_detour=False)


def timetable(
    round_: Round, motion: Motion, fleet: LegTotals, *, ignores_loops: bool = True
) -> Iterator[tuple[Drop, int]]:
    """Yield each drop of the route with the time at which it is due, up to `AHEAD_MS_MAX` ahead."""
    route = round_.route
    if not route:
        return
    point = route[0].point
    done_m = metres_apart(motion.origin, motion.point)
    left_m = metres_apart(motion.point, point)
    own_pace = 1_000 * motion.driven_ms // done_m if done_m > PROGRESS_M_MIN else 0
    if ignores_loops and own_pace > MS_PER_KM_MAX:
        own_pace = 0
    paces = expected_paces(
        round_.legs, fleet, default_ms_per_km=own_pace or MS_PER_KM_DEFAULT, ignores_loops=ignores_loops
    )
    pace = paces.of_leg(done_m + left_m)
    if own_pace and done_m > LEG_CLASSES_M[-1]:
        pace = (own_pace * done_m + pace * left_m) // (done_m + left_m)
    ahead_ms = pace * left_m // 1_000
    if motion.is_at_stop:
        # However long it has been there, it still has to leave.
        ahead_ms += max(paces.stay_ms - motion.stay_ms, paces.stay_ms // 3)
    for drop in route:
        if drop.point != point:
            metres = metres_apart(point, drop.point)
            ahead_ms += paces.stay_ms + paces.of_leg(metres) * metres // 1_000
            point = drop.point
        if ahead_ms > AHEAD_MS_MAX:
            return
        yield drop, round(motion.time_ms + ahead_ms, -3)
