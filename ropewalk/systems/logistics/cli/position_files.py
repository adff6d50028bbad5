"""Readers of files with positions: GPX, CSV, GeoJSON and JSON arrays. Each yields the lines that `/fixes` takes.

The format is recognized by content. GPX and CSV are read as streams.

Checked by: tests/systems/logistics/cli/test_position_files.py
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime, tzinfo
from itertools import chain, dropwhile, islice
from typing import Any, Final, NamedTuple
from xml.parsers import expat

import msgspec

from ropewalk.errors import Rejected
from ropewalk.systems.logistics.devices.names import fields_named, plain, with_own_names
from ropewalk.text import (
    AmbiguousDate,
    AmbiguousNumber,
    CsvTable,
    date_orders,
    in_zone,
    iso_moment,
    normalize,
    parse_number,
)

Record = tuple[str, Mapping[str, Any]]
"""Where a position is in its file, as in "line 7", and its fields under the file's names."""

WITHOUT_TIME: Final = b'{"device":"without a time","lat":null,"lon":null}\n'
"""The line that stands for a position without a time, which the service skips."""

_FORMATS: Final = "Use GPX, GeoJSON, one JSON object a line, or CSV with a header that names time, lat and lon."
_NUMBERS: Final = ("lat", "lon", "speed", "heading", "altitude", "accuracy")
_PLAIN_NUMBER: Final = re.compile(r"-?[0-9]{1,20}(?:\.[0-9]{1,20})?")
_MISSING: Final = frozenset(("", "-", "na", "n/a", "nan", "null", "none", "#n/a"))
_CLOCK: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}")
_EPOCH: Final = re.compile(r"[0-9]{9,19}(\.[0-9]*)?")
_LOCAL_TIME: Final = re.compile(r'-[0-9][0-9][T ][0-9:.]++(?:"|$)')
_BLOCK_LINES: Final = 1_000
_GPX_FIELDS: Final = frozenset(("time", "ele", "speed", "course", "accuracy"))


class Defaults(NamedTuple):
    """The options of an import. `speed_unit` is in metres a second, and `date_order` is `dmy` or `mdy`."""

    device: str | None = None
    speed_unit: float | None = None
    date_order: str | None = None
    zone: tzinfo | None = None


def lines_in(read: Callable[[], Iterator[str]], defaults: Defaults) -> tuple[Iterator[bytes], bool]:
    """Return a file's positions as NDJSON, and whether those are the file's own lines. `read` yields its lines.

    Raises Rejected, now or with a line, if the file is invalid.
    """
    first = next(filter(None, map(str.strip, read())), "")
    if first.startswith("<"):
        return _converted(lambda: _gpx(read()), defaults._replace(zone=defaults.zone or UTC)), False
    if _ndjson_record(first or "{}") is not None:
        if defaults == Defaults() and not any(map(_has_local_time, _blocks(read()))):
            return map(str.encode, _blocks(read())), True
        return _converted(lambda: _ndjson(read()), defaults), False
    if first.startswith(("{", "[")):
        return _converted(lambda: _json(_decoded("".join(read()), "The file"), "the file"), defaults), False
    return _converted(lambda: _csv(read()), defaults), False


def _blocks(lines: Iterator[str]) -> Iterator[str]:
    """Join lines, with plain ends and without byte-order marks. Blocks are faster to search and encode."""
    while block := "".join(islice(lines, _BLOCK_LINES)):
        block = block.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n").removeprefix("\ufeff")
        yield block if block.endswith("\n") else f"{block}\n"


def _has_local_time(block: str) -> bool:
    lines = filter(_LOCAL_TIME.search, block.split("\n")) if _LOCAL_TIME.search(block) else ()
    return any(_LOCAL_TIME.search(_time_text(_ndjson_record(line) or {})) for line in lines)


def _ndjson_record(line: str) -> dict[str, Any] | None:
    try:
        record = msgspec.json.decode(line)
    except ValueError, RecursionError:
        return None
    return record if isinstance(record, dict) and not {"features", "geometry"} & record.keys() else None


def _decoded(text: str, where: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError) as error:
        raise Rejected(f"{where} can't be read: {error}. {_FORMATS}") from error


def _converted(records: Callable[[], Iterator[Record]], defaults: Defaults) -> Iterator[bytes]:
    count, untimed, times = 0, 0, _TimeReader(defaults, records)
    for where, record in records():
        try:
            fix = _fix_of(record, defaults, times)
        except ValueError as error:
            raise Rejected(f"{where[0].upper()}{where[1:]} can't be read: {error}.") from error
        count, untimed = count + 1, untimed + (fix is None)
        yield WITHOUT_TIME if fix is None else msgspec.json.encode(fix) + b"\n"
    if count and untimed == count:
        raise Rejected("The file's positions have no time. Only recorded positions can be imported.")
    if not count:
        raise Rejected(f"The file has no positions. {_FORMATS}")


def _fix_of(record: Mapping[str, Any], defaults: Defaults, times: _TimeReader) -> dict[str, Any] | None:
    """Return the line for a record, or None if it has no time. Raises ValueError with the cause if it is invalid."""
    names = fields_named(tuple(record))
    numbers = {
        names[field]: _number(field, names[field], record[names[field]]) for field in _NUMBERS if field in names
    }
    fix = {"lat": None, "lon": None, **with_own_names({**record, **numbers}, defaults.speed_unit)}
    time = fix.get("time")
    if fix["lat"] is not None and str(time).strip().lower() in _MISSING:
        return None
    device = defaults.device or fix.get("device")
    if device in (None, ""):
        raise ValueError("it names no device. Use --device NAME")
    fix["device"] = normalize("NFC", str(device)).replace("\xa0", " ").strip()
    lat, lon = fix["lat"], fix["lon"]
    if lat is None and lon is None and "lat" in names:
        return {"device": fix["device"], "lat": None, "lon": None}
    if lat is None or lon is None:
        raise ValueError(f"it has no {'lat' if lat is None else 'lon'}")
    if not (abs(lat) <= 90 and abs(lon) <= 180):
        raise ValueError(f"the position {lat}, {lon} is invalid. Use a lat of -90 to 90 and a lon of -180 to 180")
    return {**fix, "time": times.read(_time_text(record), is_utc="utc" in names.get("time", "").lower())}


def _time_text(record: Mapping[str, Any]) -> str:
    """Return a record's time, with its date if that has a column of its own."""
    time = str(record.get(fields_named(tuple(record)).get("time", ""))).strip()
    date = next((record[name] for name in record if plain(name) == "date"), None) if _CLOCK.match(time) else None
    return f"{str(date).strip()} {time}" if date else time


def _number(field: str, name: str, value: object) -> float | None:
    text = str(value).strip().removesuffix("°")
    if _PLAIN_NUMBER.fullmatch(text):
        return float(text)
    if text.lower() in _MISSING:
        return None
    try:
        return float(parse_number(text))
    except ValueError as error:
        # Only metres reach thousands.
        if isinstance(error, AmbiguousNumber) and (error.mark == "." or field not in ("altitude", "accuracy")):
            return float(error.fraction)
        raise ValueError(f"`{name}`: {error}. Use a plain decimal number, like 1234.5") from None


class _TimeReader:
    """A parser of one file's times. Its first date that can have only one order of day and month decides for all."""

    def __init__(self, defaults: Defaults, records: Callable[[], Iterator[Record]]) -> None:
        self._order, self._zone, self._records = defaults.date_order, defaults.zone, records

    def read(self, text: str, *, is_utc: bool) -> datetime | float:
        """Parse a time. Raises ValueError if it is invalid or ambiguous."""
        if _EPOCH.fullmatch(text):
            return float(text)
        if ":" not in text:
            raise ValueError(
                f"{text!r} has no time of day. Write it like 2026-01-31T09:10:11Z, or in seconds since 1970"
            )
        try:
            moment = iso_moment(text, self._order, dotted_order=None, years_from=2000)
        except AmbiguousDate:
            orders = (date_orders(_time_text(record)) for _, record in self._records())
            self._order = next((each[0] for each in orders if len(each) == 1), None)
            moment = iso_moment(text, self._order, years_from=2000)
            self._order = self._order or "dmy"
        try:
            time = datetime.fromisoformat(moment)
        except ValueError as error:
            order = f" in the file's date order, {self._order}" if self._order else ""
            raise ValueError(f"the time {text!r} is invalid{order}: {error}") from None
        if time.tzinfo:
            return time
        if (zone := UTC if is_utc else self._zone) is None:
            raise ValueError(f"the time {text!r} has no zone. Name it, as in --time-zone Europe/Berlin, or UTC")
        return in_zone(time, zone)


def _ndjson(lines: Iterable[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, start=1):
        if line.strip():
            yield from _json(_decoded(line, f"Line {number}"), f"line {number}")


def _json(value: Any, where: str) -> Iterator[Record]:
    """Yield the records of a JSON array or object, or of GeoJSON points and lines with times."""
    match value:
        case list(items) | {"features": list(items)}:
            for number, item in enumerate(items, start=1):
                yield from _json(item, f"item {number}")
        case {"geometry": {"type": "Point" | "LineString" | "MultiLineString" as kind, "coordinates": list(given)}}:
            properties = value["properties"] if isinstance(value.get("properties"), dict) else {}
            times = properties.get("coordTimes") or properties.get("times")
            try:
                positions = [given] if kind == "Point" else given
                if kind == "MultiLineString":
                    positions, times = list(chain(*given)), list(chain(*times or ()))
                stamps = [{}] if kind == "Point" and not times else [{"time": each} for each in times or ()]
                for (lon, lat, *others), time in zip(positions, stamps, strict=True):
                    height = {"altitude": others[0]} if others else {}
                    yield where, {**properties, **time, "lat": lat, "lon": lon, **height}
            except TypeError, ValueError:
                raise Rejected(f"The geometry of {where} needs one time in `coordTimes` for each position.") from None
        case dict() if "geometry" not in value:
            yield where, value
        case _:
            raise Rejected(f"Expected a position, a GeoJSON point or a line as {where}. {_FORMATS}")


def _csv(lines: Iterator[str]) -> Iterator[Record]:
    table = CsvTable(lines, lambda names: {"lat", "lon"} <= fields_named(tuple(names)).keys())
    names, fields = table.header, fields_named(tuple(table.header))
    if not names:
        raise Rejected(f"The file has no known format. {_FORMATS}")
    if twice := [name for name in fields.values() if names.count(name) > 1]:
        raise Rejected(f"The header has two columns called {twice[0]!r}. Remove or rename one.")
    if "speed" not in fields and (like := [name for name in names if plain(name).startswith("speed")]):
        raise Rejected(f"The unit of {like[0]!r} is unknown. Call it `speed`, and use --speed-unit.")
    for row in table.rows():
        if row.problem:
            raise Rejected(f"Line {row.line} can't be read. {row.problem}")
        if row.cells:
            yield f"line {row.line}", dict(zip(names, row.cells, strict=True))


def _gpx(lines: Iterable[str]) -> Iterator[Record]:
    """Yield the points of the tracks in GPX 1.0 or 1.1. A track's name is its device."""
    parser = expat.ParserCreate()
    path: list[str] = []
    text: list[str] = []
    track: dict[str, str] = {}
    point: dict[str, str] = {}
    records: list[Record] = []

    def start(tag: str, attributes: dict[str, str]) -> None:
        path.append(tag.rpartition(":")[2])
        text.clear()
        if path[0] != "gpx":
            raise Rejected(f"The file is XML with the root <{path[0]}>. {_FORMATS}")
        if path[-1] == "trk":
            track.clear()
        elif path[-1] == "trkpt":
            point.clear()
            point.update({name: attributes[name] for name in ("lat", "lon") if name in attributes})

    def end(_: str) -> None:
        tag = path.pop()
        if tag == "trkpt":
            records.append((f"the point in line {parser.CurrentLineNumber}", {**track, **point}))
        elif tag == "name" and path[-1:] == ["trk"]:
            track["device"] = "".join(text).strip()
        elif tag in _GPX_FIELDS and "trkpt" in path:
            point.setdefault("speed_mps" if tag == "speed" else tag, "".join(text))

    def refuse_entity(*_: object) -> None:
        raise Rejected("The file declares XML entities, which GPX does not use. Remove its <!DOCTYPE>.")

    parser.StartElementHandler, parser.EndElementHandler = start, end
    parser.CharacterDataHandler, parser.EntityDeclHandler = text.append, refuse_entity
    try:
        for number, line in enumerate(dropwhile(str.isspace, lines)):
            parser.Parse(line if number else line.lstrip())
            yield from records
            records.clear()
        parser.Parse("", True)
    except expat.ExpatError as error:
        raise Rejected(f"The file can't be read as GPX: {error}.") from error
    yield from records
