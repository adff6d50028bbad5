"""The deletions whose cascades were too large for their commands, and go on in steps.

Every partition has the list, so reading it is local. Only a deletion's beginning and end write it. `references`
begins one, `expired_rows` hides its rows and takes its steps, and `expiry` has its timer.

Checked by: tests/app/database/constraints/test_large_cascades.py
"""

from collections.abc import Collection
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import DELETIONS
from ropewalk.app.database.transactions.transaction import Transaction

CASCADE: Final = "ropewalk.cascade"
"""The name of the enqueued command that takes a step. Its arguments are a `Deletion`."""


class Deletion(NamedTuple):
    """The row of `table` with this `key` is gone, but rows of `referrer` that cascade from it are still stored."""

    table: str
    key: bytes
    referrer: str


class Deletions(NamedTuple):
    """The `pending` deletions, and the names of the `tables` in which they may hide rows."""

    pending: frozenset[Deletion]
    tables: Collection[str]


_NONE: Final = Deletions(frozenset(), ())


def stored_deletions(store: Readable) -> frozenset[Deletion]:
    """Return a store's pending deletions."""
    return _decoded(stored) if (stored := store.get(DELETIONS)) else _NONE.pending


def deletions_of(transaction: Transaction) -> Deletions:
    """Return the deletions that a function sees."""
    if transaction.deletions is None:
        pending = stored_deletions(transaction.store)
        transaction.deletions = Deletions(pending, _reached(transaction, pending)) if pending else _NONE
    deletions: Deletions = transaction.deletions
    return deletions


def may_hide(transaction: Transaction, table: TableDefinition) -> bool:
    """Return True if a table may have stored rows that have expired, or are being deleted."""
    return bool(table.expires_by or (table.cascades_from and table.name in deletions_of(transaction).tables))


def set_deletions(transaction: Transaction, pending: Collection[Deletion]) -> None:
    """Replace the pending deletions. Unless one has ended, each row that the command has used is judged again."""
    has_ended_one = len(pending) < len(deletions_of(transaction).pending)
    transaction.store.put(DELETIONS, msgspec.msgpack.encode(sorted(pending)) if pending else b"")
    transaction.deletions = None
    if not has_ended_one:
        _judge_again(transaction, was_hidden=False)
    transaction.on_rollback(_judge_again, transaction, True)


def _judge_again(transaction: Transaction, was_hidden: bool) -> None:
    transaction.deletions = None
    for table, rows in transaction.used_rows.items():
        for tracked in rows.values() if table.definition.cascades_from else ():
            if tracked.is_expired is was_hidden:
                tracked.is_expired = None


@lru_cache(4)
def _decoded(stored: bytes) -> frozenset[Deletion]:
    return frozenset(msgspec.msgpack.decode(stored, type=list[Deletion]))


def _reached(transaction: Transaction, pending: Collection[Deletion]) -> set[str]:
    names = {each.referrer for each in pending}
    tables = [each for each in transaction.tables if each.name in names]
    for table in tables:
        for child, index in table.referrers:
            if index.cascades and child.name not in names:
                names.add(child.name)
                tables.append(child)
    return names
