"""A first-in, first-out list in an ordered store, from which any entry can be removed.

Entries have consecutive slots, and the list knows its first. So the head is found by one lookup, and not by a scan
over the deleted entries before it, which an LSM tree keeps until a compaction.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/jobs/test_machine.py
"""

import msgspec

from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.errors import invariant


class Fifo(msgspec.Struct, array_like=True, gc=False):
    """The bounds of the list whose keys begin with `prefix`. Unless it is empty, the slot `head` has an entry."""

    prefix: bytes
    head: int = 0
    tail: int = 0
    count: int = 0

    def push(self, store: OrderedStore, value: bytes) -> int:
        """Append an entry, and return its slot."""
        slot = self.tail
        store.put(self.prefix + slot.to_bytes(8), value)
        self.tail += 1
        self.count += 1
        return slot

    def first(self, store: OrderedStore) -> bytes:
        """Return the oldest entry of a list that is not empty."""
        value = store.get(self.prefix + self.head.to_bytes(8))
        if value is None:
            invariant(False, "a list's head has an entry")
        return value or b""

    def requeue_only_entry(self, store: OrderedStore, *, times: int) -> None:
        """Move a list's only entry to the slot that it has after being removed and appended so many times."""
        value = self.first(store)
        self.remove(store, self.head)
        self.head = self.tail = self.tail + times - 1
        self.push(store, value)

    def remove(self, store: OrderedStore, slot: int) -> None:
        """Delete the entry in a slot."""
        store.put(self.prefix + slot.to_bytes(8), b"")
        self.count -= 1
        if slot != self.head:
            return
        self.head = slot + 1 if self.count else self.tail
        has_gaps = self.tail - self.head != self.count
        if has_gaps and store.get(start := self.prefix + self.head.to_bytes(8)) is None:
            [(key, _)] = store.page(start, self.prefix + self.tail.to_bytes(8), limit=1)
            self.head = int.from_bytes(key[-8:])
