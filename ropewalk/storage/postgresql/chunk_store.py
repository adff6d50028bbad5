"""The checkpoints of all logs, in two tables.

    ropewalk.checkpoint_catalogs    log, version, content
    ropewalk.checkpoint_chunks      log, name, number, content

Promise:    that of `ropewalk.storage.ports.checkpoint_archive.ChunkStore`.
Checked by: tests/storage/test_checkpoint_archive.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from ropewalk.storage.ports.checkpoint_archive import CHUNK_BYTES
from ropewalk.storage.postgresql.connections import Rows

TABLES: Final = """
CREATE TABLE IF NOT EXISTS ropewalk.checkpoint_catalogs (
    log int PRIMARY KEY,
    version bigint NOT NULL,
    content bytea NOT NULL
);
CREATE TABLE IF NOT EXISTS ropewalk.checkpoint_chunks (
    log int NOT NULL,
    name text NOT NULL,
    number int NOT NULL,
    content bytea NOT NULL,
    PRIMARY KEY (log, name, number)
);
ALTER TABLE ropewalk.checkpoint_chunks ALTER COLUMN content SET STORAGE EXTERNAL;
"""

_CATALOG: Final = "SELECT version, content FROM ropewalk.checkpoint_catalogs WHERE log = %s"
_FIRST: Final = "INSERT INTO ropewalk.checkpoint_catalogs VALUES (%s, 1, %b) ON CONFLICT DO NOTHING RETURNING version"
_SWAP: Final = """
UPDATE ropewalk.checkpoint_catalogs SET version = version + 1, content = %b WHERE log = %s AND version = %s
RETURNING version
"""
_PUT: Final = """
INSERT INTO ropewalk.checkpoint_chunks VALUES (%s, %s, %s, %b)
ON CONFLICT (log, name, number) DO UPDATE SET content = excluded.content
"""
_GET: Final = "SELECT content FROM ropewalk.checkpoint_chunks WHERE log = %s AND name = %s AND number = %s"
_COUNTS: Final = "SELECT name, count(*) FROM ropewalk.checkpoint_chunks WHERE log = %s GROUP BY name"
_REMOVE: Final = "DELETE FROM ropewalk.checkpoint_chunks WHERE log = %s AND name = %s"


class StatementRunner(Protocol):
    """A pool of connections, or one transaction."""

    async def run(self, statement: str, given: Sequence[object] = (), *, writes: bool = False) -> Rows:
        """Run a statement and return its rows."""
        ...


class PostgresqlChunkStore:
    """The `ChunkStore` of one log."""

    chunk_bytes = CHUNK_BYTES

    def __init__(self, connections: StatementRunner, log: int) -> None:
        self._run = connections.run
        self._log = log

    async def read_catalog(self) -> tuple[int, bytes]:
        rows = await self._run(_CATALOG, (self._log,))
        return (rows[0][0], rows[0][1]) if rows else (0, b"")

    async def swap_catalog(self, version: int, content: bytes) -> int | None:
        statement, given = (_SWAP, (content, self._log, version)) if version else (_FIRST, (self._log, content))
        rows = await self._run(statement, given, writes=True)
        return int(rows[0][0]) if rows else None

    async def put(self, name: str, number: int, content: bytes) -> None:
        await self._run(_PUT, (self._log, name, number, content), writes=True)

    async def get(self, name: str, number: int) -> bytes | None:
        rows = await self._run(_GET, (self._log, name, number))
        return bytes(rows[0][0]) if rows else None

    async def chunk_counts(self) -> Mapping[str, int]:
        return {row[0]: row[1] for row in await self._run(_COUNTS, (self._log,))}

    async def remove(self, name: str) -> None:
        await self._run(_REMOVE, (self._log, name))
