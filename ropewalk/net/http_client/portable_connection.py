"""An HTTP/1.1 connection that belongs to no event loop, so one thread can send a request and another read the rest.

Its socket never blocks, and is registered with a loop only during a wait. TLS runs on memory buffers, as in asyncio.

Promise:    a wait that times out loses nothing: any thread or loop can continue it.
Not given:  use by two threads at once; noticing a closed connection before `check_open`.
Checked by: tests/app/test_first_attempts.py, tests/http/test_plain_client.py
"""

import asyncio
import select
import socket
import ssl
import sys
import time
from contextlib import ExitStack, suppress
from typing import Final, Self

import httptools

from ropewalk.net.happy_eyeballs import connect, resolve
from ropewalk.net.http_client.connection import Response, ResponseParser

_READ_BYTES: Final = 65_536


def is_supported() -> bool:
    """Return False on Windows and under eventlet, which have no `poll`."""
    return hasattr(select, "poll")


class PortableConnection:
    """A connection with at most one request in flight. `response` and `error` are as `HttpConnection` gives them."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._tls: _Tls | None = None
        self._unsent = memoryview(b"")
        self._parser: ResponseParser | None = None
        """Present while a response is awaited."""
        self._is_open = True
        self.response: Response | None = None
        self.error: Exception | None = None

    @classmethod
    async def open(cls, host: str, port: int, tls: ssl.SSLContext | None) -> Self:
        """Connect to a server. Raises OSError on failure."""
        with ExitStack() as on_failure:
            connected = on_failure.enter_context(await connect(await resolve(host, port)))
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            connection = cls(connected)
            if tls is not None:
                connection._tls = _Tls(tls, host)
                await connection._tls.handshake(connected)
            on_failure.pop_all()
        return connection

    @property
    def is_idle(self) -> bool:
        """True if the connection is free for another request, and not known to be closed."""
        return self._is_open and self._parser is None

    def check_open(self) -> bool:
        """Close an idle connection and return False if the server has closed it, or has sent something unasked."""
        try:
            self._receive()
        except BlockingIOError:
            return self._is_open
        except OSError as error:
            self.error = error
        self.close()
        return False

    async def ask(self, request: bytes) -> Response | None:
        """Send a request and return its response, or None if the connection closed before any arrived."""
        self.send(request)
        await self.wait()
        return self.response

    def send(self, request: bytes) -> None:
        """Send as much of a request as the socket takes. The waits send the rest."""
        self.response = None
        self._unsent = memoryview(request if self._tls is None else self._tls.encrypt(request))
        self._write()
        self._parser = ResponseParser(sys.maxsize)

    def wait_sync(self, timeout_s: float) -> None:
        """Block until the response is complete, the connection ends, or the timeout passes."""
        ends_s = time.monotonic() + timeout_s
        # Looked up now, since gevent replaces it.
        poll = select.poll()
        while self._parser is not None and timeout_s > 0:
            poll.register(self._socket, select.POLLIN | select.POLLOUT if self._unsent else select.POLLIN)
            poll.poll(timeout_s * 1e3)
            self._advance()
            timeout_s = ends_s - time.monotonic()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Do as `wait_sync` does, on the running loop."""
        if self._parser is None:
            return
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()
        descriptor = self._socket.fileno()
        is_writing = bool(self._unsent)

        def advance(is_last: bool = False) -> None:
            if ended.done():
                return
            self._advance()
            if is_writing and not self._unsent:
                loop.remove_writer(descriptor)
            if is_last or self._parser is None:
                ended.set_result(None)

        timer = None if timeout_s is None else loop.call_later(timeout_s, advance, True)
        try:
            loop.add_reader(descriptor, advance)
            if is_writing:
                loop.add_writer(descriptor, advance)
            await ended
        finally:
            loop.remove_reader(descriptor)
            if is_writing:
                loop.remove_writer(descriptor)
            if timer is not None:
                timer.cancel()

    def close(self) -> None:
        """Close the socket. No wait may be in progress."""
        self._is_open = False
        self._socket.close()

    def _advance(self) -> None:
        """Write and read what is possible without waiting."""
        if (parser := self._parser) is None:
            return
        if self._unsent:
            self._write()
        try:
            if data := self._receive():
                parser.feed(data)
        except BlockingIOError:
            return
        except (OSError, httptools.HttpParserUpgrade) as error:
            self.error = error
            data = b""
        if parser.is_over or not data:
            self.response = parser.response() if data else parser.response_at_end(self.error)
            self._is_open = self._is_open and parser.keeps_connection and not self._unsent
            self._parser = None

    def _write(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            # The server may have sent its reason before it closed the connection.
            self._is_open = False
            self._unsent = memoryview(b"")

    def _receive(self) -> bytes:
        """Return the next bytes, which are empty at the end. Raises BlockingIOError if there are none yet."""
        data = self._socket.recv(_READ_BYTES)
        if self._tls is None or not data:
            return data
        data = self._tls.decrypt(data)
        if reply := self._tls.take_output():
            # A proxy may renegotiate, or ask for a certificate, before it responds.
            self._unsent = memoryview(bytes(self._unsent) + reply)
            self._write()
        if self._tls.has_ended:
            self._is_open = False
            # The server may wait for this side to close. Now the next read finds the end.
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        elif not data:
            raise BlockingIOError
        return data


class _Tls:
    """The client's side of a TLS session."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self.has_ended = False

    async def handshake(self, connected: socket.socket) -> None:
        """Agree on a session. The last message goes out with the first request."""
        loop = asyncio.get_running_loop()
        while True:
            with suppress(ssl.SSLWantReadError):
                return self._session.do_handshake()
            await loop.sock_sendall(connected, self._outgoing.read())
            data = await loop.sock_recv(connected, _READ_BYTES)
            if not data:
                raise ConnectionResetError("The server closed the connection during the TLS handshake.")
            self._incoming.write(data)

    def encrypt(self, data: bytes) -> bytes:
        self._session.write(data)
        return self.take_output()

    def take_output(self) -> bytes:
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Return the content of all records that `data` completes."""
        self._incoming.write(data)
        records = []
        with suppress(ssl.SSLWantReadError):
            while self._incoming.pending and not self.has_ended:
                records.append(self._session.read(_READ_BYTES))
                self.has_ended = not records[-1]
        return b"".join(records)
