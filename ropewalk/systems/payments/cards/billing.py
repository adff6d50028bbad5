"""The amount that a card message takes from its cardholder, or pays to the cardholder.

    billed = (amount of field 4 + fee of field 28) x (field 6 / field 4) + billing fee of field 8

Fields 4 and 28 are in the merchant's currency (49), and 6 and 8 in the cardholder's (51). Field 95 replaces the
amount and the fee. The settlement amounts (5, 29, 31) and the processing fee (30) are between institutions.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_billing.py
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ropewalk.systems.payments.banks.accounts import USD
from ropewalk.systems.payments.cards.codec import Malformed

BILLING_FIELDS: Final = frozenset({"6", "8", "28", "95"})
"""A message without these fields is billed as field 4 says."""

_DOLLARS: Final = str(USD)
_AMOUNT: Final = re.compile(r" *([0-9]{0,12}) *")
_FEE: Final = re.compile(r"([CD]?) *([0-9]{0,12}) *")


class Bill(NamedTuple):
    """A message's billed amount and its currency. `replacement_minor` is field 95 as it is billed, if it is given."""

    amount_minor: int
    currency: str
    replacement_minor: int | None = None


def bill_of(fields: Mapping[str, str], *, is_refund: bool, is_reversal: bool, includes_fee: bool) -> Bill:
    """Return the bill of a message with valid fields 4 and 49. Raises Malformed for an invalid amount or fee.

    With `includes_fee`, the network has already added the fee to field 4.
    """
    stated, currency = int(fields["4"]), fields["49"]
    converted, billing_fee = _amount(fields, "6"), _amount(fields, "8")
    if fields.get("51", _DOLLARS) != _DOLLARS:
        converted = billing_fee = 0
    elif converted or (not stated and "6" in fields):
        currency = _DOLLARS
    direction = -1 if is_refund else 1

    def billed(amount: int, fee_field: str, fee_text: str) -> int:
        fee = 0 if includes_fee else _fee(fields, fee_field, fee_text)
        # Some networks flip the sign of the fee in a reversal.
        total = amount + direction * (abs(fee) if is_reversal else fee)
        if converted and stated:
            total = (2 * total * converted + stated) // (2 * stated)
        total += direction * billing_fee
        if total < 0 and not is_reversal:
            raise Malformed("the fees exceed the amount", field=fee_field if fee else "8", read=fields)
        return max(total, 0)

    replacement = fields.get("95", "")
    actual = _amount(fields, "95", replacement[:12])
    return Bill(
        billed(stated, "28", fields.get("28", "")),
        currency,
        billed(actual, "95", replacement[24:33]) if actual else None,
    )


def _amount(fields: Mapping[str, str], number: str, text: str | None = None) -> int:
    match = _AMOUNT.fullmatch(fields.get(number, "") if text is None else text)
    if match is None:
        raise Malformed("up to 12 digits are needed", field=number, read=fields)
    return int(match[1] or 0)


def _fee(fields: Mapping[str, str], number: str, text: str) -> int:
    """Parse a signed fee. It debits the cardholder, unless it begins with C."""
    match = _FEE.fullmatch(text)
    if match is None:
        raise Malformed("a fee is C or D, and digits", field=number, read=fields)
    return -int(match[2] or 0) if match[1] == "C" else int(match[2] or 0)
