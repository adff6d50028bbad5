"""Positions that a Traccar server forwards as JSON (`forward.type=json`), from hardware trackers of any protocol.

    {"position": {"fixTime": "2026-01-31T09:10:11.000+00:00", "valid": true, "latitude": 52.5, "longitude": 13.4,
                  "speed": 10.0, …}, "device": {"uniqueId": "356938035643809", …}}

The format is that of Traccar's `PositionData`. Its speed is in knots, and an accuracy of 0 is unknown.

Checked by: tests/systems/logistics/devices/test_formats.py
"""

from typing import Any, Final

import msgspec

from ropewalk.systems.logistics.devices.fields import OnInvalid, decoded, fix_of
from ropewalk.systems.logistics.devices.ignored import DRIVER, OnIgnored, discard_ignored
from ropewalk.systems.logistics.devices.marks import OnAlarm, discard_alarm, report_alarm, with_doubt
from ropewalk.systems.logistics.devices.names import KNOT
from ropewalk.systems.logistics.timestamps import ms_in_text, without_rollover
from ropewalk.systems.logistics.tracks.messages import Fix


class _Position(msgspec.Struct, rename="camel"):
    fix_time: str | int
    latitude: float
    longitude: float
    device_time: str | int | None = None
    valid: bool = True
    outdated: bool = False
    speed: float | None = None
    course: float | None = None
    altitude: float | None = None
    accuracy: float | None = None
    attributes: Any = None


class _Device(msgspec.Struct, rename="camel"):
    unique_id: str


class _Forwarded(msgspec.Struct):
    position: _Position
    device: _Device


_FORWARDED: Final = msgspec.json.Decoder(_Forwarded)


def fixes_in_forwarded(
    body: bytes,
    *,
    now_ms: int,
    on_invalid: OnInvalid,
    on_ignored: OnIgnored = discard_ignored,
    on_alarm: OnAlarm = discard_alarm,
) -> list[Fix]:
    """Parse a forwarded position. The device is its `uniqueId`. Raises Problem (400) if it can't be read."""
    forwarded = decoded(_FORWARDED, body)
    position = forwarded.position
    fix = fix_of(
        forwarded.device.unique_id,
        without_rollover(ms_in_text(str(position.fix_time)), now_ms=now_ms),
        position.latitude,
        position.longitude,
        speed=None if position.speed is None else position.speed * KNOT,
        heading=position.course,
        altitude=position.altitude,
        accuracy=position.accuracy or None,
    )
    marks = {**(position.attributes if isinstance(position.attributes, dict) else {}), "outdated": position.outdated}
    if marks.get("driverUniqueId"):
        on_ignored(DRIVER, fix.device)
    if marks.get("alarm"):
        # Without a signal, all alarms have the time of the last fix.
        time_ms = without_rollover(ms_in_text(str(position.device_time or position.fix_time)), now_ms=now_ms)
        report_alarm(marks, fix.device, time_ms, fix if position.valid else None, now_ms=now_ms, on_alarm=on_alarm)
    if position.valid:
        return [with_doubt(fix, marks)]
    on_invalid(fix)
    return []
