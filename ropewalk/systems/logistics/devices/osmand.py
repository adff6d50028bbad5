"""OsmAnd's online tracking and Traccar's clients, as https://www.traccar.org/osmand/ describes them.

    GET  /?id=van&lat=52.5&lon=13.4&timestamp=1700000000&speed=10&speed_unit=kn    also as a form
    POST /  {"device_id": "van", "location": {"timestamp": …, "coords": {…}}}      metres a second

The speed in a query is in knots for Traccar, but OsmAnd and GPSLogger send metres a second under the same name.
`speed_unit` says which it is. Without it, those two apps are recognized by their usual URLs, which have `hdop` and a
time in milliseconds or ISO 8601. Traccar's clients are recognized by their fixed order of fields, with a time in
seconds. Any other sender's speed has the node's unit, or is left out with a warning.

Checked by: tests/systems/logistics/devices/test_formats.py
"""

import re
from datetime import datetime
from typing import Any, Final
from urllib.parse import unquote_to_bytes

import msgspec

from ropewalk.http import bad_request
from ropewalk.systems.logistics.devices.fields import (
    OnInvalid,
    check_device,
    decoded,
    fix_of,
    number_in,
)
from ropewalk.systems.logistics.devices.ignored import DRIVER, NETWORK, UNITLESS_SPEED, OnIgnored, discard_ignored
from ropewalk.systems.logistics.devices.marks import MARK_NAMES, OnAlarm, discard_alarm, report_alarm, with_doubt
from ropewalk.systems.logistics.devices.names import KNOT, SPEED_UNITS, fields_named
from ropewalk.systems.logistics.devices.traccar import fixes_in_forwarded
from ropewalk.systems.logistics.timestamps import ms_in_any, ms_in_text, without_rollover
from ropewalk.systems.logistics.tracks.messages import Fix
from ropewalk.text import UnreadableText, decode_blocks

_NOT_VALID: Final = ("0", "false")
_LATITUDE: Final = re.compile(rb'"(?:lat|latitude|coordinates)"\s*:\s*(?!\s|null)', re.IGNORECASE)
_OTHER_POSITION: Final = re.compile(
    r"G[A-Z](?:RMC|GGA|GLL),|,[NS],[0-9.]+,[EW]|[0-9]\.[0-9]{4,}[,; ]+-?[0-9]{1,3}\.[0-9]{4}"
)
"""A part of an NMEA sentence, or a pair of coordinates."""
_TIME_OF_APP: Final = re.compile(r"[0-9]{11,}$|[0-9-]{10}T")
"""The beginning of a time as OsmAnd or GPSLogger writes it."""
_FIELDS_OF_TRACCAR: Final = re.compile(
    "timestamp lat lon speed bearing altitude (?:accuracy )?batt"
    "|lat lon timestamp accuracy (?:altitude )?speed (?:bearing )?batt"
)
"""The fields that Traccar's clients send in a query (before version 9), or in a form (Traccar's client SDK)."""


class _Coords(msgspec.Struct):
    latitude: float
    longitude: float
    accuracy: float | None = None
    speed: float | None = None
    heading: float | None = None
    altitude: float | None = None


class _Location(msgspec.Struct):
    coords: _Coords | None = None
    timestamp: datetime | float | None = None
    mock: Any = None
    alarm: Any = None
    extras: Any = None


class _Report(msgspec.Struct):
    """The JSON report of Traccar clients, version 9 and newer."""

    device_id: str | int = ""
    location: _Location | list[_Location] | None = None
    locations: list[_Location] | None = None
    position: msgspec.Raw = msgspec.Raw()
    """Present if a Traccar server has forwarded the report."""


_REPORT: Final = msgspec.json.Decoder(_Report, strict=False)


def _ignore(_: Fix) -> None:
    pass


def fixes_in_form(
    body: bytes,
    *,
    now_ms: int,
    encoding: str | None = None,
    speed_unit: float | None = None,
    on_invalid: OnInvalid = _ignore,
    on_ignored: OnIgnored = discard_ignored,
    on_alarm: OnAlarm = discard_alarm,
) -> list[Fix]:
    """Parse the OsmAnd fix in a form or query, if it has a valid position. Raises Problem (400) if unreadable.

    `speed_unit`, in metres a second, applies if the query states no unit and its sender is not recognized.
    """
    given = _given_in(body.strip(), encoding)
    if "timestamp" not in given or "lon" not in given:
        given = _with_usual_names(given)
    device = given.get("id") or given.get("deviceid") or ""
    check_device(device)
    if given.get("driverUniqueId"):
        on_ignored(DRIVER, device)
    place = given["location"].split(",") if "location" in given else [given.get("lat"), given.get("lon")]
    is_valid = given.get("valid", "").lower() not in _NOT_VALID
    lat, lon = (number_in(each) for each in place) if len(place) == 2 else (None, None)
    if lat is None or lon is None:
        if is_valid and (name := next((each for each in given if _OTHER_POSITION.search(given[each][:256])), None)):
            raise bad_request(f"The position in {name!r} has an unknown format. Send lat and lon in degrees.")
        if not is_valid or place == [None, None]:
            if "cell" in given or "wifi" in given:
                on_ignored(NETWORK, device)
            if "alarm" in given:
                report_alarm(given, device, _time_ms(given, now_ms), None, now_ms=now_ms, on_alarm=on_alarm)
            return []
        raise bad_request(f"Invalid position {place}. Send lat and lon in degrees.")
    speed = number_in(given.get("speed"))
    if speed is not None:
        unit = _speed_unit(given) or speed_unit
        if unit is not None:
            speed *= unit
        elif speed > 0:
            on_ignored(UNITLESS_SPEED, device)
            speed = None
    fix = fix_of(
        device,
        _time_ms(given, now_ms),
        lat,
        lon,
        speed=speed,
        heading=number_in(given.get("bearing", given.get("heading"))),
        altitude=number_in(given.get("altitude")),
        accuracy=number_in(given.get("accuracy") or given.get("acc")),
    )
    if not MARK_NAMES.isdisjoint(given):
        report_alarm(given, device, fix.time_ms, fix if is_valid else None, now_ms=now_ms, on_alarm=on_alarm)
        fix = with_doubt(fix, given) if is_valid else fix
    if is_valid:
        return [fix]
    on_invalid(fix)
    return []


def _time_ms(given: dict[str, str], now_ms: int) -> int:
    time = given.get("timestamp")
    return without_rollover(ms_in_text(time), now_ms=now_ms) if time else now_ms


def _with_usual_names(given: dict[str, str]) -> dict[str, str]:
    """Add `lat`, `lon` and `timestamp` to a query that gives them under other names."""
    names = fields_named(tuple(given))
    usual = {"lat": "lat", "lon": "lon", "time": "timestamp"}
    return {name: given[names[field]] for field, name in usual.items() if field in names} | given


def _speed_unit(given: dict[str, str]) -> float | None:
    """Return the unit of a query's speed in metres a second, or None if the query does not show it."""
    name = given.get("speed_unit")
    if name is None:
        if _TIME_OF_APP.match(given.get("timestamp", "")):
            return 1.0 if "hdop" in given else None
        return KNOT if _FIELDS_OF_TRACCAR.search(" ".join(given)) else None
    if name not in SPEED_UNITS:
        raise bad_request(f"Invalid speed_unit {name!r}. Use {', '.join(SPEED_UNITS)}.")
    return SPEED_UNITS[name]


def _given_in(query: bytes, encoding: str | None) -> dict[str, str]:
    """Parse a query or form. Most have no encoded characters, and take a fast path in a third of the time."""
    if query.isascii() and b"%" not in query and b"+" not in query:
        return {name: value for name, _, value in [each.partition("=") for each in query.decode().split("&")]}
    pairs = [each.partition(b"=") for each in query.replace(b"+", b" ").split(b"&")]
    try:
        return {_text(name, encoding): _text(value, encoding) for name, _, value in pairs}
    except UnreadableText as error:
        raise bad_request(f"The report can't be read. {error}") from error


def _text(quoted: bytes, encoding: str | None) -> str:
    if (content := unquote_to_bytes(quoted) if b"%" in quoted else quoted).isascii():
        return content.decode()
    return "".join(decode_blocks([content], encoding, option="up logistics --encoding "))


def fixes_in_json(
    body: bytes,
    *,
    now_ms: int,
    query: bytes = b"",
    encoding: str | None = None,
    on_invalid: OnInvalid = _ignore,
    on_ignored: OnIgnored = discard_ignored,
    on_alarm: OnAlarm = discard_alarm,
) -> list[Fix]:
    """Parse the JSON report of a Traccar client or server. Raises Problem (400) if it can't be read.

    The URL's `query` names the device if the report does not.
    """
    report = decoded(_REPORT, body)
    if report.position and not (report.location or report.locations):
        return fixes_in_forwarded(
            body, now_ms=now_ms, on_invalid=on_invalid, on_ignored=on_ignored, on_alarm=on_alarm
        )
    device = str(report.device_id)
    if not device:
        given = _given_in(query, encoding)
        device = given.get("id") or given.get("deviceid") or ""
    check_device(device)
    single = report.location if isinstance(report.location, list) else [report.location]
    locations = [each for each in (*single, *(report.locations or ())) if each is not None]
    placed = [(each.timestamp, each.coords) for each in locations if each.coords is not None]
    if len(placed) < max(1, len(locations)) and len(_LATITUDE.findall(body)) > len(placed):
        raise bad_request(
            'The report has a position in an unknown format. Send "location": {"timestamp": …, "coords": '
            '{"latitude": …, "longitude": …}}, or use /fixes.'
        )
    if sum(time is None for time, _ in placed) > 1:
        raise bad_request("Several locations have no `timestamp`, so they would be one fix. Give each its time.")
    fixes = []
    for each in locations:
        time_ms = now_ms if each.timestamp is None else without_rollover(ms_in_any(each.timestamp), now_ms=now_ms)
        fix = None if each.coords is None else _fix_at(each.coords, device, time_ms)
        if each.mock or each.alarm or each.extras:
            marks = dict(each.extras) if isinstance(each.extras, dict) else {}
            marks |= {name: value for name, value in (("mock", each.mock), ("alarm", each.alarm)) if value}
            if marks.get("driverUniqueId"):
                on_ignored(DRIVER, device)
            report_alarm(marks, device, time_ms, fix, now_ms=now_ms, on_alarm=on_alarm)
            fix = fix and with_doubt(fix, marks)
        if fix is not None:
            fixes.append(fix)
    return fixes


def _fix_at(coords: _Coords, device: str, time_ms: int) -> Fix:
    return fix_of(
        device,
        time_ms,
        coords.latitude,
        coords.longitude,
        speed=coords.speed,
        heading=coords.heading,
        altitude=coords.altitude,
        accuracy=coords.accuracy,
    )
