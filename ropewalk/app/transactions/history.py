"""Row history in commands and queries: the versions that a command adds, and those that `Table.history` returns.

Promise:    a command that changes a row adds one version of it, in the same record. A migration adds none.
Checked by: tests/app/test_history.py
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Generic, TypeVar, cast

from ropewalk.app.errors import AppUsageError, Refuse
from ropewalk.app.limits import HISTORY_BYTES_MAX
from ropewalk.app.rows.definitions import StoredTable
from ropewalk.app.rows.origins import remember
from ropewalk.app.store.schema import PREFIX_BYTES
from ropewalk.app.store.version_store import StoredVersion, VersionStore
from ropewalk.app.transactions.queue import moment_of
from ropewalk.app.transactions.transaction import Deferred, Transaction

R = TypeVar("R")


@dataclass(frozen=True)
class Version(Generic[R]):
    """A row as a command left it. `row` is None for a deletion. Only a repair has a `reason`.

    `caller` is the name of `App.caller`, or of the admin who repaired the row. A row from before its table had a
    history has an empty `command`, and the time at which the history began.
    """

    at: datetime
    command: str
    caller: str | None
    row: R | None
    reason: str = ""


def record_versions(transaction: Transaction, command: str, tables: Mapping[bytes, StoredTable]) -> int:
    """Add versions to a committed transaction, and return their size. `tables` are those with history, by prefix."""
    store, change, size = transaction.store, change_of(transaction, command), 0
    for stored_key, after in list(store.writes.items()):
        if (table := tables.get(stored_key[:PREFIX_BYTES])) is None:
            continue
        before = (transaction.migrated or {}).get(stored_key) or store.below.get(stored_key) or b""
        if before == after:
            continue
        if is_unreadable := bool(before and table.missed_migrations(before)):
            before = table.only_renamed(before)
        key, history = stored_key[PREFIX_BYTES:], cast(VersionStore, table.history)
        writes = history.record(store, key, change, before=before, is_unreadable=is_unreadable, deletes=not after)
        store.writes.update(writes)
        size += len(b"".join(writes)) + len(b"".join(writes.values()))
        if size > HISTORY_BYTES_MAX:
            raise history_too_large(transaction, command)
    return size


def change_of(transaction: Transaction, command: str) -> StoredVersion:
    """Return the fields that all versions from one command have in common."""
    caller = transaction.caller
    return StoredVersion(0, transaction.time_ns, command, caller.name if caller else None, transaction.reason)


def history_too_large(transaction: Transaction, command: str) -> Refuse:
    """Return the refusal of a command that would add too much to histories."""
    detail = (
        f"The earlier versions of the rows that {command} ({transaction.line}) changes exceed the limit of "
        f"{HISTORY_BYTES_MAX} bytes. Do the work in parts: a command can enqueue itself for the next."
    )
    return Refuse("too_large", detail, 413)


def read_versions(
    transaction: Transaction, table: StoredTable, key: bytes, *, skip_unreadable: bool
) -> Iterator[Version[Any]]:
    """Yield the versions of a row, newest first, without the running command's changes."""
    store = transaction.store.below
    _check_running(transaction)
    for each in cast(VersionStore, table.history).versions(store, key, store.get(table.prefix + key) or b""):
        at = moment_of(each.time_ns or transaction.time_ns)
        try:
            row = row_in(transaction.table_of_row(table, key), each)
        except Exception as error:
            if skip_unreadable:
                continue
            detail = (
                f"This code can't read the version of a {table.definition.name} from {at:%Y-%m-%dT%H:%M:%SZ}. The "
                "console shows it. To pass over it, use `history(key, skip_unreadable=True)`."
            )
            raise Refuse("unreadable_version", detail) from error
        if transaction.id is not None and row is not None:
            # If the command puts it back, its validators must not transform its values again.
            remember(row, transaction.origins, is_valid=True)
        yield Version(at, each.command, each.caller, row, each.reason)
        _check_running(transaction)


def row_in(table: StoredTable, version: StoredVersion) -> Any:
    """Return a version's row as the code reads it, or None for a deletion. Raises what a migration raises."""
    if not version.row:
        return None
    if version.is_unreadable:
        raise ValueError("A migration has failed on this version")
    json = table.json_of(version.row)
    if table.varies(version.row, json):
        raise Deferred(f"The history of {table.definition.name} is still being migrated.")
    return table.codec.load(json)


def _check_running(transaction: Transaction) -> None:
    if transaction.has_ended:
        raise AppUsageError("This history belongs to an earlier command or query. Look it up again.")
