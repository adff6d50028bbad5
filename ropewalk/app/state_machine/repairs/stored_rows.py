"""The rows of any table as the steps of a repair read, compare and show them."""

from typing import Any, Final, cast

import msgspec

from ropewalk.app.database.limits import REPAIR_STEP_BYTES
from ropewalk.app.database.rows.definitions import StoredTable, shown
from ropewalk.app.database.rows.tables.unknown_fields import UnknownMember
from ropewalk.app.database.store.overlay import Overlay, pages
from ropewalk.app.database.store.schema import GENERATION_BYTES
from ropewalk.app.database.transactions.transaction import Deferred, Transaction, UnreadableRow
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.followed_tables.ownership import check_owned
from ropewalk.app.state_machine.repairs.messages import SkippedRow
from ropewalk.console.masking import masked, masked_text
from ropewalk.core.codec import checksum

_DETAIL_CHARS: Final = 300


def table_named(transaction: Transaction, name: str) -> StoredTable:
    """Return a table. Raises Refuse if the code has none of this name, or follows it."""
    for definition in transaction.tables:
        if definition.name == name:
            check_owned(definition)
            return transaction.table(definition)
    names = ", ".join(each.name for each in transaction.tables)
    raise Refuse("no_table", f"The app has no table {name[:64]!r}. It has {names}.", 404)


def read_ahead(transaction: Transaction, table: StoredTable, first: bytes, last: bytes, count: int) -> None:
    """Read `count` rows in one scan, in case they are neighbours. That is cheaper than a lookup of each."""
    # Across partitions, a scan would lock its range.
    if transaction.view is None and first < last:
        below, rows, size = transaction.store.below, dict[bytes, bytes](), 0
        for page in pages(below, table.prefix + first, table.prefix + last + b"\0"):
            rows.update(page)
            size += sum(len(value) for _, value in page)
            if len(rows) >= count or size >= REPAIR_STEP_BYTES:
                break
        transaction.store.below = Overlay(below, rows)


def read_row(transaction: Transaction, table: StoredTable, key: bytes) -> tuple[bytes, bytes]:
    """Return a row's JSON and its etag. An absent row has neither, and one that can't be migrated has no JSON."""
    try:
        if not (
            table.schema.backfill
            and (stored := transaction.store.get(table.prefix + key))
            and table.has_failed_migration(key, stored)
        ):
            json = transaction.track(table, key).json
            if json and (table.codec.encoding or table.schema.unknown):
                json = _encoded_json(transaction, table, key)
            return (json, checksum(json)) if json else (b"", b"")
    except UnreadableRow, UnknownMember:
        pass
    fields = table.renamed_fields(cast(bytes, transaction.store.get(table.prefix + key)))
    return b"", checksum(msgspec.json.encode(fields))


def _encoded_json(transaction: Transaction, table: StoredTable, key: bytes) -> bytes:
    """Return a row with its fields encoded. Etags are logged, so they must not let anyone test guesses."""
    stored = cast(bytes, transaction.store.get(table.prefix + key))
    if table.missed_migrations(stored):
        raise Deferred(f"This row of {table.definition.name} is still being migrated.")
    return table.completed(stored)[GENERATION_BYTES:]


def shown_fields(table: StoredTable, json: bytes) -> dict[str, Any]:
    """Return a row's fields, with secrets masked."""
    fields = msgspec.json.decode(table.codec.plain(table.known_fields(json)) or b"{}")
    return cast("dict[str, Any]", masked(fields, table.definition.private_names))


def title_of(table: StoredTable, json: bytes) -> str:
    """Return a row's table and masked key."""
    fields, names = shown_fields(table, json), map(table.schema.stored_names.get, table.definition.key)
    return f"{table.definition.name} {shown([fields[name] for name in names if name and name in fields])}".strip()


def skipped(position: int, refusal: Refuse, title: str = "") -> SkippedRow:
    """Return the report of a refused row."""
    detail = masked_text(refusal.detail).replace(" (a repair)", "").removesuffix(" Nothing was changed.")
    return SkippedRow(position, refusal.code, f"{title}: {detail[:_DETAIL_CHARS]}".removeprefix(": "))
