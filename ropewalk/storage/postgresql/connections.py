"""A node's connection pool for one PostgreSQL server, and translation to Ropewalk's errors.

Each statement is its own transaction. It is never interrupted: if its caller is cancelled, it runs to completion.

Promise:    a statement that `run` returned from is durable, whatever the database's `synchronous_commit` is.
Checked by: tests/storage/postgresql/
"""

import asyncio
import os
import select
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from time import monotonic
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors
from psycopg.conninfo import make_conninfo

from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.io_timeouts import IoTimer
from ropewalk.host.tasks import is_set_within
from ropewalk.storage.ports.checkpoint_archive import StorageFull

Connection = psycopg.AsyncConnection[tuple[Any, ...]]
Rows = Sequence[tuple[Any, ...]]

CONNECTIONS_MAX: Final = 16
"""The default `pool_size`: the most connections for statements. The session and its heartbeats use one more each."""

_IDLE_S: Final = 5.0
"""The period after which a pool closes the connections that it has not needed."""

_QUIET_SHARE: Final = 0.2
"""A pool is quiet while all its statements would keep one connection busy for less than this share of the time."""

_QUIET_CONNECTIONS: Final = 2
"""The size to which a quiet pool shrinks. Idle partitions poll their logs in step, and would keep all in use."""

_QUIET_WAIT_S: Final = 0.02
"""How long a statement waits before a quiet pool grows: about as long as a new connection takes."""

_GROW_AGAIN_S: Final = 1.0
"""How long a pool makes do with its connections after the server has refused a further one."""

_OLDEST_SERVER: Final = 14

_ANSWER_S: Final = 10.0
"""The statement timeout, after which the connection is dropped."""

_USUAL: Final = {
    # Where the URL names several servers: the one that takes records.
    "target_session_attrs": "read-write",
    "connect_timeout": "5",
    # A machine that is gone is noticed after five seconds, not after two hours.
    "keepalives_idle": "2",
    "keepalives_interval": "1",
    "keepalives_count": "3",
    "tcp_user_timeout": "5000",
    "application_name": "ropewalk",
}

_WAITS_FOR_STANDBY: Final = "syncrep.c"
"""The PostgreSQL source file that warns of a cancelled wait for a standby. The warning has no code of its own."""

_NEON_STANDBY: Final = "walproposer"
"""The name of Neon's standby, which makes commits durable although `fsync` is always off there."""

_NOTHING: Final = nullcontext()

_SESSION: Final = """
SELECT current_setting('fsync'), current_setting('synchronous_standby_names'),
    set_config('client_min_messages', 'warning', false),
    set_config('synchronous_commit', CASE current_setting('synchronous_commit')
        WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false),
    set_config('default_transaction_isolation', 'read committed', false),
    set_config('lock_timeout', '5s', false),
    set_config('idle_session_timeout', '0', false),
    set_config('tcp_keepalives_idle', '2', false),
    set_config('tcp_keepalives_interval', '1', false),
    set_config('tcp_keepalives_count', '3', false)
"""
"""The statement that configures each new connection, and reads the server's durability settings.

Concurrent statements on one row must wait for each other. A stricter isolation level would fail them instead.

An abandoned append may still lock its log while it waits for a standby. `lock_timeout` limits later appends' wait, so
that the server's connections don't run out.

`client_min_messages` is reset because a role or database may hide warnings, and only a warning reports a cancelled
wait.
"""


class _FreeConnection(NamedTuple):
    connection: Connection
    since_s: float


class Connections:
    """A pool of connections that open on demand, and close when idle. Each runs one statement at a time.

    Statements name their tables as `ropewalk.TABLE`, and run against `schema`.
    """

    def __init__(
        self,
        parameters: Mapping[str, str],
        schema: str = "ropewalk",
        pool_size: int = CONNECTIONS_MAX,
        *,
        idle_s: float = _IDLE_S,
    ) -> None:
        self.schema = schema
        self.on_connect = ""
        """A further statement that each new connection runs."""
        self._conninfo = make_conninfo("", **{**_USUAL, **parameters})
        self.server = _shown(parameters)
        self.failure: RopewalkError | None = None
        """Why the last attempt to open a connection failed, or None if it succeeded."""
        self._idle_s = idle_s
        self._free: list[_FreeConnection] = []
        """A stack, so that surplus connections stay unused at its bottom."""
        self._has_returned = asyncio.Event()
        """Set whenever a statement ends, for those that wait for its connection."""
        self._grows_from_s = 0.0
        """The time before which the server is not asked for a further connection."""
        self._busy_s = 0.0
        """The total duration of the statements in this period of `idle_s`."""
        self._was_quiet = False
        """True if the pool was quiet in the last period."""
        self._used: set[Connection] = set()
        self._room = asyncio.Semaphore(pool_size)
        self._pool_size, self._pending = pool_size, 0
        self._tasks: asyncio.TaskGroup | None = None
        self._is_closed = asyncio.Event()

    @property
    def is_half_idle(self) -> bool:
        """True if the statements that run or wait need less than half of the pool."""
        return 2 * self._pending < self._pool_size

    async def run(
        self,
        statement: str,
        given: Sequence[object] = (),
        *,
        writes: bool = False,
        turn: AbstractAsyncContextManager[object] = _NOTHING,
    ) -> Rows:
        """Run a statement and return its rows. Statements with the same `turn` run one at a time.

        Rejected        a server setting must be changed first
        NotAccepted     the server is unreachable or refused the statement: nothing was written
        OutcomeUnknown  a statement that `writes` got no response
        """
        if self._is_closed.is_set():
            raise NotAccepted("The connections to PostgreSQL are closed.")
        statement = self.in_schema(statement)
        if self._tasks is None:
            # Entered by hand, since it ends with `close`. Its tasks raise nothing.
            self._tasks = await asyncio.TaskGroup().__aenter__()
            self._tasks.create_task(self._close_idle())
        self._pending += 1
        try:
            running = self._tasks.create_task(self._outcome(statement, given, turn, writes=writes))
            outcome = await asyncio.shield(running)
        finally:
            self._pending -= 1
        if isinstance(outcome, RopewalkError):
            raise outcome
        return outcome

    def in_schema(self, statement: str) -> str:
        """Rewrite a statement's table names to use this namespace's schema."""
        return statement.replace("ropewalk.", f"{self.schema}.")

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Connection]:
        """Open a dedicated connection for the duration of the block."""
        connection = await self._open()
        try:
            yield connection
        finally:
            await connection.close()

    async def prepare(self, prepare: Callable[[Connection], Awaitable[None]]) -> None:
        """Run a setup function, such as schema creation, on its own connection. Raises RopewalkError like `run`."""
        async with self._room:
            # It takes the place of one in the pool.
            if self._free:
                await self._free.pop().connection.close()
            async with self.connected() as connection:
                try:
                    await prepare(connection)
                except psycopg.Error as error:
                    raise self.translated(error) from error

    async def check_pool_mode(self) -> None:
        """Raise Rejected if a pooler shares the server's sessions among its clients.

        Call it first, or this pool's settings would stay in sessions that other programs get.
        """
        try:
            # A connection's own `async with` leaves it open if its exit is cancelled.
            async with AsyncExitStack() as stack:
                first = await self._connect()
                stack.push_async_callback(first.close)
                # A pooler announces a process id of its own, since cancellations must go through it.
                if await _session_of(first) == first.info.backend_pid:
                    return
                second = await self._connect()
                stack.push_async_callback(second.close)
                if await _have_own_sessions(first, second):
                    return
        except psycopg.Error as error:
            raise self._unusable(error) from error
        raise Rejected(
            f"PostgreSQL at {self.server} is behind a connection pooler in transaction mode or statement mode, such "
            "as PgBouncer. Ropewalk needs its own sessions, for LISTEN and advisory locks. Use the database's direct "
            "URL, or a pool in session mode."
        )

    async def close(self) -> None:
        """Close all connections. Statements in flight may still have taken effect."""
        self._is_closed.set()
        for connection in self._used:
            cut(connection)
        if self._tasks is not None:
            await self._tasks.__aexit__(None, None, None)
            self._tasks = None
        await self._close_free()

    async def _outcome(
        self, statement: str, given: Sequence[object], turn: AbstractAsyncContextManager[object], *, writes: bool
    ) -> Rows | RopewalkError:
        async with turn, self._room:
            outcome = await self._attempt(statement, given)
            if writes or not isinstance(outcome, OutcomeUnknown):
                return outcome
            # A read loses nothing. Its connection may be older than the server, which was started again.
            outcome = await self._attempt(statement, given)
            return NotAccepted(str(outcome)) if isinstance(outcome, OutcomeUnknown) else outcome

    async def _attempt(self, statement: str, given: Sequence[object]) -> Rows | RopewalkError:
        try:
            connection = await self._take()
        except RopewalkError as error:
            return error
        self._used.add(connection)
        began_s = monotonic()
        try:
            return await answered(connection, statement, given)
        except psycopg.Error as error:
            return self.translated(error)
        except RopewalkError as error:
            return error
        finally:
            self._used.discard(connection)
            self._has_returned.set()
            self._busy_s += monotonic() - began_s
            if connection.closed:
                # The others have probably been lost with it.
                await self._close_free()
            else:
                self._free.append(_FreeConnection(connection, monotonic()))

    async def _take(self) -> Connection:
        """Return a free connection, or a new one. While the pool should not grow, wait for one that is in use."""
        began_s = monotonic()
        while True:
            if self._free and _has_ended(self._free[-1].connection):
                await self._close_free()
            if self._free:
                return self._free.pop().connection
            opens_s = self._grows_from_s
            if self._was_quiet and self._is_quiet and len(self._used) >= _QUIET_CONNECTIONS:
                opens_s = max(opens_s, began_s + _QUIET_WAIT_S)
            if self._used and monotonic() < opens_s:
                self._has_returned.clear()
                await is_set_within(self._has_returned, opens_s - monotonic())
                continue
            try:
                return await self._open()
            except NotAccepted:
                # Other programs may have taken the places of the connections that were closed as idle.
                if not self._used and not self._free:
                    raise
                self._grows_from_s = monotonic() + _GROW_AGAIN_S

    async def _close_idle(self) -> None:
        while not await is_set_within(self._is_closed, self._idle_s):
            self._was_quiet = self._is_quiet
            self._busy_s = 0.0
            while self._free and len(self._free) + len(self._used) > _QUIET_CONNECTIONS:
                if not self._was_quiet and monotonic() - self._free[0].since_s < self._idle_s:
                    break
                await self._free.pop(0).connection.close()

    @property
    def _is_quiet(self) -> bool:
        return self._busy_s < _QUIET_SHARE * self._idle_s

    async def _open(self) -> Connection:
        """Open a connection. Raises NotAccepted on failure, and Rejected if the server could lose records."""
        async with AsyncExitStack() as opening:
            try:
                connection = await self._connect()
                opening.push_async_callback(connection.close)
                version = connection.info.server_version // 10_000
                if version < _OLDEST_SERVER:
                    raise Rejected(
                        f"PostgreSQL at {self.server} has version {version}. Use {_OLDEST_SERVER} or newer."
                    )
                [(fsync, standbys, *_)] = await answered(connection, _SESSION)
                if self.on_connect:
                    await answered(connection, self.on_connect)
            except psycopg.Error as error:
                self.failure = self._unusable(error)
                raise self._unusable(error) from error
            self.failure = None
            if fsync != "on" and standbys != _NEON_STANDBY:
                raise Rejected(f"PostgreSQL at {self.server} may lose acknowledged records. Set its fsync to on.")
            opening.pop_all()
        return connection

    async def _connect(self) -> Connection:
        return await psycopg.AsyncConnection.connect(self._conninfo, autocommit=True)

    def _unusable(self, error: psycopg.Error) -> NotAccepted:
        return NotAccepted(f"PostgreSQL at {self.server} can't be used: {_text(error)}", retry_after_s=1.0)

    async def _close_free(self) -> None:
        free, self._free = self._free, []
        for connection, _ in free:
            await connection.close()

    def translated(self, error: psycopg.Error) -> RopewalkError:
        """Translate a PostgreSQL error into a RopewalkError. This is the only place that does so."""
        message = f"PostgreSQL at {self.server}: {_text(error)}"
        if error.diag.severity_nonlocalized != "ERROR":
            return OutcomeUnknown(f"{message}. The statement may or may not have taken effect.")
        # The server has rolled the statement back.
        match error:
            case errors.InsufficientPrivilege():
                return Rejected(f"{message}. Grant it to this user, or use another one.")
            case errors.DataCorrupted() | errors.IndexCorrupted():
                return Damaged(f"{message}. Restore a backup.")
            case errors.DiskFull():
                return StorageFull(f"{message}. Free some space on the server's disk.", retry_after_s=1.0)
            case _:
                return NotAccepted(f"{message}. Nothing was written.", retry_after_s=1.0)


async def answered(
    connection: Connection, statement: str, given: Sequence[object] = (), *, silent_s: float | None = None
) -> Rows:
    """Run a statement and return its rows. On a timeout, drop the connection.

    Raises OutcomeUnknown if the wait for a standby was cancelled: the record is then on only one server.
    """
    warnings: list[str] = []

    def hear(notice: errors.Diagnostic) -> None:
        # Other warnings change nothing. Before transaction numbers run out, there is one with each statement.
        if notice.severity_nonlocalized == "WARNING" and notice.source_file == _WAITS_FOR_STANDBY:
            warnings.append(f"{notice.message_primary}. {notice.message_detail or ''}".strip())

    connection.add_notice_handler(hear)
    silence = IoTimer(silent_s or _ANSWER_S, cut, connection)
    try:
        cursor = await connection.execute(statement, given or None, binary=True)
        rows = await cursor.fetchall() if cursor.description else []
    finally:
        silence.cancel()
        connection.remove_notice_handler(hear)
    if warnings:
        raise OutcomeUnknown(f"PostgreSQL warns: {' '.join(warnings)}")
    return rows


def cut(connection: Connection) -> None:
    """Shut down the socket of an unresponsive connection. A pending statement gets an error."""
    with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(connection.pgconn.socket)) as way:
        way.shutdown(socket.SHUT_RDWR)


async def _have_own_sessions(first: Connection, second: Connection) -> bool:
    """Return True if two connections each stay with one session of the server, and not with the same one."""
    for each in first, second:
        # Some proxies share sessions only until a client changes a setting. Nothing reads this one.
        await answered(each, "SET ropewalk.probe = on")
    # The order exposes both a pooler that reuses the last session, and one that takes them in turn.
    sessions = [await _session_of(each) for each in (first, first, second, second, first)]
    return sessions[0] == sessions[1] == sessions[4] != sessions[2] == sessions[3]


async def _session_of(connection: Connection) -> int:
    [(pid,)] = await answered(connection, "SELECT pg_backend_pid()")
    return int(pid)


def _has_ended(connection: Connection) -> bool:
    """Return True if the server has closed an idle connection, so that anything sent on it would be lost."""
    ended = select.poll()
    ended.register(connection.pgconn.socket, select.POLLIN)
    return bool(ended.poll(0))


def _shown(parameters: Mapping[str, str]) -> str:
    """Return the server's name for messages, without the password."""
    hosts = (parameters.get("host") or parameters.get("hostaddr") or "this machine").split(",")
    ports = parameters.get("port", "").split(",")
    named = [f"{host}:{port}" if port else host for host, port in zip(hosts, ports * len(hosts), strict=False)]
    return ",".join(named) + (f"/{parameters['dbname']}" if parameters.get("dbname") else "")


def _text(error: psycopg.Error) -> str:
    """Return libpq's error message on one line, without a final full stop."""
    return " ".join(str(error).split()).rstrip(".") or type(error).__name__
