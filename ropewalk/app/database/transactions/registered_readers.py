"""The registrations of an app's readers: the kinds and fields of its events that each reader uses.

A registration is an enqueued call that does nothing, as a tombstone of the inbox is. So every release replicates it,
moves it in a split, and removes it when it is due.

Promise:    a reader has one registration, which expires `READS_KEPT_S` after its last renewal.
Checked by: tests/app/node/background/test_event_contracts.py
"""

from collections.abc import Iterator
from datetime import timedelta
from typing import Final

import msgspec

from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.overlay import Readable, scan
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import INBOX, InboxEntry, is_tombstone
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core.event_fields import ReadField, Reads
from ropewalk.core.limits import READS_KEPT_S

REGISTER_READER: Final = "ropewalk.register_reader"


class _Registration(InboxEntry, frozen=True):
    """An entry that cancels nothing. Other tombstones have no `reader`."""

    reader: str = ""
    reads: dict[str, list[ReadField]] = msgspec.field(default_factory=dict)


_REGISTRATIONS: Final = msgspec.json.Decoder(_Registration)


def registration_call(reader: str, reads: Reads) -> Call:
    """Return the call of `register_reader`."""
    registration = _Registration(
        "", cancels=True, reader=reader, reads={kind: [*each] for kind, each in reads.items()}
    )
    return Call(REGISTER_READER, msgspec.json.encode(registration), queue.marker_partition_key(INBOX, _key(reader)))


def register_reader(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Replace a reader's registration."""
    key = _key(_REGISTRATIONS.decode(json).reader)
    if found := queue.find_by_key(transaction, INBOX, key):
        queue.dequeue(transaction, found[0])
    call = Call(INBOX, json, queue.marker_partition_key(INBOX, key))
    queue.enqueue(transaction, call, key=key, when=timedelta(seconds=READS_KEPT_S))
    return b"null"


def registrations_in(store: Readable) -> Iterator[tuple[str, Reads]]:
    """Yield the readers that are registered in a partition. This reads its whole queue."""
    for _, row in scan(store, QUEUE, QUEUE_END):
        if is_tombstone(call := queue.ENQUEUED.decode(row).call):
            registration = _REGISTRATIONS.decode(call.arguments)
            if registration.reader:
                yield registration.reader, registration.reads


def _key(reader: str) -> str:
    return f"\1reader\1{reader}"
