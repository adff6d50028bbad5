"""An app's inbox, through which events and other apps' commands enter its queue.

    sender ──message──► partition 0 ──inbox row──► `dispatch` ──under a lock──► the queue of the command's home

The mailbox of partition 0 takes each message once, so no sender needs the app's partition map, and no cursor moves in
a split. An inbox row is an enqueued command that never leaves partition 0. The receiver makes its key from its own
time and position, so senders can't collide, and their clocks don't matter.

A cancellation that finds no command leaves a tombstone, for an entry of another app that it may have overtaken. That
is an enqueued entry which does nothing, so the queue moves it in a split, and removes it after `CANCELLATION_KEPT_S`.
The idempotency key of a linked command, or of one with `unique_key`, is kept in the same way.

Promise:    each entry is enqueued once; those without a delay keep their order of arrival for each partition key.
Checked by: tests/app/node/background/test_connected.py, tests/app/callables/workflows/test_answers.py
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

import msgspec

from ropewalk.app.database.limits import LINK_KEY_KEPT_S
from ropewalk.app.database.messages import Call, StampedCall
from ropewalk.app.database.store.schema import QUEUE
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.relays import issued_by, random_run_id, send_in_order
from ropewalk.app.database.transactions.seeds import random_seed
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.coordination.jobs.limits import CANCELLATION_KEPT_S
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.core.machine import Batch, Message
from ropewalk.core.partitioning import log_name

INBOX: Final = "ropewalk.inbox"
"""The command name and the partition key of inbox rows."""

INBOX_TAG: Final = b"\xc1I"
"""The beginning of a message with an `InboxEntry`. No MessagePack value begins with it."""

_ARRIVED: Final = b"\0\0\0\0\xff\xff"
_DISPATCHED: Final = b"\0\0\0\1\xff\xff"
"""The ends of an entry's two queue keys. No partition has this number."""

ORDERED: Final = (_ARRIVED, _DISPATCHED)
"""The ends of the queue keys that keep their order: see `execution.scheduler`."""


class InboxEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A command to enqueue, or to cancel by its idempotency `key`. The receiver sets `arrival`."""

    command: str
    arguments: msgspec.Raw = msgspec.Raw(b"{}")
    partition_key: str = ""
    key: str | None = None
    at: datetime | None = None
    cancels: bool = False
    arrival: bytes = b""
    seed: bytes = b""
    issued: Issued | None = None
    stamp: bytes = b""
    replaces: bool = False
    stores_key: bool = False
    """False for a generated key, and in the entries that apps without an edition sent up to release 0.9.0."""
    checks_repeat: bool = False
    """True if other arguments under a waiting key are a mistake, since the sender has not said which call counts."""

    @property
    def call(self) -> Call:
        """The call to enqueue."""
        return StampedCall(self.command, bytes(self.arguments), self.partition_key, stamp=self.stamp)

    def encoded(self) -> bytes:
        """Return the entry as a message."""
        return INBOX_TAG + msgspec.json.encode(self)


class _Tombstone(InboxEntry, frozen=True):
    """The last cancellation of one key for each command. An empty name stands for all commands.

    That of a linked command has the `checksums` of its arguments instead, and the time of its row in the outbox.
    """

    cancellations: dict[str, Issued] = {}
    checksums: list[bytes] = []
    sent_ns: int = 0


_TOMBSTONES: Final = msgspec.json.Decoder(_Tombstone)
ENTRIES: Final = msgspec.json.Decoder(InboxEntry)


def enqueue_in(
    app: str,
    transaction: Transaction,
    call: Call,
    *,
    key: str | None,
    at: datetime | None,
    seed: bytes,
    stamp: bytes,
    replaces: bool = False,
    checks_repeat: bool = False,
) -> str:
    """Enqueue a command of another app, and return its id: `APP/COMMAND:KEY`."""
    prefix = f"{app}/{call.name}:"
    id_ = random_run_id(prefix) if key is None else f"{prefix}{key}"
    entry = InboxEntry(
        call.name,
        msgspec.Raw(call.arguments),
        call.partition_key,
        id_.removeprefix(prefix),
        at,
        seed=seed or random_seed(),
        stamp=stamp,
        replaces=replaces,
        stores_key=key is not None,
        checks_repeat=checks_repeat and key is not None,
        issued=Issued() if key is None else issued_by(transaction),
    )
    send_in_order(transaction, id_, Message(log_name(app, 0), entry.encoded()))
    return id_


def cancel_in(app: str, transaction: Transaction, id_: str) -> None:
    """Cancel a command by an id from `enqueue_in`."""
    command, _, key = id_.removeprefix(f"{app}/").partition(":")
    if app == transaction.place.service:
        if not queue.cancel_by_key(transaction, command, key):
            keep_cancellation(transaction, command, key, issued_by(transaction))
    else:
        entry = InboxEntry(command, key=key, cancels=True, issued=issued_by(transaction))
        send_in_order(transaction, id_, Message(log_name(app, 0), entry.encoded()))


def keep_cancellation(transaction: Transaction, command: str, key: str, issued: Issued) -> None:
    """Add a cancellation to the tombstone of a key."""
    cancellations: dict[str, Issued] = {}
    if found := queue.find_by_key(transaction, INBOX, key):
        cancellations = _TOMBSTONES.decode(found[1].arguments).cancellations
        queue.dequeue(transaction, found[0])
    if not issued.was_overtaken_by(cancellations.get(command, issued)):
        cancellations[command] = issued
    _keep(transaction, key, _Tombstone("", cancels=True, cancellations=cancellations), CANCELLATION_KEPT_S)


def claim_linked_key(
    transaction: Transaction, command: str, key: str, *, checksums: list[bytes], sent_ns: int
) -> list[bytes]:
    """Return the checksums stored under a linked key. If the key is free, store `checksums` and return []."""
    key = f"\0{command}\0{key}"
    if found := queue.find_by_key(transaction, INBOX, key):
        earlier = _TOMBSTONES.decode(found[1].arguments)
        # After an outage, calls of several days arrive together.
        if sent_ns - earlier.sent_ns < LINK_KEY_KEPT_S * 10**9 or not earlier.sent_ns:
            return earlier.checksums
        queue.dequeue(transaction, found[0])
    _keep(transaction, key, _Tombstone(command, cancels=True, checksums=checksums, sent_ns=sent_ns), LINK_KEY_KEPT_S)
    return []


def claim_key(transaction: Transaction, key: str, *, kept_s: int) -> bool:
    """Keep a key that all commands share, and return True, unless it is kept already."""
    return claim_key_for(transaction, key, [], kept_s=kept_s) is None


def claim_key_for(transaction: Transaction, key: str, checksums: list[bytes], *, kept_s: int) -> list[bytes] | None:
    """Keep such a key with `checksums`, and return None. If it is kept already, return its checksums."""
    key = f"\0\0{key}"
    if found := queue.find_by_key(transaction, INBOX, key):
        return _TOMBSTONES.decode(found[1].arguments).checksums
    _keep(transaction, key, _Tombstone("", cancels=True, checksums=checksums), kept_s)
    return None


def _keep(transaction: Transaction, key: str, tombstone: _Tombstone, kept_s: int) -> None:
    call = Call(INBOX, msgspec.json.encode(tombstone), queue.marker_partition_key(INBOX, key))
    queue.enqueue(transaction, call, key=key, when=timedelta(seconds=kept_s))


def empty_tombstone(partition_key: str) -> Call:
    """Return a call that does nothing, and that no list of timers shows."""
    return Call(INBOX, msgspec.json.encode(_Tombstone("", cancels=True)), partition_key)


def is_tombstone(call: Call) -> bool:
    """Return True for an enqueued call that only keeps cancellations, or an idempotency key."""
    return call.name == INBOX and call.partition_key != INBOX


def inbox_row(batch: Batch, index: int) -> queue.Transfer:
    """Return the row for a record's message. Raises DecodeError unless that has an entry."""
    entry = ENTRIES.decode(batch.messages[index].command[len(INBOX_TAG) :])
    arrival = QUEUE + batch.time_ns.to_bytes(8) + batch.position.to_bytes(8) + index.to_bytes(4)
    if batch.version < 8 and entry.checks_repeat:
        entry = msgspec.structs.replace(entry, checks_repeat=False)
    if batch.version < 7:
        entry = msgspec.structs.replace(entry, stores_key=False)
    if batch.version < 6:
        entry = msgspec.structs.replace(entry, replaces=False)
    if batch.version < 5:
        entry = msgspec.structs.replace(entry, stamp=b"")
    if batch.version < 4:
        entry = msgspec.structs.replace(entry, seed=b"", issued=None)
    call = Call(INBOX, msgspec.json.encode(msgspec.structs.replace(entry, arrival=arrival)), INBOX)
    return queue.Transfer(arrival + _ARRIVED, msgspec.msgpack.encode(queue.Enqueued(call)))


def dispatch(check_repeat: Callable[[Call, Call], None], transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run an inbox row. It becomes a dead letter if `check_repeat` refuses its call: see `queue.enqueue`."""
    entry = ENTRIES.decode(json)
    if entry.cancels:
        if entry.key is not None and not queue.cancel_by_key(transaction, entry.command, entry.key) and entry.issued:
            keep_cancellation(transaction, entry.command, entry.key, entry.issued)
    elif not _is_cancelled(transaction, entry):
        # A key from this run would change if it had to be repeated, and a later entry could overtake it.
        row_key = b"" if entry.at else entry.arrival + _DISPATCHED
        queue.enqueue(
            transaction,
            entry.call,
            key=entry.key,
            when=entry.at,
            row_key=row_key,
            seed=entry.seed,
            stamp=entry.stamp,
            replaces=entry.replaces,
            stores_key=entry.stores_key,
            check_repeat=check_repeat if entry.checks_repeat else None,
        )
    return b"null"


def _is_cancelled(transaction: Transaction, entry: InboxEntry) -> bool:
    if entry.issued is None or not (found := queue.find_by_key(transaction, INBOX, entry.key or "")):
        return False
    cancellations = _TOMBSTONES.decode(found[1].arguments).cancellations
    return any(
        entry.issued.was_overtaken_by(each) for name, each in cancellations.items() if name in (entry.command, "")
    )
