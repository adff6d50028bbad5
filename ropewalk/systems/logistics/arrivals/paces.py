"""The pace of delivery rounds: how long a vehicle drives for a kilometre of straight distance, and stays at a stop.

Short legs are slower than long ones, so each class of length has its own pace. A round begins with the fleet's
averages, and its own legs get more weight as it goes on.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/arrivals/test_round_estimates.py
"""

from bisect import bisect
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from ropewalk.systems.logistics.arrivals.limits import (
    FLEET_WEIGHT,
    LEG_CLASSES_M,
    LEGS_KEPT,
    MS_PER_KM_MAX,
    STAY_MS_DEFAULT,
    WAIT_MS_MAX,
)


class Total(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The sum of `count` observations, which took `time_ms` for an `amount` of metres or stops."""

    count: int = 0
    time_ms: int = 0
    amount: int = 0

    def plus(self, time_ms: int, amount: int) -> Total:
        """Add an observation. At `LEGS_KEPT`, the earlier ones lose half of their weight."""
        divisor = 2 if self.count >= LEGS_KEPT else 1
        return Total(self.count // divisor + 1, self.time_ms // divisor + time_ms, self.amount // divisor + amount)


class LegTotals(msgspec.Struct, frozen=True, tag="l"):
    """The finished legs of a round or of the fleet, by class of length, and the stays between them."""

    drives: tuple[Total, ...] = (Total(),) * (len(LEG_CLASSES_M) + 1)
    stays: Total = Total()

    def plus(self, metres: int, driven_ms: int, stay_ms: int | None) -> LegTotals:
        """Add a leg, with the stay before it if it began at a stop."""
        drives = list(self.drives)
        index = bisect(LEG_CLASSES_M, metres)
        drives[index] = drives[index].plus(driven_ms, metres)
        return LegTotals(tuple(drives), self.stays if stay_ms is None else self.stays.plus(stay_ms, 1))


class Paces(NamedTuple):
    """The expected driving time for a kilometre, by class of length, and the expected stay at a stop."""

    ms_per_km: Sequence[int]
    stay_ms: int

    def of_leg(self, metres: int) -> int:
        """Return the pace on a leg of this length."""
        return self.ms_per_km[bisect(LEG_CLASSES_M, metres)]


def is_loop(metres: int, driven_ms: int) -> bool:
    """Return True if a leg took longer than a walk and a wait, so that its straight distance gives no pace."""
    return driven_ms > metres * MS_PER_KM_MAX // 1_000 + WAIT_MS_MAX


def expected_paces(own: LegTotals, fleet: LegTotals, *, default_ms_per_km: int, ignores_loops: bool) -> Paces:
    """Return a round's paces. A class without any leg takes the pace of the nearest class that has one."""
    averages = enumerate(map(partial(_average, per=1_000), own.drives, fleet.drives))
    known = {index: pace for index, pace in averages if pace is not None}
    too_slow = [index for index, pace in known.items() if ignores_loops and pace > MS_PER_KM_MAX]
    known = {index: pace for index, pace in known.items() if index not in too_slow} or {0: default_ms_per_km}
    paces = []
    for index in range(len(own.drives)):
        nearest = index if index in known else min([(abs(each - index), each) for each in known])[1]
        paces.append(MS_PER_KM_MAX if index in too_slow else known[nearest])
    return Paces(paces, expected_stay_ms(own, fleet))


def expected_stay_ms(own: LegTotals, fleet: LegTotals) -> int:
    """Return how long a round's vehicle is expected to stay at a stop."""
    stay_ms = _average(own.stays, fleet.stays, per=1)
    return STAY_MS_DEFAULT if stay_ms is None else stay_ms


def _average(own: Total, fleet: Total, *, per: int) -> int | None:
    """Return the time for `per` metres or stops, with the fleet scaled down to `FLEET_WEIGHT` observations."""
    own_weight = max(fleet.count, FLEET_WEIGHT)
    time_ms = own_weight * own.time_ms + FLEET_WEIGHT * fleet.time_ms
    amount = own_weight * own.amount + FLEET_WEIGHT * fleet.amount
    return per * time_ms // amount if amount else None
