"""References between tables: SQL's foreign keys, with deferred checks.

A reference is an index of the referring table. Its entries are the referenced key, followed by the row's own.

    a command has added an entry        the referenced row must exist when it returns
    a command has deleted a row         no entry may begin with its key when it returns

Both checks are ordinary reads of the command, so its locks cover them in all partitions. A large cascade leaves
referrers for later, which `expired_rows` hides meanwhile.

Promise:    no function sees a new dangling row. `deploys.migrations` names those from before the reference.
Checked by: tests/app/database/constraints/
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ropewalk.app.database.limits import CASCADE_BYTES, DELETIONS_MAX
from ropewalk.app.database.rows.definitions import IndexDefinition, StoredTable, TableDefinition
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import DELETIONS, PREFIX_BYTES
from ropewalk.app.database.transactions.deletions import (
    Deletion,
    deletions_of,
    set_deletions,
    stored_deletions,
)
from ropewalk.app.database.transactions.expired_rows import (
    STEP_LOCKS,
    cascades_of,
    evict,
    is_hidden,
    referring_keys,
    size_of,
)
from ropewalk.app.database.transactions.expiry import enqueue_step
from ropewalk.app.database.transactions.transaction import Deferred, Transaction, ready_index
from ropewalk.app.errors import Refuse
from ropewalk.errors import with_article

_LOOKUP_BYTES: Final = CASCADE_BYTES // STEP_LOCKS
"""What a deleted row counts besides its size, and each range of another partition that is searched for it."""

_Rows = Iterator[tuple[StoredTable, bytes]]


class DeferringTransaction(Transaction):
    """One of several commands that commit together. Their new references are checked after the last."""


def cascade(transaction: Transaction, table: StoredTable, key: bytes, *, in_steps: bool = False) -> None:
    """Apply `on_delete` to a deleted row's referrers, to any depth, and delete expired ones that would keep it.

    With `in_steps`, what exceeds `CASCADE_BYTES` becomes one of the `deletions`.
    """
    walk = _Cascade(transaction, in_steps)
    walk.run(walk.on_delete(table, key))


class _Cascade:
    """One walk, depth first, so that only the rows on its path can have referrers left when it stops."""

    def __init__(self, transaction: Transaction, in_steps: bool, *, is_at_commit: bool = False) -> None:
        self._transaction, self._in_steps, self._is_at_commit = transaction, in_steps, is_at_commit
        self._left: list[Deletion] = []

    def run(self, deleted: _Rows) -> None:
        path = [deleted]
        while path:
            if (row := next(path[-1], None)) is not None:
                path.append(self.on_delete(*row))
                continue
            path.pop()
            if not path and self._left:
                path.append(self._hide_rest())

    def on_delete(self, table: StoredTable, key: bytes) -> _Rows:
        """Apply each reference's `on_delete`, and yield the rows that this deletes."""
        transaction = self._transaction
        for definition, index in table.definition.referrers:
            child = transaction.table(definition)
            if index.is_implied and (index.cascades or index.nulled) and not self._is_at_commit:
                self._defer(table, key, child, index)
            elif index.cascades or index.nulled:
                transaction.flush(child)
                yield from self._apply(table, key, child, index, referring_keys(transaction, child, index, key))
            elif definition.expires_by:
                for child_key in referring_keys(transaction, child, index, key):
                    evict(transaction, child, child_key)

    def _apply(
        self, table: StoredTable, key: bytes, child: StoredTable, index: IndexDefinition, keys: Iterable[bytes]
    ) -> _Rows:
        transaction = self._transaction
        if index.nulled:
            _set_null(transaction, child, index, keys)
            return
        locks = len(child.definition.referrers) * (transaction.place.partitions - 1)
        for child_key in keys:
            if self._in_steps:
                if transaction.cascade_bytes > CASCADE_BYTES and self._has_room():
                    self._left.append(Deletion(table.definition.name, key, child.definition.name))
                    return
                transaction.cascade_bytes += size_of(transaction, child, child_key) + _LOOKUP_BYTES * (1 + locks)
            if transaction.delete(child, child_key):
                yield child, child_key

    def _has_room(self) -> bool:
        """Return False if this command has begun too many deletions. Raises Deferred if others have."""
        if len(deletions_of(self._transaction).pending) + len(self._left) < DELETIONS_MAX:
            return True
        if self._left or DELETIONS in self._transaction.store.writes:
            return False
        raise Deferred(f"{DELETIONS_MAX} large cascades are still being deleted.")

    def _hide_rest(self) -> _Rows:
        """Begin the deletions that are left. Delete and yield the command's own rows among theirs."""
        transaction, left, self._left = self._transaction, self._left, []
        for table in [each for each in transaction.used_rows if each.definition.cascades_from]:
            transaction.flush(table)
        earlier = deletions_of(transaction).pending
        # These refer to rows that the command may still add again, or else `check_new_references` refuses them.
        spared, own = self._own_rows_under(earlier), self._own_rows_under(earlier.union(left))
        for table, key in spared:
            transaction.track(table, key).is_expired = False
        for deletion in left:
            enqueue_step(transaction, deletion)
            for child, index, key in _references_below(transaction, deletion, are_nulled=True):
                _set_null(transaction, child, index, referring_keys(transaction, child, index, key))
        yield from (row for row in own if row not in spared and transaction.delete(*row))

    def _own_rows_under(self, pending: frozenset[Deletion]) -> dict[tuple[StoredTable, bytes], None]:
        """Set the pending deletions, and return the rows that the command has written and that they hide."""
        transaction = self._transaction
        set_deletions(transaction, pending)
        return {
            (table, key): None
            for table, rows in [*transaction.used_rows.items()]
            for key in [*rows]
            if transaction.store.writes.get(table.prefix + key) and is_hidden(transaction, table, key)
        }

    def _defer(self, table: StoredTable, key: bytes, child: StoredTable, index: IndexDefinition) -> None:
        """Apply SQL's `ondelete` at the command's end, since it may still read, move or delete the referrers."""
        transaction = self._transaction
        # A row that refers to the deleted one only later is refused.
        earlier = set(referring_keys(transaction, child, index, key))

        def apply() -> None:
            if transaction.track(table, key).row is None:
                transaction.flush(child)
                remaining = (each for each in referring_keys(transaction, child, index, key) if each in earlier)
                walk = _Cascade(transaction, self._in_steps, is_at_commit=True)
                walk.run(walk._apply(table, key, child, index, remaining))

        if earlier:
            transaction.on_commit(apply)


def _references_below(
    transaction: Transaction, deletion: Deletion, *, are_nulled: bool
) -> Iterator[tuple[StoredTable, IndexDefinition, bytes]]:
    """Yield each reference that sets null, or else that refuses, with each key of a deletion's rows.

    It reads only the keys of tables that lead to such a reference, and none if that has no entries.
    """
    reached = [each for each in transaction.tables if each.name in deletions_of(transaction).tables]
    used = {
        index
        for table in reached
        for child, index in table.referrers
        if not index.cascades and bool(index.nulled) == are_nulled
        if next(referring_keys(transaction, transaction.table(child), index, b""), None) is not None
    }
    leading = {index.target for index in used}
    for _ in reached:
        leading |= {index.target for table in reached if table in leading for index in table.cascades_from}
    names, seen = {each.name for each in leading if each}, set[tuple[StoredTable, bytes]]()
    pending = [(*each, deletion.key) for each in cascades_of(transaction, deletion)]
    while pending:
        table, reference, referenced = pending.pop()
        for key in (
            referring_keys(transaction, table, reference, referenced) if table.definition.name in names else ()
        ):
            for definition, index in () if (table, key) in seen else table.definition.referrers:
                if index in used:
                    yield transaction.table(definition), index, key
                elif index.cascades:
                    pending.append((transaction.table(definition), index, key))
            seen.add((table, key))


def _set_null(transaction: Transaction, child: StoredTable, index: IndexDefinition, keys: Iterable[bytes]) -> None:
    row_class = RowClass(child.definition.row_type)
    for child_key in keys:
        if child.definition.expires_by and evict(transaction, child, child_key):
            continue
        if is_hidden(transaction, child, child_key):
            continue
        if (row := transaction.track(child, child_key).row) is not None:
            row_class.assign(row, dict.fromkeys(index.nulled))


def check_new_references(transaction: Transaction, table: StoredTable) -> None:
    """Raise Refuse if a command has made a row of this table refer to a missing row."""
    if type(transaction) is DeferringTransaction:
        return
    # All rows are read before any refusal, so that one run finds all the locks.
    dangling = [
        index.definition
        for index in table.indexes
        if (target := index.definition.target) is not None
        for entry, key in list(transaction.store.writes.items())
        if key and entry.startswith(index.prefix)
        if _is_missing(transaction, transaction.table(target), referenced_key(entry, key))
    ]
    if dangling:
        raise Refuse(
            "invalid_reference", f"{with_article(table.definition.name)} {describe_dangling(dangling[0])}.", 422
        )


def check_deleted_rows(transaction: Transaction, table: StoredTable) -> None:
    """Raise Refuse if a row refers to one that a command has deleted from this table."""
    writes = transaction.store.writes
    deleted = [key[PREFIX_BYTES:] for key, row in writes.items() if not row and key.startswith(table.prefix)]
    in_use = [each for key in deleted for each in table.definition.referrers if _has_entry(transaction, *each, key)]
    if DELETIONS in writes:
        for deletion in deletions_of(transaction).pending - stored_deletions(transaction.store.below):
            is_own = deletion.table == table.definition.name
            for referrer, index, key in _references_below(transaction, deletion, are_nulled=False) if is_own else ():
                if _has_entry(transaction, referrer.definition, index, key):
                    in_use.append((referrer.definition, index))
                    break
    if in_use:
        child, index = in_use[0]
        target = index.target and index.target.name
        detail = f"{with_article(child.name)} still refers to this {target} in `{_fields(index)}`."
        raise Refuse("referenced", f"{detail} Delete or change it first.")


def referenced_key(entry: bytes, key: bytes) -> bytes:
    """Return the key to which a row's entry refers."""
    return entry[PREFIX_BYTES : -len(key)]


def describe_dangling(index: IndexDefinition) -> str:
    """Describe a row that breaks a reference, without its values, which may be private."""
    return f"refers to a missing {index.target and index.target.name} in `{_fields(index)}`"


def _is_missing(transaction: Transaction, table: StoredTable, key: bytes) -> bool:
    if transaction.store.get(table.prefix + key) is None:
        return True
    return is_hidden(transaction, table, key)


def _has_entry(transaction: Transaction, child: TableDefinition, index: IndexDefinition, key: bytes) -> bool:
    """Return True if a row refers to a key, unless that row is being deleted."""
    start = ready_index(table := transaction.table(child), index).prefix + key
    if not transaction.store.page(start, start + END, limit=1):
        return False
    deletions = deletions_of(transaction)
    if child.name not in deletions.tables:
        return True
    if index.cascades and index.target and (index.target.name, key, child.name) in deletions.pending:
        return False
    return not all(is_hidden(transaction, table, each) for each in referring_keys(transaction, table, index, key))


def _fields(index: IndexDefinition) -> str:
    return ", ".join(name for name, _ in index.fields)
