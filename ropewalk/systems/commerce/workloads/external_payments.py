"""The checkout workload with external payments, at a bank that may get duplicate, late or obsolete requests.

At rest the bank has the money of the completed orders, and of no others.

Checked by: tests/systems/commerce/test_stock_workload.py
"""

from collections.abc import Sequence
from random import Random
from typing import Final

import msgspec

from ropewalk.coordination.sagas import Answer, GetSaga, ListTasks, StepState, TaskView
from ropewalk.core import NO_ID, Request, encode_value
from ropewalk.systems.commerce.checkout.checkout_saga import CAPTURE, CompletingOutside
from ropewalk.systems.commerce.checkout.external_payments import (
    AUTHORISED,
    CAPTURED,
    PENDING,
    REFUNDED,
    VOIDED,
    Charge,
    Kind,
)
from ropewalk.systems.commerce.checkout.messages import Outside
from ropewalk.systems.commerce.workloads.checkouts import SAGAS, Checkouts
from ropewalk.testing import Asked, Cut

_EMPTY: Final = "empty"
_NEW: Final = ""

_BECOMES: Final = {
    (Kind.AUTHORISE, _NEW): AUTHORISED,
    (Kind.AUTHORISE, AUTHORISED): AUTHORISED,
    (Kind.CAPTURE, AUTHORISED): CAPTURED,
    (Kind.CAPTURE, CAPTURED): CAPTURED,
    (Kind.VOID, _NEW): VOIDED,
    (Kind.VOID, AUTHORISED): VOIDED,
    (Kind.VOID, VOIDED): VOIDED,
    (Kind.REFUND, CAPTURED): REFUNDED,
    (Kind.REFUND, REFUNDED): REFUNDED,
}
"""A payment's next state, by task kind and current state. The bank refuses other combinations."""


class _Bank:
    """A simulated bank, with its own record of each payment's state."""

    def __init__(self) -> None:
        self.payments: dict[str, str] = {}

    def answer(self, kind: Kind, charge: Charge) -> str:
        """Run a task, and return the worker's result."""
        now = self.payments.get(charge.payment, _NEW)
        if kind is Kind.VOID and now in (CAPTURED, REFUNDED):
            return CAPTURED
        becomes = _BECOMES.get((kind, now))
        if becomes is None or charge.credential == _EMPTY:
            return f"refused, because the payment is {now or 'unknown'}"
        self.payments[charge.payment] = becomes
        return PENDING if kind is Kind.CAPTURE and charge.payment.endswith("1") else becomes


class CheckoutsPaidOutside(Checkouts):
    """The checkout workload with external payments."""

    tasks: Sequence[tuple[str, bytes]] = [(place.log_name, encode_value(ListTasks())) for place in SAGAS.places]

    def __init__(self) -> None:
        self._bank = _Bank()

    def work(self, answer: bytes) -> Sequence[Asked]:
        """Run a partition's pending tasks, and return the workers' results as requests."""
        return [self._answered(task) for task in msgspec.msgpack.decode(answer, type=list[TaskView])]

    def completing(self, number: int, id_: str) -> CompletingOutside:
        """Return the saga input for the external payment `id_` of checkout `number`."""
        card = _EMPTY if id_.endswith("0") and number % 3 == 0 else "card"
        return CompletingOutside(id_, f"checkout_{number}", Outside("bank", card))

    def captured(self, cut: Cut, ids: Sequence[str]) -> list[str]:
        """Return the ids of captured payments: from the bank once at rest, and from the sagas before."""
        if cut.is_at_rest:
            return [id_ for id_ in ids if self._bank.payments.get(id_) == CAPTURED]
        views = {id_: cut.read(SAGAS.log_of(id_), GetSaga(id_)) for id_ in ids}
        return [
            id_
            for id_, view in views.items()
            if any(each["name"] == CAPTURE and each["state"] == StepState.DONE for each in view.get("steps", ()))
        ]

    def _answered(self, task: TaskView) -> Asked:
        reply = self._bank.answer(Kind(task.kind), task.data_as(Charge))
        answer = Answer(task.id, task.step, reply, task.tries, "bank")
        return SAGAS.log_of(task.id), Request(NO_ID, encode_value(answer))

    def query(self, random: Random) -> tuple[str, bytes]:
        """Return the next query for a reader."""
        return random.choice(self.tasks) if random.random() < 0.2 else super().query(random)
