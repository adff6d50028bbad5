"""Limits of geofences and visits, each with its reason.

Checked by: tests/systems/logistics/places/test_routes.py
"""

from typing import Final

GEOFENCES_MAX: Final = 10_000  # Each fix is compared with every bounding box: ten microseconds at this limit.
"""The maximum number of geofences."""

GEOFENCES_LISTED_MAX: Final = 100
"""The maximum number of geofences on a page: 20 MB if each is the border of a country."""

POSITIONS_MAX: Final = 10_000
"""The maximum number of positions in a polygon. A country's border has about this many."""

VISITS_KEPT: Final = 1_000  # Each list is one 40 kB value.
"""How many of the newest visits are retained per device, per geofence, and overall."""

VISITS_CHANGED: Final = 32
"""How many recent visit changes are stored separately, so that few changes rewrite a 40 kB list."""

COMPARED_MAX: Final = 1_000_000
"""The most pairs of a fix and a bounding box or polygon edge that are compared at once, to limit memory use."""

BORDER_M: Final = 50
"""How far outside a geofence a fix must be, by default, to end a visit. A parked device's fixes differ by less."""

LATE_WAIT_S: Final = 10
"""How long a visit that is made of late fixes waits for more of them. Devices upload their backlog faster."""

SAME_VISIT_MS: Final = 600_000
"""Late fixes this shortly before a known visit, with none outside in between, are the beginning of that visit."""
