"""Amounts of money as spreadsheets show them: a number with a currency, and with an accountant's minus.

    "$1,234.50"  "1.234,50 €"  "CHF 1'234.50"           the currency, and the number
    "$19.99 USD"                                        a sign and a code, as shops show prices
    "-$12.50"  "$-12.50"  "($12.50)"  "12,50- €"        negative
    "12,- €"  "CHF 12.-"                                twelve: this dash stands for no cents
    "$ -"                                               zero

Checked by: tests/text/test_values.py
"""

import re
from typing import Final, NamedTuple

_SCALES: Final = "TSD|MIO|MIL|MLN|MRD|MLD|BIL|BLN|PCT"
"""Abbreviations that look like a currency's code, but change the number's value."""

CURRENCY: Final = re.compile(rf"(?!{_SCALES})[A-Z]{{3}}|[A-Z]{{0,2}}[$€£¥￥₹₩₺₽₴₫₦₱฿₪]|kr\.?|zł|Kč|Fr\.|Ft|lei")
"""A currency's sign or code."""

_CODE: Final = re.compile("[A-Z]{3}")
_MINUS: Final = r"[-\u2212]"
_AMOUNT: Final = re.compile(
    rf"(?P<sign>{_MINUS}|\+)?(?P<before>{CURRENCY.pattern})?(?P<inner_sign>{_MINUS})?"
    rf"(?P<number>[0-9.,'\u2019 ]*?)(?P<last_sign>{_MINUS})?(?P<after>{CURRENCY.pattern})?"
)
_BRACKETED: Final = re.compile(r"([^(0-9]*)\((.+)\)([^)0-9]*)")
_OUTER_SPACE: Final = re.compile(r"(?<![0-9]) | (?![0-9])")
_NO_CENTS: Final = re.compile(r"(?<=[0-9][.,])[-\u2013\u2014]{1,2}(?![0-9])")
_CHARS_MAX: Final = 60


class AmountText(NamedTuple):
    """A `number` for `parse_number`, and its `currency` as it was written, if it has one."""

    number: str
    currency: str = ""


def split_amount(text: str) -> AmountText:
    """Separate an amount's number from its currency. Any other text is returned as the number."""
    if len(text) > _CHARS_MAX or (text[:1].isdigit() and text[-1].isdigit()):
        return AmountText(text)
    plain = _NO_CENTS.sub("", _OUTER_SPACE.sub("", " ".join(text.split())))
    bracketed = _BRACKETED.fullmatch(plain)
    parts = _AMOUNT.fullmatch("".join(bracketed.groups()) if bracketed else plain)
    if parts is None:
        return AmountText(text)
    before, after = parts["before"] or "", parts["after"] or ""
    if before and after and (_CODE.fullmatch(before) or not _CODE.fullmatch(after)):
        return AmountText(text)
    currency = f"{before} {after}".strip()
    signs = [each for each in (bracketed, *parts.group("sign", "inner_sign", "last_sign")) if each]
    if len(signs) > 1:
        return AmountText(text)
    is_negative = bool(signs) and parts["sign"] != "+"
    if not parts["number"]:
        # The accounting format shows a zero as a dash.
        is_zero = is_negative and currency and not bracketed and not currency.isalpha()
        return AmountText("0", currency) if is_zero else AmountText(text)
    return AmountText("-" * is_negative + parts["number"], currency)
