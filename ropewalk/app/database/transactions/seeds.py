"""Seeds, from which a command that a restore repeats derives the same ids for its jobs, runs and events.

    a command that is       has its seed from
    enqueued                its enqueuer's seed, or else the time and place of its enqueuing
    scheduled               the schedule's name and due time
    an event's handler      the event's seed, or else its log, number and time
    a topic's handler       the message's CloudEvents id, or else its partition, offset and timestamp
    an internal step        its run and its name
    a linked call           the id and the time of its row in the outbox
    a `unique_key` request  its idempotency key
    any other request       its caller's idempotency key, its partition key, and the epoch: see `key_epochs`

An id depends on the function and its arguments, not on the order of the calls. The repeated command may see other
rows, and must not give one customer's job the key of another's. An app with secrets hides the arguments behind an
HMAC: see `request_checksums`.

A seed may begin with the time of its command's cause, which decides whether its answers were given in time.

Checked by: tests/app/callables/jobs/test_restored_work.py
"""

import os
from typing import Final, Protocol

import msgspec

from ropewalk.app.database.messages import Call, NewCall
from ropewalk.app.database.transactions.request_checksums import checksum_under
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core import json_layouts
from ropewalk.core.codec import checksum

_TIMED: Final = b"\xfftime\xff"
_TIME_END: Final = len(_TIMED) + 8
_EVENT: Final = "/event"
"""In place of an app's name, which has no slash."""


class ArgumentForms(Protocol):
    """The part of `calls.arguments.Arguments` that gives equal calls one form."""

    @property
    def layout(self) -> json_layouts.Layout:
        """The layout of the arguments."""
        ...

    def is_canonical(self, json: bytes) -> bool:
        """Return True for JSON that has only one order."""
        ...

    def repeatable(self, json: bytes) -> bytes:
        """Return JSON without random ciphertexts."""
        ...


def random_seed() -> bytes:
    """Return a seed for a command of another app, whose enqueuer has none."""
    return os.urandom(16)


def with_time(seed: bytes, time_ns: int) -> bytes:
    """Return a seed with the time of its cause, unless it has one. The ids that derive from it stay the same."""
    return seed if seed.startswith(_TIMED) else _TIMED + min(max(time_ns, 0), 2**63 - 1).to_bytes(8) + seed


def time_of(seed: bytes) -> int:
    """Return the time of a seed's cause, or 0."""
    return int.from_bytes(seed[len(_TIMED) : _TIME_END]) if seed.startswith(_TIMED) else 0


def without_time(seed: bytes) -> bytes:
    """Return a seed without the time of its cause."""
    return seed[_TIME_END:] if seed.startswith(_TIMED) else seed


def has_new_ids(transaction: Transaction) -> bool:
    """Return True unless a command's seed can come again in this data, as that of a redelivered event does."""
    return not transaction.seed or type(transaction.call) is NewCall


def next_seed(transaction: Transaction, app: str, call: Call, arguments: ArgumentForms, key: bytes) -> bytes:
    """Return the seed for a call that a command enqueues in an app, or no bytes if the command has none."""
    if not transaction.seed:
        return b""
    json = arguments.repeatable(call.arguments)
    if not arguments.is_canonical(json):
        json = json_layouts.canonical(json, arguments.layout)
    return _derived(transaction, app, call.name, checksum_under(key, json) if key else json)


def next_nonce(transaction: Transaction, app: str, id_: str) -> int:
    """Return the nonce for a job that a command enqueues with a key, or 0 if the command has no seed."""
    return int.from_bytes(_derived(transaction, app, id_, b"")[:7]) if transaction.seed else 0


def next_event_seed(transaction: Transaction, kind: str, subject: str) -> bytes:
    """Return the seed for an event of a command, or no bytes if the command has none. Its data may have the time."""
    return _derived(transaction, _EVENT, kind, subject.encode()) if transaction.seed else b""


def _derived(transaction: Transaction, app: str, name: str, json: bytes) -> bytes:
    seed = without_time(transaction.seed)
    identity = checksum(msgspec.msgpack.encode((seed, transaction.place.service, app, name, json)))
    counts = transaction.seeded_calls = transaction.seeded_calls or {}
    counts[identity] = counts.get(identity, 0) + 1
    transaction.on_rollback(counts.__setitem__, identity, counts[identity] - 1)
    return checksum(identity, counts[identity].to_bytes(4))
