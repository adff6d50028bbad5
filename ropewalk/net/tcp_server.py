"""A TCP server for framed messages, with back-pressure and responses in the order of completion.

    class Echo(TcpConnection):
        def handle(self, message: bytes) -> None:
            self.answer(message)

    server = TcpServer(bounds)
    async with serving_tcp(server, lambda: Echo(Lines(), server, bounds), host="", port=5000) as address: ...

    bytes ──► frames ──► waiting ──► in flight (bounded) ──► answered ──► bytes

No client can hold up others. Reading from a connection pauses while too many of its messages are in flight, or while
the client does not read its responses. Connections that are silent for too long are closed, and those that never sent
a message are evicted to make room.

Promise:    when the block ends nothing more is read, and what was read is answered before it returns.
Checked by: tests/systems/payments/cards/test_server.py
"""

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple, Protocol, cast

from ropewalk.errors import Rejected
from ropewalk.host.tasks import background_tasks
from ropewalk.net.acceptor import Acceptor
from ropewalk.net.listener import open_listener
from ropewalk.net.security.mutual_tls import CertificateGate

_SWEEPS: Final = 15
"""Number of timeout checks within the shortest timeout."""


class Framing(Protocol):
    """Splits a byte stream into messages."""

    @property
    def is_cut(self) -> bool:
        """True if a message has been partly received."""
        ...

    def feed(self, received: bytes) -> Iterable[bytes]:
        """Return the messages that are now complete. Raises Rejected if the framing is broken."""
        ...


class TcpLimits(NamedTuple):
    """The limits of a TCP server. Times are in seconds.

    A connection may have `in_flight_max` unanswered messages, and `unread_bytes_max` of unread responses. A message
    must be complete within `message_s`, and the next must come within `idle_s`. At shutdown, a connection that does
    not read its last responses is closed after `stop_s`.
    """

    connections_max: int
    in_flight_max: int
    unread_bytes_max: int
    message_s: float
    idle_s: float
    stop_s: float


class TcpConnectionOwner(Protocol):
    """The registry of a server's open connections."""

    def opened(self, exchange: TcpConnection) -> bool:
        """Register a connection, evicting one that never sent a message if needed.

        Return False if it is full.
        """
        ...

    def closed(self, exchange: TcpConnection) -> None:
        """Forget a connection."""
        ...


class TcpConnection(asyncio.Protocol):
    """One connection. A subclass implements `handle`, and calls `answer` immediately or later."""

    def __init__(self, frames: Framing, owner: TcpConnectionOwner, bounds: TcpLimits) -> None:
        self._frames = frames
        self._keeper = owner
        self._bounds = bounds
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[bytes] = deque()
        self._ready: list[bytes] = []
        self._in_flight = 0
        self._is_heard = True
        self._is_reading = True
        self._is_stopping = False
        self.heard_at_s = self._loop.time()
        self.has_spoken = False
        self._begun_at_s = self.heard_at_s

    @abstractmethod
    def handle(self, message: bytes) -> None:
        """Handle a message by calling `answer`: now, or later between calls to `begin` and `end`."""

    def refuse(self, error: Rejected) -> None:
        """Report a framing error to the client before the connection is closed. Does nothing by default."""

    def begin(self) -> None:
        """Count a message as in flight, until `end` is called."""
        self._in_flight += 1

    def end(self) -> None:
        """Finish an in-flight message, whether or not it was answered."""
        self._in_flight -= 1
        self._take()

    @property
    def is_open(self) -> bool:
        """True while the connection is open."""
        return self._transport is not None

    def answer(self, message: bytes) -> None:
        """Queue a framed response. All responses of one event loop turn are written together."""
        if not self._ready:
            self._loop.call_soon(self._flush)
        self._ready.append(message)

    def stop(self, *, at_once: bool = False) -> None:
        """Stop reading, and close once the received messages are answered. With `at_once`, abort instead."""
        self._is_stopping = True
        if at_once and self._transport is not None:
            self._transport.abort()
        self._take()

    def is_late(self, now_s: float, *, message_s: float, idle_s: float) -> bool:
        """Return True if the connection has timed out: before its first message, mid-message, or while idle."""
        if not self.has_spoken:
            return now_s - self.heard_at_s > min(message_s, idle_s)
        is_stuck = self._is_reading and self._frames.is_cut and now_s - self._begun_at_s > message_s
        return is_stuck or now_s - self.heard_at_s > idle_s

    # What asyncio tells.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, or abort it if there is no room."""
        self._transport = cast(asyncio.Transport, transport)
        if not self._keeper.opened(self):
            self._transport.abort()
            return
        self._transport.set_write_buffer_limits(high=self._bounds.unread_bytes_max)

    def data_received(self, data: bytes) -> None:
        """Split incoming data into messages, and handle as many as there is room for."""
        waited, was_cut = len(self._waiting), self._frames.is_cut
        try:
            self._waiting += self._frames.feed(data)
        except Rejected as error:
            self.refuse(error)
            self.stop()
        if len(self._waiting) > waited:
            self.has_spoken = True
            self.heard_at_s = self._begun_at_s = self._loop.time()
        elif not was_cut:
            self._begun_at_s = self._loop.time()
        self._take()

    def eof_received(self) -> bool:
        """Stop reading, but keep the connection open for the pending responses."""
        self.stop()
        return True

    def pause_writing(self) -> None:
        """Stop handling messages, because the client is not reading its responses."""
        self._is_heard = False
        self._take()

    def resume_writing(self) -> None:
        """Resume handling messages."""
        self._is_heard = True
        self._take()

    def connection_lost(self, _: Exception | None) -> None:
        """Unregister the connection. Later responses are dropped."""
        self._transport = None
        self._keeper.closed(self)

    @property
    def _has_room(self) -> bool:
        """True if another message may be taken in this turn of the event loop."""
        return self._is_heard and self._in_flight + len(self._ready) < self._bounds.in_flight_max

    def _take(self) -> None:
        """Handle queued messages while there is room, and resume reading only when the queue is empty."""
        while self._waiting and self._has_room:
            self.handle(self._waiting.popleft())
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if self._is_stopping and not self._waiting and not self._in_flight and not self._ready:
            transport.close()
            return
        reads = self._has_room and not self._waiting and not self._is_stopping
        if reads != self._is_reading:
            self._is_reading = reads
            (transport.resume_reading if reads else transport.pause_reading)()

    def _flush(self) -> None:
        """Write all responses queued in this event loop turn with one call."""
        ready, self._ready = self._ready, []
        if self._transport is None:
            return
        self._transport.write(b"".join(ready))
        self._take()


@asynccontextmanager
async def serving_tcp(
    open_port: TcpServer,
    connected: Callable[[], TcpConnection],
    *,
    host: str,
    port: int,
    gate: CertificateGate | None = None,
) -> AsyncIterator[tuple[str, int]]:
    """Accept connections on `host` and `port` (0 picks a free one) until the block ends, and yield the address.

    `connected` creates each `TcpConnection`. With a `gate`, clients need TLS and a certificate that it admits. Raises
    Rejected if it can't listen there.
    """
    listener = open_listener(host, port)
    address: tuple[str, int] = listener.getsockname()[:2]
    if gate is None:
        acceptor = Acceptor(listener, connected, open_port.room)
    else:
        acceptor = Acceptor(listener, gate.guarding(connected), lambda: min(gate.room(), open_port.room()))
    await acceptor.start()
    async with background_tasks(open_port.sweep(), *([gate.review()] if gate else [])):
        try:
            yield address
        finally:
            try:
                await acceptor.close()
            finally:
                if gate is not None:
                    gate.close()
                await open_port.stop()


class TcpServer:
    """The open connections of a server. `counted` is called with their number whenever it changes."""

    def __init__(self, bounds: TcpLimits, counted: Callable[[int], None] = lambda _: None) -> None:
        self._bounds = bounds
        self._counted = counted
        self._loop = asyncio.get_running_loop()
        self._open: dict[TcpConnection, None] = {}
        self._is_empty = asyncio.Event()
        self._is_empty.set()

    def room(self) -> int:
        """Return how many more connections may open before one is evicted or refused."""
        return self._bounds.connections_max - len(self._open)

    def opened(self, exchange: TcpConnection) -> bool:
        """Register a connection, evicting one that never sent a message if needed.

        Return False if it is full.
        """
        if len(self._open) >= self._bounds.connections_max:
            silent = next((each for each in self._open if not each.has_spoken), None)
            if silent is None:
                return False
            del self._open[silent]
            silent.stop(at_once=True)
        self._open[exchange] = None
        self._is_empty.clear()
        self._counted(len(self._open))
        return True

    def closed(self, exchange: TcpConnection) -> None:
        """Forget a connection."""
        self._open.pop(exchange, None)
        self._counted(len(self._open))
        if not self._open:
            self._is_empty.set()

    async def sweep(self) -> None:
        """Abort connections that are silent for too long, including those that read no responses, until cancelled."""
        idle_s, message_s = self._bounds.idle_s, self._bounds.message_s
        while True:
            await asyncio.sleep(min(idle_s, message_s) / _SWEEPS)
            now_s = self._loop.time()
            for exchange in [each for each in self._open if each.is_late(now_s, message_s=message_s, idle_s=idle_s)]:
                exchange.stop(at_once=True)

    async def stop(self) -> None:
        """Answer the messages already read, and close. Clients that don't read their responses are cut off."""
        for exchange in list(self._open):
            exchange.stop()
        try:
            await asyncio.wait_for(self._is_empty.wait(), self._bounds.stop_s)
        except TimeoutError:
            for exchange in list(self._open):
                exchange.stop(at_once=True)
            await self._is_empty.wait()
