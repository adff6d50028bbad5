"""The rows that a function has read, and which of them it may have changed since its last index lookup.

Rows are the user's plain objects, so a change is found only by comparing. But a function can't change a row once it
has no reference to it, or to a list or other part of it. Reference counts show that, and such a row needs no further
comparison until it is read again.

Checked by: tests/app/database/transactions/test_costs.py, tests/app/database/transactions/test_properties.py
"""

import gc
import sys
import weakref
from collections.abc import Callable, Iterable
from copy import deepcopy
from datetime import tzinfo
from enum import Enum
from functools import lru_cache
from itertools import compress, filterfalse
from operator import attrgetter, ne
from typing import Any, Final

import msgspec

from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.tables.plan import Snapshot
from ropewalk.app.database.store.keys import IMMUTABLE

FEW_ROWS: Final = 16
"""Comparing this many rows costs less than finding out which of them need it."""

_LOOKUPS_PER_SWEEP: Final = 128
"""Counting a row's references costs about as much as comparing it in some tens of lookups."""

_GROUP_ROWS: Final = 64
"""Rows whose references are counted together. In a scan, most groups have no held row."""

_OWN_REFERENCES: Final = 3
"""References to an unshared object while they are counted: its owner's, the list's, and the argument."""

_MISTAKES: Final = (AttributeError, *INVALID)


class TrackedRow:
    """A row that the function has, or has deleted (None).

    `json` is its form at the last read or write, or None if it was absent. `snapshot` has its fields then, and
    `entries` its index entries, if known.
    """

    def __init__(self, key: bytes, row: Any, json: bytes | None, snapshot: Snapshot | None = None) -> None:
        self.key = key
        self.row = row
        self.json = json
        self.snapshot = snapshot
        self.entries: list[bytes | None] | None = None
        self.is_valid = True
        """False if `json` was written without validation."""
        self.is_expired: bool | None = None
        """None until `transactions.expired_rows` has judged the row."""
        self.legacy = b""
        """The stored value until the row is written, if release 0.3.0 wrote it."""
        self.unknown: dict[str, msgspec.Raw] | None = None
        """The fields that only a later release knows. They end when the row is deleted."""
        self.saved_for = 0
        """The number of the latest savepoint that can undo changes to the row."""

    def restore_unknown(self, fields: dict[str, msgspec.Raw]) -> None:
        """Write these unknown fields at the commit, even if no other has changed."""
        if fields and fields != self.unknown:
            self.unknown, self.is_valid = fields, False


def held_rows(rows: list[TrackedRow]) -> list[TrackedRow]:
    """Return the rows to which, or to a mutable part of which, something else refers. Only those can change."""
    held = []
    for start in range(0, len(rows), _GROUP_ROWS):
        group = rows[start : start + _GROUP_ROWS]
        if _is_any_held(group):
            held += [each for each in group if _is_any_held([each])]
    return held


class ChangeDetector:
    """The rows of one table whose index entries a command may have outdated."""

    def __init__(self, table: TableDefinition, rows: Iterable[TrackedRow]) -> None:
        fields = dict.fromkeys(name for index in table.indexes for name in index.stored_fields)
        is_computed = not fields or any(index.key or index.where for index in table.indexes)
        self._fingerprint: Callable[[Any], object] = table.codec.dump if is_computed else attrgetter(*fields)
        self._recent = dict.fromkeys(rows)
        # Two dicts with the same order, so that all rows are compared without a loop in Python.
        self._held: dict[TrackedRow, Any] = {}
        self._fingerprints: dict[TrackedRow, object] = {}
        self._lookups, self._sweep_at = 0, FEW_ROWS

    def note_use(self, tracked: TrackedRow) -> None:
        """Note that the function gets, replaces or deletes a row."""
        self._recent[tracked] = None
        if tracked in self._held:
            del self._held[tracked], self._fingerprints[tracked]

    def forget(self, tracked: TrackedRow) -> None:
        """Note that a row is no longer the function's."""
        self.note_use(tracked)
        del self._recent[tracked]

    def candidates(self) -> list[TrackedRow]:
        """Return the rows that were used, or whose indexed fields may have changed, since `note_flush`."""
        try:
            now, before = list(map(self._fingerprint, self._held.values())), list(self._fingerprints.values())
            changed = [] if now == before else list(compress(self._held, map(ne, now, before)))
        except _MISTAKES:
            # Writing the rows reports the mistake.
            changed = list(self._held)
        for tracked in changed:
            self.note_use(tracked)
        return list(self._recent)

    def note_flush(self) -> None:
        """Note that the candidates are written, and stop comparing rows that the function has let go of."""
        self._lookups += 1
        if len(self._held) >= self._sweep_at or self._lookups % _LOOKUPS_PER_SWEEP == 0:
            self._held.clear()
            self._held = {each: each.row for each in held_rows(list(self._fingerprints))}
            self._fingerprints = {each: self._fingerprints[each] for each in self._held}
            self._sweep_at = 2 * len(self._held) + FEW_ROWS
        for tracked in held_rows(list(self._recent)):
            self._fingerprints[tracked] = deepcopy(self._fingerprint(tracked.row))
            self._held[tracked] = tracked.row
        self._recent.clear()


def _is_any_held(rows: list[TrackedRow]) -> bool:
    parts = [each.row for each in rows if each.row is not None]
    while parts:
        # A cycle ends the loop too, since its first object has a second reference.
        if max(map(sys.getrefcount, parts)) > _OWN_REFERENCES or any(map(weakref.getweakrefcount, parts)):
            return True
        parts = _mutable_parts(parts)
    return False


def _mutable_parts(owners: list[Any]) -> list[Any]:
    """Return the objects that the owners refer to directly, except constants."""
    parts = gc.get_referents(*owners)
    for kind in set(map(type, owners)):
        # Such a struct shows the garbage collector nothing.
        if issubclass(kind, msgspec.Struct) and not kind.__struct_config__.gc:
            parts += [part for each in owners if type(each) is kind for part in msgspec.structs.astuple(each)]
    mutable = set(filterfalse(_is_constant, set(map(type, parts))))
    # All empty tuples are one object.
    return [each for each in parts if type(each) in mutable and (type(each) is not tuple or each)] if mutable else []


@lru_cache(maxsize=1_024)
def _is_constant(kind: type) -> bool:
    return issubclass(kind, (type, Enum, tzinfo, *IMMUTABLE))
