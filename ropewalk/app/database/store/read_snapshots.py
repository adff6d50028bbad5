"""A replica's earlier states, for queries that read it while it goes on applying records.

A snapshot is the store beneath the earlier values of all keys that were written since. Queries at one position share
it. A replica keeps earlier values only while it has snapshots, and only in memory.

Checked by: tests/app/state_machine/spanning_commands/test_queries.py
"""

from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile

from ropewalk.app.database.limits import READ_SNAPSHOT_BYTES_MAX
from ropewalk.app.database.store.changed_keys import ChangedKeys, Changes, Cursor
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.core.lsm.memtable import ROW_OVERHEAD_BYTES
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.errors import NotAccepted


class _Snapshot:
    """A state whose `undo` has the earlier values of the records `through` a position."""

    def __init__(self, store: OrderedStore, position: int) -> None:
        self.undo, self.through = Overlay(store), position
        self.readers: dict[bytes, Callable[[], None]] = {}


class ReadSnapshots:
    """One replica's snapshots. `pinned` has them by position, oldest first. `changed` is for copies of them."""

    def __init__(self, store: OrderedStore) -> None:
        self._store = store
        self.changed = ChangedKeys()
        self.pinned: dict[int, _Snapshot] = {}
        self._records: deque[tuple[int, dict[bytes, bytes], int]] = deque()
        self._bytes = 0

    def pin(self, position: int, reader: bytes, on_unpin: Callable[[], None] = lambda: None) -> None:
        """Keep the present state, which has this position, until the reader unpins it."""
        self.pinned.setdefault(position, _Snapshot(self._store, position)).readers[reader] = on_unpin

    def unpin(self, position: int, reader: bytes) -> None:
        """End a reader's pin, unless it has ended."""
        if self.has_pin(position, reader):
            snapshot = self.pinned[position]
            snapshot.readers.pop(reader)()
            if not snapshot.readers:
                self._drop(position)

    def has_pin(self, position: int, reader: bytes) -> bool:
        """Return True if a reader's pin is in this replica."""
        return position in self.pinned and reader in self.pinned[position].readers

    @property
    def is_nearly_full(self) -> bool:
        """True if a few more records may end the oldest snapshot."""
        return self._bytes > READ_SNAPSHOT_BYTES_MAX * 7 // 8

    def before_write(self, position: int, keys: Sequence[bytes]) -> None:
        """Keep the values that a record is about to replace. Beyond the limit, drop the oldest snapshots."""
        # If the newest snapshot has a key's earlier value, all can find theirs. So a hot row takes room only once.
        known = next(reversed(self.pinned.values())).undo.writes if self.pinned else {}
        if values := {key: self._store.get(key) or b"" for key in keys if key not in known}:
            size = sum(map(len, values)) + sum(map(len, values.values())) + ROW_OVERHEAD_BYTES * len(values)
            self._records.append((position, values, size))
            self._bytes += size
        while self._bytes > READ_SNAPSHOT_BYTES_MAX:
            self._drop(next(iter(self.pinned)))

    def at(self, position: int) -> Overlay:
        """Return a pinned state, which is valid until the next record. Its `writes` have the keys written since."""
        if (snapshot := self.pinned.get(position)) is None:
            raise NotAccepted(
                "Its snapshot has ended: the replica has changed, or commands have replaced more than the limit of "
                f"{READ_SNAPSHOT_BYTES_MAX} bytes during the query. Retry, or read in pages."
            )
        if self._records and self._records[-1][0] > snapshot.through:
            undo, earlier = snapshot.undo.writes, dict[bytes, bytes]()
            for _, values, _ in takewhile(lambda each: each[0] > snapshot.through, reversed(self._records)):
                earlier.update(values)
            undo.update(added := {key: value for key, value in earlier.items() if key not in undo})
            snapshot.through = self._records[-1][0]
            self._bytes += ROW_OVERHEAD_BYTES * len(added)
        return snapshot.undo

    def changes(self, position: int, prefix: bytes, cursor: Cursor | None) -> Changes:
        """Return the changes of a table for a reader of a pinned state."""
        newer = [key for key in self.at(position).writes if key.startswith(prefix)]
        return Changes(*self.changed.since(prefix, cursor), newer)

    def clear(self) -> None:
        """Drop all snapshots, and forget the changed keys."""
        self.changed.tables.clear()
        for position in list(self.pinned):
            self._drop(position)

    def _drop(self, position: int) -> None:
        self._bytes -= ROW_OVERHEAD_BYTES * len(self.pinned.pop(position).undo.writes)
        while self._records and (not self.pinned or self._records[0][0] <= next(iter(self.pinned))):
            self._bytes -= self._records.popleft()[2]
