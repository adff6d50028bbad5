"""The rows of an import and their keys in a temporary database, and the references between the rows.

Checked by: tests/app/data_tools/test_import_runs.py
"""

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.app.data_tools.imports.row_files import Row
from ropewalk.app.database.rows.constraints.reference_order import components
from ropewalk.app.state_machine.execution.import_messages import SelfReference
from ropewalk.core.codec import checksum
from ropewalk.errors import Rejected

_PAGE_KEYS: Final = 256
_ROW: Final = msgspec.msgpack.Decoder(Row)


@contextmanager
def open_spool(rows: Iterable[Row]) -> Iterator[RowSpool]:
    """Store rows until the block ends. Raises Rejected if the disk is full."""
    try:
        with closing(sqlite3.connect("")) as database:
            yield RowSpool(database, rows)
    except sqlite3.OperationalError as error:
        raise Rejected(f"Can't keep the rows in a temporary file: {error}. See TMPDIR.") from error


class RowKeys:
    """The key of each row within a `scope`: a checksum of its values, and its number among the equal rows.

    An unreadable row's is empty.
    """

    def __init__(self, database: sqlite3.Connection, scope: bytes) -> None:
        self.scope, table = scope, f"keys_{scope.hex()}"
        database.create_function("digest", 1, lambda row: None if row is None else checksum(scope, row).hex())
        database.executescript(f"""
            CREATE TABLE IF NOT EXISTS {table} AS SELECT digest(identity) AS digest, 1 AS number FROM rows;
            REPLACE INTO {table} (rowid, digest, number)
            SELECT rowid, digest, row_number() OVER (PARTITION BY digest ORDER BY rowid) FROM {table}
            WHERE digest IN (SELECT digest FROM {table} GROUP BY digest HAVING count(*) > 1)""")
        self._count: int = database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]
        query = f"SELECT coalesce(digest || '.' || number, '') FROM {table} WHERE rowid > ? LIMIT {_PAGE_KEYS}"
        self._page = lru_cache(8)(lambda page: database.execute(query, [page * _PAGE_KEYS]).fetchall())

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, place: int) -> str:
        key: str = self._page(place // _PAGE_KEYS)[place % _PAGE_KEYS][0]
        return key


class RowSpool:
    """Rows by their place. `naive` names the times without an offset.

    `aliases` are checksums that don't depend on a scope: of all rows in any order, the first, and the last.
    """

    def __init__(self, database: sqlite3.Connection, rows: Iterable[Row]) -> None:
        self._database = database
        self.naive: set[str] = set()
        self.aliases: list[str] = []
        database.execute("CREATE TABLE rows (identity, row)")
        database.executemany("INSERT INTO rows VALUES (?, ?)", self._noted(rows))

    def _noted(self, rows: Iterable[Row]) -> Iterator[tuple[bytes | None, bytes]]:
        total, first, last = 0, b"", b""
        for row in rows:
            self.naive.update(row.naive)
            if not row.problem:
                total += int.from_bytes(last := checksum(row.identity))
                first = first or last
            yield None if row.problem else row.identity, msgspec.msgpack.encode(row)
        self.aliases = [f"{total:x}", first.hex(), last.hex()] if first else []

    def keys_within(self, scope: bytes) -> RowKeys:
        """Return the keys that the rows have in a scope."""
        return RowKeys(self._database, scope)

    def __getitem__(self, place: int) -> Row:
        return _ROW.decode(self._database.execute("SELECT row FROM rows WHERE rowid = ?", [place + 1]).fetchone()[0])

    def parents(self, table: SelfReference, row_parameter: str) -> dict[int, list[int]]:
        """Return the places of the rows that each row refers to. A row whose key is repeated must keep its place."""
        places, repeated, targets = dict[bytes, int](), set[int](), dict[int, list[bytes]]()
        for place, row in self._database.execute("SELECT rowid - 1, row FROM rows WHERE identity IS NOT NULL"):
            with suppress(ValueError, TypeError):
                fields = msgspec.json.decode(_ROW.decode(row).arguments)
                fields |= fields.get(row_parameter, {})
                key, *targets[place] = (
                    msgspec.json.encode([*map(fields.get, each)]) for each in (table.key, *table.references)
                )
                if places.setdefault(key, place) != place:
                    repeated |= {place, places[key]}
        parents = {
            place: sorted({places[each] for each in keys if each in places}) for place, keys in targets.items()
        }
        return {place: each for place, each in parents.items() if each and place not in repeated}


def parents_first(places: Collection[int], parents: Mapping[int, Sequence[int]]) -> Iterator[list[int]]:
    """Yield rows after those that they refer to: alone, or with the others of their cycle."""
    waiting = {*places}

    def next_parent(place: int, after: int) -> int | None:
        return next((each for each in parents[place] if each > after and each in waiting), None)

    for place in places:
        for cycle in components(place, next_parent) if place in waiting else ():
            waiting.difference_update(cycle)
            yield sorted(cycle)
