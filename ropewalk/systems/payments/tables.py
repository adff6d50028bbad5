"""The SQL tables of payments: accounts, transfers and ACH entries.

Ids have 128 bits, and are decimal text as in the API. Amounts are integers in the ledger's smallest unit. No table
has the number of an issued card: a card's transfers have its token, a keyed hash, in `user_data_128`.

Promise:    each transfer is listed once, in the shard of its debit account. No column has a card message's number.
Checked by: tests/systems/test_sql.py
"""

from collections.abc import Iterator, Sequence
from datetime import date, datetime, timedelta
from itertools import chain
from typing import Final, NamedTuple, cast

import msgspec
import numpy as np

from ropewalk import Service
from ropewalk.core import EPOCH, Checksum, checksum, encode_value
from ropewalk.runtime import SystemSnapshot, SystemTable, SystemTables, WideInt
from ropewalk.storage import Blob, SegmentStore, open_blob
from ropewalk.systems.payments.banks import addresses
from ropewalk.systems.payments.banks.accounts import RESERVED_BYTE, Holder, Move
from ropewalk.systems.payments.banks.directory import Directory
from ropewalk.systems.payments.ledger.layout import TRANSFER, Rows, split
from ropewalk.systems.payments.ledger.records import accounts_of, transfers_of
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.messages import ListEntries
from ropewalk.systems.payments.processing.queries import entry_views
from ropewalk.systems.payments.processing.views import EntryView

_NAME: Final = "payments"
_SEGMENT_PREFIX: Final = "transfers-"
_PAGE_ROWS: Final = 1_000

_KINDS: Final = {"pending": "pending", "post_pending_transfer": "post", "void_pending_transfer": "void"}
"""A transfer's `kind` by its flag. With none of them, it is "plain"."""

_MOVES: Final = {int(move): move.name.lower() for move in Move}


class _Account(NamedTuple):
    """An account of the ledger, with its balances.

    - `purpose` is `deposit`, `settlement`, `clearing`, `suspense`, `cards` or `shard`. It is NULL for an account that
      you created in the ledger.
    - An account with the purpose `shard` stands for the accounts of another shard. Leave those out of a sum of
      turnover.
    - `routing` is its bank's routing number. `number` and `name` are a deposit's account number and holder.
    """

    id: str
    ledger: int
    code: int
    purpose: str | None
    routing: str | None
    number: str | None
    name: str | None
    debits_pending: WideInt
    debits_posted: WideInt
    credits_pending: WideInt
    credits_posted: WideInt
    flags: list[str]
    user_data_128: str
    user_data_64: str
    user_data_32: int
    created_at: datetime
    shard: int


class _Transfer(NamedTuple):
    """A transfer of the ledger. Its row never changes.

    - `kind` is `plain`, `pending`, `post` or `void`. `amount_posted` is the amount of a `plain` or `post` transfer,
      and otherwise 0.
    - A pending transfer is resolved by the row that has its id as `pending_id`. It expires after `timeout_s`, or
      never if that is 0. Its expiry adds no row.
    - `purpose` says why payments made it, such as `settlement` or `card_movement`. It is NULL for your own transfers.
    - A transfer between shards is listed in the shard of its debit account, as a `pending` row with your id and then
      a `post` row. For an instant after that, the credit account may still have the amount in `credits_pending`.
    """

    id: str
    debit_account_id: str
    credit_account_id: str
    amount: WideInt
    amount_posted: WideInt
    kind: str
    pending_id: str | None
    timeout_s: int
    ledger: int
    code: int
    purpose: str | None
    flags: list[str]
    user_data_128: str
    user_data_64: str
    user_data_32: int
    created_at: datetime
    shard: int
    timestamp_ns: int


class _AchEntry(NamedTuple):
    """An entry of an ACH file, as `ropewalk payments ach entries` shows it.

    - `file` is the file's number, and `entry` is the entry's `row` in the API.
    - `odfi` and `rdfi` are the routing numbers of the sending and the receiving bank.
    - `account`, `individual_id` and `name` are the receiver's.
    - `submitted_at` is when the file was accepted, and `due_at` when the entry is due to settle. `settled_on` and
      `answered_on` are the banking days of its settlement and its return.
    """

    file: int
    entry: int
    trace: str
    entry_class: str
    company_id: str
    transaction_code: int
    kind: str
    side: str
    odfi: str
    rdfi: str
    account: str
    individual_id: str
    name: str
    amount_cents: int
    state: str
    reason: str | None
    marks: list[str]
    submitted_at: datetime
    due_at: datetime | None
    settled_on: date | None
    answered_on: date | None


def _shards(snapshot: SystemSnapshot) -> Sequence[PaymentsMachine]:
    return cast(Sequence[PaymentsMachine], snapshot.machines[_NAME])


def _moment(time_ns: int) -> datetime:
    return EPOCH + timedelta(microseconds=time_ns // 1_000)


def _pages(rows: Rows) -> Iterator[Rows]:
    return (rows[start : start + _PAGE_ROWS] for start in range(0, rows.size, _PAGE_ROWS))


def _is_generated(id_: str) -> bool:
    return int(id_) >> 120 == RESERVED_BYTE


# Accounts.


def _accounts(snapshot: SystemSnapshot) -> Iterator[_Account]:
    for shard in _shards(snapshot):
        place = shard.shards.state.place
        for page in _pages(shard.accounting.ledger.accounts):
            named = page.copy()
            named["id_high"] = addresses.to_full(page["id_high"], place)
            for account in accounts_of(named):
                holder = Holder(account.code) if _is_generated(account.id) else None
                routing, number, name = _owner(shard.processing.state.directory, holder, account.id)
                yield _Account(
                    id=account.id,
                    ledger=account.ledger,
                    code=account.code,
                    purpose=None if holder is None else holder.name.lower(),
                    routing=routing,
                    number=number,
                    name=name,
                    debits_pending=int(account.debits_pending),
                    debits_posted=int(account.debits_posted),
                    credits_pending=int(account.credits_pending),
                    credits_posted=int(account.credits_posted),
                    flags=account.flags,
                    user_data_128=account.user_data_128,
                    user_data_64=account.user_data_64,
                    user_data_32=account.user_data_32,
                    created_at=_moment(int(account.timestamp)),
                    shard=place.partition,
                )


def _owner(directory: Directory, holder: Holder | None, id_: str) -> tuple[str | None, str | None, str | None]:
    """Return the routing number of an account's bank, and for a deposit its number and its holder's name."""
    if holder in (None, Holder.SHARD):
        return None, None, None
    index = split(int(id_))[0] - 1
    if holder is not Holder.DEPOSIT:
        return directory.institutions[index].routing, None, None
    deposit = directory.accounts[index]
    routing = directory.institutions[deposit["institution"]].routing
    return routing, deposit["number"].decode(), directory.name_of(index)


# Transfers.


class _History:
    """One shard's transfers in the order of their creation: the sealed segments, and then those in memory."""

    def __init__(self, shard: PaymentsMachine, shelf: SegmentStore) -> None:
        saved = shard.accounting.ledger.save()
        self._place = shard.shards.state.place
        self._shelf = shelf
        self._names = [name for name in saved.blobs if name.startswith(_SEGMENT_PREFIX)]
        self._tail = Blob("the newest transfers", memoryview(saved.parts["transfers"]))
        self.size = sum(len(segment.view) for segment in self._segments())

    def digest(self, size: int) -> bytes:
        """Return a checksum of the first `size` bytes. It reads no whole segment whose checksum is known."""
        digest = Checksum()
        for segment in self._segments():
            if size <= 0:
                break
            if size >= len(segment.view) and segment.sums is not None:
                digest.update(segment.sums.checksum)
            else:
                segment.check(0, size)
                digest.update(checksum(segment.view[:size]))
            size -= len(segment.view)
        return digest.digest()

    def rows_after(self, size: int) -> Iterator[_Transfer]:
        """Yield the transfers after the first `size` bytes."""
        for segment in self._segments():
            if size < len(segment.view):
                segment.check(size)
                for page in _pages(np.frombuffer(segment.view[size:], TRANSFER)):
                    yield from self._debited_here(addresses.name_accounts(page, self._place))
            size = max(size - len(segment.view), 0)

    def _segments(self) -> Iterator[Blob]:
        return chain((open_blob(self._shelf, name) for name in self._names), [self._tail])

    def _debited_here(self, page: Rows) -> Iterator[_Transfer]:
        shard = self._place.partition
        is_here = addresses.shards_of(page["debit_account_id_high"], self._place) == shard
        for transfer in transfers_of(page[is_here]):
            kind = next((_KINDS[flag] for flag in transfer.flags if flag in _KINDS), "plain")
            yield _Transfer(
                id=transfer.id,
                debit_account_id=transfer.debit_account_id,
                credit_account_id=transfer.credit_account_id,
                amount=int(transfer.amount),
                amount_posted=int(transfer.amount) if kind in ("plain", "post") else 0,
                kind=kind,
                pending_id=None if transfer.pending_id == "0" else transfer.pending_id,
                timeout_s=transfer.timeout,
                ledger=transfer.ledger,
                code=transfer.code,
                purpose=_MOVES.get(int(transfer.id) >> 112 & 0xFF) if _is_generated(transfer.id) else None,
                flags=transfer.flags,
                user_data_128=transfer.user_data_128,
                user_data_64=transfer.user_data_64,
                user_data_32=transfer.user_data_32,
                created_at=_moment(int(transfer.timestamp)),
                shard=shard,
                timestamp_ns=int(transfer.timestamp),
            )


def _histories(snapshot: SystemSnapshot) -> list[_History]:
    return list(map(_History, _shards(snapshot), snapshot.shelves[_NAME]))


def _transfers(snapshot: SystemSnapshot) -> Iterator[_Transfer]:
    return chain.from_iterable(history.rows_after(0) for history in _histories(snapshot))


def _transfers_version(snapshot: SystemSnapshot) -> bytes:
    return encode_value([(history.size, history.digest(history.size)) for history in _histories(snapshot)])


def _added_transfers(snapshot: SystemSnapshot, version: bytes) -> Iterator[_Transfer] | None:
    added = []
    mirrored = msgspec.msgpack.decode(version, type=list[tuple[int, bytes]])
    for history, (size, digest) in zip(_histories(snapshot), mirrored, strict=True):
        if history.digest(size) != digest:
            return None
        added.append(history.rows_after(size))
    return chain.from_iterable(added)


# ACH entries.


def _ach_entries(snapshot: SystemSnapshot) -> Iterator[_AchEntry]:
    for shard in _shards(snapshot):
        state = shard.processing.state
        for file in state.files:
            number = state.number_of(file.record.number)
            for first in range(0, file.record.entries, _PAGE_ROWS):
                for entry in entry_views(file, ListEntries(file=number, after=first - 1, limit=_PAGE_ROWS)):
                    yield _ach_entry(state.directory, file, number, entry)


def _ach_entry(directory: Directory, file: File, number: int, entry: EntryView) -> _AchEntry:
    return _AchEntry(
        file=number,
        entry=entry.row,
        trace=entry.trace,
        entry_class=entry.entry_class,
        company_id=entry.company_id,
        transaction_code=entry.transaction_code,
        kind=entry.kind,
        side=entry.side,
        odfi=directory.institutions[file.odfi_of(entry.row)].routing,
        rdfi=entry.rdfi,
        account=entry.account,
        individual_id=entry.individual_id,
        name=entry.name,
        amount_cents=entry.amount_cents,
        state=entry.state,
        reason=entry.reason or None,
        marks=list(entry.marks),
        submitted_at=_moment(file.record.time_ns),
        due_at=_moment(entry.due_ns) if entry.due_ns else None,
        settled_on=date.fromisoformat(entry.settled) if entry.settled else None,
        answered_on=date.fromisoformat(entry.answered) if entry.answered else None,
    )


def _ach_version(snapshot: SystemSnapshot) -> bytes:
    digest = Checksum()
    for shard in _shards(snapshot):
        for file in shard.processing.state.files:
            digest.update(encode_value(file.record) + file.state.tobytes())
    return digest.digest()


TABLES: Final = SystemTables(
    # Unlike a node, this compiles only the ledger's functions that it calls.
    [Service(_NAME, lambda shelf, place: PaymentsMachine(shelf, place=place))],
    [
        SystemTable("accounts", _Account, key=["id"], reads=[_NAME], rows=_accounts, private=["number", "name"]),
        SystemTable(
            "transfers",
            _Transfer,
            # A caller may use one id in several shards.
            key=["shard", "timestamp_ns"],
            reads=[_NAME],
            rows=_transfers,
            indexes=["id", "debit_account_id", "credit_account_id", "created_at"],
            version=_transfers_version,
            added=_added_transfers,
        ),
        SystemTable(
            "ach_entries",
            _AchEntry,
            key=["file", "entry"],
            reads=[_NAME],
            rows=_ach_entries,
            indexes=["trace"],
            private=["account", "individual_id", "name"],
            version=_ach_version,
        ),
    ],
    cached_blobs=(_SEGMENT_PREFIX, "balances-", "ids-", "sides-"),
)
