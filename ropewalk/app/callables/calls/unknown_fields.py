"""The guard against an old caller that saves a whole object, and so resets a field that its code lacks.

Promise:    a command is refused if it replaces a stored value by the default that such a field has got.
Not given:  noticing a value that the command computes from that default.
Checked by: tests/app/database/evolution/test_callers.py
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from ropewalk.app.callables.calls.contracts import OUTDATED_CALLER, OutdatedCaller
from ropewalk.app.database.rows.arguments.codecs import varying_defaults
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.rows.models.forms import contents, same
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.database.transactions.transaction import Transaction


class FilledDefaults:
    """The defaults in a call's `arguments` for the fields that its caller lacks, which are listed by class."""

    def __init__(self, arguments: Mapping[str, Any], lacking: Mapping[type, set[str]]) -> None:
        self._values: dict[type, dict[str, list[object]]] = {}
        for row in all_rows(list(arguments.values())):
            row_class = RowClass(cls := type(row))
            for name, key in row_class.stored_names.items() if cls in lacking else ():
                # A hook may have computed the field. That resets nothing.
                with suppress(Exception):
                    value = getattr(row, name)
                    is_default = key in varying_defaults(cls) or same(value, row_class.default(name, {}))
                    if is_default and key in lacking[cls]:
                        self._values.setdefault(cls, {}).setdefault(name, []).append(value)

    def check_writes(self, transaction: Transaction, function: str) -> None:
        """Raise OutdatedCaller if a command, which has ended, has written one of the defaults over another value."""
        for table in transaction.tables.values():
            if not any(each.cls in self._values for each in table.codec.forms):
                continue
            for key, written in transaction.store.writes.items():
                is_row = written and key.startswith(table.prefix)
                stored = transaction.store.below.get(key) if is_row else None
                if stored and (field := self._reset_in_row(table, stored, written)):
                    raise OutdatedCaller(
                        OUTDATED_CALLER,
                        f"The caller of {function} lacks the field `{field}`, so its call would reset that in a row "
                        f"of {table.definition.name}. Nothing was changed. Deploy the app's code there too.",
                        409,
                    )

    def _reset_in_row(self, table: StoredTable, stored: bytes, written: bytes) -> str:
        # A row that can't be read is replaced on purpose.
        with suppress(Exception):
            before, after = (table.codec.load(table.json_of(each)) for each in (stored, written))
            return next(self._resets(before, after), "")
        return ""

    def _resets(self, before: Any, after: Any) -> Iterator[str]:
        """Yield the fields that have changed to one of the defaults, in two versions of a value."""
        if type(before) is not type(after):
            return
        for name, defaults in self._values.get(type(after), {}).items():
            value = getattr(after, name)
            if not same(getattr(before, name), value) and any(same(value, each) for each in defaults):
                yield name
        if isinstance(after, Mapping):
            pairs = [(before[key], each) for key, each in after.items() if key in before]
        else:
            pairs = [*zip(contents(before) or (), contents(after) or (), strict=False)]
        for pair in pairs:
            yield from self._resets(*pair)
