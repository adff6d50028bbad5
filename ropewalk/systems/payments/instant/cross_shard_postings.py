"""Ledger postings of a cross-shard payment: each shard holds its half, then posts or voids it.

    debtor's shard      debtor ──100──► settlement of its bank
    creditor's shard    settlement of the creditor's bank ──100──► creditor

These are the same two transfers as within one shard (`postings`), and both accounts of each are on its shard. So each
shard's ledger balances, and the banks' total at the central bank is unchanged. Holds work as in every two-phase
commit (`Ledger.hold`): nothing else can resolve them, and they can be posted whatever has happened to their accounts.

Each row stores the peer shard and a 64-bit hash of the remote party. So a payment whose details were evicted can
still be recognized, returned or recalled.

Promise:    a half moves at most once, for ever: ids derive from the UETR and, for a return, its number.
Checked by: tests/systems/payments/instant/test_cross_shard_messages.py, test_elsewhere_properties.py
"""

from typing import Final, NamedTuple

import numpy as np

from ropewalk.core import checksum
from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.accounts import USD, Holder, Move, Party, account_id
from ropewalk.systems.payments.instant.postings import Moved, transfer_id
from ropewalk.systems.payments.instant.shared_uetrs import uetr_in
from ropewalk.systems.payments.ledger.layout import TRANSFER, Rows, TransferFlags, get, ids_of, put
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus

_HERE: Final = np.full((1, 2), -1, "i8")
"""The placeholder accounts for `Ledger.hold`: none, because both accounts of a half are local."""


class Side(NamedTuple):
    """A shard's role in a cross-shard payment: the codes of its hold, post and void, and whether it pays."""

    hold: Move
    post: Move
    void: Move
    pays: bool


PAYS: Final = Side(Move.INSTANT_HOLD, Move.INSTANT_POST, Move.INSTANT_VOID, pays=True)
IS_PAID: Final = Side(Move.INSTANT_IN_HOLD, Move.INSTANT_IN_POST, Move.INSTANT_IN_VOID, pays=False)
PAYS_BACK: Final = Side(
    Move.INSTANT_RETURN_OUT_HOLD, Move.INSTANT_RETURN_OUT_POST, Move.INSTANT_RETURN_OUT_VOID, pays=True
)
IS_PAID_BACK: Final = Side(
    Move.INSTANT_RETURN_IN_HOLD, Move.INSTANT_RETURN_IN_POST, Move.INSTANT_RETURN_IN_VOID, pays=False
)


class Half(NamedTuple):
    """One shard's half of a cross-shard payment or return. `peer` is the shard with the other half.

    The paying shard numbers return attempts from 1.
    """

    uetr: str
    side: Side
    party: Party
    amount: int
    peer: int
    key: int
    attempt: int = 0


class HalfMoved(NamedTuple):
    """A posted half of a cross-shard payment, as read from the ledger. The remote party is -1."""

    moved: Moved
    peer: int


def hold_half(ledger: Ledger, half: Half, *, time_ns: int) -> TransferStatus:
    """Hold the funds of this shard's half of a payment. Return CREATED, or the ledger's final refusal."""
    rows = _row(half, half.side.hold, number=half.attempt)
    bank, customer = (
        account_id(Holder.SETTLEMENT, half.party.institution),
        account_id(Holder.DEPOSIT, half.party.account),
    )
    put(rows[0], "debit_account_id", customer if half.side.pays else bank)
    put(rows[0], "credit_account_id", bank if half.side.pays else customer)
    rows["amount_low"], rows["flags"] = half.amount, TransferFlags.PENDING
    rows["ledger"], rows["code"] = USD, half.side.hold
    return _made(ledger, rows, time_ns=time_ns)


def post_half(ledger: Ledger, half: Half, *, number: int = 0, time_ns: int) -> None:
    """Post this shard's held half of a payment or return. `number` is the return's number."""
    rows = _row(half, half.side.post, number=number)
    rows["amount_low"], rows["flags"] = half.amount, TransferFlags.POST_PENDING_TRANSFER
    _resolve(ledger, half, rows, time_ns=time_ns)


def void_half(ledger: Ledger, half: Half, *, time_ns: int) -> None:
    """Void this shard's held half of a payment or return."""
    rows = _row(half, half.side.void, number=half.attempt)
    rows["flags"] = TransferFlags.VOID_PENDING_TRANSFER
    _resolve(ledger, half, rows, time_ns=time_ns)


def half_moved(ledger: Ledger, uetr: str) -> HalfMoved | None:
    """Look up this shard's posted half of the cross-shard payment with this UETR, or return None."""
    purposes = (Move.INSTANT_POST, Move.INSTANT_IN_POST)
    rows = ledger.lookup_transfers(ids_of([transfer_id(purpose, uetr, 0) for purpose in purposes]))
    return _moved(rows[0]) if rows.size else None


def half_returns_moved(ledger: Ledger, uetr: str, *, count_max: int) -> list[HalfMoved]:
    """Return the posted local halves of a payment's returns, in order."""
    purposes = (Move.INSTANT_RETURN_OUT_POST, Move.INSTANT_RETURN_IN_POST)
    ids = [transfer_id(purpose, uetr, number) for purpose in purposes for number in range(count_max)]
    return [_moved(row) for row in ledger.lookup_transfers(ids_of(ids))]


def far_key(routing: str, account: str) -> int:
    """Return a 64-bit hash of the remote party's routing and account numbers."""
    return int.from_bytes(checksum(routing.encode(), account.encode())[:8], "little")


def _resolve(ledger: Ledger, half: Half, rows: Rows, *, time_ns: int) -> None:
    put(rows[0], "pending_id", transfer_id(half.side.hold, half.uetr, half.attempt))
    status = _made(ledger, rows, time_ns=time_ns)
    invariant(status is TransferStatus.CREATED, "what is held is posted or given back", status=status.name)


def _made(ledger: Ledger, rows: Rows, *, time_ns: int) -> TransferStatus:
    return TransferStatus(int(ledger.hold(rows, _HERE, time_ns=time_ns)["status"][0]))


def _row(half: Half, purpose: Move, *, number: int) -> Rows:
    """Build the transfer row for half of a payment. In a post or void, zero fields inherit from the hold."""
    rows = np.zeros(1, TRANSFER)
    put(rows[0], "id", transfer_id(purpose, half.uetr, number))
    put(rows[0], "user_data_128", int(uetr_in(half.uetr).replace("-", ""), 16))
    rows["user_data_64"], rows["user_data_32"] = half.key, half.peer + 1
    return rows


def _moved(row: np.void) -> HalfMoved:
    pays = get(row, "id") >> 112 & 0xFF in (Move.INSTANT_POST, Move.INSTANT_RETURN_OUT_POST)
    slot = (get(row, "debit_account_id" if pays else "credit_account_id") & 2**64 - 1) - 1
    payer, payee = (slot, -1) if pays else (-1, slot)
    moved = Moved(payer, payee, get(row, "amount"), int(row["user_data_64"]), int(row["timestamp"]))
    return HalfMoved(moved, int(row["user_data_32"]) - 1)
