"""The till takes the shop's payments: each is a transfer from the buyer's account to the shop's, at a bank.

    authorise    the money is held, by a pending transfer      capture    the shop has it
    void         the buyer can spend it again                  refund     another transfer gives it back

The shop dispatches these as tasks. One may be retried, for example if the bank did not answer. Its transfer has
an id that follows from the payment, and the ledger makes a transfer once.

If the bank refuses, it will refuse again. So the refusal is the answer to the task, and a card that the bank does not
know is declined at once.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any

from ropewalk.coordination.sagas import Handler, TaskView
from ropewalk.http import Problem, ServiceClient
from ropewalk.systems.commerce.checkout.external_payments import (
    AUTHORISED,
    CAPTURED,
    REFUNDED,
    VOIDED,
    Charge,
    Kind,
    PartialRefund,
)
from ropewalk.systems.payments import client as payments

BANK = "991000122"
SHOP = "shop"
USD = 840


async def open_till(bank: ServiceClient, cards: Sequence[str], *, empty: str) -> Till:
    """Open an account for the shop and one for each card. All cards have credit but one, which is empty."""
    await bank.ask(payments.OPEN_INSTITUTION, payments.OpenInstitution(BANK, "HARBOR NATIONAL BANK"))
    accounts = [payments.NewAccount(BANK, name, name, overdraft=name not in (SHOP, empty)) for name in (SHOP, *cards)]
    await bank.ask(payments.OPEN_ACCOUNTS, payments.NewAccounts(accounts))
    return Till(bank)


class Till:
    """The functions that do the shop's tasks."""

    def __init__(self, bank: ServiceClient) -> None:
        self._bank = bank
        functions = {
            Kind.AUTHORISE: self.authorise,
            Kind.CAPTURE: self.capture,
            Kind.VOID: self.void,
            Kind.REFUND: self.refund,
            Kind.REFUND_PART: self.refund,
        }
        self.tasks: dict[str, Handler] = {kind: answering(do) for kind, do in functions.items()}

    async def authorise(self, task: TaskView) -> str:
        charge = task.data_as(Charge)
        buyer, shop = await self._account(charge.credential), await self._account(SHOP)
        return await self._make(charge, AUTHORISED, flags=["pending"], debit_account_id=buyer, credit_account_id=shop)

    async def capture(self, task: TaskView) -> str:
        charge = task.data_as(Charge)
        return await self._make(
            charge, CAPTURED, flags=["post_pending_transfer"], pending_id=id_of(charge, AUTHORISED)
        )

    async def void(self, task: TaskView) -> str:
        charge = task.data_as(Charge)
        voided = await self._make(
            charge, VOIDED, flags=["void_pending_transfer"], pending_id=id_of(charge, AUTHORISED)
        )
        return CAPTURED if voided == "pending_transfer_already_posted" else voided

    async def refund(self, task: TaskView) -> str:
        charge = task.data_as(Charge)
        paid = await self._bank.ask(payments.GET_TRANSFER, payments.GetTransfer(id_of(charge, AUTHORISED)))
        buyer, shop = paid.debit_account_id, paid.credit_account_id
        if task.kind == Kind.REFUND_PART:
            # A payment may have several parts refunded, so each needs a transfer id of its own.
            charge = Charge(task.data_as(PartialRefund).refund, charge.amount, charge.currency, charge.handler)
        return await self._make(charge, REFUNDED, debit_account_id=shop, credit_account_id=buyer)

    async def _account(self, number: str) -> str:
        return (await self._bank.ask(payments.GET_ACCOUNT, payments.GetAccount(BANK, number))).ledger_id

    async def _make(self, charge: Charge, what: str, **fields: Any) -> str:
        """Make a transfer. Return `what` if it is made, now or before, and otherwise why not."""
        transfer = payments.Transfer(id=id_of(charge, what), amount=str(charge.amount), ledger=USD, code=1, **fields)
        (made,) = (await self._bank.ask(payments.CREATE_TRANSFERS, payments.Transfers([transfer]))).results
        return what if made.status in ("created", "exists") else made.status


def answering(do: Handler) -> Handler:
    """Return a function that also answers when the bank refuses. After any other error the task is retried."""

    async def answer(task: TaskView) -> object:
        try:
            return await do(task)
        except Problem as refusal:
            return f"declined: {refusal}"

    return answer


def id_of(charge: Charge, what: str) -> str:
    """Return the id of a transfer. It is always the same for the same payment."""
    return str(int.from_bytes(sha256(f"{charge.payment} {what}".encode()).digest()[:8]))
