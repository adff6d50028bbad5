"""Storage for views: in memory, or in a SQLite file.

Durability of the file: WAL, without a sync on each commit. A power loss may lose the last writes, but never part of
one: state and cursors roll back together, and the later events are folded again.

Checked by: tests/storage/views/test_tables.py
"""

import sqlite3
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from ropewalk.errors import NotAccepted, Rejected, reason_of
from ropewalk.host.folders import make_folder
from ropewalk.storage.local.sqlite import check_version
from ropewalk.storage.views.port import Cursor, Table

_SETUP = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA fullfsync = ON;
CREATE TABLE IF NOT EXISTS generations (
    generation INTEGER PRIMARY KEY, version INTEGER NOT NULL, serves INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS items (
    generation INTEGER NOT NULL, key TEXT NOT NULL, value BLOB NOT NULL, PRIMARY KEY (generation, key)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS cursors (
    generation INTEGER NOT NULL, log TEXT NOT NULL, after INTEGER NOT NULL, missed INTEGER NOT NULL,
    PRIMARY KEY (generation, log)
) WITHOUT ROWID;
"""


class MemoryTable:
    """One generation of a view, in memory."""

    def __init__(self, version: int) -> None:
        self.version = version
        self._values: dict[str, bytes] = {}
        self._in_order: list[str] | None = []
        self._cursors: dict[str, Cursor] = {}

    def get(self, key: str) -> bytes | None:
        return self._values.get(key)

    def keys(self, *, after: str, limit: int) -> Sequence[str]:
        if self._in_order is None:
            self._in_order = sorted(self._values)
        first = bisect_right(self._in_order, after)
        return self._in_order[first : first + limit]

    def cursors(self) -> dict[str, Cursor]:
        return dict(self._cursors)

    def write(self, values: Mapping[str, bytes | None], cursors: Mapping[str, Cursor]) -> None:
        for key, value in values.items():
            if (key in self._values) is (value is None):
                self._in_order = None
            if value is None:
                self._values.pop(key, None)
            else:
                self._values[key] = value
        self._cursors.update(cursors)


class MemoryTables:
    """A view's serving generation and the one being built, in memory."""

    def __init__(self) -> None:
        self._serving: Table | None = None
        self._begun: Table | None = None

    def serving(self) -> Table | None:
        return self._serving

    def begin(self, *, version: int) -> Table:
        self._begun = MemoryTable(version)
        return self._begun

    def switch(self) -> None:
        self._serving, self._begun = self._begun, None

    def close(self) -> None:
        pass


class SqliteTables:
    """All generations of a view in one SQLite file. Raises Rejected if the file can't be used."""

    def __init__(self, path: Path) -> None:
        try:
            make_folder(path.parent)
            self._database = sqlite3.connect(path, isolation_level=None)
            try:
                self._database.executescript(_SETUP)
            except sqlite3.Error:
                self._database.close()
                raise
        except (OSError, sqlite3.Error) as error:
            check_version(path)
            raise Rejected(
                f"{path} can't hold a view ({reason_of(error)}). Use another file, or remove this one."
            ) from error

    def serving(self) -> Table | None:
        row = self._database.execute("SELECT generation, version FROM generations WHERE serves").fetchone()
        return None if row is None else _SqliteTable(self._database, row[0], version=row[1])

    def begin(self, *, version: int) -> Table:
        with _transaction(self._database):
            self._forget("NOT serves")
            insert = self._database.execute("INSERT INTO generations (version, serves) VALUES (?, FALSE)", (version,))
        return _SqliteTable(self._database, insert.lastrowid or 0, version=version)

    def switch(self) -> None:
        with _transaction(self._database):
            self._forget("serves")
            self._database.execute("UPDATE generations SET serves = TRUE")

    def close(self) -> None:
        self._database.close()

    def _forget(self, which: str) -> None:
        for table in ("items", "cursors", "generations"):
            self._database.execute(
                f"DELETE FROM {table} WHERE generation IN (SELECT generation FROM generations WHERE {which})"
            )


class _SqliteTable:
    """One generation of a view, stored as rows in SQLite."""

    def __init__(self, database: sqlite3.Connection, generation: int, *, version: int) -> None:
        self.version = version
        self._database = database
        self._generation = generation

    def get(self, key: str) -> bytes | None:
        sql = "SELECT value FROM items WHERE generation = ? AND key = ?"
        row = self._database.execute(sql, (self._generation, key)).fetchone()
        return None if row is None else row[0]

    def keys(self, *, after: str, limit: int) -> Sequence[str]:
        sql = "SELECT key FROM items WHERE generation = ? AND key > ? ORDER BY key LIMIT ?"
        return [key for (key,) in self._database.execute(sql, (self._generation, after, limit))]

    def cursors(self) -> dict[str, Cursor]:
        sql = "SELECT log, after, missed FROM cursors WHERE generation = ?"
        return {log: Cursor(after, missed) for log, after, missed in self._database.execute(sql, (self._generation,))}

    def write(self, values: Mapping[str, bytes | None], cursors: Mapping[str, Cursor]) -> None:
        removed = [(self._generation, key) for key, value in values.items() if value is None]
        written = [(self._generation, key, value) for key, value in values.items() if value is not None]
        moved = [(self._generation, log, cursor.after, cursor.missed) for log, cursor in cursors.items()]
        with _transaction(self._database):
            self._database.executemany("DELETE FROM items WHERE generation = ? AND key = ?", removed)
            self._database.executemany("INSERT OR REPLACE INTO items VALUES (?, ?, ?)", written)
            self._database.executemany("INSERT OR REPLACE INTO cursors VALUES (?, ?, ?, ?)", moved)


@contextmanager
def _transaction(database: sqlite3.Connection) -> Iterator[None]:
    """Run the block in a transaction. Raises NotAccepted if the disk is full or another writer has the lock."""
    try:
        database.execute("BEGIN IMMEDIATE")
        yield
        database.execute("COMMIT")
    except sqlite3.OperationalError as error:
        raise NotAccepted(f"The view was not written ({error}). Free some space on this disk.") from error
    finally:
        if database.in_transaction:
            database.execute("ROLLBACK")
