"""The PostgreSQL engine: logs and checkpoints in a database, and snapshots and segment stores in a local folder.

Its options are in `ropewalk.storage.postgresql.url`.

Checked by: tests/storage/postgresql/
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.host.folders import exists
from ropewalk.net.heartbeat_channel import SendHeartbeat
from ropewalk.net.rpc import RpcTransport
from ropewalk.storage.local.files import FileSegmentStore, FileSnapshots
from ropewalk.storage.local.namespaces import FirstStart, lock_folder, postgresql_schema
from ropewalk.storage.local.roster import delete_replica_folder, replica_folder
from ropewalk.storage.ports.checkpoint_archive import CheckpointArchive
from ropewalk.storage.ports.engine import EphemeralReplica, Storage
from ropewalk.storage.ports.snapshots import StoredSnapshots
from ropewalk.storage.postgresql import chunk_store, log, members, rpc
from ropewalk.storage.postgresql.chunk_store import PostgresqlChunkStore
from ropewalk.storage.postgresql.connections import CONNECTIONS_MAX, Connection, Connections, answered
from ropewalk.storage.postgresql.identity import PostgresqlRegister
from ropewalk.storage.postgresql.instances import open_instance
from ropewalk.storage.postgresql.log import PostgresqlLog, number_of
from ropewalk.storage.postgresql.losses import LossWatch
from ropewalk.storage.postgresql.members import LeasedRows, MemberRows
from ropewalk.storage.postgresql.notifications import Notifications
from ropewalk.storage.postgresql.rpc import PostgresqlRpcTransport
from ropewalk.storage.postgresql.session import HEARTBEAT, Session
from ropewalk.storage.postgresql.url import Ephemeral, parse_url
from ropewalk.storage.transfer.snapshot_transfer import RemoteSnapshots, SnapshotServer, check_name, member_of

LOG = logging.getLogger("ropewalk")

_HAS_INSTANCES: Final = "SELECT to_regclass('ropewalk.instances') IS NOT NULL"

_WRITTEN: Final = "SELECT 1 FROM ropewalk.logs WHERE service = %s AND partition = %s AND last > 0"

_HOMES_TABLE: Final = """
CREATE TABLE IF NOT EXISTS ropewalk.home_regions (version bigint PRIMARY KEY, document bytea NOT NULL);
INSERT INTO ropewalk.home_regions SELECT 0, '' WHERE NOT EXISTS (SELECT FROM ropewalk.home_regions);
"""
"""A table of one row. It is created at its first use, so that an upgrade needs no right to create tables."""

_HOMES: Final = "SELECT version, document FROM ropewalk.home_regions"
_SET_HOMES: Final = (
    "UPDATE ropewalk.home_regions SET version = version + 1, document = %b WHERE version = %s RETURNING 1"
)

_FOUND: Final = "SELECT to_regnamespace(%s) IS NOT NULL" + 4 * ", to_regclass(%s) IS NOT NULL"
_ONE_AT_A_TIME: Final = "SELECT pg_advisory_xact_lock(5392197);"


class PostgresqlEngine:
    """An engine with logs in one database, and snapshots and segments in this node's folder."""

    def __init__(
        self,
        parameters: Mapping[str, str],
        folder: Path,
        *,
        name: str | None = None,
        listen: tuple[str, int] = ("", 0),
        namespace: str | None = None,
        holds_checkpoints: bool = True,
        pool_size: int = CONNECTIONS_MAX,
        ephemeral: Ephemeral | None = None,
    ) -> None:
        self.is_ephemeral = ephemeral is not None
        self._holds_checkpoints = holds_checkpoints
        self._connections = Connections(parameters, postgresql_schema(namespace), pool_size)
        with ExitStack() as locks:
            if ephemeral is not None:
                name, folder = locks.enter_context(open_instance(folder, ephemeral.key, name))
            locks.callback(lock_folder(folder, namespace).release)
            self._locks = locks.pop_all()
        self._folder = folder
        self.member = name or member_of(folder)
        self.membership_listeners: list[Callable[[], None]] = []
        self._lease: LeasedRows | None = None
        if ephemeral is not None:
            self._lease = LeasedRows(self._connections, self.member, ephemeral.lease_s, self.membership_listeners)
        self._rows = self._lease or MemberRows(self._connections, self.member)
        self._first_start = FirstStart(folder, self.member, f"PostgreSQL at {self._connections.server}", namespace)
        self._nodes = PostgresqlRpcTransport(self._connections, listen, relays=self.is_ephemeral)
        self.switchboard: RpcTransport = self._nodes
        self._session = Session(self._connections, entered=self._entered, left=self._nodes.left)
        self.heartbeat_listeners = self._session.heartbeat_listeners
        self.heartbeat_listeners.append(self._nodes.reachability.note_heartbeat)
        self.losses = LossWatch()
        self.identity_register = PostgresqlRegister(self._connections, self._start)
        self._parameters = parameters
        self._starting = asyncio.Lock()
        self._is_started = False
        self._opened: defaultdict[tuple[str, int], AsyncExitStack] = defaultdict(AsyncExitStack)
        """The RPC registrations of each open partition."""
        self._has_opened = False
        self._has_warned_of_instances = False

    @property
    def folder(self) -> Path:
        """The folder that holds this node's snapshots and blobs."""
        return self._folder

    async def open(self, service: str, partition: int) -> Storage:
        """Open the storage of one partition, creating it if it is new."""
        await self._start()
        number, name = await number_of(self._connections, service, partition), f"{service}/{partition}"
        if not self._has_opened:
            await check_name(self.switchboard, f"snapshots/{name}/{self.member}", member=self.member)
            self._has_opened = True
        release = partial(self._release, number)
        on_loss = partial(self.losses.note, name)
        log = PostgresqlLog(
            self._connections, self._session, number, f"The log of {name}", release=release, on_loss=on_loss
        )
        self.losses.checks[name] = log.check_end
        folder = replica_folder(self._folder, service, partition)
        snapshots, shelf = FileSnapshots(folder / "snapshots"), FileSegmentStore(folder / "shelf")
        oldest, archive = min(await snapshots.positions(), default=START), None
        if self._holds_checkpoints:
            archive = CheckpointArchive(PostgresqlChunkStore(self._connections, number), self.member)
            # A node with checkpoints=off doesn't read the catalog, but it respects this hold.
            oldest = min(oldest, (await archive.catalog()).trim_limit)
        # Before anything is read: from now on no other member trims what this one has yet to read.
        await self._rows.release(number, oldest)
        holders = await self._rows.others(number)
        if not self.is_ephemeral:
            self._first_start.report(service, holders)
        others = [RemoteSnapshots(self.switchboard, f"snapshots/{name}/{member}") for member in holders]
        giving = SnapshotServer(StoredSnapshots(snapshots, shelf))
        await self._opened[service, partition].enter_async_context(
            self.switchboard.answering(f"snapshots/{name}/{self.member}", giving.answer)
        )
        ephemeral = EphemeralReplica(partial(self._rows.peers, number), on_loss) if self.is_ephemeral else None
        return Storage(log, snapshots, shelf, others=others, archive=archive, ephemeral=ephemeral)

    async def _release(self, log: int, through: Position) -> Position:
        """Release this node's hold on a log, and return how far it can be trimmed.

        An ephemeral instance starts from the database's checkpoints. So a node that writes none respects them too.
        """
        if not self._holds_checkpoints and await self._connections.run(_HAS_INSTANCES) == [(True,)]:
            catalog = await CheckpointArchive(PostgresqlChunkStore(self._connections, log), self.member).catalog()
            if catalog.trim_limit < through and not self._has_warned_of_instances:
                self._has_warned_of_instances = True
                LOG.warning(
                    "This node has checkpoints=off, but keeps the records that ephemeral instances need. The logs "
                    "grow while none runs. Remove checkpoints=off, or, if no instance will start again, run "
                    "`DROP TABLE %s.instances`.",
                    self._connections.schema,
                )
            through = min(through, catalog.trim_limit)
        return await self._rows.release(log, through)

    async def has_records(self, service: str, partition: int) -> bool:
        """Return True if a partition's log was ever written to."""
        await self._start()
        return bool(await self._connections.run(_WRITTEN, (service, partition)))

    async def read_roster(self) -> Mapping[str, bytes]:
        """Return each node's roster entry by its name."""
        await self._start()
        return await self._rows.read_roster()

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this node's roster entry."""
        await self._rows.write_roster_entry(entry)

    async def expire_instances(self) -> Collection[str]:
        """Remove the ephemeral instances whose leases have expired, and return the names of the rest."""
        return await self._rows.expire_instances()

    async def read_home_regions(self) -> tuple[int, bytes]:
        """Return the version and the document of the home regions."""
        rows = await self._connections.run(_HOMES) if await self._has_homes() else ()
        return (rows[0][0], bytes(rows[0][1])) if rows else (0, b"")

    async def write_home_regions(self, document: bytes, after: int) -> int | None:
        """Replace version `after` of the home regions. Return the new version, or None on a conflict."""

        async def create(connection: Connection) -> None:
            await connection.execute(self._connections.in_schema(_ONE_AT_A_TIME + _HOMES_TABLE))

        if not await self._has_homes():
            await self._connections.prepare(create)
        return after + 1 if await self._connections.run(_SET_HOMES, (document, after), writes=True) else None

    async def _has_homes(self) -> bool:
        await self._start()
        [(exists,)] = await self._connections.run("SELECT to_regclass('ropewalk.home_regions') IS NOT NULL")
        return bool(exists)

    async def remove_member(self, member: str) -> None:
        """Delete another node's roster entry, and its holds on all logs."""
        await self._rows.remove(member)

    def has_replica(self, service: str, partition: int) -> bool:
        """Return True if this node has opened a partition, and not dropped it since."""
        return exists(replica_folder(self._folder, service, partition))

    async def drop_replica(self, service: str, partition: int) -> None:
        """Close a partition's storage, release this node's hold on its log, and delete its local files."""
        await self._opened.pop((service, partition), AsyncExitStack()).aclose()
        number = await number_of(self._connections, service, partition)
        await self._rows.forget(number)
        await asyncio.to_thread(delete_replica_folder, replica_folder(self._folder, service, partition))

    @asynccontextmanager
    async def heartbeat_sender(self) -> AsyncIterator[SendHeartbeat]:
        """Open a separate connection for heartbeats: see `ropewalk.net.heartbeat_channel`."""
        # A pool, since that replaces a connection which the server has closed meanwhile.
        pool = Connections(self._parameters, self._connections.schema)
        pool.on_connect = self._connections.on_connect

        async def send(heartbeat: bytes) -> None:
            await pool.run("SELECT pg_notify(%s, %s)", (pool.schema, f"{HEARTBEAT}:{heartbeat.hex()}"))

        try:
            await pool.run("SELECT 1")
            yield send
        finally:
            await pool.close()

    async def stop_statements(self) -> None:
        """Refuse all further reads and writes of the database. The local files stay usable."""
        await self._connections.close()

    async def close(self) -> None:
        """Close the connections, and release the folder. An ephemeral instance leaves its cluster."""
        try:
            while self._opened:
                await self._opened.popitem()[1].aclose()
            await self._nodes.close()
            await self._session.close()
            # A session that was reconnecting has opened the port and the relay again.
            await self._nodes.close()
            if self._lease is not None:
                await self._lease.leave()
            await self._connections.close()
        finally:
            self._locks.close()

    async def _start(self) -> None:
        """Create the tables if needed, and start this node's session."""
        async with self._starting:
            if not self._is_started:
                await self._connections.check_pool_mode()
                await self._connections.prepare(self._create)
                await self._session.start()
                self._is_started = True
            if self._lease is not None:
                await self._lease.join()

    async def _entered(self, connection: Connection, session: int, notifications: Notifications) -> None:
        if self._lease is not None:
            await self._lease.entered(connection, session)
        await self._nodes.entered(connection, session, notifications)
        self.losses.is_check_due.set()
        await self.identity_register.follow_switchover(self.losses.are_logs_whole)

    async def _create(self, connection: Connection) -> None:
        schema = self._connections.schema
        last_tables = [f"{schema}.{table}" for table in ("needs", "checkpoint_chunks", "roster", "instances")]
        [(has_schema, has_tables, has_chunks, has_roster, has_instances)] = await answered(
            connection, _FOUND, (schema, *last_tables)
        )
        if not has_tables:
            create_schema = "" if has_schema else f"CREATE SCHEMA IF NOT EXISTS {schema};"
            script = (_ONE_AT_A_TIME, create_schema, log.TABLES, rpc.TABLES, members.NEEDS_TABLE)
            await connection.execute(self._connections.in_schema("".join(script)))
        if self._holds_checkpoints and not has_chunks:
            await connection.execute(self._connections.in_schema(_ONE_AT_A_TIME + chunk_store.TABLES))
        if not has_roster:
            await connection.execute(self._connections.in_schema(_ONE_AT_A_TIME + members.ROSTER_TABLE))
        if self.is_ephemeral and not has_instances:
            await connection.execute(self._connections.in_schema(_ONE_AT_A_TIME + members.INSTANCES_TABLE))


def open_postgresql(url: str) -> PostgresqlEngine:
    """Return the engine for a URL. Raises Rejected if the URL is invalid."""
    return PostgresqlEngine(**parse_url(url)._asdict())
