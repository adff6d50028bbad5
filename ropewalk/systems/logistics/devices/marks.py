"""The marks on a device's report: doubts about its position, which make the fix suspect, and alarms.

Checked by: tests/systems/logistics/devices/test_routes.py, test_mqtt.py
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from ropewalk.systems.logistics.tracks.limits import AHEAD_MS_MAX
from ropewalk.systems.logistics.tracks.messages import NO_POSITION, DoubtedFix, Fix, RaiseAlarm
from ropewalk.systems.logistics.tracks.store import FIRST_MS

OnAlarm = Callable[[RaiseAlarm], None]

_DOUBTS: Final = {
    "mock": "its device says that it is simulated",
    "approximate": "its device says that it is approximate",
    "outdated": "its device says that it is the last known position",
}

MARK_NAMES: Final = frozenset({"alarm", *_DOUBTS})
"""The names that Traccar gives these marks."""

OWNTRACKS_TRIGGERS: Final[Mapping[str, Mapping[str, Any]]] = {
    "l": {"outdated": True},
    "L": {"outdated": True},
    "!": {"alarm": "tow"},
    "h": {"alarm": "harshDriving"},
    "s": {"alarm": "overspeed"},
}
"""The marks that an OwnTracks location has by its `t`."""

_ALARM_CHARACTERS_MAX: Final = 200


def discard_alarm(_: RaiseAlarm) -> None:
    """Do nothing, as the default `OnAlarm`."""


def is_set(value: object) -> bool:
    """Return True if an attribute of any type is present, and is neither false nor 0."""
    return bool(value) and str(value).lower() not in ("0", "false")


def with_doubt(fix: Fix, marks: Mapping[str, Any]) -> Fix:
    """Return a fix with the first doubt among its marks, if there is one."""
    for name, doubt in _DOUBTS.items():
        if is_set(marks.get(name)):
            return DoubtedFix(*msgspec.structs.astuple(fix), doubt)  # type: ignore[call-arg]
    return fix


def report_alarm(
    marks: Mapping[str, Any], device: str, time_ms: int, fix: Fix | None, *, now_ms: int, on_alarm: OnAlarm
) -> None:
    """Report the alarm among the marks, if there is one. A wrong clock or a missing position must not lose it."""
    if is_set(marks.get("alarm")):
        time_ms = time_ms if FIRST_MS < time_ms <= now_ms + AHEAD_MS_MAX else now_ms
        position = (None, None) if fix is None or (fix.lat, fix.lon) == NO_POSITION else (fix.lat, fix.lon)
        on_alarm(RaiseAlarm(device, time_ms, str(marks["alarm"])[:_ALARM_CHARACTERS_MAX], *position))
