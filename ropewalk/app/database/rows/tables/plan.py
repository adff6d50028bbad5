"""A table's plan: all that reading and writing its rows needs, decided once, and the snapshots that show changes.

A snapshot has a row's fields when it was read or written. An immutable value is kept itself, and is unchanged while
the field has that very object. A collection or nested row is kept as its type and the snapshots of its parts:

    Order(7, ["gift"], Address("Oslo"))        (7, (list, ("gift",)), (Address, ("Oslo",)))

Any other value always counts as changed, so its row is encoded and compared.

Promise:    a row that matches a snapshot has the JSON that it had then. A snapshot refers to nothing mutable, so it
            doesn't disturb the reference counts of `row_tracking`.
Checked by: tests/app/database/rows/test_plan.py
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Final

import msgspec

from ropewalk.app.database.limits import NESTING_MAX
from ropewalk.app.database.rows.codec import MARK, RowCodec
from ropewalk.app.database.rows.models.forms import INTEGER_LENGTH_MAX
from ropewalk.app.database.rows.serialization.prepared import PlainTypes, plain_types_of
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.store.keys import IMMUTABLE
from ropewalk.extensions import is_compiled

Snapshot = tuple[Any, ...]

UNCHANGED: Final = 0
SAME_ENTRIES: Final = 1
"""The row may have changed, but not its key or its index entries."""
CHANGED: Final = 2

_UNKNOWN: Final = object()
_encode: Final = msgspec.json.Encoder().encode


class TablePlan:
    """The plan of a table under one schema. The key and the entries depend on the `indexed` fields, if known."""

    def __init__(
        self,
        codec: RowCodec,
        key: Sequence[str],
        indexed: Collection[str] | None,
        *,
        prefix: bytes,
        generation: bytes,
        is_migrating: bool,
    ) -> None:
        records = [each for each in codec.forms if isinstance(each, RecordForm)]
        self.row_type, self.key_fields = records[0].cls, len(key)
        self.prefix, self.generation = prefix, generation
        self.read = None if is_migrating or codec.encoding else codec.read_untagged
        self._dump_valid, self.encoding = codec.dump_valid, codec.encoding
        # As source, the generated encoder is faster than a loop.
        self._plain_types = plain_types_of(records[0]) if codec.dump_valid and is_compiled(__name__) else None
        self.tracks_origins, self.is_flat = codec.tracks_origins, codec.is_flat
        self._getters: dict[type, Callable[[Any], tuple[Any, ...]]] = {each.cls: each.values_of for each in records}
        self.values_of = self._getters[self.row_type]
        enums = [each.cls for each in codec.forms if isinstance(each.cls, type) and issubclass(each.cls, Enum)]
        self._constants = frozenset([*IMMUTABLE, *enums, msgspec.UnsetType])
        self._indexed = None
        if indexed is not None:
            self._indexed = {at for at, name in enumerate(records[0].fields) if name in indexed}

    def dump_valid(self, row: Any) -> bytes | None:
        """Return the JSON of most valid rows, and None for any other row: see `RowCodec.dump_valid`."""
        if self._plain_types is not None and type(row) is self.row_type:
            try:
                if _have_types(self.values_of(row), self._plain_types):
                    json = _encode(row) + MARK
                    if len(json) <= INTEGER_LENGTH_MAX:
                        return json
            except (AttributeError, ValueError):
                return None
        return None if self._dump_valid is None else self._dump_valid(row)

    def snapshot(self, row: Any) -> Snapshot | None:
        """Return the snapshot of any row, or None if it lacks a field or has a cycle.

        If the table `is_flat` and the fields have their declared types, `values_of` gives the same.
        """
        try:
            return self._snapshots(self.values_of(row), 0) if type(row) is self.row_type else None
        except (AttributeError, RecursionError):
            return None

    def compare(self, row: Any, snapshot: Snapshot | None) -> int:
        """Return `UNCHANGED`, `SAME_ENTRIES` or `CHANGED`. In doubt, a row has changed."""
        if snapshot is None or type(row) is not self.row_type:
            return CHANGED
        outcome = UNCHANGED
        try:
            values = self.values_of(row)
            for at, before in enumerate(snapshot):
                if values[at] is not before and not (type(before) is tuple and self._matches(values[at], before)):
                    if self._indexed is None or at in self._indexed:
                        return CHANGED
                    outcome = SAME_ENTRIES
        except AttributeError:
            return CHANGED
        return outcome

    def _snapshots(self, values: Iterable[Any], depth: int) -> Snapshot:
        if depth > NESTING_MAX:
            raise RecursionError
        snapshots, constants = list(values), self._constants
        for at, value in enumerate(snapshots):
            if type(value) not in constants:
                parts = self._parts(value)
                snapshots[at] = _UNKNOWN if parts is None else (type(value), self._snapshots(parts, depth + 1))
        return tuple(snapshots)

    def _matches(self, value: Any, snapshot: Snapshot) -> bool:
        kind, earlier = snapshot
        parts = self._parts(value) if type(value) is kind else None
        if parts is None or len(parts) != len(earlier):
            return False
        for at, before in enumerate(earlier):
            if parts[at] is not before and not (type(before) is tuple and self._matches(parts[at], before)):
                return False
        return True

    def _parts(self, value: Any) -> tuple[Any, ...] | None:
        """Return the values that decide the JSON of a collection or nested row, or None for another type."""
        kind = type(value)
        if kind in self._getters:
            return self._getters[kind](value)
        if kind is list or kind is tuple or kind is set or kind is frozenset:
            return tuple(value)
        return (*value, *value.values()) if kind is dict else None


class PlannedTable:
    """The base class of `StoredTable`. Compiled code reads these attributes without looking them up."""

    def __init__(self, plan: TablePlan, own_indexes: int, count_key: bytes) -> None:
        self.plan, self.own_indexes, self.count_key = plan, own_indexes, count_key


def _have_types(values: tuple[Any, ...], types: PlainTypes) -> bool:
    for at, value in enumerate(values):
        kind, is_optional = types[at]
        if value is None and is_optional:
            continue
        if type(value) is not kind or (kind is datetime and values[at].tzinfo is not UTC):
            return False
    return True
