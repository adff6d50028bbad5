"""The field names and speed units that other apps and exports use for GPS fixes.

Checked by: tests/systems/logistics/devices/test_formats.py
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from ropewalk.text import spreadsheet_cells

KNOT: Final = 1852 / 3600
"""A knot in metres a second."""

KM_PER_HOUR: Final = 1 / 3.6
"""A kilometre an hour in metres a second."""

SPEED_UNITS: Final = {"mps": 1.0, "kmh": KM_PER_HOUR, "kn": KNOT, "mph": 0.44704}
"""Each unit of speed in metres a second."""

_SPEEDS: Final = {
    **{f"speed{name}": factor for name, factor in SPEED_UNITS.items()},
    **{"speedms": 1.0, "speedkph": KM_PER_HOUR, "speedknots": KNOT, "speedkt": KNOT, "vel": KM_PER_HOUR},
}
"""The names of a speed that say its unit. `vel` is OwnTracks'."""

_NAMES: Final = {
    "device": ("device", "deviceid", "uniqueid", "devicename", "vehicle", "vehicleid", "imei"),
    "time": ("time", "timestamp", "fixtime", "datetime", "tst", "ts", "recordedat", "gpstime", "utc", "date"),
    "lat": ("lat", "latitude"),
    "lon": ("lon", "longitude", "lng", "long"),
    "speed": ("speed", *_SPEEDS),
    "heading": ("heading", "bearing", "course", "cog"),
    "altitude": ("altitude", "alt", "elevation", "ele"),
    "accuracy": ("accuracy", "acc", "horizontalaccuracy"),
    "valid": ("valid", "isvalid"),
}
"""The names of each field, in lower case and without punctuation. If a record has several, the first one counts."""

_UNITS: Final = {
    "time": ("utc", "ms", "s"), "lat": ("deg",), "lon": ("deg",), "heading": ("deg",),
    "altitude": ("m",), "accuracy": ("m",),
}  # fmt: skip
"""The units that may follow a name, as in `Altitude (m)`."""

_FIELDS: Final = {
    name + unit: (field, rank)
    for field, names in _NAMES.items()
    for rank, name in enumerate(names)
    for unit in ("", *_UNITS.get(field, ()))
}
_NOT_VALID: Final = frozenset((*spreadsheet_cells.FALSE, "f", "n", "0.0"))
_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_TIME_WORDS: Final = frozenset(("time", "timestamp", "datetime", "date", "epoch", "at", "when", "t", "created"))


@lru_cache(64)
def fields_named(names: tuple[str, ...]) -> Mapping[str, str]:
    """Map each field of a GPS fix to the name that it has among a file's field `names`, if any."""
    known = [(*found, name) for name in names if (found := _FIELDS.get(plain(name)))]
    return {field: name for field, _, name in sorted(known, key=lambda each: (each[1], each[0] != each[2]))[::-1]}


def with_own_names(record: Mapping[str, Any], speed_unit: float | None = None) -> dict[str, Any]:
    """Convert a record from another app to the field names and units of a GPS fix.

    `speed_unit` applies if the speed's name states none.
    Raises ValueError if its time seems to be under an unknown name, since the fix would be taken to be from now.
    """
    names = fields_named(tuple(record))
    fix = {field: record[name] for field, name in names.items()}
    if "time" not in fix and (like := next(filter(_is_like_a_time, record), None)):
        raise ValueError(f"it has no `time`, but has `{like}`. Rename that if it is the time of the fix")
    if (
        "speed" in names
        and (unit := unit_in(names["speed"]) or speed_unit or _implied_unit(record))
        and fix["speed"] not in (None, "")
    ):
        try:
            fix["speed"] = float(fix["speed"]) * unit
        except TypeError, OverflowError:
            raise ValueError(f"`{names['speed']}` is not a number") from None
    if "valid" in fix:
        fix["valid"] = str(fix["valid"]).strip().casefold() not in _NOT_VALID
    return fix


def _implied_unit(record: Mapping[str, Any]) -> float | None:
    """Return knots for a position that Traccar has exported, as CSV or from its API."""
    return KNOT if _is_traccars(tuple(record)) else None


@lru_cache(64)
def _is_traccars(names: tuple[str, ...]) -> bool:
    own = set(map(plain, names))
    return "fixtime" in own and len(own & {"deviceid", "protocol", "servertime", "devicetime", "valid"}) > 1


def unit_in(name: str) -> float | None:
    """Return the unit that the name of a speed states, in metres a second, or None if it states none."""
    return _SPEEDS.get(plain(name))


def plain(name: str) -> str:
    """Return a name in lower case, with only its letters and digits."""
    return "".join(filter(str.isalnum, name.lower()))


def _is_like_a_time(name: str) -> bool:
    words = {word.lower() for word in _WORD.findall(name)}
    return "zone" not in words and not words.isdisjoint(_TIME_WORDS)
