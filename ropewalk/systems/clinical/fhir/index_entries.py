"""A resource's search index entries: (name, key) pairs of strings, whose keys sort in the order of the values.

The name is an element's path. An element that several search parameters use is stored once: `subject` serves both
`subject` and `patient`. The entries are

    name    code␟system             a code, identifier, contact point or boolean
    name    id␟type                 a relative reference; url␟type or url␟version for other references and URLs
    name@   id␟server␟version␟type  a reference that is absolute or names a version
    name=   value␟system␟type       the identifier in a reference
    name    normalised␟text         a string
    name~   normalised␟             a person's name from its second word on, from its third, and so on
    name    first last zones        a time range in milliseconds, then the zones of both ends unless they are UTC
    name+   first last zones        a time range of more than a day
    name    ends␟system␟code␟unit   a quantity that is one number
    name+   ends␟system␟code␟unit   a quantity that is an interval, such as <5

where `␟` is the character 0x1F, which FHIR forbids in text.

Checked by: tests/systems/clinical/fhir/test_index_entries.py, test_tables.py
"""

import re
import unicodedata
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import cache
from operator import itemgetter
from typing import Any, Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.definitions import RESOURCES, elements_of
from ropewalk.systems.clinical.fhir.quantities import measurement_of
from ropewalk.systems.clinical.fhir.tables import PARAMETERS, rows_of
from ropewalk.text import normalize

Entry = tuple[str, str]
"""A search index entry: its name and its key."""

SEPARATOR: Final = "\x1f"
LAST: Final = "\U0010ffff"
"""A string that sorts after every index key."""

LONG: Final = "+"
QUALIFIED: Final = "@"
LOGICAL: Final = "="
WORDS: Final = "~"
"""The suffixes of entry names, as in the table above."""

MINUTE_MS: Final = 60_000
DAY_MS: Final = 86_400_000
ENDLESS_MS: Final = 2**49
"""The end of an open-ended period: later than the year 9999."""

PARTS: Final = (
    *("text", "family", "given", "prefix", "suffix"),
    *("line", "city", "district", "state", "postalCode", "country"),
)
"""The parts of a name or an address that are searched as text."""


class Place(NamedTuple):
    """The index entries that a FHIR search parameter reads: those named `name`.

    If `narrowed` is set, their keys must end with it.
    """

    name: str
    narrowed: str
    codes_of: str
    """The value set that implies the code system for an element of type `code`, which has none."""
    datatype: str = ""
    """The element's FHIR type, or empty for a choice."""
    is_name: bool = False
    """True for a person's name or a part of it, whose words are searched independently."""

    @property
    def ignores_case(self) -> bool:
        """True if tokens match in any case, as FHIR says of those that are plain strings."""
        return self.datatype in ("string", "ContactPoint")

    def admits(self, key: str) -> bool:
        return key.endswith(SEPARATOR + self.narrowed) if self.narrowed else True


class Parameter(NamedTuple):
    """A search parameter of one resource type.

    `kind` is token, reference, string, date, quantity, uri or true. The last tests for a value other than false.
    """

    name: str
    kind: str
    places: tuple[Place, ...]


def index(resource: Resource) -> list[Entry]:
    """Return a resource's search index entries, without duplicates, in the order of its members."""
    extractors = _extractors(resource["resourceType"])
    entries: list[Entry] = []
    for member, value in resource.items():
        for extract in extractors.get(member, ()):
            extract(value, entries)
    return list(dict.fromkeys(entries))


@cache
def parameters_of(type_: str) -> dict[str, Parameter]:
    """Return a resource type's search parameters by name, or an empty dict for an unknown type."""
    return {each.name: each for each, _ in _table(type_)}


_LINES: Final = rows_of(PARAMETERS)


def _table(type_: str) -> Iterator[tuple[Parameter, list[str]]]:
    """Yield the parameters of a type with their paths."""
    if type_ not in RESOURCES:
        return
    for each in f"{_LINES['Resource']} {_LINES.get(type_, '')}".split():
        name, _, rest = each.partition("=")
        kind, *paths = rest.split(",")
        yield (
            Parameter(name, kind, tuple(_place(type_, each) for each in paths)),
            [each.partition(":")[0] for each in paths],
        )


def _place(type_: str, given: str) -> Place:
    path, _, narrowed = given.partition(":")
    parent, datatype, codes_of = "", type_, ""
    for step in path.split("."):
        element = next((each for each in elements_of(datatype) if step in each.members), None)
        parent, datatype = datatype, element.members[step] if element else ""
        codes_of = element.codes_of if element and datatype == "code" else ""
    return Place(path.replace("[x]", ""), narrowed, codes_of, datatype, "HumanName" in (parent, datatype))


_Put = Callable[[str, Any, list[Entry]], None]
_Extract = Callable[[Any, list[Entry]], None]


@cache
def _extractors(type_: str) -> dict[str, list[_Extract]]:
    """Return the functions that extract index entries, for each JSON member of a type."""
    found: dict[str, list[_Extract]] = {}
    done = set()
    for parameter, paths in _table(type_):
        for place, path in zip(parameter.places, paths, strict=True):
            if place.name not in done:
                done.add(place.name)
                for first, *steps in _in_json(type_, path.split(".")):
                    found.setdefault(first, []).append(_extract(place.name, _put_for(parameter, place), steps))
    return found


def _put_for(parameter: Parameter, place: Place) -> _Put:
    if parameter.kind == "token" and place.ignores_case:
        return _put_caseless_token
    return _put_name if parameter.kind == "string" and place.is_name else _PUT[parameter.kind]


def _in_json(type_: str, steps: list[str]) -> Iterator[list[str]]:
    """Yield the JSON paths for an element path: one for each type if it ends in a choice."""
    if not steps[-1].endswith("[x]"):
        yield steps
        return
    *before, name = steps
    (choice,) = (each for each in elements_of(".".join((type_, *before))) if f"{each.name}[x]" == name)
    for member in choice.members:
        yield [*before, member]


def _extract(name: str, put: _Put, steps: list[str]) -> _Extract:
    """Return a function that follows the path `steps` from a value, through lists, and indexes what it finds."""
    if not steps:

        def found(value: Any, entries: list[Entry]) -> None:
            if type(value) is list:
                for each in value:
                    put(name, each, entries)
            else:
                put(name, value, entries)

        return found
    step, *rest = steps
    further = _extract(name, put, rest)

    def follow(value: Any, entries: list[Entry]) -> None:
        for each in value if type(value) is list else (value,):
            if type(each) is dict and step in each:
                further(each[step], entries)

    return follow


def _put_token(name: str, value: Any, entries: list[Entry]) -> None:
    if type(value) is dict:
        if "coding" in value:
            for coding in value["coding"]:
                _put_token(name, coding, entries)
        elif "code" in value or "value" in value:
            code = value.get("code") or value["value"]
            entries.append((name, f"{code}{SEPARATOR}{value.get('system', '')}"))
    elif type(value) is str:
        entries.append((name, value + SEPARATOR))
    elif type(value) is bool:
        entries.append((name, "true" + SEPARATOR if value else "false" + SEPARATOR))


def _put_caseless_token(name: str, value: Any, entries: list[Entry]) -> None:
    text, system = (value.get("value"), value.get("system", "")) if type(value) is dict else (value, "")
    if type(text) is str:
        entries.append((name, f"{caseless(text)}{SEPARATOR}{system}"))


def caseless(token: str) -> str:
    """Normalize a token that is a plain string, such as an e-mail address."""
    return token.strip().casefold()


def _put_truth(name: str, value: Any, entries: list[Entry]) -> None:
    if value is not False and value is not None:
        entries.append((name, "true" + SEPARATOR))


def _put_reference(name: str, value: Any, entries: list[Entry]) -> None:
    reference, type_ = (value.get("reference", ""), value.get("type", "")) if type(value) is dict else (value, "")
    key = reference_key(reference, type_)
    target = target_of(reference) if key and (":" in reference or "/_history/" in reference) else None
    if target is not None:
        entries.append((name + QUALIFIED, SEPARATOR.join(target)))
    if key and (target is None or target.server):
        entries.append((name, key))
    if type(value) is dict and "value" in (identifier := value.get("identifier", ())):
        type_ = type_.rpartition("/")[2] or (key.rpartition(SEPARATOR)[2] if key else "")
        entries.append((name + LOGICAL, SEPARATOR.join((identifier["value"], identifier.get("system", ""), type_))))


class Target(NamedTuple):
    """The parts of a reference to a resource. `server` is empty for a relative one."""

    id: str
    server: str
    version: str
    type: str


def target_of(reference: str) -> Target | None:
    """Parse a relative or absolute reference to a resource, or return None for any other text."""
    found = _TARGET.fullmatch(reference)
    if found is None or found["type"] not in RESOURCES:
        return None
    return Target(found["id"], server_of(found["base"] or ""), found["version"] or "", found["type"])


def server_of(base: str) -> str:
    """Return a base URL without its scheme, which a proxy may change."""
    return base.partition("://")[2]


_TARGET: Final = re.compile(
    r"(?:(?P<base>https?://.+)/)?(?P<type>[A-Z][A-Za-z]+)/(?P<id>[A-Za-z0-9.-]{1,64})"
    r"(?:/_history/(?P<version>[A-Za-z0-9.-]{1,64}))?"
)


def reference_key(reference: Any, type_: str = "") -> str:
    """Return the index key of a reference or canonical URL; empty if it refers to no other resource."""
    if not isinstance(reference, str) or reference[:1] in ("", "#"):
        return ""
    first, _, id_ = reference.partition("/")
    if first in RESOURCES:
        return f"{id_.partition('/')[0]}{SEPARATOR}{first}"
    url, _, version = reference.partition("|")
    of_resource = _ABSOLUTE.fullmatch(url)
    if of_resource and of_resource[2] in RESOURCES and not version:
        return f"{of_resource[1]}{SEPARATOR}{of_resource[2]}"
    return f"{url}{SEPARATOR}{version or type_}"


_ABSOLUTE: Final = re.compile(r"(https?://.+/([A-Z][A-Za-z]+)/[A-Za-z0-9.-]{1,64})(?:/_history/[A-Za-z0-9.-]{1,64})?")


def _put_uri(name: str, value: Any, entries: list[Entry]) -> None:
    if isinstance(value, str):
        url, _, version = value.partition("|")
        entries.append((name, f"{url}{SEPARATOR}{version}"))


def _put_quantity(name: str, value: Any, entries: list[Entry]) -> None:
    if measurement := measurement_of(value):
        values, unit = measurement.values, measurement[1:]
        entries.append((name if values.low == values.high else name + LONG, SEPARATOR.join((values.key, *unit))))


def _put_string(name: str, value: Any, entries: list[Entry]) -> None:
    entries += [(name, f"{normal(text)}{SEPARATOR}{text}") for text in _texts(value)]


def _put_name(name: str, value: Any, entries: list[Entry]) -> None:
    _put_string(name, value, entries)
    for text in _texts(value):
        words = _WORD.findall(text)[:_WORDS_MAX]
        entries += [(name + WORDS, normal("".join(words[start:])) + SEPARATOR) for start in range(1, len(words))]


_WORD: Final = re.compile(r"[^\s,./()\u2010-\u2015-]+")
_WORDS_MAX: Final = 16
"""The most words of a name that are found independently. Each has an entry that includes the later ones."""


def _texts(value: Any) -> list[str]:
    """Return a string, or the parts of a name or an address."""
    if type(value) is not dict:
        return [value] if isinstance(value, str) else []
    parts = [value[part] for part in PARTS if part in value]
    return [each for part in parts for each in (part if type(part) is list else (part,)) if isinstance(each, str)]


def normal(text: str) -> str:
    """Normalize text for search by removing case, accents, whitespace and punctuation.

    Text that is all punctuation keeps it, since an empty prefix would match everything.
    """
    folded = text.lower() if text.isascii() else normalize("NFKD", text).casefold()
    return folded.translate(_SIGNIFICANT) or folded.strip()


class _Significant(dict[int, str]):
    """A translation table that drops the characters that searches ignore."""

    def __missing__(self, code: int) -> str:
        letter = chr(code)
        category = unicodedata.category(letter)
        is_ignored = category[0] in "PZ" or category in ("Cc", "Cf") or unicodedata.combining(letter)
        found = "" if is_ignored else letter
        if letter.isascii():
            self[code] = found
        return found


_SIGNIFICANT: Final = _Significant(
    # Apostrophes that Unicode classes as letters or symbols, and letters that it does not decompose.
    {ord(each): "" for each in "`\u02b9\u02bb\u02bc"}
    | {ord(each): plain for each, plain in zip("øłđ\u0131æœ", ("o", "l", "d", "i", "ae", "oe"), strict=True)}
)


class Moment(NamedTuple):
    """One end of a time range: milliseconds since the year 1, and its zone in minutes east of UTC.

    Without a zone, `time_ms` is the local time.
    """

    time_ms: int
    zone_minutes: int | None

    def against(self, other: Moment) -> int:
        """Return the milliseconds from `other` to this moment. Local times are compared unless both have a zone."""
        if self.zone_minutes is None or other.zone_minutes is None:
            return self.time_ms - other.time_ms + ((self.zone_minutes or 0) - (other.zone_minutes or 0)) * MINUTE_MS
        return self.time_ms - other.time_ms


def _put_date(name: str, value: Any, entries: list[Entry]) -> None:
    # Every resource has a time in UTC, which needs no zones.
    if type(value) is str and value.endswith("Z") and (utc := time_span(value)):
        entries.append((name, time_key(utc[0]) + time_key(utc[1])))
    elif span := _span_of(value):
        (first, first_zone), (end, end_zone) = span
        zones = "" if first_zone == end_zone == 0 else _zone_key(first_zone) + _zone_key(end_zone)
        entries.append((name + LONG if end - first > DAY_MS else name, time_key(first) + time_key(end) + zones))


def moments_in(key: str) -> tuple[Moment, Moment]:
    """Return the start and the end of a time range from its index key."""
    return Moment(int(key[:13], 16), _zone_in(key[26:29])), Moment(int(key[13:26], 16), _zone_in(key[29:]))


_NO_ZONE: Final = "---"
_ZONE_BIAS: Final = 0x800


def _zone_key(zone_minutes: int | None) -> str:
    return _NO_ZONE if zone_minutes is None else f"{zone_minutes + _ZONE_BIAS:03x}"


def _zone_in(key: str) -> int | None:
    if key == _NO_ZONE:
        return None
    return int(key, 16) - _ZONE_BIAS if key else 0


def time_key(time_ms: int) -> str:
    return f"{max(0, time_ms):013x}"


def _span_of(value: Any) -> tuple[Moment, Moment] | None:
    """Return the start and end of a date, period or timing, or None if it has neither."""
    if type(value) is str:
        return moments_of(value)
    match value:
        case {"repeat": {"boundsPeriod": {**period}}}:
            return _span_of(period)
        case {"event": [*events]}:
            firsts, ends = ([span[side] for span in map(_span_of, events) if span] for side in (0, 1))
            return (min(firsts, key=itemgetter(0)), max(ends, key=itemgetter(0))) if firsts else None
        case {"start": _} | {"end": _}:
            first, last = (_span_of(value.get(each)) for each in ("start", "end"))
            return first[0] if first else Moment(0, 0), last[1] if last else Moment(ENDLESS_MS, 0)
    return None


def moments_of(text: str) -> tuple[Moment, Moment] | None:
    """Return the range of a date or time with its zone, or None if it is invalid."""
    span = time_span(text)
    if span is None:
        return None
    zone_minutes = 0 if text[-1] == "Z" else None
    if zone_minutes is None and (zone := _ZONE.search(text, len("2020-01-31"))):
        zone_minutes = (int(zone[2]) * 60 + int(zone[3] or 0)) * (-1 if zone[1] == "-" else 1)
    return Moment(span[0], zone_minutes), Moment(span[1], zone_minutes)


_ZONE: Final = re.compile(r"([+-])([0-9]{2}):?([0-9]{2})?")


def time_span(text: str) -> tuple[int, int] | None:
    """Return the half-open range of a date or time, in milliseconds since the year 1, or None if it is invalid.

    A value without a zone is in UTC.
    """
    try:
        if len(text) > 10:
            found = datetime.fromisoformat(text.replace(":60", ":59"))  # A leap second counts as the one before.
            since = (found if found.tzinfo else found.replace(tzinfo=UTC)) - _FIRST
            first = (since.days * 86_400 + since.seconds) * 1_000 + since.microseconds // 1_000
            return first, first + (1 if "." in text else 1_000 if text.count(":") > 1 else 60_000)
        if len(text) not in (4, 7, 10):
            return None
        year, month, day = int(text[:4]), int(text[5:7] or 1), int(text[8:] or 1)
        first = (datetime(year, month, day, tzinfo=UTC) - _FIRST).days
        match len(text):
            case 4:
                days = 366 if _is_leap(year) else 365
            case 7:
                days = _DAYS[month - 1] + (month == 2 and _is_leap(year))
            case _:
                days = 1
    except ValueError, OverflowError:
        return None
    return first * DAY_MS, (first + days) * DAY_MS


_FIRST: Final = datetime(1, 1, 1, tzinfo=UTC)
_DAYS: Final = (31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)


def _is_leap(year: int) -> bool:
    return year % 4 == 0 and (year % 100 != 0 or year % 400 == 0)


_PUT: Final[dict[str, _Put]] = {
    "token": _put_token,
    "reference": _put_reference,
    "string": _put_string,
    "date": _put_date,
    "quantity": _put_quantity,
    "uri": _put_uri,
    "true": _put_truth,
}
