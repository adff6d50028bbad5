"""The keys that a replica has written in some tables, for the copies of these tables that SQL reads.

A reader keeps a *cursor*, and asks for the keys that were written since. A table is followed from its first reader
on, until its readers have fallen too far behind. A reader whose cursor is no longer known copies the table again.

Checked by: tests/app/reports/test_histories.py
"""

import os
from collections.abc import Sequence
from itertools import islice, takewhile

import msgspec

from ropewalk.app.database.limits import CHANGED_KEYS_BYTES_MAX
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.core.lsm.memtable import ROW_OVERHEAD_BYTES

Cursor = tuple[bytes, int]
"""The random id of a table's record of changes, and its number of writes."""


class Changes(msgspec.Struct, frozen=True):
    """The `keys` written between a reader's cursor and this `cursor`, or None if they are unknown.

    A snapshot has earlier values for the keys in `newer`, so its reader must read these again next time.
    """

    cursor: Cursor | None = None
    keys: list[bytes] | None = None
    newer: list[bytes] = []


class _Table:
    def __init__(self) -> None:
        self.id = os.urandom(8)
        self.writes: dict[bytes, int] = {}
        """The number of each key's last write, in that order."""
        self.count = self.forgotten = self.last_read = self.size = 0


class ChangedKeys:
    """One replica's written keys, for the `tables` that it follows, by prefix."""

    def __init__(self) -> None:
        self.tables: dict[bytes, _Table] = {}

    def note(self, keys: Sequence[bytes]) -> None:
        """Note a record's written keys."""
        for key in keys:
            if (table := self.tables.get(key[:PREFIX_BYTES])) is None:
                continue
            if table.writes.pop(key, None) is None:
                table.size += len(key) + ROW_OVERHEAD_BYTES
            table.writes[key] = table.count = table.count + 1
            if table.size > CHANGED_KEYS_BYTES_MAX:
                self._forget_oldest(key[:PREFIX_BYTES], table)

    def since(self, prefix: bytes, cursor: Cursor | None) -> tuple[Cursor, list[bytes] | None]:
        """Follow a table. Return its present cursor, and the keys written since another if they are known."""
        if (table := self.tables.get(prefix)) is None:
            table = self.tables[prefix] = _Table()
        table.last_read = table.count
        if cursor is None or cursor[0] != table.id or cursor[1] < table.forgotten:
            return (table.id, table.count), None
        after = cursor[1]
        newest = takewhile(lambda each: each[1] > after, reversed(table.writes.items()))
        return (table.id, table.count), [key for key, _ in newest]

    def _forget_oldest(self, prefix: bytes, table: _Table) -> None:
        for key in list(islice(table.writes, len(table.writes) // 16 + 1)):
            table.forgotten = table.writes.pop(key)
            table.size -= len(key) + ROW_OVERHEAD_BYTES
        if table.forgotten > table.last_read:
            del self.tables[prefix]
