"""The rule that an indexed field has datetimes with a time zone, or without one, but not both.

Keys sort all naive datetimes before all aware ones, so a mixed index has a wrong order. A command compares its writes
with the index. Once a process has found an index to have one kind, further writes of that kind read nothing.

Promise:    no command adds the second kind among rows that are equal in the earlier fields of a key or an index.
Not given:  anything for an index that already has both kinds, or for the result of `key=`.
Checked by: tests/app/database/rows/test_right_values.py
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import Any

from ropewalk.app.database.rows.definitions import IndexDefinition, StoredTable, TableDefinition
from ropewalk.app.database.rows.indexes.ranges import declared_field
from ropewalk.app.database.store.keys import END, descending, encode_key, first_value
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import Refuse


def keep_times_comparable(table: TableDefinition, index: IndexDefinition | None) -> None:
    """Apply the rule to the datetime fields of an index, or of the table's key."""
    if table.follows or (index is not None and (index.key is not None or index.each is not None)):
        return
    fields = [(name, False) for name in table.key] if index is None else index.fields
    for at, (name, _) in enumerate(fields):
        if any(datetime in kind.classes for kind in declared_field(table.row_type, name, False).kinds):
            table.commit_hooks.append(partial(_check, index, fields[: at + 1]))


def _check(
    index: IndexDefinition | None, fields: Sequence[tuple[str, bool]], transaction: Transaction, table: StoredTable
) -> None:
    """Raise Refuse if a command has written a second kind of datetime to the last of these fields."""
    name, writes = fields[-1][0], transaction.store.writes
    known = table.time_kinds.get((index, name))
    for key, tracked in transaction.used_rows[table].items():
        value = getattr(tracked.row, name, None)
        if (
            not isinstance(value, datetime)
            or (value.utcoffset() is None) is known
            or table.prefix + key not in writes
        ):
            continue
        stored = None if index is None else table.indexes[table.definition.indexes.index(index)]
        if stored is not None and (not stored.is_ready or stored.definition.values_of(tracked.row) is None):
            continue
        prefix = table.prefix if stored is None else stored.prefix
        *group, own = _encoded(tracked.row, fields)
        start, is_naive = prefix + b"".join(group), value.utcoffset() is None
        # The two kinds have neighbouring tags, whose order `descending` reverses.
        other = own[0] + (1 if is_naive != fields[-1][1] else -1)
        local = transaction.store.below if transaction.view is None else transaction.view.local
        is_usual = _has_tag(local, start, own[0]) or (bool(group) and _begins_with(local, prefix, fields, own[0]))
        # Only a partition without such rows reads the others.
        if is_usual or _has_tag(transaction.store.below, start, own[0]):
            known = table.time_kinds[index, name] = is_naive
        elif _has_tag(transaction.store, start, other):
            has, given = ("with", "none") if is_naive else ("without", "one")
            detail = f"{table.definition.name}.{name} has datetimes {has} a time zone, but this one has {given}."
            raise Refuse("invalid_key", f"{detail} Convert the value, or all rows in a migration.", 422)


def _encoded(row: Any, fields: Sequence[tuple[str, bool]]) -> Iterator[bytes]:
    for name, is_descending in fields:
        encoded = encode_key(getattr(row, name))
        yield descending(encoded) if is_descending else encoded


def _begins_with(store: Readable, prefix: bytes, fields: Sequence[tuple[str, bool]], tag: int) -> bool:
    """Return True if an index's first entry has a tag in the last of these fields. That stands for a new group."""
    if any(is_descending for _, is_descending in fields[:-1]) or not (
        page := store.page(prefix, prefix + END, limit=1)
    ):
        return False
    rest = page[0][0][len(prefix) :]
    for _ in fields[:-1]:
        rest = rest[len(first_value(rest)) :]
    return rest[0] == tag


def _has_tag(store: Readable, start: bytes, tag: int) -> bool:
    return bool(store.page(start + bytes([tag]), start + bytes([tag + 1]), limit=1))
