"""The conversion of a table's rows a page at a time, under one time limit.

It takes the usual rows. Those of release 0.3.0, and tables with a history or with a later release's fields, need the
further work of `migrations._fill`.

Checked by: tests/app/state_machine/deploys/test_page_conversion.py
"""

from collections.abc import Collection, Sequence
from time import monotonic
from typing import Any, NamedTuple, cast

import msgspec

from ropewalk.app.database.evolution.losses import loss_between, lost_paths
from ropewalk.app.database.limits import RECORD_RESULT_BYTES
from ropewalk.app.database.rows.codec import MARK, TAG_BYTES
from ropewalk.app.database.rows.definitions import StoredIndex, StoredTable
from ropewalk.app.database.rows.models.forms import without_tags
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES, Backfill
from ropewalk.app.state_machine.deploys.index_build import note_if_refused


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
        stamp, planned = cast(Backfill, table.schema.backfill).stamp, table.definition.planned_conversion
        self._planned = planned(stamp) if stamp and planned is not None else None
        self._last_generation = ((table.schema.generation - 1) % 2**16).to_bytes(GENERATION_BYTES)
        self.size = 0
        self.failed: tuple[bytes, bytes] | None = None

    def convert(self, page: Sequence[tuple[bytes, bytes]], converted: list[ConvertedRow]) -> None:
        """Append rows until the step is full, or one is of release 0.3.0 or doesn't fit an index.

        It reads no store, so it may be interrupted. Raises what the app's code raises for the next row.
        """
        table, has_hooks = self._table, bool(self._table.codec.row_functions)
        together = self._converted_together(page)
        for stored_key, stored in page:
            if stored[-1:] != MARK:
                return
            self.failed = stored_key, stored
            key = stored_key[PREFIX_BYTES:]
            planned = together.pop(stored_key, None)
            is_planned = planned is not None and table.key_of(planned[0]) == key
            row, json = planned if planned and is_planned else migrated(table, key, stored)
            current, size = table.generation + json, len(stored)
            if has_hooks:
                note_if_refused(table, key, current, row)
            entries = []
            try:
                for index in self._indexes:
                    for entry in index.entries_of(row, key):
                        entries.append((index, entry))
                        size += len(entry) + len(key)
            except Exception:  # noqa: BLE001 - `migrations._fill` finds the indexes that can't hold the row
                self.failed = None
                return
            self.size += size * self._copies
            self.failed = None
            converted.append(ConvertedRow(stored_key, stored, current, entries))
            # Rows that are converted already are worth keeping, unless more of the app's code runs for each.
            is_cheap = is_planned and together and not (has_hooks or entries)
            if self.size >= RECORD_RESULT_BYTES or (not is_cheap and monotonic() >= self._ends_s):
                return

    def _converted_together(self, page: Sequence[tuple[bytes, bytes]]) -> dict[bytes, tuple[Any, bytes]]:
        """Return the rows that the plan can convert in this step, with their JSON, by their keys in the store."""
        if self._planned is None:
            return {}
        completed, generation = self._table.completed, self._last_generation
        usual = {
            key: completed(stored)[GENERATION_BYTES:]
            for key, stored in page
            if stored.startswith(generation) and stored.endswith(MARK) and TAG_BYTES not in stored
        }
        try:
            return dict(zip(usual, self._planned([*usual.values()], self._ends_s), strict=False))
        except Exception:  # noqa: BLE001 - the conversion of single rows takes an unusual one, or explains it
            return {}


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
    # `StoredTable.rewritten` keeps the values of hidden fields.
    exempt = [*table.definition.dropped, *(table.schema.unknown.fields if table.schema.unknown else ())]
    for path in lost_paths({name: each for name, each in old.items() if name in retyped}, new, ""):
        if not any(f"{path}.".startswith(f"{each}.") for each in exempt):
            raise ValueError(f"`{path}` would be lost")
    for name in sorted(old.keys() & new.keys() & {*retyped}):
        if loss := loss_between(without_tags(old[name]), without_tags(new[name]), name):
            raise ValueError(loss)
