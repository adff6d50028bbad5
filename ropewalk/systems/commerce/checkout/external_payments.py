"""External payments, which workers take at a bank or a card processor: their tasks and results.

    ROPEWALK_PAYMENT_HANDLER=bank         buyers can pay with the handler `bank`

    Kind.AUTHORISE    hold the money         AUTHORISED, or "declined: " and the reason
    Kind.CAPTURE      take it                CAPTURED
    Kind.VOID         release the hold       VOIDED, or CAPTURED if it was already taken: then change nothing
    Kind.REFUND       give it back           REFUNDED
    Kind.REFUND_PART  give a part back       REFUNDED

Any task may be answered with PENDING. After that, or another unclear answer, the shop asks again.

A worker runs these tasks with `ropewalk.coordination.sagas.worker`. It may receive a task that it has already done.
It must then recognize that by `Charge.payment`, and return the same result. A payment may have several partial
refunds, so recognize those by `PartialRefund.refund`.

Checked by: tests/systems/commerce/checkout/test_external_payments.py
"""

import os
import re
from enum import StrEnum
from typing import Final

import msgspec

HANDLER: Final = "ROPEWALK_PAYMENT_HANDLER"
"""The environment variable that names the external payment handler, whose tasks workers run."""


class Kind(StrEnum):
    """The kinds of external payment tasks."""

    AUTHORISE = "payment.authorise"
    CAPTURE = "payment.capture"
    VOID = "payment.void"
    REFUND = "payment.refund"
    REFUND_PART = "payment.refund_part"


AUTHORISED, CAPTURED, VOIDED, REFUNDED = "authorised", "captured", "voided", "refunded"
"""The results of the payment tasks."""

PENDING: Final = "pending"
"""The result of a task whose outcome the worker does not know yet."""

# Sagas are replayed: a change of these patterns needs new saga versions.
_REFUSAL: Final = re.compile(r"(declined|refused|rejected|denied)\b|(no|failed|cancell?ed|voided)$")
"""The start of an answer that refuses, whatever follows."""

_REASON: Final = re.compile(
    r"\b(declin|refus|reject|denied|insufficient|not enough|exceed|limit|expired|invalid|incorrect|stolen|lost card"
    r"|fraud|blocked|frozen|closed|restricted|disputed|unsupported|too (old|late)|must not|already failed"
    r"|not (honou?r|found|allowed|permitted|supported|authori[sz]ed|approved)"
    r"|(no|unknown|bad) (such|card|token|account|funds|money))"
)
_DOUBT: Final = re.compile(
    r"\b(5\d\d\b|time ?out|timed out|deadline|retries|connect|socket|network|gateway|upstream|server|respon|json"
    r"|pending|duplicate|already (captured|refunded|paid))"
)
"""The usual reasons for a refusal, and the words that void one, as in "connection refused"."""


class Charge(msgspec.Struct, frozen=True, gc=False):
    """The data of a payment task.

    All tasks of one `payment` have the same amount, in minor units. `credential` is the buyer's means of payment;
    only `Kind.AUTHORISE` has it.
    """

    payment: str
    amount: int
    currency: str
    handler: str
    credential: str = ""


class PartialRefund(Charge, frozen=True, gc=False, kw_only=True):
    """The data of `Kind.REFUND_PART`: `amount` is the part to give back, and `refund` the refund's id."""

    refund: str


def may_have_happened(answer: object) -> bool:
    """Return False only if a worker's answer is a refusal: False, or a text that clearly says so."""
    if not isinstance(answer, str):
        return answer is not False
    text = re.sub(r"(?<=[a-z])(?=[A-Z])|[_-]", " ", answer.strip()).lower()
    return not (_REFUSAL.match(text) or (_REASON.search(text) and not _DOUBT.search(text)))


def handler() -> str:
    """Return the name of the external payment handler, or an empty string if none is configured."""
    return os.environ.get(HANDLER, "").strip()
