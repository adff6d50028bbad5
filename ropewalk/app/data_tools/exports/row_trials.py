"""The conversion of a copy's rows for `schema check`. Each row is converted once, and all findings use that result.

Checked by: tests/app/data_tools/test_export.py, tests/app/state_machine/deploys/test_large_deploys.py
"""

from collections import Counter
from collections.abc import Collection, Iterator
from time import monotonic
from typing import Any, Final

import msgspec

from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import StoredTable, TableDefinition
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.app.state_machine.deploys.migrations import STOPPING
from ropewalk.app.state_machine.repairs.stored_rows import shown_fields, title_of
from ropewalk.app.state_machine.state import AppState
from ropewalk.console.masking import masked

_SAMPLES: Final = 3
_SAMPLED_ROWS: Final = 1_000
_VALUE_CHARS: Final = 80


class RowTrial:
    """One table in all partitions. `refusals` would stop the start, and `problems` would show only afterwards.

    Converting its `rows` has taken `convert_s`.
    """

    def __init__(self, definition: TableDefinition, *, with_samples: bool) -> None:
        self._definition = definition
        self._samples_max = _SAMPLES if with_samples else 0
        self._overwritten = Counter[str]()
        self.refusals: list[str] = []
        self.problems: list[str] = []
        self.samples: list[str] = []
        self.rows = 0
        self.convert_s = 0.0

    def run(self, machine: AppState, table: StoredTable, retyped: Collection[str] | None) -> None:
        """Convert and store a partition's rows. If the start reads them all, it checks the `retyped` fields."""
        codec, place = table.codec, machine.place
        problem = ""
        for key, stored in deploy_checks.rows_to_check(table, machine.store):
            began_s = monotonic()
            is_converted = False
            try:
                row, json = deploy_checks.checked_row(table, key, stored, retyped or ())
                self.convert_s += monotonic() - began_s
                is_converted = True
                if not problem and (codec.dump_valid is None or codec.dump_valid(row) is None):
                    codec.check(row)
            except STOPPING:
                raise
            except BaseException as error:  # noqa: BLE001 - whatever the app's functions and validators raise
                misfit = f"{self._definition.line}: {deploy_checks.describe_misfit(table, stored, error)}"
                if not is_converted and retyped is not None:
                    self.refusals.append(misfit)
                    return
                problem = problem or misfit
            # A replicated row counts once.
            is_own = owner_of(key[PREFIX_BYTES:], place.partitioning) == place.partition
            self.rows += is_own
            if is_converted and table.missed_migrations(stored):
                if is_own:
                    self._compare(machine, table, stored, json)
                # The pass has more to decide about a row of release 0.3.0.
                if stored.endswith(MARK):
                    machine.store.put(key, table.rewritten(stored, json))
        if problem:
            self.problems.append(problem)

    def overwritten_fields(self, *, has_history: bool) -> Iterator[str]:
        """Count the rows in which an upgrade changes each existing field."""
        where = self._definition.name + (", and in their history" if has_history else "")
        for name, count in sorted(self._overwritten.items()):
            yield f"The upgrade overwrites `{name}` in {count:,} of {self.rows:,} rows of {where}."

    def _compare(self, machine: AppState, table: StoredTable, stored: bytes, json: bytes) -> None:
        if table.schema.backfill is not None and table.schema.backfill.upgrade:
            old, new = table.renamed_fields(stored), msgspec.json.decode(json)
            if table.codec.encoding:
                old, new = map(table.codec.clear_data, (old, new))
            self._overwritten.update(name for name in old if new.get(name, old[name]) != old[name])
        if len(self.samples) < self._samples_max and self.rows <= _SAMPLED_ROWS:
            earlier = machine.schema.tables[self._definition.name]
            private = {earlier.stored_names.get(each, each) for each in earlier.private or ()}
            self.samples += _sample(table, stored, json, private)


def _sample(table: StoredTable, stored: bytes, json: bytes, private: set[str]) -> Iterator[str]:
    """Yield a line if a migration changes fields of a row. The secrets of both releases are masked."""

    def text(fields: Any, names: set[str]) -> str:
        values = {name: msgspec.json.encode(each).decode() for name, each in fields.items() if name in names}
        listed = (f"{name} {each[:_VALUE_CHARS]}{'…' * (len(each) > _VALUE_CHARS)}" for name, each in values.items())
        return ", ".join(listed) or "nothing"

    versions = table.known_fields(table.completed(stored)[GENERATION_BYTES:]), json
    old, new = (table.codec.clear_data(msgspec.json.decode(each)) for each in versions)
    if changed := {name for name in old | new if old.get(name, ...) != new.get(name, ...)}:
        before, after = (text(masked(shown_fields(table, each), private), changed) for each in versions)
        yield f"{title_of(table, json)}: {before} -> {after}"
