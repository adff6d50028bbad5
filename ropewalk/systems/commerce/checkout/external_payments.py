"""External payments, which workers take at a bank or a card processor: their tasks and results.

    ROPEWALK_PAYMENT_HANDLER=bank         buyers can pay with the handler `bank`

    Kind.AUTHORISE    hold the money         AUTHORISED, or any other text that says why not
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

_NO_REFUSALS: Final = frozenset({
    AUTHORISED, CAPTURED, REFUNDED, PENDING, "", "accepted", "approved", "authorized", "completed", "done", "ok",
    "paid", "processing", "received", "requires_capture", "settled", "settling", "submitted_for_settlement",
    "succeeded", "success", "timed out", "timeout", "unknown",
})  # fmt: skip
"""Statuses that a worker may pass on from its processor. Sagas are replayed: a change needs new saga versions."""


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
    """Return False only if a worker's answer is a refusal: False, or a text that is no status of a payment."""
    return answer.strip().lower() in _NO_REFUSALS if isinstance(answer, str) else answer is not False


def handler() -> str:
    """Return the name of the external payment handler, or an empty string if none is configured."""
    return os.environ.get(HANDLER, "").strip()
