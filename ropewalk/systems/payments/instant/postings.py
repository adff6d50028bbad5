"""Ledger postings of an instant payment: real-time gross settlement over central bank accounts.

    debtor ──100──► settlement of its bank        settlement of the creditor's bank ──100──► creditor

An arrow goes from the debited account to the credited one. The two transfers are linked: both happen or neither.
Clearing accounts are not used, since they are settled net in a window. An instant payment is final when its response
is sent, so it moves the banks' own money together with the customers'.

While a payment awaits a decision, its first transfer is pending, so that the money can't be spent twice. The decision
posts it together with the second, or voids it. A return is the mirror image.

Ids derive from the payment's key (`uetr` here: see `shared_uetrs`) and a return's number. The ledger never accepts
an id twice. So a payment moves money at most once, for ever, even after its details are evicted.

Promise:    each move is atomic; no UETR moves money twice.
Checked by: tests/systems/payments/instant/test_properties.py, test_stories.py
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np

from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.accounts import USD, Holder, Move, Party, account_id, hashed_id, predicted_status
from ropewalk.systems.payments.instant.shared_uetrs import uetr_in
from ropewalk.systems.payments.ledger.layout import TRANSFER, Rows, TransferFlags, get, ids_of, put
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus


class Transfer(NamedTuple):
    """A transfer between two customers: a payment, or its return `number`, counted from 0."""

    uetr: str
    payer: Party
    payee: Party
    amount: int
    number: int = 0
    key: int = 0


class Moved(NamedTuple):
    """The ledger's record of a posted transfer."""

    payer: int
    payee: int
    amount: int
    key: int
    time_ns: int


def pay(ledger: Ledger, transfer: Transfer, *, time_ns: int) -> TransferStatus:
    """Post a payment. Return CREATED, or the ledger's refusal."""
    legs = [_out(transfer, Move.INSTANT_OUT), _in(transfer, Move.INSTANT_IN)]
    return _linked(ledger, legs, time_ns=time_ns)


def give_back(ledger: Ledger, transfer: Transfer, *, time_ns: int) -> TransferStatus:
    """Post a return. Return CREATED, or the reason why it can't be posted.

    The accounts are checked first, because a refusal by the ledger would use up the id, and a return that fails today
    may succeed tomorrow.
    """
    payer, payee = (account_id(Holder.DEPOSIT, party.account) for party in (transfer.payer, transfer.payee))
    status = predicted_status(ledger, payer, payee, transfer.amount, time_ns=time_ns)
    if status is not TransferStatus.CREATED:
        return status
    legs = [_out(transfer, Move.INSTANT_RETURN_OUT), _in(transfer, Move.INSTANT_RETURN_IN)]
    status = _linked(ledger, legs, time_ns=time_ns)
    invariant(status is TransferStatus.CREATED, "what nothing stands against is done", status=status.name)
    return status


def hold(ledger: Ledger, transfer: Transfer, *, time_ns: int) -> TransferStatus:
    """Reserve a payment's money in the payer's account. Return CREATED, or the ledger's refusal."""
    leg = _out(transfer, Move.INSTANT_HOLD)
    leg["flags"] = TransferFlags.PENDING
    return _linked(ledger, [leg], time_ns=time_ns)


def post(ledger: Ledger, transfer: Transfer, *, time_ns: int) -> TransferStatus:
    """Post a held payment. Return CREATED, or the ledger's refusal, in which case it stays held."""
    resolved = _resolution(transfer, Move.INSTANT_POST, TransferFlags.POST_PENDING_TRANSFER)
    return _linked(ledger, [_in(transfer, Move.INSTANT_IN), resolved], time_ns=time_ns)


def void(ledger: Ledger, transfer: Transfer, *, time_ns: int) -> None:
    """Void a payment's hold."""
    resolved = _resolution(transfer, Move.INSTANT_VOID, TransferFlags.VOID_PENDING_TRANSFER)
    status = _linked(ledger, [resolved], time_ns=time_ns)
    invariant(status is TransferStatus.CREATED, "what is held can be given back", status=status.name)


def payment_moved(ledger: Ledger, uetr: str) -> Moved | None:
    """Return the posted payment with this UETR, or None."""
    arrived = ledger.lookup_transfers(ids_of([transfer_id(Move.INSTANT_IN, uetr, 0)]))
    if not arrived.size:
        return None
    # What left the payer is one transfer, or a pending one that was posted.
    purposes = (Move.INSTANT_OUT, Move.INSTANT_HOLD)
    left = ledger.lookup_transfers(ids_of([transfer_id(purpose, uetr, 0) for purpose in purposes]))
    return _joined(arrived[0], left[0])


def moved_at(ledger: Ledger, uetrs: Sequence[str]) -> dict[str, int]:
    """Return the posting time of each of these payments that was posted, in one lookup."""
    purposes = (Move.INSTANT_IN, Move.INSTANT_POST, Move.INSTANT_IN_POST)
    named = {_number(uetr): uetr for uetr in uetrs}
    rows = ledger.lookup_transfers(ids_of([transfer_id(move, uetr, 0) for uetr in uetrs for move in purposes]))
    return {named[get(row, "user_data_128")]: int(row["timestamp"]) for row in rows}


def returns_moved(ledger: Ledger, uetr: str, *, count_max: int) -> list[Moved]:
    """Return a payment's posted returns, in order."""
    numbers = range(count_max)
    arrived, left = (
        ledger.lookup_transfers(ids_of([transfer_id(move, uetr, number) for number in numbers]))
        for move in (Move.INSTANT_RETURN_IN, Move.INSTANT_RETURN_OUT)
    )
    return [_joined(into, out) for into, out in zip(arrived, left, strict=True)]


def held(ledger: Ledger, institution: int) -> tuple[int, int]:
    """Return the pending credits and pending debits of an institution's settlement account."""
    rows = ledger.lookup_accounts(ids_of([account_id(Holder.SETTLEMENT, institution)]))
    return get(rows[0], "credits_pending"), get(rows[0], "debits_pending")


def _joined(into: np.void, out: np.void) -> Moved:
    """Combine an instant payment's two ledger transfers: `out` of the payer, and `into` the payee."""
    return Moved(
        payer=_slot(get(out, "debit_account_id")),
        payee=_slot(get(into, "credit_account_id")),
        amount=get(into, "amount"),
        key=int(into["user_data_64"]),
        time_ns=int(into["timestamp"]),
    )


def _slot(account: int) -> int:
    return (account & 2**64 - 1) - 1


def _linked(ledger: Ledger, legs: Sequence[Rows], *, time_ns: int) -> TransferStatus:
    """Create transfers atomically. Return CREATED, or the status of the leg that caused the failure."""
    rows = np.concatenate(legs)
    rows["flags"][:-1] |= np.uint16(TransferFlags.LINKED)
    statuses = [TransferStatus(int(status)) for status in ledger.create_transfers(rows, time_ns=time_ns)["status"]]
    against = (status for status in statuses if status not in (TransferStatus.CREATED, _CHAIN_FAILED))
    return next(against, TransferStatus.CREATED)


_CHAIN_FAILED: Final = TransferStatus.LINKED_EVENT_FAILED


def _out(transfer: Transfer, purpose: Move) -> Rows:
    """Return the leg from the paying customer to its bank's settlement account."""
    customer = account_id(Holder.DEPOSIT, transfer.payer.account)
    return _row(transfer, purpose, (customer, account_id(Holder.SETTLEMENT, transfer.payer.institution)))


def _in(transfer: Transfer, purpose: Move) -> Rows:
    """Return the leg from the settlement account of the payee's bank to the payee."""
    customer = account_id(Holder.DEPOSIT, transfer.payee.account)
    return _row(transfer, purpose, (account_id(Holder.SETTLEMENT, transfer.payee.institution), customer))


def _resolution(transfer: Transfer, purpose: Move, flag: TransferFlags) -> Rows:
    row = _row(transfer, purpose, (0, 0))
    put(row[0], "pending_id", transfer_id(Move.INSTANT_HOLD, transfer.uetr, 0))
    row["flags"] = flag
    row["amount_low"] = transfer.amount if flag is TransferFlags.POST_PENDING_TRANSFER else 0
    # What a resolution leaves zero is that of the pending transfer; its code must be that or zero.
    row["code"], row["ledger"] = 0, 0
    return row


def _row(transfer: Transfer, purpose: Move, accounts: tuple[int, int]) -> Rows:
    rows = np.zeros(1, TRANSFER)
    row = rows[0]
    put(row, "id", transfer_id(purpose, transfer.uetr, transfer.number))
    put(row, "debit_account_id", accounts[0])
    put(row, "credit_account_id", accounts[1])
    put(row, "amount", transfer.amount)
    put(row, "user_data_128", _number(transfer.uetr))
    row["user_data_64"], row["ledger"], row["code"] = transfer.key, USD, purpose
    return rows


def _number(uetr: str) -> int:
    return int(uetr_in(uetr).replace("-", ""), 16)


def transfer_id(purpose: Move, uetr: str, number: int) -> int:
    """Return the transfer id for a payment, or for its return `number`."""
    counted = number.to_bytes(max(1, (number.bit_length() + 7) // 8), "little")
    return hashed_id(purpose, uetr.encode(), counted)
