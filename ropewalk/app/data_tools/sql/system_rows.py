"""The layout of a system's table, and its rows as the values of SQL columns.

Promise:    no integer loses digits. SQLite has those over 64 bits in `layout.VALUES`.
Checked by: tests/app/data_tools/sql/test_system_mirror.py
"""

from collections.abc import Callable, Sequence
from datetime import date, datetime
from types import NoneType, UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

from ropewalk.app.data_tools.sql.layout import ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.target import SqlRows, SqlTarget
from ropewalk.app.data_tools.sql.values import Inexact, stored_moment
from ropewalk.app.database.rows.arguments.cells import cell_text
from ropewalk.errors import Rejected
from ropewalk.runtime.service.system_tables import SystemTable, WideInt

_TYPES: Final[dict[object, ColumnType]] = {
    str: ColumnType.TEXT,
    int: ColumnType.INTEGER,
    float: ColumnType.FLOAT,
    bool: ColumnType.BOOLEAN,
    date: ColumnType.DATE,
    datetime: ColumnType.DATETIME,
    list: ColumnType.JSON,
    dict: ColumnType.JSON,
}


class SystemRowConverter:
    """The conversion of one table's rows for one database. It works by column, and most columns need none."""

    def __init__(self, table: SystemTable, target: SqlTarget, *, with_private: bool) -> None:
        self._name = table.name
        hints = {name: _without_none(hint) for name, hint in get_type_hints(table.row, include_extras=True).items()}
        if unknown := sorted({*table.key, *table.indexes, *table.private} - hints.keys()):
            raise Rejected(f"The plug-in's table {table.name} has no column {unknown[0]}.")
        self._fields = list(hints)
        columns = {
            name: self._type_of(name, hint, target)
            for name, hint in hints.items()
            if with_private or name not in table.private
        }
        indexes = {name: [(name, False)] for name in table.indexes if name in columns}
        self.layout = SqlLayout(columns, list(table.key), [], indexes)
        self._wide = [name for name in columns if hints[name] == WideInt and not target.is_typed]
        self._integer = target.converters[ColumnType.INTEGER]
        self._converters: dict[ColumnType, Callable[[Any], Any]] = {
            ColumnType.DATE: str,
            ColumnType.DATETIME: lambda moment: stored_moment(str(moment)),
            ColumnType.JSON: target.converters[ColumnType.JSON],
        }

    def convert(self, rows: SqlRows) -> tuple[SqlRows, SqlRows]:
        """Return the rows for the table, and those for `layout.VALUES`."""
        columns: dict[str, Sequence[Any]] = dict(zip(self._fields, zip(*rows, strict=True), strict=True))
        for name, kind in self.layout.columns.items():
            if convert := self._converters.get(kind):
                columns[name] = [None if value is None else convert(value) for value in columns[name]]
        originals = []
        for name in self._wide:
            cells = columns[name] = list(columns[name])
            for at in [at for at, value in enumerate(cells) if value and abs(value) >> 63]:
                try:
                    self._integer(cells[at])
                except Inexact as inexact:
                    cells[at] = inexact.cell
                    key = cell_text([columns[column][at] for column in self.layout.key])
                    originals.append([self._name, name, key, inexact.original, inexact.cell])
        return list(zip(*[columns[name] for name in self.layout.columns], strict=True)), originals

    def _type_of(self, column: str, hint: object, target: SqlTarget) -> ColumnType:
        if hint == WideInt:
            return ColumnType.DECIMAL if target.is_typed else ColumnType.INTEGER
        kind = _TYPES.get(get_origin(hint) or hint)
        if kind is None:
            raise Rejected(f"The plug-in's column {self._name}.{column} has the unsupported type {hint}.")
        return kind


def _without_none(hint: object) -> object:
    members = [each for each in get_args(hint) if each is not NoneType]
    return members[0] if get_origin(hint) in (Union, UnionType) and len(members) == 1 else hint
