"""A relay between a client and a service on loopback, which can fall silent or be away, as networks do."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from ropewalk.net.listener import close_server
from tests.support.waiting import Wait

_PIECE_BYTES = 65_536


class Relay:
    """Made by `relaying`. `url` is that of the service, seen through the relay.

    It counts connections, and what was passed on of questions and answers: each is one piece if it is short.
    """

    def __init__(self, port: int) -> None:
        self.url = ""
        self.connections = self.asked = self.answered = 0
        self._to = port
        self._port = 0
        self._server: asyncio.Server | None = None
        self._open: set[_Connection] = set()
        self._changed = asyncio.Condition()

    def fall_silent(self) -> None:
        """Pass on nothing more over the connections that are open; none of them is closed. New ones work."""
        for each in self._open:
            each.may_pass.clear()

    async def be_away(self) -> None:
        """End all connections, and take no new ones."""
        assert self._server is not None
        await close_server(self._server)
        wait = Wait()
        # The task of a connection that was just accepted starts one turn later.
        await wait.pause(0)
        while self._open:
            for each in self._open:
                each.end()
            await wait.pause(0)

    async def come_back(self) -> None:
        """Take connections, at the same port as before."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._port)
        self._port = self._server.sockets[0].getsockname()[1]
        self.url = f"http://127.0.0.1:{self._port}"

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Return when that is so; it is looked at whenever something has passed."""
        async with self._changed:
            await self._changed.wait_for(holds)

    async def wait_asked_again(self) -> None:
        """Return when somebody asks who has had an answer before: a question may be several pieces."""
        await self.wait_until(lambda: self.answered > 0)
        known = self.asked
        await self.wait_until(lambda: self.asked > known)

    async def wait_answered(self) -> None:
        """Return when another answer has passed."""
        known = self.answered
        await self.wait_until(lambda: self.answered > known)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        connection = _Connection(writer)
        self._open.add(connection)
        try:
            there, onward = await asyncio.open_connection("127.0.0.1", self._to)
            connection.writers.append(onward)
            await asyncio.gather(self._pass_on(reader, onward, connection), self._pass_on(there, writer, connection))
        except OSError:
            # An end is gone, or the service is.
            pass
        finally:
            connection.end()
            self._open.remove(connection)

    async def _pass_on(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, connection: _Connection
    ) -> None:
        while True:
            piece = await reader.read(_PIECE_BYTES)
            await connection.may_pass.wait()
            if not piece:
                writer.write_eof()
                return
            writer.write(piece)
            if writer is connection.writers[0]:
                self.answered += 1
            else:
                self.asked += 1
            async with self._changed:
                self._changed.notify_all()


class _Connection:
    """A client's connection and the one to the service. Nothing passes while it may not."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self.writers = [writer]
        self.may_pass = asyncio.Event()
        self.may_pass.set()

    def end(self) -> None:
        """Cut off both ends."""
        for each in self.writers:
            each.transport.abort()
        self.may_pass.set()


@asynccontextmanager
async def relaying(url: str) -> AsyncIterator[Relay]:
    """Relay to the service at a URL until the block ends."""
    relay = Relay(int(url.rpartition(":")[2]))
    await relay.come_back()
    try:
        yield relay
    finally:
        await relay.be_away()
