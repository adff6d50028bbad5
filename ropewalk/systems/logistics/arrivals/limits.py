"""Limits of arrival estimates, each with its reason.

Checked by: tests/systems/logistics/arrivals/test_estimates.py
"""

from typing import Final

AHEAD_S: Final = (900, 1_800, 3_600, 7_200, 14_400, 28_800, 86_400)
"""The horizon classes in which estimates are compared: up to a quarter of an hour ahead, half an hour, and so on.
Everything beyond a day is one class.
"""

AHEAD_MS_MAX: Final = 90 * 86_400_000
"""The maximum horizon of an estimate, longer than any voyage. A slower device is standing still."""

PROGRESS_M_MIN: Final = 100
"""How many metres a device must have approached before its own pace is used.

A parked device's fixes differ by tens of metres.
"""

STANDING_MS_MIN: Final = 180_000
"""The shortest stop that is left out of a trip's pace. Shorter ones, as at traffic lights, are part of driving."""

STANDING_MS_PER_M: Final = 1_000
"""A device is standing if its distance to the destination changes more slowly than this, which is below walking."""

FOLLOWED_MAX: Final = 1_000
"""The most shipments followed per device. Older ones are dropped.

Each fix updates them all, which takes a few milliseconds at this limit.
"""

ERRORS_KEPT: Final = 200
"""How many past errors are retained per horizon class. That gives their deciles to within a few percent."""

PACES_KEPT: Final = 50
"""How many past trips are retained per distance class. More would hide changes in traffic."""

SILENT_MS: Final = 900_000
"""The age of a device's last fix at which its estimates are stale. A moving tracker reports every few minutes."""

CLOCK_ERROR_MS: Final = 60_000
"""How long before a shipment was planned a fix may seem to be, because of its device's clock."""
