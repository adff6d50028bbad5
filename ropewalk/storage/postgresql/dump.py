"""A local copy of all logs in a database, for a reader that is no node.

One read-only transaction reads each log's newest checkpoint and its later records. A partition sends a message only
after committing its record, so the transaction's snapshot is a consistent cut.

Promise:    the copy has every record that was acknowledged before it began. Nothing is written to the database.
Checked by: tests/app/data_tools/test_release_gate.py
"""

from collections.abc import Sequence
from typing import Final, cast

import psycopg

from ropewalk.core.chain import START, Position
from ropewalk.core.partitioning import log_name
from ropewalk.errors import Damaged, Rejected
from ropewalk.storage.local.namespaces import postgresql_schema
from ropewalk.storage.local.sqlite import SqliteEngine, SqliteLog
from ropewalk.storage.ports.checkpoint_archive import CheckpointArchive
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.snapshots import copy_snapshot
from ropewalk.storage.postgresql.chunk_store import PostgresqlChunkStore
from ropewalk.storage.postgresql.connections import Connection, Connections, Rows, answered
from ropewalk.storage.postgresql.url import parse_url

_BEGIN: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
_TABLES: Final = (
    "SELECT to_regclass('ropewalk.logs') IS NOT NULL, to_regclass('ropewalk.checkpoint_chunks') IS NOT NULL"
)
_LOGS: Final = "SELECT id, service, partition, last, trimmed FROM ropewalk.logs WHERE last > 0 ORDER BY id"
_RECORDS: Final = """
SELECT position, payload FROM (
    SELECT position, payload, sum(octet_length(payload)) OVER (ORDER BY position) - octet_length(payload) AS before
    FROM (SELECT * FROM ropewalk.records WHERE log = %s AND position > %s ORDER BY position LIMIT 1000) few
) page WHERE before < 16777216 ORDER BY position
"""
"""The query for the next thousand records, or fewer if they exceed 16 MiB."""


async def dump_logs(url: str, target: SqliteEngine) -> None:
    """Copy the logs at an engine URL into an empty engine. A database without logs leaves it empty."""
    parsed = parse_url(url)
    pool = Connections(parsed.parameters, postgresql_schema(parsed.namespace))
    async with pool.connected() as connection:
        transaction = _Transaction(pool, connection)
        await transaction.run(_BEGIN)
        [(has_logs, has_checkpoints)] = await transaction.run(_TABLES)
        if not has_logs:
            return
        for log, service, partition, last, trimmed in await transaction.run(_LOGS):
            name = log_name(service, partition)
            storage = await target.open(service, partition)
            base = await _copy_checkpoint(transaction, log, storage) if has_checkpoints else START
            if base < trimmed:
                raise Rejected(
                    f"The database has no checkpoint of {name} that its log continues, as with checkpoints=off. "
                    "Read from a running node or a backup instead."
                )
            end = await _copy_records(transaction, log, cast(SqliteLog, storage.log), after=base)
            if end < last:
                raise Damaged(f"The log of {name}: the record at position {end + 1} is missing. Restore a backup.")


class _Transaction:
    """The statements of one transaction. No error is worth a retry, since it ends the transaction."""

    def __init__(self, pool: Connections, connection: Connection) -> None:
        self._pool = pool
        self._connection = connection

    async def run(self, statement: str, given: Sequence[object] = (), *, writes: bool = False) -> Rows:
        if writes:
            raise Rejected("A copy only reads the database.")
        try:
            return await answered(self._connection, self._pool.in_schema(statement), given)
        except psycopg.Error as error:
            reason = " ".join(str(error).split())
            raise Rejected(f"Can't copy the data from PostgreSQL at {self._pool.server}: {reason}") from error


async def _copy_checkpoint(transaction: _Transaction, log: int, storage: Storage) -> Position:
    """Copy a log's newest checkpoint, and return its position, or START if it has none."""
    checkpoints = CheckpointArchive(PostgresqlChunkStore(transaction, log), member="")
    position = (await checkpoints.catalog()).newest
    if position != START:
        await storage.log.skip(through=position)
        await copy_snapshot(checkpoints, position, storage.snapshots, storage.shelf, reuses_blobs=False)
    return position


async def _copy_records(transaction: _Transaction, log: int, target: SqliteLog, *, after: Position) -> Position:
    """Copy the records up to the first gap, and return the last position. Those beyond a gap were sent ahead."""
    while True:
        rows = await transaction.run(_RECORDS, (log, after))
        payloads = [payload for expected, (position, payload) in enumerate(rows, after + 1) if position == expected]
        if not payloads:
            return after
        after = await target.extend(payloads)
