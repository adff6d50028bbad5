"""The saga that completes a checkout: it reserves stock and authorises payment before taking either.

    step         effect                               compensation
    begin        the checkout is locked               unlocked   (the shop does this step itself)
    reserve      all its units are held, or none      released
    approve      a slow bank agrees                   (a task, completed by the process that serves the request)
    authorise    the money is pending                 voided
    claim        the units are sold                   restocked
    capture      the money is the shop's              refunded
    finish       the checkout is an order             the order is revoked

If a payment outlasts the hold on the units, they are gone and the payment is voided. Completed sagas are deleted
after a few minutes, but a refund can revoke an order of any age.

The money is in the shop's own ledger, or workers collect it at a bank or card processor: see `external_payments`.

Promise:    captured means claimed; a refused checkout leaves neither units nor money held; money that a worker
            reports as taken ends in an order, a refund or a stuck saga.
Checked by: tests/systems/commerce/checkout/test_checkout_saga.py
"""

from collections.abc import Callable
from typing import ClassVar, Final

import msgspec

from ropewalk.coordination.sagas import Replies, Saga, Step, Task
from ropewalk.core import Call
from ropewalk.systems.commerce.checkout.external_payments import (
    AUTHORISED,
    CAPTURED,
    REFUNDED,
    VOIDED,
    Charge,
    Kind,
    may_have_happened,
)
from ropewalk.systems.commerce.checkout.limits import PAYMENT_S
from ropewalk.systems.commerce.checkout.messages import (
    BEGIN,
    SAGA,
    SAGA_OUTSIDE,
    Begin,
    Complete,
    Finish,
    GiveUp,
    Outside,
    Revoke,
)
from ropewalk.systems.commerce.checkout.payments import NAME as PAYMENTS
from ropewalk.systems.commerce.checkout.payments import Payer, transfer_of
from ropewalk.systems.commerce.stock.messages import Claim, Line, Release, Reserve, Restock
from ropewalk.systems.commerce.stock.service import NAME as STOCK
from ropewalk.systems.payments.chains import messages as chain

SHOP: Final = "commerce"

RESERVE, APPROVE, AUTHORISE, CLAIM = "reserve", "approve", "authorise", "claim"
"""The names of the saga steps that can be refused, besides `BEGIN`."""

CAPTURE: Final = "capture"
"""The name of the capture step, which can be refused only for external payments."""

CONFIRM: Final = "confirm"
"""The name of the step that follows a worker's unclear answer."""

_CREATED: Final = "created"
GIVEN_BACK: Final = (_CREATED, "exists")
"""The ledger replies that mean that a payment was refunded, now or earlier.

A refund may run while an operator compensates the saga.
"""


class Completing(msgspec.Struct, frozen=True, gc=False):
    """The saga's input: a payment for a checkout. `digest` distinguishes a retry from a different request."""

    id: str
    checkout: str
    payer: Payer
    digest: str = ""

    saga: ClassVar[str] = SAGA

    @property
    def after_s(self) -> float:
        """How many seconds the payer's bank takes to approve."""
        return self.payer.after_s

    @property
    def command(self) -> Complete:
        """The command that makes the shop start this saga."""
        return Complete(self.checkout, self.id, self.digest, self.payer)


class CompletingOutside(msgspec.Struct, frozen=True, gc=False):
    """The checkout saga's input for an external payment. Its fields are as in `Completing`."""

    id: str
    checkout: str
    payer: Outside
    digest: str = ""

    saga: ClassVar[str] = SAGA_OUTSIDE
    after_s: ClassVar[float] = 0.0

    @property
    def command(self) -> Complete:
        """The command that makes the shop start this saga."""
        return Complete(self.checkout, self.id, self.digest, None, self.payer)


Asked = Completing | CompletingOutside


def _shop(command: Callable[[str, str], msgspec.Struct]) -> Callable[[Asked, Replies], Call]:
    return lambda asked, _: Call(SHOP, asked.checkout, command(asked.checkout, asked.id))


def _begin(asked: Asked, _: Replies) -> Call:
    handler = asked.payer.handler if isinstance(asked, CompletingOutside) else ""
    return Call(SHOP, asked.checkout, Begin(asked.checkout, asked.id, asked.digest, handler))


def _give_up(asked: Asked, replies: Replies) -> Call:
    steps = [RESERVE, *([APPROVE] if asked.after_s else []), AUTHORISE, CLAIM]
    # The ledger never refuses a capture.
    last = CAPTURE if isinstance(asked, CompletingOutside) and not _is_captured(replies) else ""
    refused = next((step for step in steps if step not in replies), last)
    return Call(SHOP, asked.checkout, GiveUp(asked.checkout, asked.id, AUTHORISE in replies, refused))


def _stock(command: Callable[[str], msgspec.Struct]) -> Callable[[Asked, Replies], Call]:
    return lambda asked, _: Call(STOCK, asked.id, command(asked.id))


def _ledger(message: chain.Message) -> Call:
    return Call(PAYMENTS, "", chain.encode(message))


def _reserve(asked: Asked, replies: Replies) -> Call:
    begun = replies[BEGIN]
    lines = tuple([Line(sku, quantity) for sku, quantity in begun["lines"]])
    return Call(STOCK, asked.id, Reserve(asked.id, lines, begun["hold_s"]))


def _approve(asked: Completing, _: Replies) -> Task | None:
    return Task(APPROVE, asked.payer) if asked.payer.after_s else None


def _authorise(asked: Completing, replies: Replies) -> Call:
    return _ledger(chain.Reserve(asked.id, transfer_of(asked.payer.account, replies[BEGIN]["amount"])))


def _is_captured(replies: Replies) -> bool:
    return CAPTURED in (replies.get(CAPTURE), replies.get(CONFIRM))


def _charged(
    kind: Kind, *, when: Callable[[Replies], bool] = lambda _: True
) -> Callable[[CompletingOutside, Replies], Task | None]:
    """Return a step action that creates a worker task of this kind for the payment, if `when` holds."""

    def ask(asked: CompletingOutside, replies: Replies) -> Task | None:
        if not when(replies):
            return None
        begun = replies[BEGIN]
        credential = asked.payer.credential if kind is Kind.AUTHORISE else ""
        return Task(kind, Charge(asked.id, begun["amount"], begun["currency"], asked.payer.handler, credential))

    return ask


def given_back(payment: str, payer: int, amount: int) -> Call:
    """Return the ledger call that refunds a captured payment."""
    paid = transfer_of(payer, amount)
    back = msgspec.structs.replace(paid, debit=paid.credit, credit=paid.debit)
    return _ledger(chain.GiveBack(payment, back))


def stock_says(*states: str) -> Callable[[object], bool]:
    """Return a predicate for stock replies whose state, or reason for refusal, is one of `states`."""
    return lambda reply: isinstance(reply, dict) and (reply.get("state") in states or reply.get("reason") in states)


def has_type(name: str) -> Callable[[object], bool]:
    """Return a predicate for shop replies that are a struct of this type."""
    return lambda reply: isinstance(reply, dict) and reply.get("type") == name


_BEGIN: Final = Step(BEGIN, do=_begin, done=has_type("Begun"), undo=_give_up, undone=has_type("Done"))
_RESERVE: Final = Step(
    RESERVE,
    do=_reserve,
    done=stock_says("reserved"),
    undo=_stock(Release),
    # What was sold has been put back by the step that sold it.
    undone=stock_says("released", "expired", "claimed", "unknown_reservation"),
)
_CLAIM: Final = Step(
    CLAIM, do=_stock(Claim), done=stock_says("claimed"), undo=_stock(Restock), undone=stock_says("claimed")
)
_FINISH: Final = Step("finish", do=_shop(Finish), done=has_type("Done"), undo=_shop(Revoke), undone=has_type("Done"))

COMPLETE: Final = Saga(
    SAGA,
    input=Completing,
    steps=[
        _BEGIN,
        _RESERVE,
        Step(APPROVE, do=_approve, done="approved", timeout_s=PAYMENT_S),
        Step(
            AUTHORISE,
            do=_authorise,
            done=_CREATED,
            undo=lambda asked, _: _ledger(chain.Release(asked.id)),
            # What was captured has been given back by the step that captured it.
            undone=lambda reply: reply in (_CREATED, "pending_transfer_already_posted"),
        ),
        _CLAIM,
        Step(
            CAPTURE,
            do=lambda asked, _: _ledger(chain.Settle(asked.id)),
            done=_CREATED,
            undo=lambda asked, replies: given_back(asked.id, asked.payer.account, replies[BEGIN]["amount"]),
            undone=lambda reply: reply in GIVEN_BACK,
        ),
        _FINISH,
    ],
)

_HOLD: Final = _charged(Kind.AUTHORISE)
_VOID: Final = _charged(Kind.VOID, when=lambda replies: not _is_captured(replies))
"""A captured payment is refunded instead, by the step that captured it."""

COMPLETE_OUTSIDE: Final = Saga(
    SAGA_OUTSIDE,
    version=2,
    input=CompletingOutside,
    steps=[
        _BEGIN,
        _RESERVE,
        # A void that finds the money taken leaves the saga stuck. The retries wait for a capture's late answer.
        Step(AUTHORISE, do=_HOLD, done=may_have_happened, undo=_VOID, undone=VOIDED, undo_retries=3),
        _CLAIM,
        Step(
            CAPTURE,
            do=_charged(Kind.CAPTURE, when=lambda replies: replies[AUTHORISE] in (AUTHORISED, CAPTURED)),
            done=may_have_happened,
            undo=_charged(Kind.REFUND, when=lambda replies: replies[CAPTURE] == CAPTURED),
            undone=REFUNDED,
        ),
        # A void settles an unclear answer: it releases the money, or reports that it is taken.
        Step(CONFIRM, do=_VOID, done=CAPTURED, undo=_charged(Kind.REFUND), undone=REFUNDED),
        _FINISH,
    ],
)
"""The checkout saga for external payments. A worker has a day per task, longer than stock is held."""

COMPLETE_OUTSIDE_1: Final = Saga(
    SAGA_OUTSIDE,
    input=CompletingOutside,
    steps=[
        _BEGIN,
        _RESERVE,
        Step(AUTHORISE, do=_HOLD, done=AUTHORISED, undo=_VOID, undone=lambda reply: reply in (VOIDED, CAPTURED)),
        _CLAIM,
        Step(CAPTURE, do=_charged(Kind.CAPTURE), done=CAPTURED, undo=_charged(Kind.REFUND), undone=REFUNDED),
        _FINISH,
    ],
)
"""The definition that replays and finishes the checkouts of releases up to 0.4.0."""
