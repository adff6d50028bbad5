"""The ledger accounts of the payments system, and the ids of its accounts and transfers.

Each customer has a deposit account, and each institution three accounts: settlement is its balance at the Federal
Reserve (debits less credits). Clearing is what it owes other institutions (credits) and is owed (debits) since the
last settlement window, after which it is zero. Suspense takes the returns that a customer can't pay or receive.

A card issuer has a fourth, for its cardholders' spending (`cards.postings`). With several shards, each also has an
account for what it owes each other shard.

Checked by: tests/systems/payments/processing/test_properties.py
"""

from enum import IntEnum
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ropewalk.core import checksum
from ropewalk.errors import invariant
from ropewalk.systems.payments.ledger.layout import ACCOUNT, ID, WIDE_MAX, AccountFlags, Rows, get, ids_of
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import AccountStatus, TransferStatus

Places = NDArray[np.int64]
"""An array of row indexes."""

USD: Final = 840
"""The ledger number used for all these accounts: the US dollar's ISO 4217 code."""

RESERVED_BYTE: Final = 0xAC
"""The highest byte of every id that payments generates. The machine refuses such ids from callers."""

_DIGEST_BYTES: Final = 14


class Holder(IntEnum):
    """The purpose of an account, and its code in the ledger."""

    DEPOSIT = 1
    SETTLEMENT = 2
    CLEARING = 3
    SUSPENSE = 4
    CARDS = 5
    SHARD = 6


class Move(IntEnum):
    """The purpose of a transfer, and its code in the ledger. Codes 32 to 95 have hashed ids."""

    ORIGINATOR_LEG = 1
    RECEIVER_LEG = 2
    POST = 3
    VOID = 4
    RETURN_PAYS = 5
    RETURN_PAYS_FROM_SUSPENSE = 6
    RETURN_BRINGS = 7
    RETURN_BRINGS_TO_SUSPENSE = 8
    SETTLEMENT = 9
    INSTANT_OUT = 32
    INSTANT_IN = 33
    INSTANT_HOLD = 34
    INSTANT_POST = 35
    INSTANT_VOID = 36
    INSTANT_RETURN_OUT = 37
    INSTANT_RETURN_IN = 38
    INSTANT_IN_HOLD = 39
    INSTANT_IN_POST = 40
    INSTANT_IN_VOID = 41
    INSTANT_RETURN_OUT_HOLD = 42
    INSTANT_RETURN_OUT_POST = 43
    INSTANT_RETURN_OUT_VOID = 44
    INSTANT_RETURN_IN_HOLD = 45
    INSTANT_RETURN_IN_POST = 46
    INSTANT_RETURN_IN_VOID = 47
    CHAIN_RESERVE = 48
    CHAIN_RELEASE = 49
    CHAIN_SETTLE = 50
    CHAIN_PAY = 51
    CHAIN_TAKE_BACK = 52
    CHAIN_GIVE_BACK = 53
    CARD_MOVEMENT = 64
    CARD_UNDO = 65
    CARD_REFUSAL = 66
    CARD_REFERENCE = 67
    CARD_REPEAT = 68
    CARD_EXCESS = 69
    CARD_EXCESS_UNDO = 70
    CARD_INCREMENT = 71
    CARD_RELEASE = 72
    CARD_REMAINDER = 73
    CARD_PART = 74
    CARD_RETURN = 75
    CARD_ADJUSTMENT = 76
    CARD_MERCHANT = 77
    CARD_STATED = 78
    REVERSAL = 80
    SHARD_POST = 96
    SHARD_VOID = 97


_SHARD_BITS: Final = 16
_SHARD_MASK: Final = 2**_SHARD_BITS - 1
_FILE_BITS: Final = 32


class Party(NamedTuple):
    """One side of a single entry: an account's slot, or -1 if there is none, and its institution."""

    account: int
    institution: int


def account_id(holder: Holder, number: int) -> int:
    """Return a ledger account id. `number` is a deposit account's slot, or else an institution's index."""
    return (RESERVED_BYTE << 120) | (holder << 112) | (number + 1)


def hashed_id(purpose: Move, *names: bytes) -> int:
    """Return a transfer id made of the reserved byte, the purpose and 112 bits of the hash of `names`."""
    return RESERVED_BYTE << 120 | purpose << 112 | int.from_bytes(checksum(*names)[:_DIGEST_BYTES], "little")


def standing_number(shard: int, ledger: int) -> int:
    """Return the number of the proxy account that represents `shard` in a ledger (`Holder.SHARD`)."""
    return ledger << _SHARD_BITS | shard


def open_accounts(
    ledger: Ledger, holder: Holder, numbers: Places, *, time_ns: int, limited: NDArray[np.bool_]
) -> None:
    """Open ledger accounts. Those marked `limited` can't be overdrawn."""
    rows = np.zeros(numbers.size, ACCOUNT)
    rows["id_low"], rows["id_high"] = numbers + 1, high_word(holder)
    rows["ledger"], rows["code"] = USD, holder
    rows["flags"] = np.where(limited, AccountFlags.DEBITS_MUST_NOT_EXCEED_CREDITS, 0)
    results = ledger.create_accounts(rows, time_ns=time_ns)
    invariant(
        bool((results["status"] == AccountStatus.CREATED).all()), "nobody else has an account with a reserved id"
    )


def lookup(ledger: Ledger, holder: Holder, numbers: Places) -> Rows:
    """Return the ledger rows of the accounts with this purpose and these numbers."""
    ids = np.zeros(numbers.size, ID)
    ids["id_low"], ids["id_high"] = numbers + 1, high_word(holder)
    return ledger.lookup_accounts(ids)


def predicted_status(ledger: Ledger, debit: int, credit: int, amount: int, *, time_ns: int) -> TransferStatus:
    """Return the transient status with which the ledger would refuse a plain transfer now, or CREATED.

    A real refusal uses up the transfer's id, so transfers that may be retried are checked first.
    """
    payer_slot, payee_slot = ledger.slots_of(ids_of([debit, credit])).tolist()
    if payer_slot < 0:
        return TransferStatus.DEBIT_ACCOUNT_NOT_FOUND
    if payee_slot < 0:
        return TransferStatus.CREDIT_ACCOUNT_NOT_FOUND
    payer, payee = ledger.accounts[[payer_slot, payee_slot]]
    if payer["flags"] & AccountFlags.CLOSED:
        return TransferStatus.DEBIT_ACCOUNT_ALREADY_CLOSED
    if payee["flags"] & AccountFlags.CLOSED:
        return TransferStatus.CREDIT_ACCOUNT_ALREADY_CLOSED
    if _room(payer, "debits", "credits", AccountFlags.DEBITS_MUST_NOT_EXCEED_CREDITS) < amount:
        return TransferStatus.EXCEEDS_CREDITS
    if _room(payee, "credits", "debits", AccountFlags.CREDITS_MUST_NOT_EXCEED_DEBITS) < amount:
        return TransferStatus.EXCEEDS_DEBITS
    return ledger.guards.against(payer_slot, payee_slot, amount, time_ns=time_ns)


def _room(account: np.void, side: str, other: str, limit: AccountFlags) -> int:
    """Return how much more an account's balance limit allows to be debited or credited (`side`)."""
    used = get(account, f"{side}_posted") + get(account, f"{side}_pending")
    return get(account, f"{other}_posted") - used if account["flags"] & limit else WIDE_MAX


def high_word(purpose: Holder | Move) -> np.uint64:
    """Return the upper 64 bits shared by all account or transfer ids with this purpose."""
    return np.uint64(RESERVED_BYTE << 56 | purpose << 48)


def of_shard(file: int, shard: int) -> int:
    """Encode another shard's ACH file number for use in this shard's transfer ids."""
    return shard + 1 << _FILE_BITS | file


def shard_of_file(transfer_id: int) -> int:
    """Return the shard whose ACH file a transfer belongs to, or -1 for this shard."""
    return (transfer_id >> 64 + _FILE_BITS & _SHARD_MASK) - 1
