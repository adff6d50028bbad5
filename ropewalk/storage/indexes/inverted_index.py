"""An inverted index on disk: documents are found by their entries, each a name and a sortable key.

    index.write([IndexDocument("Observation/17", "1", (("Observation.code", "8867-4"), …))], IndexProgress(12))
    index.numbers([IndexRange("Observation.code", "8867", "8868")], after=0, limit=100)

One thread may write while another reads: a file has a connection for each.

An index is derived data, and `IndexProgress` records how much of its source it covers. Documents and progress are
written atomically, so a power loss may lose the last writes but never part of one. The file can be deleted: the index
is then rebuilt. A corrupt file is renamed when it is opened.

Checked by: tests/storage/test_inverted_index.py
"""

import logging
import sqlite3
import weakref
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.errors import NotAccepted, Rejected, reason_of
from ropewalk.host import random_bytes
from ropewalk.host.folders import make_folder
from ropewalk.storage.local.sqlite import check_version

LOG = logging.getLogger("ropewalk")

# The file is not mapped into memory. After each write SQLite would map it anew, which takes longer than a search.
_CACHE: Final = "PRAGMA cache_size = -32768"

# A checkpoint each 64 MB: most pages have changed several times by then, and are moved once. With one each 4 MB, the
# default, an index of many documents is written at half the speed.
_SETUP: Final = f"""
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA fullfsync = ON;
PRAGMA wal_autocheckpoint = 16384;
{_CACHE};
CREATE TABLE IF NOT EXISTS names (name INTEGER PRIMARY KEY, text TEXT NOT NULL UNIQUE);
CREATE TABLE IF NOT EXISTS documents (
    number INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, version TEXT NOT NULL, entries BLOB NOT NULL
);
CREATE TABLE IF NOT EXISTS entries (
    name INTEGER NOT NULL, key TEXT NOT NULL, document INTEGER NOT NULL, PRIMARY KEY (name, key, document)
) WITHOUT ROWID; CREATE TABLE IF NOT EXISTS progress (form TEXT NOT NULL, after INTEGER NOT NULL, beside INTEGER NOT
NULL, base TEXT NOT NULL);
"""

# What is inserted into `removed` is deleted: one statement takes out many entries, each by its key.
_REMOVING: Final = """
CREATE TEMP VIEW removed AS SELECT name, key, document FROM entries;
CREATE TEMP TRIGGER removing INSTEAD OF INSERT ON removed BEGIN
    DELETE FROM entries WHERE name = new.name AND key = new.key AND document = new.document;
END;
"""
_REMOVE: Final = """
INSERT INTO removed
SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]') FROM json_each(?)
"""
_ADD: Final = """
INSERT OR IGNORE INTO entries
SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]') FROM json_each(?)
"""
_PUT: Final = """
INSERT INTO documents
SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]'),
substr(?2, json_extract(value, '$[3]'), json_extract(value, '$[4]')) FROM json_each(?1) WHERE true
ON CONFLICT (number) DO UPDATE SET version = excluded.version, entries = excluded.entries
"""

_BEHIND_ONE: Final = "\0"
"""The suffix that turns a key into the smallest greater key."""

Entry = tuple[str, str]


class IndexDocument(NamedTuple):
    """One version of a document to index. A document without `entries` no longer matches any search.

    Its `others` are returned with its entries, but are not searchable.
    """

    key: str
    version: str
    entries: Sequence[Entry]
    others: Sequence[Entry] = ()


class IndexHit(NamedTuple):
    """A document in the index. Its `number` never changes, and later documents have greater ones."""

    number: int
    key: str
    version: str
    entries: Sequence[Entry]


class IndexRange(NamedTuple):
    """A range of the index entries with one name: low <= key < high."""

    name: str
    low: str = ""
    high: str = _BEHIND_ONE


class IndexProgress(NamedTuple):
    """How much of its sources an index covers.

    `after` is its position in a log's events, `beside` that in a second source, and `base` identifies the data that
    it was built on.
    """

    after: int = 0
    beside: int = 0
    base: str = ""


class InvertedIndex:
    """An index in a file, or in memory if `path` is None.

    `form` identifies how entries are derived: if it changes, the index starts empty. Raises Rejected if the file
    can't be used.
    """

    def __init__(self, path: Path | None, *, form: str) -> None:
        self._path = path
        self._form = form
        self._where = ":memory:" if path is None else str(path)
        self._entries = msgspec.msgpack.Decoder(list[Entry])
        self._names: dict[str, int] = {}
        self.progress = IndexProgress()
        """How much of its source the index covers."""
        self.generation = 0
        """A random number that changes when the index is cleared, since its documents then get other numbers."""
        self.is_damaged = False
        """True once corruption was found. Then call `put_aside`, and open a new index."""
        try:
            try:
                self._open()
            except sqlite3.DatabaseError as error:
                if path is None or not _tells_of_damage(error):
                    raise
                check_version(path)
                self.put_aside()
                self._open()
        except (OSError, sqlite3.Error) as error:
            raise Rejected(f"{self._where} can't hold an index ({reason_of(error)}). Remove this file.") from error

    def _open(self) -> None:
        if self._path is not None:
            make_folder(self._path.parent)
        self._is_closed = False
        self._database = self._reading = self._connected()
        self._database.executescript(_SETUP + _REMOVING)
        if self._path is not None:
            self._reading = self._connected()
            self._reading.execute(_CACHE)
        self._names = {text: name for name, text in self._database.execute("SELECT name, text FROM names")}
        sql = "SELECT after, beside, base FROM progress WHERE form = ?"
        row = self._database.execute(sql, (self._form,)).fetchone()
        if row is None:
            self._database.execute("BEGIN IMMEDIATE")
            self._forget()
            self._database.execute("COMMIT")
        else:
            self.progress = IndexProgress(*row)
            [self.generation] = self._database.execute("PRAGMA user_version").fetchone()

    def _connected(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._where, isolation_level=None, check_same_thread=False)
        # An index that is dropped without `close` ends when it is collected; Python would warn of that.
        weakref.finalize(self, connection.close)
        return connection

    @property
    def is_read_apart(self) -> bool:
        """True if one thread may write while another reads. In memory, the reader would see partial writes."""
        return self._path is not None

    def begin(self) -> None:
        """Clear the index and its progress."""
        with self._transaction():
            self._forget()
        self.progress = IndexProgress()

    def rewrite(self) -> None:
        """Rewrite the file, so that removed entries remain nowhere in it. Raises NotAccepted if that fails."""
        try:
            self._database.execute("VACUUM")
            [is_busy, _, _] = self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        except sqlite3.DatabaseError as error:
            raise self._failed(error) from error
        if is_busy:
            raise NotAccepted(f"{self._where} is being read, so its write-ahead log can't be emptied. Retry later.")

    def _forget(self) -> None:
        for table in ("documents", "entries", "progress"):
            self._database.execute(f"DELETE FROM {table}")
        self.generation = int.from_bytes(random_bytes(4)) >> 1
        self._database.execute(f"PRAGMA user_version = {self.generation}")

    def write(self, documents: Iterable[IndexDocument], progress: IndexProgress) -> None:
        """Write documents, each key at most once, and the new progress in one transaction.

        This may run in a background thread: it holds the GIL only briefly.
        """
        given = [*documents]
        with self._transaction():
            there, next_number = self._there([each.key for each in given]), self._next_number()
            removed: list[tuple[int, str, int]] = []
            added: list[tuple[int, str, int]] = []
            rows, contents, start = list[tuple[int, str, str, int, int]](), list[bytes](), 1
            for key, version, entries, others in given:
                number, before = there.get(key) or (next_number, b"")
                next_number += number == next_number
                now = {(self._names.get(name) or self._name(name), each, number) for name, each in entries}
                if before:
                    earlier = {(self._name(name), each, number) for name, each in self._entries.decode(before)}
                    removed += earlier - now
                    now -= earlier
                added += now
                contents.append(msgspec.msgpack.encode([*entries, *others]))
                rows.append((number, key, version, start, len(contents[-1])))
                start += len(contents[-1])
            self._in_one(_REMOVE, removed)
            self._in_one(_ADD, sorted(added))
            self._in_one(_PUT, rows, b"".join(contents))
            self._database.execute("DELETE FROM progress")
            self._database.execute("INSERT INTO progress VALUES (?, ?, ?, ?)", (self._form, *progress))
        self.progress = progress

    def _there(self, keys: Sequence[str]) -> dict[str, tuple[int, bytes]]:
        """Return the number and encoded entries of each existing document in `keys`, by key."""
        sql = "SELECT key, number, entries FROM documents WHERE key IN (SELECT value FROM json_each(?))"
        rows = self._database.execute(sql, (msgspec.json.encode(keys).decode(),))
        return {key: (number, entries) for key, number, entries in rows}

    def _next_number(self) -> int:
        [last] = self._database.execute("SELECT max(number) FROM documents").fetchone()
        return (last or 0) + 1

    def _in_one(self, sql: str, rows: Sequence[tuple[object, ...]], *more: object) -> None:
        """Execute one statement for many rows, passed as JSON so that SQLite runs without the GIL."""
        if rows:
            self._database.execute(sql, (msgspec.json.encode(rows).decode(), *more))

    @contextmanager
    def unchanged(self) -> Iterator[None]:
        """Read from one consistent snapshot in the block, despite concurrent writes. Don't await in it."""
        self._rows("BEGIN", ())
        try:
            yield
        finally:
            if not self._is_closed and self._reading.in_transaction:
                self._reading.execute("ROLLBACK")

    def count(self, ranges: Sequence[IndexRange], *, limit: int) -> int:
        """Count the entries in the ranges, up to `limit`."""
        count = 0
        for name, low, high in ranges:
            if count < limit:
                sql = "SELECT count(*) FROM (SELECT 1 FROM entries WHERE name = ? AND key >= ? AND key < ? LIMIT ?)"
                given = (self._names.get(name, 0), low, high, limit - count)
                count += self._rows(sql, given)[0][0]
        return count

    def numbers(self, ranges: Sequence[IndexRange], *, after: int, limit: int) -> list[int]:
        """Return the numbers of the first documents after `after` that have an entry in one of the ranges."""
        sql, given = self._selected(ranges, after=after)
        rows = self._rows(f"SELECT document FROM ({sql}) ORDER BY document LIMIT ?", (*given, limit))
        return [number for (number,) in rows]

    def keys_in(self, span: IndexRange, *, limit: int) -> list[str]:
        """Return the first `limit` distinct keys in a range, without scanning all their entries."""
        name, low, high = span
        found = self._rows(
            "WITH RECURSIVE found(key) AS ("
            "SELECT min(key) FROM entries WHERE name = ?1 AND key >= ?2 AND key < ?3 UNION ALL "
            "SELECT (SELECT min(key) FROM entries WHERE name = ?1 AND key > found.key AND key < ?3) "
            "FROM found WHERE key IS NOT NULL LIMIT ?4) SELECT key FROM found WHERE key IS NOT NULL",
            (self._names.get(name, 0), low, high, limit),
        )
        return [key for (key,) in found]

    def having(self, numbers: Sequence[int], entry: Entry) -> list[int]:
        """Filter document numbers down to the documents that have this entry."""
        name, key = entry
        rows = self._rows(
            "SELECT value FROM json_each(?) WHERE EXISTS "
            "(SELECT 1 FROM entries WHERE name = ? AND key = ? AND document = value)",
            (str([*numbers]), self._names.get(name, 0), key),
        )
        return [number for (number,) in rows]

    def ordered(
        self, name: str, *, behind: tuple[str, int] | None, falling: bool, limit: int
    ) -> list[tuple[str, int]]:
        """Return a page of a name's (key, document number) pairs, ascending by key, or descending if `falling`.

        Documents with the same key are ordered by number. The page starts after the pair `behind`.
        """
        where, given = "", list[object]()
        if behind is not None:
            where = f"AND key {'<=' if falling else '>='} ? AND NOT (key = ? AND document <= ?) "
            given = [behind[0], *behind]
        rows = self._rows(
            f"SELECT key, document FROM entries WHERE name = ? {where}"
            f"ORDER BY key {'DESC' if falling else 'ASC'}, document LIMIT ?",
            (self._names.get(name, 0), *given, limit),
        )
        return [(key, number) for key, number in rows]

    def read(self, numbers: Sequence[int]) -> list[IndexHit]:
        """Return the documents with these numbers, in the same order, skipping missing ones."""
        rows = self._rows(
            "SELECT number, documents.key, version, entries FROM json_each(?) JOIN documents ON number = value",
            (str([*numbers]),),
        )
        return [IndexHit(number, key, version, self._decoded(found)) for number, key, version, found in rows]

    def keys_of(self, numbers: Sequence[int], names: Container[str]) -> list[tuple[int, list[str]]]:
        """Return each document's number with its keys under these names, in the order of `numbers`."""
        sql = "SELECT number, entries FROM json_each(?) JOIN documents ON number = value"
        rows = self._rows(sql, (str([*numbers]),))
        return [(number, [key for name, key in self._decoded(found) if name in names]) for number, found in rows]

    def _decoded(self, entries: bytes) -> list[Entry]:
        try:
            return self._entries.decode(entries)
        except msgspec.DecodeError as error:
            raise self._failed(error) from error

    def close(self) -> None:
        """Close the file."""
        self._is_closed = True
        self._reading.close()
        self._database.close()

    def put_aside(self) -> None:
        """Close a damaged index and rename its file, so that the next one begins empty."""
        with suppress(sqlite3.Error):
            self.close()
        if self._path is None:
            return
        aside = self._path.with_name(f"{self._path.name}.damaged")
        LOG.warning("%s was damaged, and is made again. The old file is %s: you may remove it.", self._where, aside)
        with suppress(FileNotFoundError):
            self._path.replace(aside)
        for end in ("-wal", "-shm"):
            self._path.with_name(self._path.name + end).unlink(missing_ok=True)

    def _rows(self, sql: str, given: Sequence[object]) -> list[Any]:
        """Run a query and return its rows. Raises NotAccepted if the file can't be read."""
        try:
            return self._reading.execute(sql, given).fetchall()
        except sqlite3.DatabaseError as error:
            raise self._failed(error) from error

    def _failed(self, error: Exception) -> NotAccepted:
        """Translate a database error into NotAccepted, and set `is_damaged` if it indicates corruption."""
        if _tells_of_damage(error):
            self.is_damaged = True
            return NotAccepted(f"{self._where} is damaged ({reason_of(error)}), and is made again. Retry later.")
        return NotAccepted(
            f"{self._where} can't be used now ({reason_of(error)}). Free some space on this disk. If that does not "
            "help, stop the service and remove the file: it is made again."
        )

    def _selected(self, ranges: Sequence[IndexRange], *, after: int = 0) -> tuple[str, list[object]]:
        """Return the SQL and parameters that select the distinct documents in the ranges."""
        parts, given = [], list[object]()
        for name, low, high in ranges:
            # With a single key SQLite finds the documents in their order.
            is_one = high == low + _BEHIND_ONE
            parts.append(
                f"SELECT {'' if is_one else 'DISTINCT '}document FROM entries "
                f"WHERE name = ? AND {'key = ?' if is_one else 'key >= ? AND key < ?'} AND document > ?"
            )
            given += [self._names.get(name, 0), low, *(() if is_one else (high,)), after]
        return " UNION ".join(parts), given

    def _name(self, text: str) -> int:
        name = self._names.get(text)
        if name is None:
            insert = self._database.execute("INSERT INTO names (text) VALUES (?)", (text,))
            name = self._names[text] = insert.lastrowid or 0
        return name

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run the block in a transaction. Raises NotAccepted if it can't be written now."""
        names = dict(self._names)
        try:
            self._database.execute("BEGIN IMMEDIATE")
            yield
            self._database.execute("COMMIT")
        except (sqlite3.DatabaseError, msgspec.DecodeError) as error:
            raise self._failed(error) from error
        finally:
            if not self._is_closed and self._database.in_transaction:
                self._database.execute("ROLLBACK")
                self._names = names


def _tells_of_damage(error: Exception) -> bool:
    if isinstance(error, msgspec.DecodeError):
        return True
    # Without the bits that tell the reason.
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_OK) & 0xFF
    return code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
