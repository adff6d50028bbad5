"""Parsing of cells as spreadsheets save them: prices, quantities, and text that must stay text.

    "1.234,50"  "1,234.50"  "$1 234.50"     123450 cents
    "1.234"                                 1234 or 1.23? It is refused, and the error shows both readings
    "'00123"                                the SKU 00123: the apostrophe marks it as text
    "8.9E+12"                               a barcode that lost its digits: it is refused

Checked by: tests/systems/commerce/catalogue/test_cells.py
"""

import re
from functools import lru_cache
from typing import Final

from ropewalk.systems.commerce.catalogue.limits import PRICE_MAX, SKU_CHARS_MAX
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS
from ropewalk.systems.commerce.stock.limits import UNITS_MAX
from ropewalk.text import AmbiguousNumber, parse_number, split_amount, spreadsheet_cells

_PLAIN_PRICE: Final = re.compile(r"[0-9]{1,9}\.[0-9]{2}")

_SHOWN_MAX: Final = 60

_PRICES_KEPT: Final = 4_096
"""The size of the cache of parsed prices: shops have few distinct prices, each used by many variants."""

marked: Final = spreadsheet_cells.marked
unmarked: Final = spreadsheet_cells.unmarked


class BadCell(ValueError):
    """A cell that can't be read. The text says what is wrong and how to write it."""


def cents_of(text: str, decimals: int = USUAL_DECIMALS, thousands: str = "") -> int:
    """Parse a price into the minor unit of a currency with `decimals`. Raises BadCell if it is invalid or ambiguous.

    `thousands` is the file's separator of thousands, if it is known.
    """
    if decimals == USUAL_DECIMALS and _PLAIN_PRICE.fullmatch(text):
        return int(text[:-3]) * 100 + int(text[-2:])
    example = price_text(35 * 10**decimals, decimals)
    whole, part = _parts(text, example, decimals, thousands)
    if part[decimals:].strip("0"):
        unit = "a cent" if decimals == USUAL_DECIMALS else "the currency's smallest unit"
        raise BadCell(f"{quoted(text)} has a fraction of {unit}. Write a price like {example}.")
    minor = int(whole + part[:decimals].ljust(decimals, "0"))
    if minor > PRICE_MAX:
        raise BadCell(f"{quoted(text)} is more than the highest price, {PRICE_MAX // 10**decimals}.")
    return minor


@lru_cache(_PRICES_KEPT)
def price_of(text: str, decimals: int = USUAL_DECIMALS, thousands: str = "") -> str:
    """Normalize a price to Shopify's format. Raises BadCell if it is invalid or ambiguous."""
    return price_text(cents_of(text, decimals, thousands), decimals)


def price_text(cents: int, decimals: int = USUAL_DECIMALS) -> str:
    """Format an amount in minor units with `decimals` decimal places."""
    whole, part = divmod(cents, 10**decimals)
    return f"{whole}.{part:0{decimals}}" if decimals else str(whole)


def units_of(text: str, thousands: str = "") -> int:
    """Parse a quantity, which may be negative. Raises BadCell if it is not a whole number of units."""
    if text.isascii() and text.isdigit() and len(text) < 10:
        return int(text)
    is_negative = text.startswith(("-", "\u2212")) and text[1:2].isdigit()
    whole, part = _parts(text[is_negative:], "12", 0, thousands)
    if part.strip("0"):
        raise BadCell(f"{quoted(text)} is not a whole number. Write a quantity like 12.")
    if int(whole) > UNITS_MAX:
        raise BadCell(f"{quoted(text)} is more than the largest quantity, {UNITS_MAX}.")
    return -int(whole) if is_negative else int(whole)


def is_false(text: str) -> bool:
    """Return True if a cell says FALSE, in any language."""
    return text.casefold() in spreadsheet_cells.FALSE


def continues_selling(text: str) -> bool:
    """Return True if an inventory policy allows backorders."""
    return text.casefold() in ("continue", *spreadsheet_cells.TRUE)


def sku_of(text: str) -> str:
    """Return a SKU without its text mark. Raises BadCell if it is invalid."""
    if len(text) > SKU_CHARS_MAX or not text.isprintable():
        raise BadCell(f"Invalid SKU {quoted(text)}. Use up to {SKU_CHARS_MAX} characters in one line.")
    return text if text[:1].isalpha() else number_kept(text.lstrip("'"))


def truth_of(text: str) -> str:
    """Normalize a localized boolean to TRUE or FALSE. Raises BadCell if it is neither."""
    word = text.casefold()
    if word not in spreadsheet_cells.TRUE and word not in spreadsheet_cells.FALSE:
        raise BadCell(f"{quoted(text)} is neither TRUE nor FALSE. Write one of them.")
    return "TRUE" if word in spreadsheet_cells.TRUE else "FALSE"


def number_kept(text: str) -> str:
    """Return an identifier, such as a barcode, unchanged. Raises BadCell if a spreadsheet has mangled it."""
    if "+" in text and spreadsheet_cells.SHORTENED.fullmatch(text):
        raise BadCell(
            f"A spreadsheet has shortened a number to {text}. Format the column as text and enter it again."
        )
    if text in spreadsheet_cells.ERRORS:
        raise BadCell(f"The spreadsheet has an error in this cell, {text}. Enter the text again.")
    return text


def barcode_of(text: str) -> str:
    """Return a barcode without the spaces that people and spreadsheets put between its digits."""
    if not text or text.isalnum():
        return text
    text = text.lstrip("'")
    digits = "".join(text.split())
    return digits if digits.isdigit() else number_kept(text)


def _parts(text: str, example: str, places: int, separator: str) -> tuple[str, str]:
    """Return the digits of a number before and after its decimal separator.

    The number has up to `places` decimal places. `separator` is the file's separator of thousands, if it is known.
    """
    digits = split_amount(text.removeprefix("'")).number
    if len(text) > _SHOWN_MAX or "e" in digits.lower():
        # A spreadsheet rounds a number that it shows with an exponent.
        digits = ""
    if digits.startswith("-"):
        raise BadCell(f"{quoted(text)} is less than 0. Write a number like {example}.")
    try:
        number = parse_number(digits)
    except AmbiguousNumber as both:
        # A whole number such as 2,500 can't be two and a half, but 2,000 can be two.
        if not places and (both.whole % 1_000 or both.mark == separator):
            number = both.whole
        elif places >= len("000") and both.mark == ".":
            number = both.fraction
        else:
            raise BadCell(f"{both}. Write a number like {example}, without a separator for thousands.") from None
    except ValueError:
        raise BadCell(f"{quoted(text)} is not a number. Write one like {example}.") from None
    whole, _, part = f"{number:f}".partition(".")
    return whole, part


def quoted(text: str) -> str:
    """Quote a text for an error message, truncating it if it is long."""
    return repr(text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}…")
