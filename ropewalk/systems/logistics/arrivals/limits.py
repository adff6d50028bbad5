"""Limits of arrival estimates, each with its reason.

Checked by: tests/systems/logistics/arrivals/test_estimates.py
"""

from typing import Final

from ropewalk.systems.logistics.tracks.limits import BUFFERED_MS_MIN

AHEAD_S: Final = (900, 1_800, 3_600, 7_200, 14_400, 28_800, 86_400)
"""The horizon classes in which estimates are compared: up to a quarter of an hour ahead, half an hour, and so on.
Everything beyond a day is one class.
"""

AHEAD_MS_MAX: Final = 90 * 86_400_000
"""The maximum horizon of an estimate, longer than any voyage. A slower device is standing still."""

PROGRESS_M_MIN: Final = 100  # A parked device's fixes differ by tens of metres.
"""How many metres a device must have approached before its own pace is used."""

STANDING_MS_MIN: Final = 180_000
"""The shortest stop that is left out of a trip's pace. Shorter ones, as at traffic lights, are part of driving."""

STANDING_MS_PER_M: Final = 1_000
"""A device is standing if its distance to the destination changes more slowly than this, which is below walking."""

ERRORS_KEPT: Final = 200  # That gives their deciles to within a few percent.
"""How many past errors are retained per horizon class."""

PACES_KEPT: Final = 50  # More would hide changes in traffic.
"""How many past trips are retained per distance class."""

SILENT_MS: Final = 900_000
"""The age of a device's last fix at which its estimates are stale. A moving tracker reports every few minutes."""

CLOCK_ERROR_MS: Final = 60_000
"""How long before a shipment was planned a fix may seem to be, because of its device's clock."""

BUFFERED_AGES_MS: Final = range(BUFFERED_MS_MIN, 7 * 86_400_000)
"""The ages, when a shipment is planned, at which a device's own fix, or a lone one, comes from a tracker's buffer.

A newer one may be from a slow clock, or from a trip that has just ended. An older one is from a recorded trip.
"""

HALT_MS: Final = 90_000
"""How long a vehicle must stand to reach a stop out of turn. Most red lights are shorter."""

HALT_M: Final = 50
"""How far a standing vehicle's fixes may be from the first of them."""

LATE_GAP_MS_MAX: Final = 300_000  # In a longer one, live fixes may have been elsewhere.
"""The longest gap between two late fixes of one halt."""

RADIUS_M_MAX: Final = 13_000_000
"""The largest radius of a stop that makes a difference: the diameter of the earth."""

SKIPPED_MAX: Final = 3
"""The most stops that one halt can skip. A halt further ahead is more likely a detour."""

WAIT_MS_MAX: Final = 900_000
"""How much of a wait between two stops counts for the pace. The rest is a break, which the next legs won't have."""

LEG_CLASSES_M: Final = (500, 2_000, 8_000)
"""The lengths that divide legs into classes with their own pace: a street, a district, a town, and beyond."""

LEGS_KEPT: Final = 2_000
"""The number of legs in a class at which their weight is halved, so that paces follow the traffic."""

FLEET_WEIGHT: Final = 10
"""How many of a round's own legs weigh as much as the fleet's average. Single legs vary more than drivers do."""

MS_PER_KM_DEFAULT: Final = 180_000
"""The pace of a round before any is known: 20 km/h in a straight line, as in a city."""

MS_PER_KM_MAX: Final = 1_000_000  # A vehicle seems slower after it has driven a loop.
"""The slowest pace of a round, which is below walking."""

STAY_MS_DEFAULT: Final = 120_000
"""The time at a stop before any is known."""

ETA_CHANGE_MS_MIN: Final = 300_000  # A recipient would not act on less.
"""The smallest change of an estimate that is announced."""

ETA_CHANGE_PERCENT_MIN: Final = 20  # Less is within an estimate's usual error.
"""The smallest announced change as a share of the time ahead."""

ETA_PAUSE_MS: Final = 300_000
"""The shortest time between two announcements of a round's changes, by the clock of its fixes."""
