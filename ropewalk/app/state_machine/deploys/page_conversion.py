"""The conversion of a table's rows a page at a time, under one time limit.

It takes the usual rows. Those of release 0.3.0, and tables with a history or with a later release's fields, need the
further work of `migrations._fill`.

Checked by: tests/app/test_page_conversion.py
"""

from collections.abc import Collection, Sequence
from time import monotonic
from typing import Any, Final, NamedTuple, cast

import msgspec

from ropewalk.app.database.evolution.losses import loss_between, lost_paths
from ropewalk.app.database.limits import RECORD_RESULT_BYTES
from ropewalk.app.database.rows.codec import MARK, TAG_BYTES
from ropewalk.app.database.rows.definitions import StoredIndex, StoredTable
from ropewalk.app.database.rows.forms import without_tags
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES, Backfill
from ropewalk.app.state_machine.deploys.index_build import note_if_refused

_decode: Final = msgspec.json.Decoder().decode


class ConvertedRow(NamedTuple):
    """A row's key in the store, its value before and after, and its entries in the indexes that may lack it."""

    stored_key: bytes
    stored: bytes
    current: bytes
    entries: list[tuple[StoredIndex, bytes]]


class PageConverter:
    """One step's rows, for these `indexes`. Each write goes to `copies` partitions, and no row begins after `ends_s`.

    It has read and written `size` bytes. After an exception, `failed` is the stored row that caused it, if one did.
    """

    def __init__(self, table: StoredTable, indexes: Sequence[StoredIndex], *, copies: int, ends_s: float) -> None:
        self._table, self._indexes, self._copies, self._ends_s = table, indexes, copies, ends_s
        stamp, planned = cast(Backfill, table.schema.backfill).stamp, table.definition.planned_converter
        self._direct = planned(stamp) if stamp and planned is not None else None
        self._last_generation = ((table.schema.generation - 1) % 2**16).to_bytes(GENERATION_BYTES)
        self.size = 0
        self.failed: tuple[bytes, bytes] | None = None

    def convert(self, page: Sequence[tuple[bytes, bytes]], converted: list[ConvertedRow]) -> None:
        """Append rows until the step is full, or one is of release 0.3.0.

        It reads no store, so it may be interrupted. Raises what the app's code raises for the next row.
        """
        table, has_hooks = self._table, bool(self._table.codec.row_functions)
        for stored_key, stored in page:
            if stored[-1:] != MARK:
                return
            self.failed = stored_key, stored
            key = stored_key[PREFIX_BYTES:]
            row, json = self._migrated(key, stored)
            current, size = table.generation + json, len(stored)
            if has_hooks:
                note_if_refused(table, key, current, row)
            entries = []
            for index in self._indexes:
                for entry in index.entries_of(row, key):
                    entries.append((index, entry))
                    size += len(entry) + len(key)
            self.size += size * self._copies
            self.failed = None
            converted.append(ConvertedRow(stored_key, stored, current, entries))
            if self.size >= RECORD_RESULT_BYTES or monotonic() >= self._ends_s:
                return

    def _migrated(self, key: bytes, stored: bytes) -> tuple[Any, bytes]:
        table = self._table
        if self._direct is not None and stored.startswith(self._last_generation) and TAG_BYTES not in stored:
            try:
                row, json = self._direct(_decode(table.completed(stored)[GENERATION_BYTES:]))
                if table.key_of(row) == key:
                    return row, json
            except Exception:  # noqa: BLE001 - the general conversion takes an unusual row, or explains it
                pass
        return migrated(table, key, stored)


def migrated(table: StoredTable, key: bytes, stored: bytes) -> tuple[Any, bytes]:
    """Return a stored row as the code reads it, and its JSON."""
    json = table.json_of(stored)
    row = table.definition.codec.load(json)
    if table.definition.key_of(row) != key:
        raise ValueError("its key would change")
    return row, json


def check_lossless(table: StoredTable, stored: bytes, json: bytes, retyped: Collection[str]) -> None:
    """Raise ValueError if a `retyped` field of a stored row loses members or digits in its migrated JSON."""
    old, new = map(table.codec.clear_data, (table.renamed_fields(stored), msgspec.json.decode(json)))
    for path in lost_paths({name: each for name, each in old.items() if name in retyped}, new, ""):
        if not any(f"{path}.".startswith(f"{each}.") for each in table.definition.dropped):
            raise ValueError(f"`{path}` would be lost")
    for name in sorted(old.keys() & new.keys() & {*retyped}):
        if loss := loss_between(without_tags(old[name]), without_tags(new[name]), name):
            raise ValueError(loss)
