"""A node's PostgreSQL session, which shows that the node is alive and receives notifications of new records.

    advisory lock   holds the session's number, and is released however the session ends
    channel         "3:17 4:20": log 3 has a record at position 17, log 4 one at position 20
                    "heartbeat:93…": a message of `ropewalk.net.heartbeat_channel`, in hexadecimal

A node that loses its session, or can't reach the server, stops serving requests for the partitions that it leads. So
other nodes take over.

Any role of the database can notify. So an announced position is only a hint, which makes a node read the log.

Checked by: tests/storage/postgresql/
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import Final

import psycopg

from ropewalk.core.chain import START, Position
from ropewalk.errors import RopewalkError
from ropewalk.storage.postgresql.connections import Connection, Connections, answered, cut
from ropewalk.storage.postgresql.notifications import Notifications

LOG = logging.getLogger("ropewalk")

_LOCKS: Final = 0x0052_5745
"""The first key of every node's advisory lock. The second key is the node's session number."""

LIVE: Final = f"""
SELECT objid::int FROM pg_locks JOIN pg_database ON pg_database.oid = database
WHERE locktype = 'advisory' AND classid = {_LOCKS} AND objsubid = 2 AND datname = current_database()
"""
"""A query for the numbers of all live sessions."""

HEARTBEAT: Final = "heartbeat"

_LOOK_S: Final = 0.5
"""How often a session checks that the server still responds."""

_NOTIFY_LOGS_MAX: Final = 250
"""Maximum logs per notification: it must be under 8,000 bytes, and each log takes up to 31."""

_SILENT_S: Final = 2.0
_AGAIN_S: Final = 0.2

Entered = Callable[[Connection, int, Notifications], Awaitable[None]]


class Session:
    """A reconnecting session, and the log positions announced to it.

    `entered` is called with each new session's number, and `left` when that session ends.
    """

    def __init__(self, connections: Connections, *, entered: Entered, left: Callable[[], None]) -> None:
        self._connections = connections
        self.heartbeat_listeners: list[Callable[[bytes], None]] = []
        self._entered = entered
        self._left = left
        self._is_closed = asyncio.Event()
        self._lasts = False
        self._connection: Connection | None = None
        self._known: dict[int, Position] = {}
        self._hints: dict[int, Position] = {}
        self._news: dict[int, asyncio.Event] = {}
        self._untold: dict[int, Position] = {}
        self._preparations: dict[int, Callable[[], Awaitable[None]]] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._telling: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the session, and wait until it is established. Raises RopewalkError on failure."""
        # Entered by hand, since it ends with `close`. Its tasks raise nothing.
        self._tasks = self._tasks or await asyncio.TaskGroup().__aenter__()
        began: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._tasks.create_task(self._keep(began))
        await began

    async def close(self) -> None:
        """End the session."""
        self._is_closed.set()
        if self._connection is not None:
            cut(self._connection)
        # From now on nobody is told of what is still appended.
        tasks, self._tasks = self._tasks, None
        if tasks is not None:
            await tasks.__aexit__(None, None, None)

    def watch(self, log: int) -> None:
        """Receive the announcements of a log from now on."""
        self._news.setdefault(log, asyncio.Event())

    def known(self, log: int) -> Position:
        """Return the last position of a log that the server has confirmed to this process."""
        return self._known.get(log, START)

    def expected(self, log: int) -> Position:
        """Return the last position of a log that is known or announced."""
        return max(self.known(log), self._hints.get(log, START))

    def drop_hint(self, log: int, position: Position) -> None:
        """Forget an announced position that a read has checked, unless another has arrived meanwhile."""
        if self._hints.get(log) == position:
            del self._hints[log]

    def heard(self, log: int, position: Position) -> None:
        """Remember that the server has confirmed a record of a watched log."""
        if position > self.known(log):
            self._known[log] = position
            self._news[log].set()

    def tell(self, log: int, position: Position, *, first: Callable[[], Awaitable[None]] | None = None) -> None:
        """Notify the other nodes of a record that this node appended. The log's newest `first` runs before that."""
        if first is not None:
            self._preparations[log] = first
        self.heard(log, position)
        self._untold[log] = max(position, self._untold.get(log, START))
        if self._tasks is not None and (self._telling is None or self._telling.done()):
            self._telling = self._tasks.create_task(self._tell())

    async def wait(self, log: int, after: Position, *, within_s: float) -> bool:
        """Wait for a record after `after` to be announced. Return False on a timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self.expected(log) <= after:
                    self._news[log].clear()
                    await self._news[log].wait()
        return self.expected(log) > after

    async def _tell(self) -> None:
        """Send pending notifications in batches until none is left.

        They are not sent in the append's transaction, because PostgreSQL serializes the commits of transactions that
        notify.
        """
        while self._untold:
            logs = list(islice(self._untold, _NOTIFY_LOGS_MAX))
            news = " ".join(f"{log}:{self._untold.pop(log)}" for log in logs)
            # Who is not told looks by itself.
            with suppress(RopewalkError):
                for prepare in [self._preparations.pop(log) for log in logs if log in self._preparations]:
                    await prepare()
                await self._connections.run(f"SELECT pg_notify('{self._connections.schema}', %s)", (news,))

    async def _keep(self, began: asyncio.Future[None]) -> None:
        """Maintain a session until closed, reconnecting when it is lost. Give up if the first attempt fails."""
        while not self._is_closed.is_set():
            try:
                async with self._connections.connected() as connection:
                    self._connection = connection
                    await self._last(connection, began)
            except (psycopg.Error, RopewalkError) as error:
                if not began.done():
                    began.set_exception(
                        self._connections.translated(error) if isinstance(error, psycopg.Error) else error
                    )
                    return
                if self._lasts and not self._is_closed.is_set():
                    LOG.warning("The session at PostgreSQL was lost: %s (trying again)", " ".join(str(error).split()))
            finally:
                self._connection = None
                self._lasts = False
                self._left()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_closed.wait(), _AGAIN_S)

    async def _last(self, connection: Connection, began: asyncio.Future[None]) -> None:
        """Establish a session, and receive notifications for as long as the server responds."""
        # What is left of sessions that have ended goes first: this one may have the number of one of them.
        schema = self._connections.schema
        await answered(connection, f"DELETE FROM {schema}.answering WHERE session NOT IN ({LIVE})")
        [(number,)] = await answered(
            connection, f"SELECT pg_backend_pid() FROM pg_advisory_lock({_LOCKS}, pg_backend_pid())"
        )
        notifications = Notifications(connection)
        await notifications.listen(schema, self._receive_all)
        await self._entered(connection, number, notifications)
        self._lasts = True
        if not began.done():
            began.set_result(None)
        while not self._is_closed.is_set():
            await notifications.exchange(_LOOK_S, silent_s=_SILENT_S)
            await answered(connection, "SELECT 1", silent_s=_SILENT_S)

    def _receive_all(self, payload: bytes) -> None:
        for notification in payload.split():
            # Anybody who uses the database can write to the channel.
            with suppress(ValueError):
                self._receive(notification.decode())

    def _receive(self, notification: str) -> None:
        topic, _, value = notification.partition(":")
        if topic == HEARTBEAT:
            for listener in self.heartbeat_listeners:
                listener(bytes.fromhex(value))
        else:
            self._note_hint(int(topic), Position(int(value)))

    def _note_hint(self, log: int, position: Position) -> None:
        # The latest one counts. If the highest did, a false one would hide those that arrive while it is checked.
        if log in self._news and position > self.known(log):
            self._hints[log] = position
            self._news[log].set()
