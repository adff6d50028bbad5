"""Numbers as each country writes them.

    "1.234,50"  "1,234.50"  "1 234.5"  "1'234.50"       1234.5
    "1,234"  "1.234"                                    ambiguous, unless the decimal mark is known

Checked by: tests/text/test_values.py
"""

import re
from decimal import Decimal
from typing import Final

from ropewalk.errors import abridged

_ALIKE: Final = str.maketrans({"\u00a0": " ", "\u202f": " ", "\u2009": " ", "\u2019": "'", "\u2212": "-"})
_AMBIGUOUS: Final = re.compile(r"[+-]?[1-9][0-9]{0,2}([.,])[0-9]{3}")
_NUMBERS: Final = {
    mark: re.compile(
        rf"([+-]?)(?=[{mark}]?[0-9])([0-9]*|[1-9][0-9]{{0,2}}([{other}' ])(?:[0-9]{{2,3}}\3)*[0-9]{{3}})"
        rf"(?:[{mark}]([0-9]*))?([eE][+-]?[0-9]{{1,3}})?"
    )
    for mark, other in (".,", ",.")
}
_CHARS_MAX: Final = 200


class AmbiguousNumber(ValueError):
    """A number whose only `mark` may separate thousands, as in the reading `whole`, or else its `fraction`."""

    def __init__(self, text: str, plain: str, mark: str) -> None:
        self.mark, self.whole, self.fraction = (
            mark,
            Decimal(plain.replace(mark, "")),
            Decimal(plain.replace(",", ".")),
        )
        super().__init__(f"{text!r} may mean {self.whole} or {self.fraction}")


def parse_number(text: str, decimal_mark: str | None = None) -> Decimal:
    """Parse a number. Raises AmbiguousNumber, or another ValueError."""
    plain = _plain(text)
    if not decimal_mark and (unclear := _AMBIGUOUS.fullmatch(plain)):
        raise AmbiguousNumber(text, plain, unclear[1])
    for mark in decimal_mark or ".,":
        if found := _NUMBERS[mark].fullmatch(plain):
            sign, whole, separator, fraction, exponent = found.groups("")
            return Decimal(f"{sign}{whole.replace(separator, '')}.{fraction}{exponent}")
    raise ValueError(f"{abridged(text)} is not a number")


def decimal_marks(text: str) -> str:
    """Return the decimal marks with which a text is a number: none, one or both."""
    plain = _plain(text)
    return "".join([mark for mark, pattern in _NUMBERS.items() if pattern.fullmatch(plain)])


def _plain(text: str) -> str:
    return "" if len(text) > _CHARS_MAX else text if text.isascii() else text.translate(_ALIKE)
