"""All partitions of an app as one readable store, with the keys and generations of the reader's own partition.

Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from ropewalk.app.database.key_placement.placement import (
    Content,
    Keyspace,
    Placement,
    is_spread,
    owner_of,
)
from ropewalk.app.database.limits import ELEMENT_ENTRIES_BYTES_MAX
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable, pages
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.store.total_pages import added_up, after_group, read_totals
from ropewalk.core.limits import REQUEST_IDS_KEPT_S
from ropewalk.core.partitioning import partition_of

Pairs = list[tuple[bytes, bytes]]

GROUPS: Final = END
"""The `row_key` of a scan for totals. No row has this key."""


class Scan(NamedTuple):
    """The first `limit` keys with `start <= key < stop`; with `reverse` the last.

    With a `row_key`, it has only the index entries of that row. With `GROUPS` there, it has the first groups of an
    index with their totals: see `store.total_pages`.
    """

    start: bytes
    stop: bytes
    limit: int
    reverse: bool
    row_key: bytes = b""

    def read(self, store: Readable) -> Pairs:
        """Return the scan's rows in a store."""
        if self.row_key == GROUPS:
            return read_totals(store, self.start, self.stop, self.limit)
        if self.row_key:
            return [each for page in pages(store, self.start, self.stop) for each in page if each[1] == self.row_key]
        return store.page(self.start, self.stop, limit=self.limit, reverse=self.reverse)

    def extent(self, rows: Pairs) -> tuple[bytes, bytes]:
        """Return the range on which the scan's result depends. A full page ends with its last row."""
        if not rows or len(rows) < self.limit:
            return self.start, self.stop
        return (rows[-1][0], self.stop) if self.reverse else (self.start, self._next_key(rows))

    def after(self, rows: Pairs) -> Scan:
        """Return the rest of the scan, given its first rows."""
        start, stop = (self.start, rows[-1][0]) if self.reverse else (self._next_key(rows), self.stop)
        return Scan(start, stop, self.limit - len(rows), self.reverse, self.row_key)

    def _next_key(self, rows: Pairs) -> bytes:
        return after_group(rows[-1][0]) if self.row_key == GROUPS else rows[-1][0] + b"\0"

    def through(self, key: bytes) -> Scan:
        """Return the part of the scan that ends with a key."""
        start, stop = (key, self.stop) if self.reverse else (self.start, key + b"\0")
        return Scan(start, stop, self.limit, self.reverse, self.row_key)

    def longer(self, rows: int) -> Scan:
        """Return the scan with a higher limit."""
        return Scan(self.start, self.stop, self.limit + rows, self.reverse, self.row_key) if rows else self

    def under(self, prefix: bytes) -> Scan:
        """Return the same scan of a table or index that has another prefix."""
        return Scan(prefix + self.start[PREFIX_BYTES:], prefix + self.stop[PREFIX_BYTES:], *self[2:])


class View(msgspec.Struct, eq=False):
    """One function's reads of all partitions. A subclass says how one partition is read."""

    placement: Placement
    local: Readable
    spans: bool = False
    """True once the function has used a key of another partition."""
    owners: dict[bytes, int] = {}
    """The owners of keys that don't show theirs: index entries and enqueued commands."""
    added: dict[tuple[int, bytes], int] = {}
    """The number of rows that a command adds, by partition and by the key of their table's count."""
    call: Call | None = None
    """The running command."""
    uses_time: bool = False
    """True if the function might have had another outcome at another time."""
    alive_until: dict[bytes, int] = {}
    """When the stored rows that a command has seen expire."""
    ids_kept_s: int = REQUEST_IDS_KEPT_S
    """How long the command's partition keeps request ids."""
    meets_migration: bool = False
    """True once a query has read a table in a partition where it has a pass, or other missing values."""

    def get_in(self, owner: int, key: bytes) -> bytes | None:
        """Return the value of a key in one partition."""
        raise NotImplementedError

    def page_in(self, owner: int, scan: Scan) -> Pairs:
        """Return a scan's rows in one partition."""
        raise NotImplementedError

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self.get_in(self.owner(key), key)

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        """Return a page of one table or index, as `Readable.page` does."""
        space = self.placement.space_of(start)
        scan = Scan(start, stop or space.prefix + END, limit, reverse)
        owners = self._reached(self.placement.owners_of_range(space, start, scan.stop))
        if len(owners) == 1:
            return self.page_in(owners[0], scan)
        return sorted([row for owner in owners for row in self.page_in(owner, scan)], reverse=reverse)[:limit]

    def totals(self, start: bytes, stop: bytes, limit: int) -> Pairs:
        """Return a page of an index's groups, as `read_totals` does."""
        space, scan = self.placement.space_of(start), Scan(start, stop, limit, reverse=False, row_key=GROUPS)
        owners = self._reached(self.placement.owners_of_range(space, start, stop))
        return list(islice(added_up(sorted([row for owner in owners for row in self.page_in(owner, scan)])), limit))

    def is_blind_to(self, owner: int, space: Keyspace) -> bool:
        """Return True if this process can read a partition's keys only under locks."""
        del space
        return owner != self.placement.own

    def note_unread(self, page: Pairs, last: bytes) -> None:
        """Note that a loop has ended at the key `last`, without reading the rest of its page."""

    def count(self, table: StoredTable) -> int:
        """Return the number of a table's rows."""
        placement, key = self.placement, table.count_key
        space = placement.by_prefix[key]
        owners = self._reached([placement.own] if space.is_replicated else range(placement.partitions))
        return sum(int(self.get_in(owner, key) or 0) + self.added.get((owner, key), 0) for owner in owners)

    def entries_of(self, table: StoredTable, key: bytes) -> list[bytes]:
        """Return the index entries of a row that can't be read. Their possible owners search for them."""
        entries, everywhere = [], range(self.placement.partitions)
        for index in table.indexes:
            search = Scan(index.prefix, index.prefix + END, ELEMENT_ENTRIES_BYTES_MAX, reverse=False, row_key=key)
            is_anywhere = is_spread(table.definition, index.definition)
            for owner in everywhere if is_anywhere else [self.owner(table.prefix + key)]:
                entries += [entry for entry, _ in self.page_in(owner, search)]
        return entries

    def owner(self, key: bytes) -> int:
        """Return the partition from which a key is read."""
        placement = self.placement
        if key[:PREFIX_BYTES] in placement.by_first_value:
            return owner_of(key[PREFIX_BYTES:], placement.partitioning)
        if (owner := self.owners.get(key)) is not None:
            return owner
        space = placement.space_of(key)
        if space.content is Content.HISTORY and not space.is_replicated:
            return owner_of(key[PREFIX_BYTES + 1 :], placement.partitioning)
        # The marker may be with its command: see `queue.cancel_local_calls`.
        if space.content is Content.MARKERS and self.local.get(key) is None:
            return self.owners.setdefault(key, partition_of(key.hex(), placement.partitioning))
        return self.owners.setdefault(key, placement.own)

    def assign(self, key: bytes, owner: int) -> None:
        """Note the owner of a key that doesn't show it."""
        self.owners[key] = owner
        self.spans |= owner != self.placement.own

    def note_change(self, table: StoredTable, key: bytes, entries: Iterable[bytes | None], added: int) -> None:
        """Note a changed row's old and new index entries, and that it is added (1), deleted (-1) or replaced (0)."""
        placement = self.placement
        owner = placement.own if table.schema.is_replicated else owner_of(key, placement.partitioning)
        for entry in filter(None, entries):
            self.owners[entry] = owner
        if added:
            self.added[owner, table.count_key] = self.added.get((owner, table.count_key), 0) + added

    def _reached(self, owners: Sequence[int]) -> Sequence[int]:
        """Return the partitions of a scan. A subclass fails here if it lacks one."""
        return owners
