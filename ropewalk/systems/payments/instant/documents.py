"""The XML of retained payments and of their recalls, as the senders wrote it. To the machine it is opaque.

Documents are on disk, until the retention period ends (`processing.retention`). They are in no event, statement or
archive of messages, since they have the parties' addresses.

Promise:    a document outlasts its payment's eviction, unless the payment was rejected.
Checked by: tests/systems/payments/instant/test_follow_ups.py
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from ropewalk.core import OrderedStore, checksum, encode_value
from ropewalk.systems.payments.instant.limits import DOCUMENTS_BYTES_MAX
from ropewalk.systems.payments.instant.messages import DocumentKind
from ropewalk.systems.payments.processing.archive import PRESENT, Table, packed
from ropewalk.systems.payments.processing.calendar import DAY_NS

_DAY_BYTES: Final = len(packed(0))

_Key = tuple[str, DocumentKind]


class Documents:
    """Documents on disk, by their payment's key and their kind."""

    def __init__(self, store: OrderedStore) -> None:
        self._store = store

    def get(self, key: str, kind: DocumentKind) -> bytes:
        """Return a document, or empty bytes if it is not retained."""
        return (self._store.get(Table.DOCUMENTS.key(_name(key, kind))) or b"")[_DAY_BYTES:]

    def add(self, key: str, kind: DocumentKind, document: bytes, *, time_ns: int) -> None:
        """Store a document that arrived at `time_ns`, unless it is empty. Delete an earlier one first."""
        if document:
            name, day = _name(key, kind), packed(time_ns // DAY_NS)
            self._store.put(Table.DOCUMENTS.key(name), day + document)
            self._store.put(Table.DOCUMENTS_BY_DAY.key(day, name), PRESENT)

    def delete(self, key: str, kind: DocumentKind) -> None:
        """Delete a document, if there is one."""
        name = _name(key, kind)
        if stored := self._store.get(Table.DOCUMENTS.key(name)):
            self._store.delete(Table.DOCUMENTS.key(name))
            self._store.delete(Table.DOCUMENTS_BY_DAY.key(stored[:_DAY_BYTES], name))


def _name(key: str, kind: DocumentKind) -> bytes:
    return checksum(encode_value((key, kind)))


class DocumentsInMemory:
    """The documents of records of rules 12, oldest first, within a limit. `is_pending` takes a payment's key."""

    def __init__(self, is_pending: Callable[[str], bool]) -> None:
        self._is_pending = is_pending
        self._documents: dict[_Key, bytes] = {}
        self._size_bytes = 0

    def get(self, key: str, kind: DocumentKind) -> bytes:
        """Return a document, or empty bytes if it is not retained."""
        return self._documents.get((key, kind), b"")

    def put(self, key: str, kind: DocumentKind, document: bytes) -> None:
        """Replace a document, and delete the oldest ones beyond the limit. An empty document only deletes."""
        self._delete((key, kind))
        if document:
            self._documents[key, kind] = document
            self._size_bytes += len(document)
        for oldest in self._beyond_limit():
            self._delete(oldest)

    def evict(self, key: str) -> None:
        """Delete a payment's documents."""
        for kind in DocumentKind:
            self._delete((key, kind))

    def save(self) -> dict[str, bytes]:
        """Return the snapshot's part, or none without documents, as under earlier rules."""
        return {"documents": encode_value(list(self._documents.items()))} if self._documents else {}

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self._documents = {}
        if "documents" in parts:
            self._documents = dict(msgspec.msgpack.decode(parts["documents"], type=list[tuple[_Key, bytes]]))
        self._size_bytes = sum(map(len, self._documents.values()))

    def _beyond_limit(self) -> list[_Key]:
        excess_bytes = self._size_bytes - DOCUMENTS_BYTES_MAX
        keys = []
        for (key, kind), document in self._documents.items():
            if excess_bytes <= 0:
                break
            if not self._is_pending(key):
                keys.append((key, kind))
                excess_bytes -= len(document)
        return keys

    def _delete(self, key: _Key) -> None:
        self._size_bytes -= len(self._documents.pop(key, b""))
