"""Doubles that stand in for decimals in a SQLite mirror, so that SQLite treats every decimal as a number.

A double identifies a *short* decimal, of up to 15 digits. A *long* one gets the closest double that is no short
decimal's, and its digits are kept elsewhere.

Checked by: tests/app/data_tools/sql/test_types.py
"""

import math
from decimal import Decimal
from typing import Final

DIGITS: Final = 15
_SMALLEST, _LARGEST = 1e-300, 1e300
"""The range of short decimals. It leaves doubles for those beyond it."""


def is_short(value: Decimal) -> bool:
    """Return True if a double identifies a decimal."""
    return Decimal(f"{stand_in(value):.15g}") == value


def stand_in(value: Decimal) -> float:
    """Return the double that a mirror stores for a finite decimal."""
    if not value:
        return float(value)
    number = float(value)
    number = math.copysign(min(max(abs(number), _SMALLEST), _LARGEST), number)
    if float(text := f"{number:.15g}") != number or (short := Decimal(text)) == value:
        return number
    return math.nextafter(number, math.inf if value > short else -math.inf)
