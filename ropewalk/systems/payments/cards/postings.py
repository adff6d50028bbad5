"""The ledger entries of card messages, which also record what each message did.

A hold is a pending transfer from the cardholder's account to the bank's cards account. A completion posts it, a
reversal voids it, and a purchase is a plain transfer. Spent money stays in the cards account until the bank settles
with its network.

A message's key is a 96-bit hash of its identity. The id of each of its transfers contains this key and a purpose:

    MOVEMENT    the hold, posting or purchase
    UNDO        the reversal
    REFUSAL     zero amount; the reason is in `user_data_32`
    REFERENCE   zero amount; keyed by acquirer, reference number and card; `user_data_128` is the hold's key
    REPEAT      zero amount; keyed by a resent message; `user_data_128` is its original key (`duplicates`)
    EXCESS      a completion's amount above its hold; EXCESS_UNDO reverses it
    PART        a completion's posting of an increment; numbered from 1
    RETURN      money given back by a partial reversal; numbered from 1
    ADJUSTMENT  zero amount; keyed by a reversal's original and amounts, so that it is applied once
    MERCHANT    zero amount; the user data has the merchant's name (`merchants`)

`holds` describes INCREMENT, RELEASE and REMAINDER. A number is in the 16 bits between purpose and key.

So a response can be repeated for ever, with no state outside the ledger. In all other rows `user_data_128` is the
card's token, and `user_data_64` the requested amount.

Pure:       no I/O, clock or randomness.
Promise:    a message moves money once at most, for ever, and so does its reversal.
Checked by: tests/systems/payments/cards/test_properties.py
"""

import hashlib
import struct
from collections.abc import Sequence
from datetime import date
from enum import IntEnum
from typing import Final, NamedTuple

import numpy as np

from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.accounts import RESERVED_BYTE, USD, Holder, Move, account_id
from ropewalk.systems.payments.cards.commands import Origin
from ropewalk.systems.payments.cards.limits import CLOCK_AHEAD_S, CLOCK_BEHIND_S
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.ledger.guards import Room, Sides
from ropewalk.systems.payments.ledger.layout import TRANSFER, AccountFlags, TransferFlags, ids_of, join
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.statuses import TransferStatus

SECOND_NS: Final = 1_000_000_000
DAY_NS: Final = 86_400 * SECOND_NS

_DAY_S: Final = 86_400
_HALF_YEAR_S: Final = 182 * _DAY_S
_EPOCH: Final = date(1970, 1, 1).toordinal()
_KEY_BYTES: Final = 12
_KEY_BITS: Final = 8 * _KEY_BYTES


class Purpose(IntEnum):
    """A transfer's role for its message, stored in the second byte of its id."""

    MOVEMENT = Move.CARD_MOVEMENT
    UNDO = Move.CARD_UNDO
    REFUSAL = Move.CARD_REFUSAL
    REFERENCE = Move.CARD_REFERENCE
    REPEAT = Move.CARD_REPEAT
    EXCESS = Move.CARD_EXCESS
    EXCESS_UNDO = Move.CARD_EXCESS_UNDO
    INCREMENT = Move.CARD_INCREMENT
    RELEASE = Move.CARD_RELEASE
    REMAINDER = Move.CARD_REMAINDER
    PART = Move.CARD_PART
    RETURN = Move.CARD_RETURN
    ADJUSTMENT = Move.CARD_ADJUSTMENT
    MERCHANT = Move.CARD_MERCHANT
    STATED = Move.CARD_STATED


class Code(IntEnum):
    """The kind of a transfer: its code in the ledger."""

    HOLD = 101
    PURCHASE = 102
    REFUND = 103
    REFUSAL = 104
    REFERENCE = 105
    REFUSED_REQUEST = 106
    """A refused completion or refund, which is still applied if a stand-in approved it."""
    COUNTED_EXCESS = 107
    """A completion's amount above its hold, when it counts towards the card's daily limits."""
    FORCED_POST = 108
    """A completion advice that had no hold to capture."""


class Entry(NamedTuple):
    """A ledger transfer to create for a card message, without the constant fields."""

    id: int
    debit: int
    credit: int
    amount: int
    code: int
    flags: int = 0
    pending_id: int = 0
    timeout: int = 0
    token: int = 0
    asked: int = 0
    note: int = 0


class Made(NamedTuple):
    """An existing ledger transfer."""

    id: int
    debit: int
    credit: int
    amount: int
    pending_id: int
    token: int
    asked: int
    note: int
    code: int
    flags: int
    timestamp: int
    timeout: int = 0

    @property
    def is_hold(self) -> bool:
        """True if this is a pending transfer: an authorisation hold that a completion may capture."""
        return bool(self.flags & _PENDING)


UNLIMITED: Final = 2**127
"""The spendable amount of an account without a limit: more than any message can request."""

_LIMITED: Final = int(AccountFlags.DEBITS_MUST_NOT_EXCEED_CREDITS)
_CLOSED: Final = int(AccountFlags.CLOSED)
_PENDING: Final = int(TransferFlags.PENDING)
_NARROW: Final = struct.Struct("<QIIIHHQ")
_TRANSFER: Final = struct.Struct("<12QQIIIHHQ")
_ACCOUNT: Final = struct.Struct("<2Q2Q2Q16x2Q38xH8x")


class Named(NamedTuple):
    """A card message's key, and whether its transmission time is recent enough for it to be processed as new."""

    key: int
    is_current: bool


def named(origin: Origin, *, time_ns: int) -> Named | None:
    """Return a card message's key, or None if its time is invalid.

    The time has no year, so the year nearest to `time_ns` is used. A message that refers to it months later gets the
    same key.
    """
    found = year_of(origin.transmitted, time_ns // SECOND_NS)
    if found is None:
        return None
    year, ahead_s = found
    key = hashed(f"{year}{origin.transmitted}|{origin.trace}|{origin.acquirer}")
    return Named(key, -CLOCK_BEHIND_S <= ahead_s <= CLOCK_AHEAD_S)


def key_of(origin: Origin, *, time_ns: int) -> int | None:
    """Return a card message's key, or None if its transmission time is invalid."""
    name = named(origin, time_ns=time_ns)
    return None if name is None else name.key


def reference_key(acquirer: str, reference: str, token: bytes) -> int:
    """Return the key that finds a hold by its reference number."""
    return hashed(f"{acquirer}|{reference}|{token.hex()}")


def transfer_id(purpose: Purpose, key: int, number: int = 0) -> int:
    """Return the ledger transfer id for a card message's key and a purpose."""
    return (RESERVED_BYTE << 120) | (purpose << 112) | (number << _KEY_BITS) | key


def message_key(id_: int) -> int | None:
    """Return the key of the card message that a transfer belongs to, or None for any other transfer."""
    is_of_card = id_ >> 120 == RESERVED_BYTE and min(Purpose) <= id_ >> 112 & 0xFF <= max(Purpose)
    return id_ & (1 << _KEY_BITS) - 1 if is_of_card else None


def numbered(ledger: Ledger, purpose: Purpose, key: int) -> list[Made]:
    """Return a card message's ledger transfers of one purpose, which are numbered from 1 without gaps."""
    rows: list[Made] = []
    while more := found(ledger, [transfer_id(purpose, key, len(rows) + 1)]):
        rows += more.values()
    return rows


def approval_of(key: int) -> str:
    """Return an approval's authorisation code (field 38): six digits of its key."""
    return f"{key % 1_000_000:06}"


def deposit(slot: int) -> int:
    """Return the ledger id of a customer's deposit account."""
    return account_id(Holder.DEPOSIT, slot)


def cards_account(institution: int) -> int:
    """Return the ledger id of a bank's cards account, which collects its cardholders' spending."""
    return account_id(Holder.CARDS, institution)


def suspense(institution: int) -> int:
    """Return the id of a bank's suspense account, which pays when a customer can't."""
    return account_id(Holder.SUSPENSE, institution)


def found(ledger: Ledger, ids: Sequence[int]) -> dict[int, Made]:
    """Look up transfers by id, omitting those that don't exist."""
    rows = ledger.lookup_transfers(ids_of(ids))
    made = (_made(words) for words in _TRANSFER.iter_unpack(rows.tobytes()))
    return {each.id: each for each in made}


def available(ledger: Ledger, accounts: Sequence[int]) -> dict[int, int]:
    """Return each account's spendable amount: 0 if it is closed, UNLIMITED if it may be overdrawn."""
    rows = ledger.lookup_accounts(ids_of(accounts))
    spendable = {}
    for low, high, *halves, flags in _ACCOUNT.iter_unpack(rows.tobytes()):
        debits_pending, debits_posted, credits_posted = (join(*halves[place : place + 2]) for place in (0, 2, 4))
        is_limited = flags & _LIMITED
        left = max(0, credits_posted - debits_posted - debits_pending) if is_limited else UNLIMITED
        spendable[join(low, high)] = 0 if flags & _CLOSED else left
    return spendable


def rooms(ledger: Ledger, accounts: Sequence[int], *, time_ns: int) -> dict[int, Room]:
    """Return how much each account's limits allow now, and which limit is binding."""
    slots = ledger.slots_of(ids_of(accounts)).tolist()
    return {each: ledger.guards.room(slot, time_ns=time_ns) for each, slot in zip(accounts, slots, strict=True)}


def payer_of(ledger: Ledger, account: int, bank: int, amount: int, *, time_ns: int) -> int:
    """Return `account` if it can pay the amount, else `bank`."""
    room = rooms(ledger, [account], time_ns=time_ns)[account]
    return account if amount <= min(available(ledger, [account])[account], room.amount) else bank


def takes_nothing(ledger: Ledger, account: int) -> bool:
    """Return True if an account can't be credited: it is closed, or its credits are frozen."""
    ids = ids_of([account])
    is_closed = bool(ledger.lookup_accounts(ids)["flags"][0] & AccountFlags.CLOSED)
    return is_closed or bool(ledger.guards.frozen_of(int(ledger.slots_of(ids)[0])) & Sides.CREDITS)


def create(ledger: Ledger, entries: Sequence[Entry], *, time_ns: int, per_call: int = 0) -> list[int]:
    """Create ledger transfers, and return the status of each. For a nonzero `per_call`, see `Ledger.create_each`."""
    if not entries:
        return []
    rows = np.frombuffer(b"".join([_packed(entry) for entry in entries]), TRANSFER)
    if per_call:
        results = ledger.create_each(rows, time_ns=time_ns, per_call=per_call)
    else:
        results = ledger.create_transfers(rows, time_ns=time_ns)
    statuses: list[int] = results["status"].tolist()
    return statuses


def create_judged(ledger: Ledger, entries: Sequence[Entry], *, time_ns: int, per_call: int = 0) -> None:
    """Create transfers that are already validated. A refusal violates an invariant."""
    statuses = create(ledger, entries, time_ns=time_ns, per_call=per_call)
    refused = [status for status in statuses if status != TransferStatus.CREATED]
    invariant(not refused, "what was judged can be made", refused=refused)


def refusal(key: int, institution: int, reason: Reason, *, token: bytes, asked: int) -> Entry:
    """Return the zero-amount ledger entry that records why a card message was declined."""
    return Entry(
        transfer_id(Purpose.REFUSAL, key), suspense(institution), cards_account(institution), 0, Code.REFUSAL,
        token=token_number(token), asked=asked, note=reason,
    )  # fmt: skip


def index_entry(purpose: Purpose, key: int, institution: int, *, target: int) -> Entry:
    """Return the zero-amount row that maps `key` to the card message key `target`."""
    accounts = suspense(institution), cards_account(institution)
    return Entry(transfer_id(purpose, key), *accounts, 0, Code.REFERENCE, token=target)


def token_number(token: bytes) -> int:
    """Return a card's token as the integer that the ledger keeps."""
    return int.from_bytes(token, "big")


def year_of(transmitted: str, now_s: int) -> tuple[int, int] | None:
    """Infer the year of an MMDDhhmmss time, and return it with the time's offset from now in seconds.

    Return None if the time is invalid.
    """
    rest, second = divmod(int(transmitted), 100)
    rest, minute = divmod(rest, 100)
    rest, hour = divmod(rest, 100)
    month, day = divmod(rest, 100)
    if hour > 23 or minute > 59 or second > 59:
        return None
    this_year = date.fromordinal(_EPOCH + now_s // _DAY_S).year
    second_of_day = (hour * 60 + minute) * 60 + second
    for year in (this_year, this_year - 1, this_year + 1):
        try:
            ordinal = date(year, month, day).toordinal()
        except ValueError:
            continue
        ahead_s = (ordinal - _EPOCH) * _DAY_S + second_of_day - now_s
        if -_HALF_YEAR_S <= ahead_s <= _HALF_YEAR_S:
            return year, ahead_s
    return None


def month_of(time_ns: int) -> str:
    """Return a time's month in UTC, as YYMM."""
    return f"{date.fromordinal(_EPOCH + time_ns // DAY_NS):%y%m}"


def hashed(text: str) -> int:
    """Hash a text to a 96-bit message key."""
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=_KEY_BYTES).digest(), "big")


def _packed(entry: Entry) -> bytes:
    """Pack an entry as a TRANSFER row. When posting a hold, zero fields inherit the hold's values."""
    wide = (entry.id, entry.debit, entry.credit, entry.amount, entry.pending_id, entry.token)
    narrow = (entry.asked, entry.note, entry.timeout, USD if entry.debit else 0, entry.code, entry.flags, 0)
    return b"".join([each.to_bytes(16, "little") for each in wide]) + _NARROW.pack(*narrow)


def _made(words: tuple[int, ...]) -> Made:
    number, debit, credit, amount, pending, token = map(join, words[0:12:2], words[1:12:2])
    asked, note, timeout, _, code, flags, timestamp = words[12:]
    return Made(number, debit, credit, amount, pending, token, asked, note, code, flags, timestamp, timeout)
