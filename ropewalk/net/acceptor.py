"""An acceptor of a listener's connections, which takes all that are waiting in one turn of the event loop.

The loop accepts one connection a turn, and a log record takes about ten turns. If each request came on a new
connection, a record would hold about ten requests, however many were waiting.

Near its connection limit, a server gets one connection a turn. Each is then read before the next can evict it, and a
burst can't take the file descriptors that the logs need.

Promise:    when `close` returns, every accepted connection has reached its protocol, with the bytes that had arrived.
Checked by: tests/net/test_acceptor.py
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from ropewalk.net.listener import close_server

BACKLOG: Final = 2_048
"""How many connections the system queues. The client of a further one retries after a second."""

ACCEPTS_MAX: Final = 64
"""The most connections that are accepted together. More would delay the open ones, and save little."""

_ADOPTION_TURNS: Final = 2
"""The turns until an adopted connection is read. In each, the loop may accept another one, which needs room too."""


class Acceptor:
    """The acceptor of one TCP or Unix socket. `room` returns how many more connections its server can take."""

    _server: asyncio.Server

    def __init__(
        self, listener: socket.socket, protocol: Callable[[], asyncio.Protocol], room: Callable[[], int]
    ) -> None:
        self._listener = listener
        self._protocol = protocol
        self._room = room
        self._loop = asyncio.get_running_loop()
        self._adoptions: set[asyncio.Task[None]] = set()
        """A task for each accepted connection that its server may not have counted yet."""

    async def start(self) -> None:
        """Begin to accept connections."""
        # asyncio's own loops accept one more in a turn than the backlog that they were given, with or without room.
        backlog = 0 if isinstance(self._loop, asyncio.BaseEventLoop) else BACKLOG
        if self._listener.family in (socket.AF_INET, socket.AF_INET6):
            self._server = await self._loop.create_server(self._accept_others, sock=self._listener, backlog=backlog)
        else:
            self._server = await self._loop.create_unix_server(
                self._accept_others, sock=self._listener, backlog=backlog
            )
        self._listener.listen(BACKLOG)

    async def close(self) -> None:
        """Close the listener, and wait until the accepted connections have been read once."""
        await close_server(self._server)
        if self._adoptions:
            await asyncio.wait(self._adoptions)
        # The loop's own last connection needs one turn for `connection_made`, and one to be read.
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    def _accept_others(self) -> asyncio.Protocol:
        """Return the protocol for a connection that the loop has accepted, and accept those behind it."""
        protocol = self._protocol()
        uncounted = len(self._adoptions) + 1 + _ADOPTION_TURNS
        for _ in range(min(ACCEPTS_MAX - 1, self._room() - uncounted)):
            try:
                connection, _ = self._listener.accept()
            except OSError:
                # Usually no other is waiting. If descriptors have run out, the loop sheds the queue in its next turn.
                break
            adoption = self._loop.create_task(self._adopt(connection))
            self._adoptions.add(adoption)
            adoption.add_done_callback(self._adoptions.discard)
        return protocol

    async def _adopt(self, connection: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._protocol, connection)
        except OSError:
            connection.close()
