"""Zero-copy file responses: the kernel sends bytes from the file when the client has room for them.

So a slow client costs no memory. An application sends part of a file with the ASGI extension:

    await send({"type": ZERO_COPY, "file": file, "offset": 0, "count": 65_536, "more_body": True})

asyncio has `sendfile` for this, but uvloop does not. With a `rate` in bytes per second, the kernel paces the
connection from then on. A whole file on the fast path needs no task: see `FileResponsePlan`.

Under TLS the bytes must be encrypted, so they are copied: one piece at a time, when the client has room for it.

Checked by: tests/http/test_zero_copy.py, tests/http/test_tls.py
"""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol

from ropewalk.errors import Damaged, RopewalkError
from ropewalk.http.protocol.request_cycle import BackPressure, RequestCycle, ResponseState

LOG = logging.getLogger("ropewalk")

ZERO_COPY: Final = "http.response.zerocopysend"

TURN_BYTES: Final = 65_536
"""Bytes sent per turn when there are many connections.

With more, the first would take all the capacity.
"""

_TURN_BYTES_MAX: Final = 1_048_576
_ROUND_BYTES: Final = 67_108_864
"""Bytes sent in one round over all connections: a few hundredths of a second.

So with fewer connections each gets more per turn, which is cheaper.
"""

_SO_MAX_PACING_RATE: Final = 47
"""The socket option that limits the sending rate (Linux 3.13+). Python has no constant for it."""

_RATE_MAX: Final = 2**31 - 1

_SHORTER: Final = "The file became shorter while it was sent."

EXTENSIONS: Final[Mapping[str, Mapping[str, object]]] = {ZERO_COPY: {}}
"""The `extensions` in the scope of a request whose `send` is `FileSender.send`."""


class FileResponsePlan(Protocol):
    """A fast-path response to a GET for a whole local file.

    `head` is its header lines, without the defaults.
    """

    head: bytes
    size: int

    def fileno(self) -> int:
        """Return the descriptor of the file."""
        ...

    def check(self) -> None:
        """Raise RopewalkError if the rest of the file must not be sent.

        Called before each chunk but the first.
        """
        ...

    def enter(self, client: object) -> int | None:
        """Start sending to a client, and return its rate limit in bytes per second, or 0 for none.

        Return None if the client must wait. The application then handles the request.
        """
        ...

    def leave(self) -> None:
        """Handle the end of the transfer."""
        ...


class FairScheduler:
    """Shares a server's capacity among the `count` connections that are currently receiving files."""

    def __init__(self) -> None:
        self.count = 0

    @property
    def bytes_each(self) -> int:
        """Return how many bytes to send to each connection per turn."""
        return max(TURN_BYTES, min(_TURN_BYTES_MAX, _ROUND_BYTES // (self.count or 1)))


class FileSender:
    """Sends files on one connection. `left` is the number of bytes still to send."""

    def __init__(self, transport: asyncio.Transport, flow: BackPressure, turns: FairScheduler) -> None:
        self.left = 0
        self._transport = transport
        self._flow = flow
        self._turns = turns
        self._socket = int(transport.get_extra_info("socket").fileno())
        self._is_encrypted = transport.get_extra_info("sslcontext") is not None
        self._rate = 0
        self._head = b""
        self._file = self._stop = 0
        self._waiting: int | None = None
        """The descriptor that the event loop watches for writability."""
        self._check: Callable[[], None] = _nothing
        self._ended: Callable[[Exception | None], None] | None = None

    def stop(self) -> None:
        """Stop sending, because the connection is lost."""
        self._end(None)

    def answer(
        self, head: bytes, file: FileResponsePlan, client: object, on_response: Callable[[], None]
    ) -> ResponseState | None:
        """Send a file on the fast path. Return None under TLS, or if the client must wait, lags or is closing."""
        if self._is_encrypted or self._transport.is_closing() or self._transport.get_write_buffer_size():
            return None
        if (rate := file.enter(client)) is None:
            return None
        if rate:
            self._set_rate(rate)
        cycle = ResponseState()

        def end(error: Exception | None) -> None:
            file.leave()
            cycle.response_complete = True
            if error is not None:
                # The headers are sent, so only the end of the connection can say it.
                LOG.warning("A file was cut off: %s", error)
            if error is not None or not cycle.keep_alive:
                self._transport.close()
            on_response()

        self._head = head
        self._begin(file.fileno(), 0, file.size, end)
        if not cycle.response_complete:
            self._check = file.check
        return cycle

    async def send(self, cycle: RequestCycle, message: Mapping[str, Any]) -> None:
        """Send an ASGI response message, using `sendfile` if it is a zero-copy message."""
        send: Callable[[Any], Awaitable[None]] = cycle.send
        if message["type"] != ZERO_COPY:
            await send(message)
            return
        if cycle.disconnected:
            return
        count = message["count"]
        if cycle.unsent is None or count > cycle.unsent:
            raise RuntimeError("the answer is longer than its Content-Length")
        self._set_rate(message.get("rate", self._rate))
        send_part = self._copy_part if self._is_encrypted else self._send_part
        await send_part(message["file"].fileno(), message.get("offset", 0), count)
        cycle.unsent -= count
        if not message.get("more_body", False):
            await send({"type": "http.response.body", "body": b""})

    async def _send_part(self, file: int, offset: int, count: int) -> None:
        self.left = count
        try:
            await self._flush()
            if self._transport.is_closing():
                return
            ended = asyncio.get_running_loop().create_future()
            self._begin(file, offset, offset + count, partial(_tell, ended))
            await ended
        finally:
            self._end(None)
            self.left = 0

    async def _copy_part(self, file: int, offset: int, count: int) -> None:
        self.left = count
        try:
            while self.left and not self._transport.is_closing():
                piece = os.pread(file, min(self.left, TURN_BYTES), offset + count - self.left)
                if not piece:
                    raise Damaged(_SHORTER)
                self._transport.write(piece)
                self.left -= len(piece)
                await (asyncio.sleep(0) if self._flow.writable.is_set() else self._flow.writable.wait())
        finally:
            self.left = 0

    # Pieces.

    def _begin(self, file: int, start: int, stop: int, ended: Callable[[Exception | None], None]) -> None:
        """Start sending a byte range of a file. Afterwards `ended` is called with the error, or None."""
        self._file, self._stop, self._ended = file, stop, ended
        self.left = stop - start
        self._turns.count += 1
        self._send_piece()
        if self._ended is None:
            return
        try:
            # The loop lets nobody else wait for a descriptor of its own, and a closed one's number may be used anew.
            self._waiting = os.dup(self._socket)
        except OSError as error:
            self._end(error)
            return
        asyncio.get_running_loop().add_writer(self._waiting, self._send_piece)

    def _send_piece(self) -> None:
        """Send the next chunk.

        The loop calls this when the socket is writable and others have had their turn.
        """
        try:
            self._check()
            if self._head:
                # Not together with the file, which takes the kernel twice the time.
                self._head = self._head[os.write(self._socket, self._head) :]
            count = min(self.left, self._turns.bytes_each)
            sent = 0 if self._head else os.sendfile(self._socket, self._file, self._stop - self.left, count)
        except BlockingIOError:
            return
        except ConnectionError:
            self._transport.abort()
            self._end(None)
            return
        except (OSError, RopewalkError) as error:
            self._end(error)
            return
        self.left -= sent
        if not sent and not self._head:
            self._end(Damaged(_SHORTER))
        elif not self.left:
            self._end(None)

    def _end(self, error: Exception | None) -> None:
        ended, self._ended = self._ended, None
        if ended is None:
            return
        self._turns.count -= 1
        self.left = 0
        self._head, self._check = b"", _nothing
        if self._waiting is not None:
            asyncio.get_running_loop().remove_writer(self._waiting)
            os.close(self._waiting)
            self._waiting = None
        ended(error)

    def _set_rate(self, rate: int) -> None:
        if rate == self._rate:
            return
        is_limited = min(rate, self._rate or _RATE_MAX) < _RATE_MAX
        self._rate = rate
        # Whatever the rate, the kernel takes more time for a connection that has one.
        if is_limited and sys.platform == "linux":
            with socket.socket(fileno=os.dup(self._socket)) as same:
                same.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, min(rate, _RATE_MAX))

    async def _flush(self) -> None:
        """Wait until the transport's write buffer is empty."""
        if self._transport.get_write_buffer_size():
            self._transport.set_write_buffer_limits(high=0)
            await self._flow.writable.wait()
            self._transport.set_write_buffer_limits()


def _nothing() -> None:
    """Do nothing: the default check before each chunk, for files that the application has checked."""


def _tell(ended: asyncio.Future[None], error: Exception | None) -> None:
    if ended.done():
        return
    if error is None:
        ended.set_result(None)
    else:
        ended.set_exception(error)
