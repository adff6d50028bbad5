"""One table's rows in DuckDB. They arrive as JSON, and are inserted and deleted in bulk.

The rows are in a schema that statements can't name, with their partition and id. A view shows the other columns.

Checked by: tests/app/reports/test_types.py, tests/app/reports/test_histories.py
"""

from collections.abc import Iterator
from typing import Any, Final

import duckdb
import msgspec

from ropewalk.app.database.reports.columns import Column, TextNumbers, quoted_name, quoted_text
from ropewalk.app.database.reports.messages import (
    EXTRA_COLUMN,
    ClearPartition,
    CreateTable,
    DeleteRows,
    InsertRows,
    Kind,
    Shape,
)
from ropewalk.app.database.rows.models.forms import TAG

STORAGE_SCHEMA: Final = "_ropewalk"

_BATCH_BYTES: Final = 1_048_576
"""The JSON that is inserted at once. Each statement costs a millisecond, and larger batches leave the caches."""

_BATCH_DELETIONS: Final = 262_144
"""The ids that are deleted at once. Each deletion scans the ids of all rows."""

_GARBAGE_ROWS_MIN: Final = 16_384
"""Deleted rows keep their memory until the table is rebuilt, which happens when they are the majority."""

_OWN_COLUMNS: Final = {"_ropewalk_partition": "SMALLINT", "_ropewalk_high": "BIGINT", "_ropewalk_low": "BIGINT"}
_TAG_BYTES: Final = TAG.encode()


class TableCopy:
    """A table. With `has_deleted`, its types may be wider than needed."""

    def __init__(self, database: duckdb.DuckDBPyConnection, description: CreateTable, number: int) -> None:
        self._database, self.description = database, description
        self._stored = f"{STORAGE_SCHEMA}.t{number}"
        self._rebuilds, self.has_deleted = 0, False
        shapes = description.columns | ({EXTRA_COLUMN: Shape(Kind.JSON)} if description.has_extras else {})
        self._columns = {name: Column(name, shape) for name, shape in shapes.items()}
        self._deletions: list[DeleteRows] = []
        self._insertions: list[InsertRows] = []
        self._waiting_bytes = self._waiting_ids = self._inserted = self._deleted = 0
        self._types = self._needed_types()
        self._create(", ".join(f"NULL::{kind} AS {name}" for name, kind in self._types.items()) + " WHERE false")

    @property
    def version(self) -> tuple[int, int]:
        """A value that changes with all that the check of a statement depends on."""
        return self._rebuilds, sum(each.count_text_numbers() for each in self._columns.values())

    def decimal_places(self) -> Iterator[tuple[str, int | None]]:
        """Yield the name of each column or member, with its places if it is a decimal."""
        return (each for column in self._columns.values() for each in column.decimal_places())

    def text_numbers(self) -> Iterator[tuple[str, TextNumbers]]:
        """Yield the names that a statement must cast, each with its column."""
        return ((name, each) for name, column in self._columns.items() for each in column.text_numbers())

    def change(self, request: ClearPartition | DeleteRows | InsertRows) -> None:
        """Apply a change, now or in the next `flush`."""
        if isinstance(request, InsertRows):
            self._insertions.append(request)
            self._waiting_bytes += len(request.rows)
            if self._waiting_bytes >= _BATCH_BYTES:
                self.flush()
            return
        if self._insertions or self._waiting_ids >= _BATCH_DELETIONS:
            self.flush()
        if isinstance(request, DeleteRows):
            self._deletions.append(request)
            self._waiting_ids += len(request.ids[0])
        elif self._inserted:
            self._delete(f"_ropewalk_partition = {request.partition}", [])

    def flush(self) -> None:
        """Apply the waiting deletions, and then the insertions that came after them."""
        deletions, insertions = self._deletions, self._insertions
        self._deletions, self._insertions, self._waiting_bytes, self._waiting_ids = [], [], 0, 0
        if deletions:
            ids = _selection(["BIGINT", "BIGINT"])
            self._delete(f"(_ropewalk_high, _ropewalk_low) IN ({ids})", _halves(deletions))
        if insertions:
            self._insert(insertions)

    def drop(self) -> None:
        """Free the table's memory."""
        self._database.execute(f"DROP TABLE IF EXISTS {self._stored}")

    def _delete(self, condition: str, columns: list[list[int]]) -> None:
        statement = f"DELETE FROM {self._stored} WHERE {condition}"
        [[count]] = self._database.execute(statement, _encoded(columns)).fetchall()
        self._deleted += count
        self.has_deleted |= count > 0
        if self._deleted > max(_GARBAGE_ROWS_MIN, self._inserted // 2):
            self._rebuild()

    def _insert(self, requests: list[InsertRows]) -> None:
        json = b"[%b]" % b",".join(each.rows for each in requests)
        rows, has_tags = msgspec.json.decode(json), _TAG_BYTES in json
        if self.description.has_extras:
            declared = {*self.description.columns, *self.description.left_out}
            for row in rows:
                row[EXTRA_COLUMN] = {name: each for name, each in row.items() if name not in declared} or None
        columns = [[each.partition for each in requests for _ in each.ids[0]], *_halves(requests)]
        for name, column in self._columns.items():
            columns.append(column.fit([row.get(name) for row in rows], has_tags=has_tags))
        if (types := self._needed_types()) != self._types:
            self._types = types
            self._rebuild()
        read = [*_OWN_COLUMNS.values(), *(each.sql_type(with_enums=False) for each in self._columns.values())]
        self._database.execute(f"INSERT INTO {self._stored} {_selection(read)}", _encoded(columns))
        self._inserted += len(rows)

    def _needed_types(self) -> dict[str, str]:
        return _OWN_COLUMNS | {quoted_name(name): each.sql_type() for name, each in self._columns.items()}

    def _rebuild(self) -> None:
        columns = ", ".join(f"{name}::{kind} AS {name}" for name, kind in self._types.items())
        self._create(f"{columns} FROM {self._stored}")
        self._inserted, self._deleted = self._inserted - self._deleted, 0

    def _create(self, selection: str) -> None:
        self._rebuilds += 1
        self._database.execute(f"CREATE OR REPLACE TABLE {self._stored} AS SELECT {selection}")
        # A table whose fields are all left out can still be counted.
        columns = ", ".join(map(quoted_name, self._columns)) or "NULL AS _ropewalk_row"
        for path in self.description.paths:
            if len(path) > 1:
                self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted_name(path[0])}")
            view = ".".join(map(quoted_name, path))
            self._database.execute(f"CREATE OR REPLACE VIEW {view} AS SELECT {columns} FROM {self._stored}")


def _halves(requests: list[DeleteRows] | list[InsertRows]) -> list[list[int]]:
    return [[half for each in requests for half in each.ids[at]] for at in range(2)]


def _selection(types: list[str]) -> str:
    """Return a query for the rows whose columns are its parameters, each a JSON array."""
    structures = (quoted_text(msgspec.json.encode([kind]).decode()) for kind in types)
    columns = ", ".join(f"unnest(from_json_strict(col{at}, {each}))" for at, each in enumerate(structures))
    # DuckDB would fold a function of a parameter into a constant, element by element, which takes twice as long.
    return f"SELECT {columns} FROM (VALUES ({', '.join('?' * len(types))}))"


def _encoded(columns: list[list[Any]]) -> list[str]:
    return [msgspec.json.encode(each).decode() for each in columns]
