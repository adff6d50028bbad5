"""The identity of a namespace's data, and the origin by which a copy of its database is noticed.

    ropewalk.records, log 0    position 0: the `DataRecord`
                               position 1: the `_Origin`, as JSON

No log has the number 0. A table of its own would need the right to create tables at an upgrade.

    after                           server    database   table    the row's xmin
    a failover, VACUUM FULL         same      same       same     same
    pg_repack                       same      same       same     other
    pg_upgrade                      other     any        same     same
    CREATE DATABASE … TEMPLATE      same      other      same     same               a copy
    a dump, into the same server    same      any        other    other              a copy
    a dump, into another server     other     any        any      other              a copy

A provider's switchover by logical replication looks like the last line. But a running node sees that its logs are
whole in the new database, and stores the new origin. A start in another server leaves it some seconds for that.

Promise:    a database is held as a copy only if its rows were copied while no node followed them.
Not given:  noticing a physical clone, which is a failover.
Checked by: tests/storage/postgresql/test_copies.py
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.system import now_ns
from ropewalk.storage.local.identity import Hold, copied, update_record
from ropewalk.storage.ports.checkpoint_archive import StorageFull
from ropewalk.storage.postgresql.connections import Connections

_IDENTITY: Final = "SELECT payload FROM ropewalk.records WHERE log = 0 AND position = 0"
_FIRST_IDENTITY: Final = "INSERT INTO ropewalk.records VALUES (0, 0, %b) ON CONFLICT DO NOTHING RETURNING 1"
_SWAP_IDENTITY: Final = (
    "UPDATE ropewalk.records SET payload = %b WHERE log = 0 AND position = 0 AND payload = %b RETURNING 1"
)

_MAY_READ_SERVER: Final = "SELECT has_function_privilege(to_regprocedure('pg_control_system()'), 'EXECUTE')"
_SERVER: Final = "SELECT system_identifier::text FROM pg_control_system()"

_ORIGINS: Final = """
SELECT place.oid::bigint, 'ropewalk.records'::regclass::oid::bigint, stored.xmin::text::bigint, stored.payload
FROM pg_database place LEFT JOIN ropewalk.records stored ON log = 0 AND position = 1
WHERE datname = current_database()
"""

_STORE_ORIGIN: Final = """
INSERT INTO ropewalk.records SELECT 0, 1, convert_to(json_build_object(
    'server', %s::text, 'database', %s::bigint, 'table', %s::bigint, 'transaction', txid_current() & 4294967295
)::text, 'UTF8')
ON CONFLICT (log, position) DO UPDATE SET payload = excluded.payload
"""

_EVIDENCE: Final = "Its database was made from a dump or a template, or by logical replication."

_SWITCHOVER_S: Final = 10.0
"""How long a running node may take to reach the new server, whose address it gets from DNS."""

_LOOK_S: Final = 0.25


class _Origin(msgspec.Struct, frozen=True):
    """Where a row is: the system identifier if it can be read, two OIDs, and the transaction that wrote the row."""

    server: str
    database: int
    table: int
    transaction: int | None


class _Origins(NamedTuple):
    """The origin that is stored in the row, if it has one, and the row's present origin."""

    stored: _Origin | None
    present: _Origin

    @property
    def is_copy(self) -> bool:
        stored, present = self
        if stored is None:
            return False
        if stored.table != present.table:
            return True
        if stored.server and present.server and stored.server != present.server:
            # Before PostgreSQL 15, pg_upgrade changes the database's OID.
            return stored.transaction != present.transaction
        return stored.database != present.database

    @property
    def may_be_switchover(self) -> bool:
        stored, present = self
        return stored is not None and self.is_copy and not (stored.server and stored.server == present.server)


class _IdentityRow:
    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def read(self) -> bytes:
        rows = await self._connections.run(_IDENTITY)
        return bytes(rows[0][0]) if rows else b""

    async def swap(self, old: bytes, new: bytes) -> bool:
        statement, given = (_SWAP_IDENTITY, (new, old)) if old else (_FIRST_IDENTITY, (new,))
        return bool(await self._connections.run(statement, given, writes=True))


class PostgresqlRegister:
    """The `IdentityRegister` of a namespace. Its first use holds the data if the database is a copy."""

    def __init__(self, connections: Connections, start: Callable[[], Awaitable[None]]) -> None:
        self._connections, self._start = connections, start
        self._row = _IdentityRow(connections)
        self._locating = asyncio.Lock()
        self._is_located = False

    async def read(self) -> bytes:
        await self._locate()
        return await self._row.read()

    async def swap(self, old: bytes, new: bytes) -> bool:
        await self._locate()
        return await self._row.swap(old, new)

    async def follow_switchover(self, check_logs: Callable[[], Awaitable[bool]]) -> None:
        """Store the origin of the database that a running node has reconnected to, if its logs are whole there."""
        if self._is_located:
            origins = await self._read_origins()
            # The node reports these errors, and must not keep reconnecting because of them.
            with suppress(Damaged, Rejected, StorageFull):
                if origins.stored != origins.present and await check_logs():
                    await self._store(origins.present)

    async def _locate(self) -> None:
        await self._start()
        async with self._locating:
            if self._is_located:
                return
            now_s = asyncio.get_running_loop().time
            ends_s = now_s() + _SWITCHOVER_S
            while (origins := await self._read_origins()).may_be_switchover and now_s() < ends_s:
                await asyncio.sleep(_LOOK_S)
            if origins.is_copy:
                hold = Hold("copied", now_ns(), evidence=_EVIDENCE)
                await update_record(self._row, lambda record: copied(record, hold))
                await self._store(origins.present)
            elif origins.stored != origins.present:
                # A full disk doesn't prevent the start.
                with suppress(NotAccepted, OutcomeUnknown):
                    await self._store(origins.present)
            self._is_located = True

    async def _read_origins(self) -> _Origins:
        server = ""
        if await self._connections.run(_MAY_READ_SERVER) == [(True,)]:
            # Some providers refuse it only when it is called.
            with suppress(NotAccepted, Rejected):
                [(server,)] = await self._connections.run(_SERVER)
        [(database, table, transaction, payload)] = await self._connections.run(_ORIGINS)
        stored = None
        with suppress(msgspec.DecodeError):
            stored = msgspec.json.decode(payload or b"", type=_Origin)
        return _Origins(stored, _Origin(server, database, table, transaction))

    async def _store(self, origin: _Origin) -> None:
        await self._connections.run(_STORE_ORIGIN, (origin.server, origin.database, origin.table), writes=True)
