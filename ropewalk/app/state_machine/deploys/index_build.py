"""The entries that a table's new indexes need, for rows that stay as they are stored.

Checked by: tests/app/state_machine/deploys/test_index_builds.py
"""

from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.limits import CONFLICTS_MAX, RECORD_RESULT_BYTES
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import StoredIndex, StoredTable
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.rows.tables.unknown_fields import has_unknown_member
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES
from ropewalk.core.codec import checksum


class IndexBatch:
    """One step's rows. Each write goes to `copies` partitions, and no further row begins after `ends_s`.

    It has done `rows` rows before the key `start`, and has read and written `size` bytes. If it `is_plain`, no entry
    depends on other rows, and all are collected in `writes`.
    """

    def __init__(self, table: StoredTable, start: bytes, *, copies: int, ends_s: float) -> None:
        self.indexes = {each.prefix: each for each in table.indexes if not each.is_ready}
        definitions = [each.definition for each in self.indexes.values()]
        schema = replace(table.schema, indexes={each.name: table.schema.indexes[each.name] for each in definitions})
        self._entries_of = StoredTable(replace(table.definition, indexes=definitions), schema).entries_of
        self._table, self._copies, self._ends_s = table, copies, ends_s
        self.is_plain = not (table.schema.is_replicated or any(each.omits_none for each in definitions))
        self.start, self.rows, self.size = start, 0, 0
        self.writes: dict[bytes, bytes] = {}

    @property
    def is_full(self) -> bool:
        """True if its rows have used up a record's bytes or time."""
        return self.rows > 0 and (self.size >= RECORD_RESULT_BYTES or monotonic() >= self._ends_s)

    def encode(self, page: Sequence[tuple[bytes, bytes]], encoded: list[tuple[bytes, list[bytes | None]]]) -> None:
        """Append each row's key and entries, until the step is full, or a row must be rewritten or doesn't fit.

        It reads no store, so it may be interrupted. Raises what the app's class raises for the next row.
        """
        table, entries_of, copies, ends_s = self._table, self._entries_of, self._copies, self._ends_s
        load, has_hooks, generation = table.codec.load_exact, bool(table.codec.row_functions), table.generation
        for stored_key, stored in page:
            if stored[-1:] != MARK or stored[:GENERATION_BYTES] != generation:
                return
            key, row, size = stored_key[PREFIX_BYTES:], load(table.completed(stored)[GENERATION_BYTES:]), len(stored)
            if has_hooks:
                note_if_refused(table, key, stored, row)
            try:
                entries = entries_of(row, key)
            except Exception:  # noqa: BLE001 - `migrations._fill` finds the indexes that can't hold the row
                return
            for entry in entries:
                if entry:
                    size += len(entry) + len(key)
            self.size += size * copies
            encoded.append((key, entries))
            if self.size >= RECORD_RESULT_BYTES or monotonic() >= ends_s:
                return


def entries_by_known_fields(
    table: StoredTable, indexes: Sequence[StoredIndex], key: bytes, stored: bytes
) -> list[tuple[StoredIndex, bytes]] | None:
    """Return the entries of a row with a later release's enum member, or None if an index may read that member."""
    form, unknown = cast(RecordForm, table.codec.forms[0]), table.schema.unknown
    entries = []
    # The app's functions may raise anything. The row is then named as an obstacle.
    with suppress(Exception):
        json = table.known_fields(table.only_renamed(stored)[GENERATION_BYTES:])
        data = table.codec.clear_data(msgspec.json.decode(json))
        members = [each for each in unknown.members if has_unknown_member(table.codec, data, each)] if unknown else []
        for index in indexes:
            inputs = table.definition.inputs_of(index.definition, follows_calls=True)
            names = {name: form.row_class.stored_names[name] for name in inputs or ()}
            if inputs is None or not set(members).isdisjoint(names.values()):
                return None
            row = form.row_class.build({name: form.fields[name].decode(data[each]) for name, each in names.items()})
            entries += [(index, each) for each in index.entries_of(row, key)]
        return entries
    return None if indexes else []


def note_if_refused(table: StoredTable, key: bytes, stored: bytes, row: Any) -> None:
    """Keep a row for a warning if its class's hooks refuse its values."""
    refused = table.definition.refused_rows
    if len(refused) < CONFLICTS_MAX and not table.codec.passes_hooks(row):
        refused[table.prefix + key] = checksum(stored), table.definition.shown_key(row)
