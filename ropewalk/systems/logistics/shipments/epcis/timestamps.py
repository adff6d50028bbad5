"""Times in events: ISO 8601 with a date, a time and an offset, as RFC 3339 has them.

    time_us("2023-01-11T12:00:00+01:00")  ==  1673434800000000    microseconds since 1970, UTC

Checked by: tests/systems/logistics/shipments/epcis/test_documents.py
"""

import re
from datetime import datetime, timedelta
from typing import Final

from ropewalk.core import EPOCH, utc

_TIME: Final = re.compile(
    r"(\d{4}-\d{2}-\d{2})[Tt]((?:[01]\d|2[0-3]):\d{2}:\d{2})(?:\.(\d+))?(?:[Zz]|([+-])([01]\d|2[0-3]):([0-5]\d))",
    re.ASCII,
)
_US: Final = timedelta(microseconds=1)


def time_us(text: str) -> int:
    """Parse a time into microseconds since 1970. Raises ValueError if it is invalid."""
    found = _TIME.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is no time with a date and an offset")
    day, time, fraction, sign, hours, minutes = found.groups()
    us = (datetime.fromisoformat(f"{day}T{time}+00:00") - EPOCH) // _US + int(f"{fraction or '':0<6}"[:6])
    offset_s = int(hours or 0) * 3_600 + int(minutes or 0) * 60
    return us + (offset_s if sign == "-" else -offset_s) * 1_000_000


def text_of(us: int, *, timespec: str = "auto") -> str:
    """Format a time in UTC. Raises ValueError if its year does not have four digits."""
    try:
        return utc(us * 1_000, timespec=timespec)
    except OverflowError:
        raise ValueError(f"{us} microseconds after 1970 is in no year of four digits") from None
