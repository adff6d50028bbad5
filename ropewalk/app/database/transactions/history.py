"""Row history in commands and queries: the versions that a command adds, and those that `Table.history` returns.

Promise:    a command that changes a row adds one version of it, in the same record. A migration adds none.
Checked by: tests/app/database/transactions/test_history.py
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any, cast

from ropewalk.app.database.limits import HISTORY_BYTES_MAX
from ropewalk.app.database.rows.changes.replaced_values import all_replaced, decoded, keep_replaced, replaced_values
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.forms import without_tags
from ropewalk.app.database.rows.models.origins import remember
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES
from ropewalk.app.database.store.version_store import StoredVersion, VersionStore
from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import AppUsageError, Refuse


@dataclass(frozen=True)
class Version[R]:
    """A row as a command left it. `row` is None for a deletion. Only a repair has a `reason`.

    `caller` is the name of `App.caller`, or of the admin who repaired the row. A row from before its table had a
    history has an empty `command`, and the time at which the history began.
    """

    at: datetime
    command: str
    caller: str | None
    row: R | None
    reason: str = ""

    @property
    def before_upgrade(self) -> dict[str, dict[str, Any]]:
        """By the name of each `upgrade` that has changed this version, oldest first: the JSON values it replaced.

        It may have secrets that the row's class hides, so it is not a part of a query's result.
        """
        return cast("dict[str, dict[str, Any]]", vars(self).get("_before_upgrade", {}))

    def __repr__(self) -> str:
        members = {each.name: getattr(self, each.name) for each in fields(self)}
        if self.before_upgrade:
            public = vars(self)["_public_fields"]
            members["before_upgrade"] = {
                upgrade: {name: each if name in public else "***" for name, each in values.items()}
                for upgrade, values in self.before_upgrade.items()
            }
        return f"Version({', '.join(f'{name}={value!r}' for name, value in members.items())})"


def record_versions(transaction: Transaction, command: str, tables: Mapping[bytes, StoredTable]) -> int:
    """Add versions to a committed transaction, and return their size. `tables` are those with history, by prefix."""
    store, change, size, has_upgrades = transaction.store, change_of(transaction, command), 0, False
    for stored_key, after in list(store.writes.items()):
        if (table := tables.get(stored_key[:PREFIX_BYTES])) is None:
            continue
        key, history = stored_key[PREFIX_BYTES:], cast(VersionStore, table.history)
        before = stored = table.completed(store.below.get(stored_key) or b"")
        replaced = None
        if (migrated := (transaction.migrated or {}).get(stored_key, stored)) != stored:
            before, json = migrated, migrated[GENERATION_BYTES:]
            if before == after:
                size += keep_replaced(table, store, key, stored, json, transaction.time_ns)
            replaced = replaced_values(table, StoredVersion(0, 0, row=stored), json)
            has_upgrades |= bool(replaced)
        if before != after:
            if is_unreadable := bool(before and table.missed_migrations(before)):
                before = table.only_renamed(before)
            writes = history.record(
                store,
                key,
                change,
                before=before,
                is_unreadable=is_unreadable,
                deletes=not after,
                before_upgrade=replaced,
            )
            store.writes.update(writes)
            size += len(b"".join(writes)) + len(b"".join(writes.values()))
        if size > HISTORY_BYTES_MAX:
            if has_upgrades:
                raise Deferred(f"The rows that {command} changes are still being migrated.")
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
    for each, shadows in cast(VersionStore, table.history).versions(store, key, store.get(table.prefix + key) or b""):
        transaction.checkpoint()
        at = moment_of(each.time_ns or transaction.time_ns)
        try:
            row = row_in(owner := transaction.table_of_row(table, key), each)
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
        version = Version(at, each.command, each.caller, row, each.reason)
        if each.row and (replaced := all_replaced(owner, each, shadows, owner.json_of(each.row))):
            values = {name: without_tags(table.codec.clear_data(data)) for name, data in decoded(replaced).items()}
            names, private = table.schema.stored_names, table.schema.private or ()
            public = {stored for name, stored in names.items() if name not in private}
            vars(version).update(_before_upgrade=values, _public_fields=public)
        yield version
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
