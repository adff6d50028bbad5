"""The choice between a direct connection and the relay.

    direct    ──── 50 ms ────✕         ──✕    ──✕        ──► connected: new requests go here
    tunnel                   ──► connected ───────────────────► closed after its last response

A firewall may drop packets silently, and an address may lead to another instance. Neither delays a call for long.

Promise:    a change of route loses and repeats no request.
Checked by: tests/storage/postgresql/test_relay.py
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from ropewalk.errors import RopewalkError
from ropewalk.host.io_timeouts import IoTimeout
from ropewalk.net.rpc import Blocked
from ropewalk.net.tcp_rpc import Address, Line, Listener, open_line
from ropewalk.storage.postgresql.connections import Connections
from ropewalk.storage.postgresql.notifications import Notifications
from ropewalk.storage.postgresql.relay import Relay

LOG = logging.getLogger("ropewalk")

_HEAD_START_S: Final = 0.05
"""How long a call waits for a direct connection. A ping has 0.2 s in all."""

_RETRY_FIRST_S: Final = 0.25
_RETRY_MAX_S: Final = 30.0
"""The pause between further direct attempts doubles up to this."""

_DRAIN_S: Final = 1.0
"""How long a shutdown waits for the last relayed responses to be sent."""


class FallbackDialer:
    """An opener of connections that falls back on the relay. `on_open` gets each node's newest connection."""

    def __init__(
        self, connections: Connections, listener: Listener, on_open: Callable[[Address, Line], None]
    ) -> None:
        self._connections = connections
        self._listener = listener
        self._on_open = on_open
        self._relay: Relay | None = None
        self._attempts: dict[Address, asyncio.Task[Line | Exception]] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._running: set[asyncio.Task[None]] = set()
        self._is_closed = False

    async def entered(self, notifications: Notifications) -> str:
        """Start the relay of a new session, and return the name that the session must register."""
        # Entered by hand, since it ends with `close`. Its tasks raise nothing.
        self._tasks = self._tasks or await asyncio.TaskGroup().__aenter__()
        relay = self._relay = Relay(self._connections, notifications, self._listener)
        await relay.listen()
        self._start(relay.watch_peers())
        return relay.name

    def left(self) -> None:
        """End the relay of a session that has ended."""
        if self._relay is not None:
            self._relay.end()
            self._relay = None

    async def close(self) -> None:
        """Send the last responses, and stop the background tasks."""
        self._is_closed = True
        try:
            if self._relay is not None:
                await self._relay.drain(within_s=_DRAIN_S)
        finally:
            for task in (*self._running, *self._attempts.values()):
                task.cancel()
            tasks, self._tasks = self._tasks, None
            if tasks is not None:
                await tasks.__aexit__(None, None, None)

    async def open_line(self, address: Address) -> Line:
        """Connect to a node by either route.

        Raises OSError if the node has ended, refuses or stays silent, and Blocked if this node has lost the database.
        """
        if self._is_closed or self._tasks is None:
            raise ConnectionAbortedError("This node is not running.")
        attempt = self._attempts.get(address)
        if attempt is None or attempt.done():
            self._attempts = {each: task for each, task in self._attempts.items() if not task.done()}
            attempt = self._attempts[address] = self._tasks.create_task(self._attempt(address))
        # The attempt outlives its caller. With a distant database, it may take longer than any ping waits.
        await asyncio.wait([attempt])
        if attempt.cancelled():
            raise ConnectionAbortedError("This node is shutting down.")
        outcome = attempt.result()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def _attempt(self, address: Address) -> Line | Exception:
        try:
            line = await self._open_by_either_route(address)
        except (OSError, Blocked) as error:
            return error
        self._on_open(address, line)
        return line

    async def _open_by_either_route(self, address: Address) -> Line:
        if address.port:
            with suppress(OSError):
                async with IoTimeout(_HEAD_START_S):
                    return await self._open_directly(address)
        line = await self._open_tunnel(address)
        if line is None:
            return await self._open_directly(address)
        if address.port:
            self._start(self._replace_tunnel(line, address))
        return line

    async def _open_directly(self, address: Address) -> Line:
        return await open_line(address, self._listener.group_keys)

    async def _open_tunnel(self, address: Address) -> Line | None:
        relay = self._relay
        if relay is not None:
            try:
                with suppress(RopewalkError):
                    return await relay.open_line(address)
            except OSError:
                if not relay.has_ended:
                    raise
        # The fault is this node's, so the other one must not be replaced.
        message = "This node calls others through PostgreSQL, and has lost its connection."
        if self._connections.failure is not None:
            message += f" {self._connections.failure}"
        raise Blocked(message, retry_after_s=1.0)

    async def _replace_tunnel(self, relayed: Line, address: Address) -> None:
        """Try to connect directly for as long as a tunnel is in use."""
        pause_s = _RETRY_FIRST_S
        while relayed.is_open:
            try:
                self._on_open(address, await self._open_directly(address))
            except OSError:
                if pause_s == _RETRY_FIRST_S:
                    LOG.info(
                        "No direct connection to %s:%d. Calls go through PostgreSQL.", address.host, address.port
                    )
            else:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await relayed.has_ended.wait()
            pause_s = min(2 * pause_s, _RETRY_MAX_S)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        if self._is_closed or self._tasks is None:
            work.close()
            return
        task = self._tasks.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._running.discard)
