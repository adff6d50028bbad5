"""Rows that have expired but are still stored, because their timer is late or their cascade takes several steps.

A row has expired if its time has passed, or if it cascades from an expired row or from one of the `deletions`. Reads
skip it, and a command that needs its key or a unique value evicts it.
A function judges each row once, as it was stored, so it sees its own writes.

Promise:    no command or query sees a stored row that has expired by its `App.now`.
Not given:  the same for exports, mirrors and the console, which show the stored rows; or during the holds of
            `timer_hold`, `link_gate` and `event_gate`.
Checked by: tests/app/database/constraints/test_late_timers.py, test_model.py, test_large_cascades.py
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

from ropewalk.app.database.limits import EXPIRY_STEP_BYTES, EXPIRY_STEP_ROWS
from ropewalk.app.database.rows.changes.row_tracking import TrackedRow
from ropewalk.app.database.rows.definitions import IndexDefinition, StoredTable
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import DELETIONS
from ropewalk.app.database.transactions.deletions import Deletion, deletions_of, may_hide, set_deletions
from ropewalk.app.database.transactions.link_gate import outlives
from ropewalk.app.database.transactions.queue import EPOCH, moment_of, nanoseconds
from ropewalk.app.database.transactions.timer_hold import expiry_time_ns
from ropewalk.app.database.transactions.transaction import Deferred, Transaction, UnreadableRow, ready_index

_EPOCH: Final = encode_key(EPOCH)

STEP_LOCKS: Final = 4_096
"""Ranges of other partitions in which one step looks for referrers. Each costs a lock, even if it is empty."""


def is_hidden(transaction: Transaction, table: StoredTable, key: bytes) -> bool:
    """Do as `is_expired` does, but read nothing of a table that has no such rows."""
    return may_hide(transaction, table.definition) and is_expired(transaction, table, key)


def is_expired(transaction: Transaction, table: StoredTable, key: bytes) -> bool:
    """Return True if a stored row has expired. That reads the rows that it would expire with."""
    referrer_of: dict[TrackedRow, TrackedRow | None] = {}
    alive: dict[bytes, int | None] = {}
    view = None if transaction.id is None else transaction.view
    pending: list[tuple[StoredTable, bytes, TrackedRow | None]] = [(table, key, None)]
    while pending:
        table, key, referrer = pending.pop()
        try:
            tracked = transaction.track(table, key)
        except UnreadableRow:
            continue
        if tracked.row is None or tracked.is_expired is False or tracked in referrer_of:
            if view is not None and table.prefix + key in view.alive_until:
                alive[table.prefix + key] = view.alive_until[table.prefix + key]
            continue
        until_ns = alive[table.prefix + key] = _expiry_of(table, tracked.row)
        targets = [
            (index.target, b"".join(map(encode_key, values)))
            for index in _causes(transaction, table)
            if index.target is not None and (values := index.values_of(tracked.row)) is not None
        ]
        if targets and (deletions := deletions_of(transaction).pending):
            name = table.definition.name
            if any((target.name, referenced, name) in deletions for target, referenced in targets):
                tracked.is_expired = True
        if tracked.is_expired or (until_ns is not None and _is_overdue(transaction, until_ns)):
            if not tracked.is_expired and until_ns is not None:
                _note_expired(transaction, table, key, until_ns)
            tracked.is_expired = True
            while referrer is not None:
                referrer.is_expired, referrer = True, referrer_of[referrer]
            return True
        referrer_of[tracked] = referrer
        pending += [(transaction.table(each), key, tracked) for each, key in targets if may_hide(transaction, each)]
    for tracked in referrer_of:
        tracked.is_expired = False
    # While timers are held, a row outlives its time.
    if view is not None and (ends := [each for each in alive.values() if each and each > transaction.time_ns]):
        view.alive_until.update(dict.fromkeys(alive, min(ends)))
    return False


def expired_keys(transaction: Transaction, table: StoredTable) -> list[bytes]:
    """Return the keys of a table's expired rows. Once the indexes are built, that reads no other rows."""
    store, keys = transaction.store, dict[bytes, None]()
    indexes = [each for each in table.indexes if each.definition in _causes(transaction, table)]
    if not all(each.is_ready for each in indexes):
        stored = (key.removeprefix(table.prefix) for key, _ in scan(store, table.prefix, table.prefix + END))
        return [key for key in stored if is_expired(transaction, table, key)]
    pending, to_self = list[bytes](), list[IndexDefinition]()
    for index in indexes:
        if index.definition.target is None:
            pending += _overdue_keys(transaction, table, index.prefix)
            continue
        for each in deletions_of(transaction).pending:
            if (each.table, each.referrer) == (index.definition.target.name, table.definition.name):
                pending += referring_keys(transaction, table, index.definition, each.key)
        if (target := transaction.table(index.definition.target)) is table:
            to_self.append(index.definition)
        elif may_hide(transaction, target.definition):
            for key in expired_keys(transaction, target):
                transaction.checkpoint()
                pending += referring_keys(transaction, table, index.definition, key)
    for key in pending:
        transaction.checkpoint()
        if key not in keys and (table.prefix + key not in store.writes or is_expired(transaction, table, key)):
            keys[key] = None
            pending += [child for each in to_self for child in referring_keys(transaction, table, each, key)]
    return list(keys)


def evict(transaction: Transaction, table: StoredTable, key: bytes) -> bool:
    """Delete a row with its cascade and return True, if it has expired. Raises Deferred if that is too much.

    If the row is deleted, finish its cascade, which a new row with its key must not inherit.
    """
    name, is_own = table.definition.name, DELETIONS in transaction.store.writes
    for deletion in deletions_of(transaction).pending:
        while deletion[:2] == (name, key) and not deletion_step(transaction, deletion):
            # Nothing else can finish a deletion that this command has begun.
            if not is_own:
                raise Deferred(f"An earlier {name} with this key is still being deleted.")
    if not is_hidden(transaction, table, key):
        return False
    while not delete_step(transaction, [(table, key)]):
        if not is_own:
            raise Deferred(f"An expired {name} with this key or value is still being deleted.")
    return True


def deletion_step(transaction: Transaction, deletion: Deletion) -> bool:
    """Delete a bounded part of a pending deletion's rows. Return True if it has ended."""
    rows = (
        (child, key)
        for child, index in cascades_of(transaction, deletion)
        for key in referring_keys(transaction, child, index, deletion.key)
        if _is_earlier(transaction, child, key)
    )
    if not delete_step(transaction, rows):
        return False
    set_deletions(transaction, deletions_of(transaction).pending - {deletion})
    return True


def cascades_of(transaction: Transaction, deletion: Deletion) -> Iterator[tuple[StoredTable, IndexDefinition]]:
    """Yield the references through which a deletion cascades. A deploy may have removed them."""
    for definition in [each for each in transaction.tables if each.name == deletion.referrer]:
        for index in definition.cascades_from:
            if index.target is not None and index.target.name == deletion.table:
                yield transaction.table(definition), index


def delete_step(transaction: Transaction, expired: Iterable[tuple[StoredTable, bytes]]) -> bool:
    """Delete a bounded part of some expired rows and their cascades. Return True if all are gone.

    Referrers go first, so those that remain still lead to their cause, and stay hidden.
    """
    roots, seen = iter(expired), set[tuple[StoredTable, bytes]]()
    path: list[tuple[StoredTable, bytes, Iterator[tuple[StoredTable, bytes]]]] = []
    partitions, rows, size, locks = transaction.place.partitions, 0, 0, 0
    while True:
        referrers = path[-1][2] if path else roots
        if (child := next((each for each in referrers if each not in seen), None)) is not None:
            seen.add(child)
            path.append((*child, _referrers(transaction, *child)))
            continue
        if not path:
            return True
        table, key, _ = path[-1]
        size += size_of(transaction, table, key)
        if rows and (rows * partitions >= EXPIRY_STEP_ROWS or size > EXPIRY_STEP_BYTES or locks > STEP_LOCKS):
            return False
        transaction.delete(table, key)
        path.pop()
        rows += 1
        locks += len(table.definition.referrers) * (partitions - 1)


def referring_keys(
    transaction: Transaction, table: StoredTable, index: IndexDefinition, key: bytes
) -> Iterator[bytes]:
    """Yield the keys of a table's rows whose reference `index` has this key."""
    start = ready_index(table, index).prefix + key
    return (child_key for _, child_key in scan(transaction.store, start, start + END))


def _causes(transaction: Transaction, table: StoredTable) -> Sequence[IndexDefinition]:
    """Return the indexes by which a table's rows may have expired."""
    definition = table.definition
    if definition.cascades_from and definition.name in deletions_of(transaction).tables:
        return [*dict.fromkeys([*definition.expires_by, *definition.cascades_from])]
    return definition.expires_by


def _expiry_of(table: StoredTable, row: Any) -> int | None:
    for index in table.definition.expires_by:
        if index.expires and (until := getattr(row, index.fields[0][0])) is not None:
            return None if until.utcoffset() is None else nanoseconds(until - EPOCH)
    return None


def _is_overdue(transaction: Transaction, until_ns: int) -> bool:
    return (
        until_ns <= transaction.now_ns()
        and until_ns <= expiry_time_ns(transaction)
        and not outlives(transaction, until_ns)
    )


def _overdue_keys(transaction: Transaction, table: StoredTable, prefix: bytes) -> Iterator[bytes]:
    # The scan's range doesn't depend on the time, so a command that runs again needs the same locks.
    entries = scan(transaction.store, prefix + _EPOCH[:1], prefix + END)
    stop = prefix + encode_key(moment_of(expiry_time_ns(transaction))) + END
    for entry, key in takewhile(lambda each: each[0] < stop, entries):
        transaction.checkpoint()
        until = entry[len(prefix) :][: len(_EPOCH)]
        if outlives(transaction, until_ns := (int.from_bytes(until) - int.from_bytes(_EPOCH)) * 1_000):
            return
        _note_expired(transaction, table, key, until_ns)
        yield key


def _note_expired(transaction: Transaction, table: StoredTable, key: bytes, until_ns: int) -> None:
    owner = 0 if transaction.view is None else transaction.view.owner(table.prefix + key)
    noted = transaction.expired_ns = transaction.expired_ns or {}
    noted[owner] = max(until_ns, noted.get(owner, 0))


def _referrers(transaction: Transaction, table: StoredTable, key: bytes) -> Iterator[tuple[StoredTable, bytes]]:
    for definition, index in table.definition.referrers:
        child = transaction.table(definition)
        for child_key in referring_keys(transaction, child, index, key):
            if (
                _is_earlier(transaction, child, child_key)
                if index.cascades
                else is_hidden(transaction, child, child_key)
            ):
                yield child, child_key


def _is_earlier(transaction: Transaction, table: StoredTable, key: bytes) -> bool:
    """Return False for a command's own row, which refers to the row that will replace the one being deleted."""
    return table.prefix + key not in transaction.store.writes or is_expired(transaction, table, key)


def size_of(transaction: Transaction, table: StoredTable, key: bytes) -> int:
    """Return the size of a row and its index entries, in all partitions."""
    copies = transaction.place.partitions if table.schema.is_replicated else 1
    with suppress(UnreadableRow):
        if (tracked := transaction.track(table, key)).json is not None:
            # The deletion needs them too.
            entries = tracked.entries or table.entries_of(table.codec.load(tracked.json), key)
            tracked.entries = entries
            return copies * (len(tracked.json) + sum(len(each or b"") for each in entries))
    return copies * len(transaction.store.get(table.prefix + key) or b"")
