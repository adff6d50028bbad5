"""A member's rows: its roster entry, its holds on the logs, and for an ephemeral instance the lease on them.

    ropewalk.roster       member, entry
    ropewalk.needs        log, member, through      the member needs the records after `through`
    ropewalk.instances    member, lock, renewed     each session of the instance holds the advisory `lock`

Any instance deletes the rows of another whose lease has expired. That is always safe: the chain fences a leader, and
a replica whose records were trimmed loads a checkpoint. Only the server's clock is used.

Promise:    each statement that writes an instance's row also renews its lease, so no row outlasts the lease.
Checked by: tests/storage/postgresql/test_ephemeral.py, tests/storage/test_roster.py
"""

import asyncio
import logging
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.errors import RopewalkError
from ropewalk.storage.postgresql.connections import Connection, Connections, Rows, answered

LOG = logging.getLogger("ropewalk")

LEASE_S: Final = 30
"""How long a silent instance stays a member while its session lasts, as when it is frozen."""

_RECONNECT_S: Final = 3
"""How long a silent instance stays a member without a session."""

_RENEW_S: Final = 1.0

_LEAVE_S: Final = 2.0
"""How long an exit waits for the server. The lease expires anyway."""

NEEDS_TABLE: Final = """
CREATE TABLE IF NOT EXISTS ropewalk.needs (
    log int NOT NULL,
    member text NOT NULL,
    through bigint NOT NULL,
    said timestamptz NOT NULL,
    PRIMARY KEY (log, member)
);
"""
"""A member that has not reported for a day no longer blocks trimming, and copies a snapshot when it returns."""

ROSTER_TABLE: Final = "CREATE TABLE IF NOT EXISTS ropewalk.roster (member text PRIMARY KEY, entry bytea NOT NULL);"

INSTANCES_TABLE: Final = """
CREATE TABLE IF NOT EXISTS ropewalk.instances (
    member text PRIMARY KEY,
    lock int NOT NULL,
    lease interval NOT NULL,
    joined timestamptz NOT NULL DEFAULT now(),
    renewed timestamptz NOT NULL DEFAULT now()
) WITH (fillfactor = 20);
"""

# A member's writes begin with one of these two, and take its name from `own`.
_AS_NODE: Final = "WITH own AS (SELECT %s::text AS member)"
_AS_INSTANCE: Final = """
WITH own AS (
    INSERT INTO ropewalk.instances VALUES (%s, %s, make_interval(secs => %s))
    ON CONFLICT (member) DO UPDATE SET renewed = now() RETURNING member, joined
)
"""

_HOLD: Final = """
INSERT INTO ropewalk.needs SELECT log, member, through, now()
FROM own, unnest(%s::int[], %s::bigint[]) holds (log, through)
ON CONFLICT (log, member) DO UPDATE SET through = excluded.through, said = excluded.said
"""
_FORGET: Final = "DELETE FROM ropewalk.needs USING own WHERE log = %s AND needs.member = own.member"
_ENTER: Final = """
INSERT INTO ropewalk.roster SELECT member, %b FROM own ON CONFLICT (member) DO UPDATE SET entry = excluded.entry
"""
_RENEW: Final = "SELECT extract(epoch FROM joined), set_config('synchronous_commit', 'off', true) FROM own"

_VALID_HOLDS: Final = "ropewalk.needs WHERE log = %s AND said > now() - interval '1 day'"
_RELEASED: Final = f"SELECT min(through) FROM {_VALID_HOLDS}"
_PEERS: Final = f"SELECT member FROM {_VALID_HOLDS} AND member <> %s"
_OTHERS: Final = "SELECT member FROM ropewalk.needs WHERE log = %s AND member <> %s ORDER BY member"
_ROSTER: Final = "SELECT member, entry FROM ropewalk.roster"
_REMOVE: Final = """
WITH holds AS (DELETE FROM ropewalk.needs WHERE member = %s) DELETE FROM ropewalk.roster WHERE member = %s
"""

# The first keys of the advisory locks that mark an instance's sessions, and all its connections. Process ids would
# not do, since a pooler reuses them at once.
_SESSION_LOCKS: Final = 0x0052_5749
_CONNECTION_LOCKS: Final = 0x0052_5743

_HOLDERS: Final = """
SELECT pid FROM pg_locks JOIN pg_database ON pg_database.oid = database
WHERE locktype = 'advisory' AND objsubid = 2 AND datname = current_database()
"""
_SESSIONS: Final = f"{_HOLDERS} AND classid = {_SESSION_LOCKS} AND objid::int = lock"
_DISCONNECT: Final = f"""
SELECT pg_terminate_backend(pid) FROM ({_HOLDERS} AND classid = {_CONNECTION_LOCKS} AND objid::int = %s) frozen
"""

_DELETE_INSTANCES: Final = """
WITH gone AS (DELETE FROM ropewalk.instances WHERE {} RETURNING member),
    holds AS (DELETE FROM ropewalk.needs WHERE member IN (TABLE gone)),
    entries AS (DELETE FROM ropewalk.roster WHERE member IN (TABLE gone))
SELECT member, lock, member IN (TABLE gone) FROM ropewalk.instances
"""
_EXPIRE: Final = _DELETE_INSTANCES.format(f"""member IN (
    SELECT member FROM ropewalk.instances
    WHERE member <> %s AND (renewed < now() - lease
        OR (renewed < now() - interval '{_RECONNECT_S} s' AND NOT EXISTS ({_SESSIONS})))
    FOR UPDATE SKIP LOCKED
)""")
_LEAVE: Final = _DELETE_INSTANCES.format(f"member = %s AND NOT EXISTS ({_SESSIONS} AND pid <> %s)")
"""The statement that removes an instance, unless another of its workers has a session."""


class MemberRows:
    """The rows of a node, which last while it is down."""

    def __init__(self, connections: Connections, member: str) -> None:
        self._connections = connections
        self._member = member
        self._holds: dict[int, Position] = {}

    async def release(self, log: int, through: Position) -> Position:
        """Release this member's hold on a log up to `through`, and return how far it can be trimmed."""
        self._holds[log] = through
        await self._write(_HOLD, [log], [through])
        [(released,)] = await self._connections.run(_RELEASED, (log,))
        # This member may have been removed since the write.
        return min(through, Position(released or START))

    async def forget(self, log: int) -> None:
        """Delete this member's hold on a log."""
        self._holds.pop(log, None)
        await self._write(_FORGET, log)

    async def others(self, log: int) -> Sequence[str]:
        """Return the names of the other members that hold a log."""
        return [member for (member,) in await self._connections.run(_OTHERS, (log, self._member))]

    async def peers(self, log: int) -> Sequence[str]:
        """Return the `others` without the nodes that have been away for so long that their holds have expired."""
        return [member for (member,) in await self._connections.run(_PEERS, (log, self._member))]

    async def read_roster(self) -> Mapping[str, bytes]:
        """Return each member's roster entry by its name."""
        return {member: bytes(entry) for member, entry in await self._connections.run(_ROSTER)}

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this member's roster entry."""
        await self._write(_ENTER, entry)

    async def remove(self, member: str) -> None:
        """Delete another member's roster entry, and its holds on all logs."""
        await self._connections.run(_REMOVE, (member, member))

    async def expire_instances(self) -> set[str]:
        """Remove the instances whose leases have expired, and return the names of the rest."""
        remaining = set()
        for member, lock, has_expired in await self._connections.run(_EXPIRE, (self._member,)):
            if not has_expired:
                remaining.add(member)
                continue
            LOG.info("The instance %s has ended or is frozen, and is no longer a member.", member)
            # A frozen instance keeps its connections, and keeps the server from discarding notifications.
            # Ending those of another role may be refused.
            with suppress(RopewalkError):
                await self._connections.run(_DISCONNECT, (lock,))
        return remaining

    async def _write(self, statement: str, *given: object) -> Rows:
        return await self._connections.run(f"{_AS_NODE} {statement}", (self._member, *given))


class LeasedRows(MemberRows):
    """The rows of an ephemeral instance. `listeners` are called when another has left, or this one has rejoined."""

    def __init__(
        self, connections: Connections, member: str, lease_s: int, listeners: Sequence[Callable[[], None]]
    ) -> None:
        super().__init__(connections, member)
        self._lease_s = lease_s
        self._listeners = listeners
        self._lock = zlib.crc32(member.encode()) >> 1
        connections.on_connect = f"SELECT 1 FROM pg_advisory_lock_shared({_CONNECTION_LOCKS}, {self._lock})"
        self._session = 0
        self._joined: object = None
        self._instances: set[str] = set()
        self._turn = asyncio.Lock()
        """Keeps the writes in order. They would also wait for the lease's row, each holding a connection."""
        self._tasks = asyncio.TaskGroup()
        self._renewing: asyncio.Task[None] | None = None

    async def entered(self, connection: Connection, session: int) -> None:
        """Mark a new session as this instance's."""
        self._session = session
        await answered(connection, f"SELECT 1 FROM pg_advisory_lock_shared({_SESSION_LOCKS}, {self._lock})")

    async def join(self) -> None:
        """Remove the expired instances, take the lease, and keep doing both until `leave`."""
        if self._renewing is None:
            await self._renew()
            await self.expire_instances()
            # Entered by hand, since it ends with `leave`. Its task raises nothing.
            await self._tasks.__aenter__()
            self._renewing = self._tasks.create_task(self._renew_for_ever())

    async def leave(self) -> None:
        """Stop renewing the lease, and delete this instance's rows. Close the session first."""
        renewing, self._renewing = self._renewing, None
        if renewing is None:
            return
        renewing.cancel()
        await self._tasks.__aexit__(None, None, None)
        with suppress(RopewalkError, TimeoutError):
            async with asyncio.timeout(_LEAVE_S):
                await self._connections.run(_LEAVE, (self._member, self._session), turn=self._turn)

    async def expire_instances(self) -> set[str]:
        remaining = await super().expire_instances()
        departed = self._instances - remaining
        self._instances = remaining
        if departed:
            self._notify()
        return remaining

    async def _renew_for_ever(self) -> None:
        now_s = asyncio.get_running_loop().time
        expires_from_s = now_s()
        while True:
            await asyncio.sleep(_RENEW_S)
            try:
                await self._renew()
                if now_s() >= expires_from_s:
                    await self.expire_instances()
            except RopewalkError as error:
                LOG.debug("The lease of %s can't be renewed now: %s", self._member, error)
                # After an outage of the server, the others need time to renew theirs too.
                expires_from_s = now_s() + _RECONNECT_S

    async def _renew(self) -> None:
        [(joined, _)] = await self._write(_RENEW)
        if self._joined not in (None, joined):
            await self._write(_HOLD, [*self._holds], [*self._holds.values()])
            LOG.warning("%s was frozen or disconnected until its lease expired. It has rejoined.", self._member)
            self._notify()
        self._joined = joined

    def _notify(self) -> None:
        for listener in self._listeners:
            listener()

    async def _write(self, statement: str, *given: object) -> Rows:
        lease = (self._member, self._lock, self._lease_s)
        return await self._connections.run(f"{_AS_INSTANCE} {statement}", (*lease, *given), turn=self._turn)
