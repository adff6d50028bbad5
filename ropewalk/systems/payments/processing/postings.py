"""The ledger postings of ACH entries, between the accounts of `payments.banks.accounts`.

A credit entry of $100, in one window, without the settlement of net positions:

    originator ──100──► clearing of its bank              clearing of its bank ──100──► its settlement
    clearing of the receiver's bank ──100──► receiver     settlement of that bank ──100──► its clearing

(an arrow goes from the account debited to the one credited). A debit entry is the mirror image. The originator's leg
is pending from the moment the file is taken, so that what a payroll needs can't be spent twice. The receiver's leg
is made when the entry settles and not before: a receiving bank sees an entry on its day, and an account that is
empty when the file comes may hold enough by then. Both legs are linked: one does not happen without the other.

An entry that its receiver's bank refuses in its own window moves no money: its way there and the return's way back
would cancel out. A return that comes later does move it, and is honoured between the banks whether or not the
customers can: what a customer can't pay is taken from, or given to, the suspense account of its bank.

Promise:    each move is all or nothing; a transfer's id follows from its entry, so none is made twice.
Checked by: tests/systems/payments/processing/test_properties.py
"""

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.accounts import USD, Holder, Move, Party, Places, high_word, lookup
from ropewalk.systems.payments.ledger.layout import TRANSFER, Rows, TransferFlags, get
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus

_RETURN_PAYS: Final = (Move.RETURN_PAYS, Move.RETURN_PAYS_FROM_SUSPENSE)
_RETURN_BRINGS: Final = (Move.RETURN_BRINGS, Move.RETURN_BRINGS_TO_SUSPENSE)
_CREATED: Final = np.uint32(TransferStatus.CREATED)
_FILE_MASK: Final = 2**32 - 1
_CHAIN_FAILED: Final = np.uint32(TransferStatus.LINKED_EVENT_FAILED)


LEG: Final = np.dtype(
    [
        ("row", "<i8"),
        ("amount", "<u8"),
        ("trace", "<u8"),
        ("is_credit", "?"),
        ("originator", "<i4"),
        ("odfi", "<i4"),
        ("receiver", "<i4"),
        ("rdfi", "<i4"),
    ]
)
"""The row type of an ACH entry to post. Accounts are directory slots, and institutions indexes."""


class Legs(NamedTuple):
    """Entries of one file to post, as LEG rows. For another shard's file, `file` comes from `of_shard`."""

    file: int
    rows: Rows

    def of(self, chosen: NDArray[np.bool_] | Places) -> Legs:
        """Return the entries selected by a mask or by indexes."""
        return Legs(self.file, self.rows[chosen])


def reserve(ledger: Ledger, legs: Legs, held: NDArray[np.bool_], *, time_ns: int) -> NDArray[np.uint32]:
    """Reserve the originators' funds with pending transfers, and return each one's status.

    `held` marks the entries whose receiver is on another shard.
    """
    rows = _rows(legs, Move.ORIGINATOR_LEG)
    clearing = (high_word(Holder.CLEARING), legs.rows["odfi"])
    originator = (high_word(Holder.DEPOSIT), legs.rows["originator"])
    _put_accounts(rows, legs.rows["is_credit"], credit_flow=(originator, clearing))
    rows["flags"] = TransferFlags.PENDING
    statuses = np.empty(rows.size, "u4")
    statuses[~held] = ledger.create_transfers(rows[~held], time_ns=time_ns)["status"]
    statuses[held] = _hold(ledger, rows[held], time_ns=time_ns)
    return statuses


class Posted(NamedTuple):
    """The ledger statuses of an entry's two linked legs. If one fails, the other is LINKED_EVENT_FAILED."""

    receiver: NDArray[np.uint32]
    originator: NDArray[np.uint32]

    @property
    def succeeded(self) -> NDArray[np.bool_]:
        """A mask of the entries with both legs posted."""
        return np.asarray(self.originator == _CREATED)

    @property
    def refused_by_receiver(self) -> NDArray[np.bool_]:
        """A mask of the entries that the receiver's account refused."""
        return np.asarray((self.receiver != _CREATED) & (self.receiver != _CHAIN_FAILED))


def post(ledger: Ledger, legs: Legs, *, time_ns: int) -> Posted:
    """Atomically create each entry's receiver leg and post its pending originator leg."""
    rows = np.zeros(2 * legs.rows.size, TRANSFER)
    rows[0::2] = _receivers(legs)
    rows["flags"][0::2] = TransferFlags.LINKED
    rows[1::2] = _resolution(legs, Move.POST, TransferFlags.POST_PENDING_TRANSFER)
    statuses = ledger.create_transfers(rows, time_ns=time_ns)["status"]
    return Posted(statuses[0::2], statuses[1::2])


def void(ledger: Ledger, legs: Legs, *, time_ns: int) -> None:
    """Void the originators' pending legs."""
    if legs.rows.size:
        rows = _resolution(legs, Move.VOID, TransferFlags.VOID_PENDING_TRANSFER)
        statuses = ledger.create_transfers(rows, time_ns=time_ns)["status"]
        invariant(bool((statuses == _CREATED).all()), "what is reserved can be given back")


def post_receivers(ledger: Ledger, legs: Legs, *, time_ns: int) -> tuple[NDArray[np.bool_], NDArray[np.uint32]]:
    """Create only the receivers' legs. Return a mask of the refused ones, and each one's status."""
    statuses = ledger.create_transfers(_receivers(legs), time_ns=time_ns)["status"]
    return np.asarray(statuses != _CREATED), statuses


def post_held(ledger: Ledger, legs: Legs, *, time_ns: int) -> None:
    """Post the originators' held legs."""
    _resolve_held(ledger, _resolution(legs, Move.POST, TransferFlags.POST_PENDING_TRANSFER), time_ns=time_ns)


def void_held(ledger: Ledger, legs: Legs, *, time_ns: int) -> None:
    """Void the originators' held legs."""
    _resolve_held(ledger, _resolution(legs, Move.VOID, TransferFlags.VOID_PENDING_TRANSFER), time_ns=time_ns)


def clearing_balances(ledger: Ledger, institutions: int) -> NDArray[np.int64]:
    """Return what each institution owes the others: its credits less its debits, posted."""
    rows = lookup(ledger, Holder.CLEARING, np.arange(institutions))
    return np.asarray(rows["credits_posted_low"].astype("i8") - rows["debits_posted_low"].astype("i8"))


def clearing_turnover(ledger: Ledger, institutions: int) -> NDArray[np.int64]:
    """Return the total ever credited to each institution's clearing account."""
    return np.asarray(lookup(ledger, Holder.CLEARING, np.arange(institutions))["credits_posted_low"], "i8")


def settle_net(ledger: Ledger, owed: NDArray[np.int64], *, window: int, time_ns: int) -> None:
    """Move each institution's net position between its settlement and its clearing account."""
    institutions = np.flatnonzero(owed)
    if not institutions.size:
        return
    rows = np.zeros(institutions.size, TRANSFER)
    rows["id_high"] = high_word(Move.SETTLEMENT) | np.uint64(window)
    rows["id_low"] = institutions + 1
    net = owed[institutions]
    clearing, settlement = (high_word(Holder.CLEARING), institutions), (high_word(Holder.SETTLEMENT), institutions)
    _put_accounts(rows, net > 0, credit_flow=(clearing, settlement))
    rows["amount_low"] = np.abs(net)
    rows["user_data_64"] = window
    rows["ledger"], rows["code"] = USD, Move.SETTLEMENT
    statuses = ledger.create_transfers(rows, time_ns=time_ns)["status"]
    invariant(bool((statuses == _CREATED).all()), "net positions are settled", statuses=statuses.tolist())


def is_uncollected(ledger: Ledger, account: int, amount: int) -> bool:
    """Return True if an account's posted balance covers the amount, ignoring pending debits."""
    row = lookup(ledger, Holder.DEPOSIT, np.array([account]))[0]
    return get(row, "credits_posted") - get(row, "debits_posted") >= amount


def pay_leg(
    ledger: Ledger,
    entry: tuple[int, int, int],
    party: Party,
    *,
    amount: int,
    time_ns: int,
    brings: bool,
) -> None:
    """Post one leg of a return to the customer's account, or failing that to its bank's suspense account."""
    if not amount:
        return
    file, row, before = entry
    by_customer, by_bank = _RETURN_BRINGS if brings else _RETURN_PAYS
    choices = [(by_customer, Holder.DEPOSIT, party.account), (by_bank, Holder.SUSPENSE, party.institution)]
    for purpose, holder, number in choices if party.account >= 0 else choices[1:]:
        transfer = np.zeros(1, TRANSFER)
        transfer["id_high"] = high_word(purpose) | np.uint64(file)
        transfer["id_low"] = row | before << 32
        customer = (high_word(holder), np.array([number]))
        clearing = (high_word(Holder.CLEARING), np.array([party.institution]))
        _put_accounts(transfer, np.array([brings]), credit_flow=(clearing, customer))
        transfer["amount_low"] = amount
        transfer["user_data_64"] = (file & _FILE_MASK) << 32 | row
        transfer["ledger"], transfer["code"] = USD, purpose
        if ledger.create_transfers(transfer, time_ns=time_ns)["status"][0] == _CREATED:
            return
    invariant(False, "a suspense account takes what it is given", entry=entry)


_End = tuple[np.uint64, NDArray[np.int32] | Places]
"""One side of many transfers: the upper 64 bits of their account ids, and their account numbers."""


def _rows(legs: Legs, purpose: Move) -> Rows:
    rows = np.zeros(legs.rows.size, TRANSFER)
    rows["id_high"] = high_word(purpose) | np.uint64(legs.file)
    rows["id_low"] = legs.rows["row"]
    rows["amount_low"] = legs.rows["amount"]
    rows["user_data_128_low"] = legs.rows["trace"]
    rows["user_data_64"] = np.uint64((legs.file & _FILE_MASK) << 32) | legs.rows["row"].astype("u8")
    rows["ledger"], rows["code"] = USD, purpose
    return rows


def _receivers(legs: Legs) -> Rows:
    rows = _rows(legs, Move.RECEIVER_LEG)
    clearing = (high_word(Holder.CLEARING), legs.rows["rdfi"])
    receiver = (high_word(Holder.DEPOSIT), legs.rows["receiver"])
    _put_accounts(rows, legs.rows["is_credit"], credit_flow=(clearing, receiver))
    return rows


def _resolve_held(ledger: Ledger, rows: Rows, *, time_ns: int) -> None:
    statuses = _hold(ledger, rows, time_ns=time_ns)
    invariant(bool((statuses == _CREATED).all()), "what is held is posted or voided", statuses=statuses.tolist())


def _hold(ledger: Ledger, rows: Rows, *, time_ns: int) -> NDArray[np.uint32]:
    """Create, post or void held transfers between local accounts, and return each one's status."""
    if not rows.size:
        return np.zeros(0, "u4")
    statuses: NDArray[np.uint32] = ledger.hold(rows, np.full((rows.size, 2), -1, "i8"), time_ns=time_ns)["status"]
    return statuses


def _resolution(legs: Legs, purpose: Move, flag: TransferFlags) -> Rows:
    """Build the rows that post or void the originators' pending legs. Zero fields are inherited."""
    rows = np.zeros(legs.rows.size, TRANSFER)
    rows["id_high"] = high_word(purpose) | np.uint64(legs.file)
    rows["id_low"] = legs.rows["row"]
    rows["pending_id_high"] = high_word(Move.ORIGINATOR_LEG) | np.uint64(legs.file)
    rows["pending_id_low"] = legs.rows["row"]
    rows["flags"] = flag
    rows["amount_low"] = legs.rows["amount"] if purpose is Move.POST else 0
    return rows


def _put_accounts(rows: Rows, is_credit: NDArray[np.bool_], *, credit_flow: tuple[_End, _End]) -> None:
    """Set each transfer's debit and credit accounts: as in `credit_flow` where `is_credit`, else reversed."""
    (from_high, from_number), (to_high, to_number) = credit_flow
    rows["debit_account_id_high"] = np.where(is_credit, from_high, to_high)
    rows["debit_account_id_low"] = np.where(is_credit, from_number, to_number) + 1
    rows["credit_account_id_high"] = np.where(is_credit, to_high, from_high)
    rows["credit_account_id_low"] = np.where(is_credit, to_number, from_number) + 1
