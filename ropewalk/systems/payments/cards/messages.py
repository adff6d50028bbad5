"""The supported ISO 8583:1987 messages, their commands, and the fields of their responses.

    0100        authorisation                        0110   Authorise
    0120 0121   advice of one made elsewhere         0130   Authorise, decided
    0200        purchase; completion, if it names    0210   Authorise that posts; Complete
                an authorisation (38 or 90)
    …           any of these with code 20 in field 3        Refund
    0220 0221   advice of either                     0230   the same, decided
    0400 0401   reversal                             0410   Reverse
    0420 0421   advice of a reversal                 0430   Reverse
    …           either with a replacement amount (95)       ReversePart
    0800        sign-on, sign-off, echo (70)         0810   by the connection itself

A message is named by its acquirer (32), its time (7) and its trace number (11); a later one names it in 90, or refers
to it by acquirer, retrieval reference number (37) and card. A message that is sent again is answered as the first one
was. It may have a new time (7): then it is known by its type, trace and reference numbers, its terminal (41) and its
local time (12, 13).

Checked by: tests/systems/payments/cards/test_messages.py
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

import msgspec

from ropewalk.systems.payments.cards.billing import BILLING_FIELDS, bill_of
from ropewalk.systems.payments.cards.codec import Fields, Malformed
from ropewalk.systems.payments.cards.commands import (
    Answer,
    Authorise,
    Complete,
    Movement,
    Origin,
    Refund,
    Reverse,
    ReversePart,
)
from ropewalk.systems.payments.cards.limits import MERCHANT_BYTES
from ropewalk.systems.payments.cards.masking import masked
from ropewalk.systems.payments.cards.named_accounts import unpadded
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.specification import Flag
from ropewalk.systems.payments.cards.tokens import CardKey

AUTHORISATIONS: Final = frozenset({"0100", "0101", "0120", "0121"})
FINANCIALS: Final = frozenset({"0200", "0201", "0220", "0221"})
REVERSALS: Final = frozenset({"0400", "0401", "0420", "0421"})
NETWORK: Final = frozenset({"0800", "0801"})

_PURCHASES: Final = ("00", "01", "09")
"""Processing codes (3) that take money from the cardholder: goods, cash, goods with cash back."""

_REFUNDS: Final = "20"
"""The processing code that pays a cardholder back."""

_ACCOUNT_KINDS: Final = {"10": "savings", "20": "checking"}
"""The account types (3) that are checked. Terminals send the others, such as credit, for any card."""

_APPROVED: Final = ("", "00", "08", "10", "11", "16", "85")
"""Values of field 39 in an advice which mean that the transaction was approved."""

_ECHOED: Final = ("2", "3", "4", "7", "11", "12", "13", "32", "33", "37", "41", "42", "49", "70", "90")
"""Request fields that a response echoes."""

_ORIGINAL_DIGITS: Final = 42
_LOCAL_TIME_DIGITS: Final = 10


class Management(StrEnum):
    """The code of a network management message (field 70)."""

    SIGN_ON = "001"
    SIGN_OFF = "002"
    ECHO = "301"


def is_answer(message_type: str) -> bool:
    """Return True if an ISO 8583 message type is a response. Raises Malformed for an invalid type."""
    if len(message_type) != 4 or not (message_type.isascii() and message_type.isdigit()):
        raise Malformed("a message type is four digits", field="t", read={})
    return message_type[2] in "135"


def answer_type(message_type: str) -> str:
    """Return the response type for a request type, such as 0110 for 0100 or 0101."""
    return f"{message_type[:2]}{int(message_type[2]) | 1}0"


def answer_fields(asked: Mapping[str, str], answer: Answer) -> Fields:
    """Build the fields of the ISO 8583 response to a request."""
    reason = Reason(answer.reason)
    fields = {number: asked[number] for number in _ECHOED if number in asked}
    fields["t"] = answer_type(asked["t"])
    fields["39"] = reason.code
    if answer.approval:
        fields["38"] = answer.approval
    if reason is Reason.APPROVED_IN_PART:
        fields["4"] = f"{answer.amount_minor:012}"
    if reason.words:
        fields["44"] = reason.words
    return fields


def reject_fields(malformed: Malformed) -> Fields | None:
    """Return the response fields for a malformed message, or None if it was itself a response."""
    read = malformed.read
    try:
        if is_answer(read.get("t", "")):
            return None
        message_type = answer_type(read["t"])
    except Malformed:
        message_type = "0810"
    fields = {number: read[number] for number in ("7", "11", "37") if number in read}
    fields["t"] = message_type
    fields["39"] = Reason.MALFORMED.code
    if malformed.words:
        fields["44"] = malformed.words
    return fields


def movement_of(
    fields: Mapping[str, str], key: CardKey, *, partial: Flag | None = None, includes_fee: bool = False
) -> Movement | Reason:
    """Convert a card message to a command for the issuer, or to a `Reason` if no issuer is needed.

    `partial` and `includes_fee` come from the specification. Raises Malformed, naming the field.
    """
    message_type = fields["t"]
    if message_type not in AUTHORISATIONS | FINANCIALS | REVERSALS:
        return Reason.UNSUPPORTED
    number, expires = _card(fields)
    amount = field_4 = int(_digits(fields, "4", longest=12))
    origin = Origin(_institution(fields, "32"), _digits(fields, "7", exactly=10), _digits(fields, "11", exactly=6))
    currency = _needed(fields, "49")
    token, shown, reference = key.token(number), masked(number), fields.get("37", "").strip()
    is_reversal, is_advice, replacement = message_type in REVERSALS, message_type[2] == "2", None
    if not BILLING_FIELDS.isdisjoint(fields):
        is_refund = fields.get("3", "").startswith(_REFUNDS)
        amount, currency, replacement = bill_of(
            fields, is_refund=is_refund, is_reversal=is_reversal, includes_fee=includes_fee
        )
    if replacement is not None and not is_reversal and (is_advice or is_completion(fields)):
        amount = replacement
    stated = msgspec.UNSET if amount == field_4 else field_4
    if is_reversal:
        if replacement is not None:
            return ReversePart(_original(fields), token, shown, amount, currency, replacement, stated_minor=stated)
        return Reverse(_original(fields), token, shown, amount, currency, stated_minor=stated)
    processing_code = _digits(fields, "3", exactly=6)
    kind = processing_code[:2]
    if kind not in (*_PURCHASES, _REFUNDS):
        return Reason.TRANSACTION_UNKNOWN
    if is_advice and fields.get("39", "") not in _APPROVED:
        # It tells of a refusal: nothing is held, so there is nothing to do but to take note.
        return Reason.APPROVED
    posts, stamp = message_type in FINANCIALS, _stamp(fields)
    merchant = _merchant(fields) or msgspec.UNSET
    account = msgspec.UNSET if is_advice else unpadded(fields.get("102", "")) or msgspec.UNSET
    if kind == _REFUNDS:
        return Refund(
            origin, token, shown, amount, currency, reference, posts, is_advice, stamp, merchant,
            stated_minor=stated, account=account,
        )  # fmt: skip
    if is_completion(fields):
        original = _original(fields) if "90" in fields else None
        return Complete(
            origin, token, shown, amount, currency, reference, original, is_advice, stamp, may_exceed=True,
            merchant=merchant, stated_minor=stated, account=account,
        )  # fmt: skip
    return Authorise(
        origin, token, shown, amount, currency, reference, expires,
        posts=posts,
        # The response gives an approved part in field 4, so it must be that field's amount.
        takes_part=not is_advice and partial is not None and partial.holds(fields) and amount == field_4,
        is_decided=is_advice,
        stamp=stamp,
        verifies=amount == 0 and not posts,
        merchant=merchant,
        account_kind=_ACCOUNT_KINDS.get(processing_code[2:4], msgspec.UNSET),
        stated_minor=stated,
        account=account,
    )  # fmt: skip


def is_completion(fields: Mapping[str, str]) -> bool:
    """Return True for a financial message that names an authorisation."""
    return fields["t"] in FINANCIALS and ("38" in fields or "90" in fields)


def card_number_of(fields: Mapping[str, str]) -> str:
    """Return the card number of a message that `movement_of` has accepted."""
    return fields.get("2") or _card(fields)[0]


def track_2_of(fields: Mapping[str, str]) -> tuple[str, str]:
    """Return the card number in field 35, and what follows it. Some terminals send the sentinels ; and ? too."""
    number, _, rest = fields["35"].removeprefix(";").partition("?")[0].replace("D", "=").partition("=")
    return number, rest


def _stamp(fields: Mapping[str, str]) -> str:
    """Return the local time, type and terminal that identify a card message across resends.

    Return an empty string if they would be ambiguous.
    """
    local_time, terminal = fields.get("13", "") + fields.get("12", ""), fields.get("41", "").strip()
    has_time = len(local_time) == _LOCAL_TIME_DIGITS and local_time.isascii() and local_time.isdigit()
    is_told_apart = has_time and (terminal or fields.get("37", "").strip())
    return f"{local_time}{fields['t'][:3]}{terminal}" if is_told_apart else ""


def _merchant(fields: Mapping[str, str]) -> str:
    """Return the name at the start of field 43. Padding or a backslash separates it from the city."""
    name = fields.get("43", "")[:MERCHANT_BYTES].strip().partition("\\")[0].partition("  ")[0].strip()
    return name if name.isprintable() else "".join(filter(str.isprintable, name))


def _card(fields: Mapping[str, str]) -> tuple[str, str]:
    """Return the card's number and expiry, from their own fields or else from track 2. No error shows them."""
    number, expires = fields.get("2", ""), fields.get("14", "")
    if not number and "35" in fields:
        number, rest = track_2_of(fields)
        expires = expires or rest[:4]
    if not (number.isascii() and number.isdigit() and len(number) <= 19):
        raise Malformed("a card number of digits is missing", field="2", read=fields)
    if expires and not (expires.isascii() and expires.isdigit() and len(expires) == 4):
        raise Malformed("an expiry is YYMM", field="14", read=fields)
    return number, expires


def _original(fields: Mapping[str, str]) -> Origin:
    """Parse field 90, the original message's type, trace number, time, acquirer and forwarder."""
    text = _digits(fields, "90", exactly=_ORIGINAL_DIGITS)
    acquirer = text[20:31].lstrip("0") or _institution(fields, "32")
    return Origin(acquirer, text[10:20], text[4:10])


def _institution(fields: Mapping[str, str], number: str) -> str:
    """Return an institution id without leading zeros, so that fields 32 and 90 compare equal."""
    return _digits(fields, number, longest=11).lstrip("0") or "0"


def _digits(fields: Mapping[str, str], number: str, *, longest: int = 0, exactly: int = 0) -> str:
    text = _needed(fields, number)
    if not (text.isascii() and text.isdigit()) or len(text) > (longest or exactly) or len(text) < exactly:
        raise Malformed(f"{exactly or f'up to {longest}'} digits are needed", field=number, read=fields)
    return text


def _needed(fields: Mapping[str, str], number: str) -> str:
    text = fields.get(number, "")
    if not text:
        raise Malformed(f"it is missing, and a {fields['t']} needs it", field=number, read=fields)
    return text
