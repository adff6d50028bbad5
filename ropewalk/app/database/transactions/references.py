"""References between tables: SQL's foreign keys, with deferred checks.

A reference is an index of the referring table. Its entries are the referenced key, followed by the row's own.

    a command has added an entry        the referenced row must exist when it returns
    a command has deleted a row         no entry may begin with its key when it returns

Both checks are ordinary reads of the command, so its locks cover them in all partitions.

Promise:    no command leaves a new dangling row. `deploys.migrations` names those from before the reference.
Checked by: tests/app/database/constraints/
"""

from collections import deque
from collections.abc import Iterable

from ropewalk.app.database.rows.classes import RowClass
from ropewalk.app.database.rows.definitions import IndexDefinition, StoredTable, TableDefinition
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.transactions.expired_rows import evict, is_expired, referring_keys
from ropewalk.app.database.transactions.transaction import Transaction, ready_index
from ropewalk.app.errors import Refuse
from ropewalk.errors import with_article


class DeferringTransaction(Transaction):
    """One of several commands that commit together. Their new references are checked after the last."""


def cascade(transaction: Transaction, table: StoredTable, key: bytes) -> None:
    """Apply `on_delete` to a deleted row's referrers, to any depth, and delete expired ones that would keep it."""
    deleted = deque([(table, key)])
    while deleted:
        table, key = deleted.popleft()
        for definition, index in table.definition.referrers:
            if index.is_implied and (index.cascades or index.nulled):
                _defer_on_delete(transaction, table, key, transaction.table(definition), index)
            elif index.cascades:
                transaction.flush(child := transaction.table(definition))
                for child_key in referring_keys(transaction, child, index, key):
                    if transaction.delete(child, child_key):
                        deleted.append((child, child_key))
            elif index.nulled:
                transaction.flush(child := transaction.table(definition))
                _set_null(transaction, child, index, referring_keys(transaction, child, index, key))
            elif definition.expires_by:
                child = transaction.table(definition)
                for child_key in referring_keys(transaction, child, index, key):
                    evict(transaction, child, child_key)


def _defer_on_delete(
    transaction: Transaction, table: StoredTable, key: bytes, child: StoredTable, index: IndexDefinition
) -> None:
    """Apply SQL's `ondelete` at the command's end, since it may still read, move or delete the referrers itself."""
    # A row that refers to the deleted one only later is refused.
    earlier = set(referring_keys(transaction, child, index, key))

    def apply() -> None:
        if transaction.track(table, key).row is not None:
            return
        transaction.flush(child)
        remaining = [each for each in referring_keys(transaction, child, index, key) if each in earlier]
        if index.nulled:
            _set_null(transaction, child, index, remaining)
            return
        for child_key in remaining:
            if transaction.delete(child, child_key):
                cascade(transaction, child, child_key)

    if earlier:
        transaction.before_commit = transaction.before_commit or []
        transaction.before_commit.append(apply)


def _set_null(transaction: Transaction, child: StoredTable, index: IndexDefinition, keys: Iterable[bytes]) -> None:
    row_class = RowClass(child.definition.row_type)
    for child_key in keys:
        if child.definition.expires_by and evict(transaction, child, child_key):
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
    if in_use:
        child, index = in_use[0]
        detail = f"{with_article(child.name)} still refers to this {table.definition.name} in `{_fields(index)}`."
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
    return bool(table.definition.expires_by) and is_expired(transaction, table, key)


def _has_entry(transaction: Transaction, child: TableDefinition, index: IndexDefinition, key: bytes) -> bool:
    start = ready_index(transaction.table(child), index).prefix + key
    return bool(transaction.store.page(start, start + END, limit=1))


def _fields(index: IndexDefinition) -> str:
    return ", ".join(name for name, _ in index.fields)
