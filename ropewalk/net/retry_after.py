"""The `Retry-After` header (RFC 9110, section 10.2.3), as every client and sender of ours reads it.

Checked by: tests/net/test_retry_after.py
"""

import re
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Final

_SECONDS: Final = re.compile(r"\+?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
"""The standard has only integers, but some providers send fractions."""

_SECONDS_MAX: Final = 999_999_999
"""A bound that keeps arithmetic finite. Each caller has a lower limit of its own."""


def parse_retry_after(header: str, *, now_s: float) -> float | None:
    """Return the seconds that a header asks to wait, or None if it is empty or invalid. A past date gives 0."""
    if _SECONDS.fullmatch(header.strip()):
        return min(float(header), _SECONDS_MAX)
    try:
        date = parsedate_to_datetime(header)
        # Section 5.6.7: a date without a zone is in UTC.
        at_s = date.replace(tzinfo=date.tzinfo or UTC).timestamp()
    except ValueError, TypeError, IndexError, OverflowError:
        # The library's exception depends on where it gives up.
        return None
    return min(max(at_s - now_s, 0), _SECONDS_MAX)
