"""The plan of a change for one table. Beyond the types, it knows the table's hooks, indexes and codec.

Checked by: tests/app/database/evolution/test_plans.py
"""

from functools import cached_property

import msgspec

from ropewalk.app.database.evolution.direct import direct_converter
from ropewalk.app.database.evolution.pages import page_conversion
from ropewalk.app.database.evolution.plans import ChangePlan, Effect
from ropewalk.app.database.rows.definitions import DirectConverter, IndexDefinition, PageConversion, TableDefinition
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.store.schema import TableSchema


class RowPlan:
    """A change of a table's rows. It `has_table_options` if a table of one of its classes has its own migration."""

    def __init__(self, change: ChangePlan, table: TableDefinition, *, has_table_options: bool) -> None:
        self._change = change
        self._table = table
        self._has_table_options = has_table_options
        self._records = [each for each in table.codec.forms if isinstance(each, RecordForm)]

    def keeps(self, index: IndexDefinition) -> bool:
        """Return True if the change can't touch an index's entries."""
        inputs = self._table.inputs_of(index)
        return inputs is not None and inputs <= self._kept_fields

    @cached_property
    def _kept_fields(self) -> set[str]:
        root, derived = self._records[0], self._table.codec.derived
        assigned = {*(derived or ()), *root.rules.dependent, *root.rules.derived}
        if derived is None:
            if root.rules.has_hooks:
                return set()
            assigned |= {name for (name, _), form in root.nested.items() if form.rules.has_hooks}
        names = RowClass(self._table.row_type).stored_names
        return {name for name, key in names.items() if key in self._change.kept_fields} - assigned

    def can_fail(self, stored: TableSchema) -> bool:
        """Return False if every row of the stored table fits, whatever its values."""
        table = self._table
        # Other validators run only on the fields that a function has changed.
        has_rules = any(each.rules.has_hooks or each.rules.dependent or each.rules.foreign for each in self._records)
        if has_rules or table.codec.encoding or stored.extras or stored.undecided:
            return True
        # The stored schema doesn't tell whether such a bound is new.
        if any(each.rules.has_unlisted_bounds() for each in self._records):
            return True
        if not self._change.moved(stored.types).items() <= table.field_types.types.items():
            return True
        return self._change.can_fail(stored.fields, table.fields)

    @property
    def only_adds(self) -> bool:
        """True if the table's class reads the stored JSON as it is."""
        return self._change.effect <= Effect.ADDS

    @cached_property
    def convert(self) -> DirectConverter | None:
        """The function that converts the usual rows, if the change and the table allow one."""
        codec = self._table.codec
        if self._has_table_options or not codec.can_normalize:
            return None
        if (direct := direct_converter(self._change, codec.forms[0])) is None:
            return None
        return lambda fields: codec.normalized_row(msgspec.json.encode(direct(fields)))

    @cached_property
    def convert_page(self) -> PageConversion | None:
        """The same for a page of rows."""
        return None if self.convert is None else page_conversion(self._change, self._table.codec)
