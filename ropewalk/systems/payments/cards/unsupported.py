"""The fields for which a request is declined, because Ropewalk can neither verify nor honour them.

Advices and reversals report what has happened, so they are never declined for a field.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/cards/test_unsupported.py
"""

from collections.abc import Collection, Mapping
from typing import Final

from ropewalk.systems.payments.banks.accounts import USD
from ropewalk.systems.payments.cards.messages import FINANCIALS, is_completion, track_2_of
from ropewalk.systems.payments.cards.specification import SECURITY_FIELDS

FEE_FIELD: Final = "28"

_REQUESTS: Final = frozenset({"0100", "0101", "0200", "0201"})
_CANDIDATES: Final = frozenset({*SECURITY_FIELDS, "25", FEE_FIELD, "35", "51", "67", "73", "95", "98", "103"})
_PREAUTHORISATION: Final = "06"
_VERIFICATION: Final = "51"


def unsupported_field(
    fields: Mapping[str, str], *, verified: Collection[str], knows_fee_rule: bool = True
) -> str | None:
    """Return the number of the first field for which a message is declined, or None.

    `verified` are the security fields that a security module has checked already. `knows_fee_rule` means that the
    specification says whether field 4 includes the fee.
    """
    if fields["t"] not in _REQUESTS:
        return None
    present = _CANDIDATES.intersection(fields)
    if knows_fee_rule:
        present -= {FEE_FIELD}
    numbers = [each for each in present if each not in verified and _is_unsupported(each, fields)]
    return min(numbers, key=int, default=None)


def decline_words(number: str) -> str:
    """Return the text for field 44, of at most 25 characters."""
    return f"can't verify field {number}" if number in SECURITY_FIELDS else f"field {number} not supported"


def _is_unsupported(number: str, fields: Mapping[str, str]) -> bool:
    value = fields[number]
    if number in SECURITY_FIELDS:
        return bool(value)
    if _is_zero(value):
        return False
    match number:
        case "25" if value == _VERIFICATION:
            return not _is_zero(fields.get("4", ""))
        case "25":
            return value == _PREAUTHORISATION and fields["t"] in FINANCIALS and not is_completion(fields)
        case "35":
            return "2" in fields and track_2_of(fields)[0] != fields["2"]
        case "51":
            return value != str(USD)
        case "67":
            return value.lstrip("0") != "1"
        case "73":
            # The action date is YYMMDD. The transmission time and the local date begin with MMDD.
            return value[2:] not in (fields.get("7", "")[:4], fields.get("13"))
        case "95":
            return not is_completion(fields) and value[:12] != fields.get("4")
        case _:
            return True


def _is_zero(value: str) -> bool:
    """Return True for blanks and zeros, which may be signed as a credit or a debit."""
    return not value.strip("0CD ")
