"""A cache server client that pipelines requests on one connection.

Redis and Memcached respond in request order, so each response belongs to the oldest pending request. Their wire
protocols are in `redis.py` and `memcached.py`.

On a timeout the connection is closed, because a late response would be matched to the next request. The client
reconnects a second later, and uses the server once it has responded. An error reply counts as a miss, and each kind
of error is logged once.

Checked by: tests/storage/caches/test_caches.py
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol, cast

from ropewalk.core.codec import checksum
from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.storage.caches.port import AWAY_S, ENTRY_BYTES_MAX, WAIT_S

LOG = logging.getLogger("ropewalk")

_GRACE_S: Final = 0.01
"""Extra time before a timeout: if this process was busy, the response may have arrived but not been read."""

UNSENT_BYTES_MAX: Final = 8 * ENTRY_BYTES_MAX
"""Puts are dropped while the send buffer to a slow server holds this many bytes."""

_KEY_PREFIX: Final = "ropewalk:"

_ERROR_KINDS_MAX: Final = 32
"""The maximum number of error kinds to log. Redis has fewer."""


class ErrorReply(NamedTuple):
    """A server's refusal of one request. `text` says what it refused and what to do."""

    kind: str
    text: str


class NotUnderstood(Exception):
    """The server's response violates the protocol."""


class Dialect(Protocol):
    """A cache server's wire protocol: encodes requests and parses responses."""

    def greeting(self) -> Sequence[bytes]:
        """Return the requests to send at the start of a connection."""
        ...

    def get(self, key: bytes) -> bytes:
        """Encode a request to get a value."""
        ...

    def put(self, key: bytes, value: bytes) -> bytes:
        """Encode a request to store a value."""
        ...

    def read(self, data: bytearray) -> tuple[bytes | ErrorReply | None, int] | None:
        """Parse the first response, and return it with its length in bytes; None if it is incomplete.

        A response without a value is parsed as None. Raises NotUnderstood if the data is not a valid response.
        """
        ...


class CacheServer:
    """A client for one cache server, usable while `run` is running."""

    def __init__(self, host: str, port: int, dialect: Dialect, *, wait_s: float = WAIT_S) -> None:
        self._wait_s = wait_s
        self.name = f"{host}:{port}"
        self._place = (host, port)
        self._dialect = dialect
        self._connection: _Connection | None = None
        self._log = ServerLog(self.name)

    async def get(self, key: str) -> bytes | None:
        connection = self._connection
        if connection is None or connection.is_over:
            return None
        return await connection.ask(self._dialect.get(hashed_key(key)))

    def put(self, key: str, value: bytes) -> None:
        connection = self._connection
        if connection is not None and len(value) <= ENTRY_BYTES_MAX:
            connection.tell(self._dialect.put(hashed_key(key), value))

    async def run(self, connected: asyncio.Event) -> None:
        """Stay connected until cancelled. Sets `connected` after the first attempt, even a failed one."""
        while True:
            try:
                connection = await self._connect()
            except (OSError, TimeoutError) as error:
                self._log.away(str(error) or "no answer")
            else:
                try:
                    await self._use(connection, connected)
                finally:
                    self._connection = None
                    connection.close()
                self._log.away(connection.why)
            connected.set()
            await asyncio.sleep(AWAY_S)

    async def _use(self, connection: _Connection, connected: asyncio.Event) -> None:
        """Probe the server, then use the connection until it ends. A hung server still accepts connections."""
        await connection.ask(self._dialect.get(hashed_key("")))
        if connection.is_over:
            return
        self._connection = connection
        connected.set()
        self._log.back()
        await connection.ended.wait()

    async def _connect(self) -> _Connection:
        async with asyncio.timeout(AWAY_S):
            protocol = await open_connection(
                lambda: _Connection(self._dialect, self._wait_s, self._log.refused), *self._place
            )
        for question in self._dialect.greeting():
            protocol.tell(question)
        return protocol


class ServerLog:
    """The log of one cache server, which has each outage and each kind of error once."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_away = False
        self._error_kinds: set[str] = set()

    def refused(self, error: ErrorReply) -> None:
        """Log that the server refused a request."""
        if error.kind not in self._error_kinds and len(self._error_kinds) < _ERROR_KINDS_MAX:
            self._error_kinds.add(error.kind)
            LOG.warning("The cache server %s refuses requests, which count as misses: %s", self._name, error.text)

    def away(self, why: str) -> None:
        """Log that the server can't be used."""
        if not self._is_away:
            LOG.warning("The cache server %s is not used now: %s (trying every %s s)", self._name, why, AWAY_S)
        self._is_away = True

    def back(self) -> None:
        """Log the end of an outage, if there was one."""
        if self._is_away:
            LOG.warning("The cache server %s is back", self._name)
        self._is_away = False


class _Connection(asyncio.Protocol):
    def __init__(self, dialect: Dialect, wait_s: float, on_error: Callable[[ErrorReply], None]) -> None:
        self._wait_s = wait_s
        self._on_error = on_error
        self.ended = asyncio.Event()
        self.why = "it closed the connection"
        self._dialect = dialect
        self._loop = asyncio.get_running_loop()
        self._read = bytearray()
        # None stands for a request whose answer nobody waits for.
        self._asked: deque[tuple[float, asyncio.Future[bytes | None] | None]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_over(self) -> bool:
        """True if the connection has ended."""
        return self.ended.is_set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    async def ask(self, question: bytes) -> bytes | None:
        """Send a request and return the value, or None on a miss or timeout."""
        answer: asyncio.Future[bytes | None] = self._loop.create_future()
        self._send(question, answer)
        return await answer

    def tell(self, request: bytes) -> None:
        """Send a request without waiting for the response. Drop it if the send buffer is full."""
        if not self.is_over and self._transport.get_write_buffer_size() < UNSENT_BYTES_MAX:
            self._send(request, None)

    def _send(self, request: bytes, answer: asyncio.Future[bytes | None] | None) -> None:
        self._asked.append((self._loop.time(), answer))
        self._transport.write(request)
        if self._timer is None:
            self._timer = self._loop.call_later(self._wait_s, self._look)

    def data_received(self, data: bytes) -> None:
        self._read += data
        try:
            while self._asked and (found := self._dialect.read(self._read)):
                value, size = found
                del self._read[:size]
                if isinstance(value, ErrorReply):
                    self._on_error(value)
                    value = None
                _, answer = self._asked.popleft()
                if answer is not None and not answer.done():
                    answer.set_result(value)
            if self._read and not self._asked:
                raise NotUnderstood("it says something that it was not asked")
        except (NotUnderstood, ValueError, IndexError) as error:
            self._end(str(error))

    def connection_lost(self, error: Exception | None) -> None:
        self._end(str(error) if error else self.why)

    def close(self) -> None:
        """Close the connection. Pending requests return None."""
        self._end(self.why)

    def _look(self) -> None:
        """Close the connection if the oldest pending request has timed out."""
        self._timer = None
        if not self._asked:
            return
        since_s, _ = self._asked[0]
        left_s = since_s + self._wait_s + _GRACE_S - self._loop.time()
        if left_s <= 0:
            self._end(f"it did not answer within {self._wait_s:g} s")
        else:
            self._timer = self._loop.call_later(left_s, self._look)

    def _end(self, why: str) -> None:
        if self.is_over:
            return
        self.why = why
        self.ended.set()
        self._transport.abort()
        if self._timer is not None:
            self._timer.cancel()
        for _, answer in self._asked:
            if answer is not None and not answer.done():
                answer.set_result(None)
        self._asked.clear()


def hashed_key(key: str) -> bytes:
    """Hash a key, which may be any URL, into a form that every server accepts."""
    return f"{_KEY_PREFIX}{checksum(key.encode()).hex()}".encode()
