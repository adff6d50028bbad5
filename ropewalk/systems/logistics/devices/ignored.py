"""The elements of devices' reports that change their meaning, but that are neither stored nor acted on.

Drivers and networks are also reported in the `attributes` of a position that Traccar forwards. Battery, motion,
activity, odometer and custom attributes are dropped without a warning. `hdop` and `hacc` don't count as an accuracy.

Other messages of OwnTracks, such as `lwt`, `card` and `status`, are dropped without a warning. So are a location's
members other than `lat`, `lon`, `tst`, `vel`, `cog`, `alt`, `acc`, `t`, `topic` and `tid`. A ping counts as a fix at
its `tst`.

An MQTT subscriber can't answer a device, so only the operator is told. The message's topic names the device, whatever
the payload says. Its retain flag and its properties are ignored.

Checked by: tests/systems/logistics/devices/test_routes.py, test_mqtt.py
"""

from collections.abc import Callable, Mapping
from typing import Final

from starlette.responses import Response

from ropewalk.http import IgnoredElement, report_ignored
from ropewalk.runtime import ServiceHandle

OnIgnored = Callable[[IgnoredElement, str], None]
"""A callback for an ignored element, with the name of its device."""

DRIVER: Final = IgnoredElement("OsmAnd", "driverUniqueId", "A fix belongs to its device, and no driver is stored.")
NETWORK: Final = IgnoredElement("OsmAnd", "cell or wifi", "A report without lat and lon gives no fix.")
UNITLESS_SPEED: Final = IgnoredElement(
    "OsmAnd",
    "speed of an unknown unit",
    "The fix has no speed. Add speed_unit to the URL, or start with --speed-unit.",
)

_REGIONS: Final = IgnoredElement("OwnTracks", "waypoint", "The app's regions don't become geofences.")
OWNTRACKS_TYPES: Final = {
    "transition": IgnoredElement("OwnTracks", "transition", "Only the fixes in the server's geofences make visits."),
    "waypoint": _REGIONS,
    "waypoints": _REGIONS,
}
"""The ignored messages that say where a device is, by their `_type`."""


def discard_ignored(_element: IgnoredElement, _device: str) -> None:
    """Do nothing, as the default `OnIgnored`."""


def report_ignored_of_devices(
    tracks: ServiceHandle, devices: Mapping[IgnoredElement, str], response: Response | None = None
) -> None:
    """Report ignored elements, each with a device that has sent it."""
    for element, device in devices.items():
        report_ignored(tracks, [element], source=f"a report of {device!r}", response=response)
