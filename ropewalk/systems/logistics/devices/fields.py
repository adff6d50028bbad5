"""Shared parsing for all device formats: JSON, numbers, and building a GPS fix.

Promise:    a returned fix has a device and valid coordinates. Unreadable input is refused (400).
Checked by: tests/systems/logistics/devices/test_formats.py
"""

import math
from collections.abc import Callable

import msgspec

from ropewalk.http import bad_request
from ropewalk.systems.logistics.tracks.limits import DEVICE_CHARACTERS_MAX
from ropewalk.systems.logistics.tracks.messages import Fix
from ropewalk.text import decode

OnInvalid = Callable[[Fix], None]
"""A callback for a GPS fix that its device has marked as invalid."""


def fix_of(
    device: str,
    time_ms: int,
    lat: float,
    lon: float,
    *,
    speed: float | None = None,
    heading: float | None = None,
    altitude: float | None = None,
    accuracy: float | None = None,
) -> Fix:
    """Build a GPS fix. Raises Problem (400) if it has no device, or invalid coordinates.

    A negative speed, heading or accuracy means unknown, as devices send it.
    """
    check_device(device)
    if not (abs(lat) <= 90 and abs(lon) <= 180):
        raise bad_request(
            f"Invalid position {lat}, {lon}. Use a latitude of -90 to 90 and a longitude of -180 to 180."
        )
    return Fix(device, time_ms, lat, lon, _known(speed), _known(heading), altitude, _known(accuracy))


def check_device(device: str) -> None:
    """Raise Problem (400) if a device name is empty or too long."""
    if not 1 <= len(device) <= DEVICE_CHARACTERS_MAX:
        raise bad_request(f"The device has no name, or one of more than {DEVICE_CHARACTERS_MAX} characters.")


def decoded[T](decoder: msgspec.json.Decoder[T], body: bytes) -> T:
    """Decode a JSON report. Raises Problem (400) if it can't be read.

    Unknown fields are ignored, since devices send many.
    """
    try:
        # Nearly all are UTF-8 as they come.
        return decoder.decode(body)
    except ValueError, RecursionError:
        pass
    try:
        return decoder.decode(decode(body))
    except (ValueError, RecursionError) as error:
        raise bad_request(f"The report can't be read: {error}") from error


def number_in(text: str | None) -> float | None:
    """Parse a finite number, else return None."""
    if text is None or "_" in text:
        # Python would read 5_2 as 52.
        return None
    try:
        number = float(text)
    except ValueError:
        return None
    return number if math.isfinite(number) else None


def _known(value: float | None) -> float | None:
    return None if value is None or value < 0 else value
