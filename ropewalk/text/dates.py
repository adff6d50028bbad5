"""Dates and times as people and spreadsheets write them.

    "2026/01/31 1:05 PM"  "31.1.2026 13:05"  "Jan 31, 2026 13:05"       2026-01-31T13:05:00
    "01/02/2026"                                                        ambiguous, unless the order is known

Dates in numbers have a pattern of their own: dateutil would guess their order, and is many times slower.

Promise:    no part of a date, and no offset, is guessed or left out.
Checked by: tests/text/test_values.py
"""

import re
from datetime import datetime, tzinfo
from typing import Final

from ropewalk.errors import abridged

_IN_NUMBERS: Final = re.compile(
    r"([0-9]{1,4})([-/.])\s?([0-9]{1,2})\2\s?([0-9]{1,4})"
    r"(?:,?[T\s]+([0-9]{1,2}):([0-9]{2})(?::([0-9]{2})([.,][0-9]+)?)?"
    r"\s?([AP]M)?\s?(Z|UTC|GMT|[+-][0-9]{2}(?::?[0-9]{2})?)?)?",
    re.IGNORECASE,
)
_MONTH: Final = re.compile("jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec", re.IGNORECASE)
_SHORT_YEAR: Final = re.compile(r"([0-9]{1,2}[-./ ]{1,2}[a-z]{3,9}[-./ ]{1,2})([0-9]{2})((?:,? .*)?)", re.IGNORECASE)
"""A date like 31-Jan-26, in which spreadsheets put the day first."""

_CHARS_MAX: Final = 80
_FIRST_DAY: Final = datetime.fromisoformat("0001-01-01")


class AmbiguousDate(ValueError):
    """A date that may begin with its day or its month."""


def date_orders(text: str) -> tuple[str, ...]:
    """Return the orders that a date with its year last may have: `dmy`, `mdy` or both. Other texts have none."""
    if (found := _IN_NUMBERS.fullmatch(text)) is None or len(found[4]) != len("2026"):
        return ()
    return ("dmy",) * (int(found[3]) <= 12) + ("mdy",) * (int(found[1]) <= 12)


def iso_moment(
    text: str, order: str | None = None, *, dotted_order: str | None = "dmy", years_from: int | None = None
) -> str:
    """Return a date and its time in RFC 3339's form, with an offset only if it has one. Raises ValueError.

    Without an `order`, one like 01.02.2026 has the `dotted_order`. A year of two digits is one of
    the hundred that begin with `years_from`.
    """
    if (found := _IN_NUMBERS.fullmatch(text)) is None:
        if short := _SHORT_YEAR.fullmatch(text):
            text = f"{short[1]}{_whole_year(text, short[2], years_from)}{short[3]}"
        return _with_month_name(text).isoformat()
    year, separator, month, day, hour, minute, second, fraction, half, zone = found.groups("")
    if len(year) != len("2026"):
        if len(day) != len("2026"):
            day, dotted_order = _whole_year(text, day, years_from), None
        order = order or (dotted_order if separator == "." else None)
        if order is None:
            raise AmbiguousDate(f"{text!r} may begin with the day or the month. Use --date-order dmy or mdy")
        year, month, day = (day, month, year) if order == "dmy" else (day, year, month)
    if half and int(hour) > (23 if half.upper() == "PM" else 12):
        raise ValueError(f"{text!r} has an hour that doesn't go with {half}")
    hours = int(hour) % 12 + 12 * (half.upper() == "PM") if half else int(hour or 0)
    clock = f"{hours:02}:{minute:0>2}:{second:0>2}{fraction.replace(',', '.')}"
    offset = f"{zone[:3]}:{zone[3:].lstrip(':') or '00'}" if zone.startswith(("+", "-")) else zone and "Z"
    return f"{year}-{month:0>2}-{day:0>2}T{clock}{offset}"


def in_zone(moment: datetime, zone: tzinfo) -> datetime:
    """Give a local time its zone. Raises ValueError if the clocks skip or repeat it."""
    if zone.utcoffset(moment) != zone.utcoffset(moment.replace(fold=1)):
        raise ValueError(f"{moment} is skipped or repeated when the clocks change in {zone}. Add its offset")
    return moment.replace(tzinfo=zone)


def _whole_year(text: str, digits: str, years_from: int | None) -> str:
    if len(digits) != len("26"):
        raise ValueError(f"{text!r} needs a year of four digits")
    if years_from is None:
        raise ValueError(
            f"{text!r} needs a year of four digits. Or use --years-from 2000, with an earlier year for birthdays"
        )
    return str(years_from + (int(digits) - years_from) % 100)


def _with_month_name(text: str) -> datetime:
    # Few files need it, and it is slow to import.
    from dateutil.parser import parse

    def offset_of(name: str | None, offset_s: int | None) -> int | None:
        if name and offset_s is None:
            raise ValueError(f"the zone {name} is ambiguous")
        return offset_s

    invalid = f"{abridged(text)} is not a date like 2026-01-31, 31.01.2026 or 31 Jan 2026"
    if len(text) > _CHARS_MAX or not _MONTH.search(text):
        raise ValueError(invalid)
    # dateutil reads GMT+1 as POSIX does, with the opposite sign.
    plain = re.sub(r"(?:GMT|UTC)(?=[+-])", " ", " ".join(text.split()))
    try:
        moment: datetime = parse(plain, default=_FIRST_DAY, tzinfos=offset_of)
        # It takes what is missing from the default, and guesses a century.
        has_day = moment.day > 1 or parse(plain, default=_FIRST_DAY.replace(day=2), tzinfos=offset_of).day == 1
    except (ValueError, ArithmeticError) as error:
        raise ValueError(f"{invalid} ({str(error).partition(':')[0]})") from None
    if not has_day or not re.search(rf"(?<![0-9+]){moment.year:04}", plain):
        raise ValueError(f"{text!r} needs a day, and a year of four digits")
    return moment
