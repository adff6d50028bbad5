"""The position of a background pass. It has its own key, so that a step changes no schema.

Promise:    a cursor counts only for the stored table that it was written for. Without it, a pass repeats some rows.
Pure:       no I/O, clock or randomness.
Checked by: tests/app/state_machine/deploys/test_large_deploys.py
"""

from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import CURSOR, SCHEMA, Schema, decode_schema

_SCHEMA_EVERY_ROWS: Final = 20_000
"""The schema gets the position this often, for those that read only it, such as an older release's mirror."""


class PassCursor(msgspec.Struct, frozen=True, array_like=True):
    """The members of a table's `Backfill` that each step moves. `work` is the result of `_work_of`."""

    table: str
    work: list[int]
    start: bytes
    done: int
    versions_start: bytes


_CURSORS: Final = msgspec.msgpack.Decoder(PassCursor)


def with_cursor(schema: Schema, encoded: bytes | None) -> Schema:
    """Return a stored schema with its pass at a stored cursor."""
    if not encoded:
        return schema
    cursor = _CURSORS.decode(encoded)
    table = schema.tables.get(cursor.table)
    if table is None or table.backfill is None or cursor.work != _work_of(schema, cursor.table):
        return schema
    backfill = replace(table.backfill, start=cursor.start, done=cursor.done, versions_start=cursor.versions_start)
    return replace(schema, tables=schema.tables | {cursor.table: replace(table, backfill=backfill)})


def reduce_to_cursor(before: Schema, store: Overlay) -> None:
    """Replace a record's new schema by a cursor, if that is all the difference. Otherwise remove the cursor."""
    if SCHEMA not in store.writes:
        return
    after = decode_schema(store.writes[SCHEMA])
    stored = store.get(CURSOR)
    # There is one cursor, and the schema must get its position before another table takes it.
    for name in [_CURSORS.decode(stored).table] if stored else after.tables:
        old, new = (each.tables[name].backfill if name in each.tables else None for each in (before, after))
        if old and new and old.done // _SCHEMA_EVERY_ROWS == new.done // _SCHEMA_EVERY_ROWS:
            cursor = PassCursor(name, _work_of(after, name), new.start, new.done, new.versions_start)
            encoded = msgspec.msgpack.encode(cursor)
            if new.start >= old.start and with_cursor(before, encoded) == after:
                del store.writes[SCHEMA]
                store.writes[CURSOR] = encoded
                return
    if stored:
        store.writes[CURSOR] = b""


def _work_of(schema: Schema, name: str) -> list[int]:
    """Identify a table's pass: a migration raises its generation, and a new index takes a number."""
    return [schema.tables[name].generation, schema.last_number]
