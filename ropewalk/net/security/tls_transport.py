"""The server's side of TLS, as a layer between a TCP transport and its protocol.

    TCP transport ◄──► TlsTransport ◄──► protocol

OpenSSL does the cryptography. The event loops' own layers don't suit a server that is open to a network. They hide a
connection from its protocol until the handshake has ended, so that no limit counts it. They have no half-close. And
their `close` waits for the client's answer, so that an idle client delays a shutdown by 30 s.

Promise:    the protocol knows of a connection from its first moment; a failed handshake logs nothing; `close`,
            `write_eof` and flow control work as they do on TCP.
Checked by: tests/http/test_tls.py
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from ropewalk.net.security.reloading_context import ReloadingContext

_RECORD_BYTES_MAX: Final = 16_384
"""The most plain text in one TLS record (RFC 8446, 5.1)."""


class TlsTransport(asyncio.Transport, asyncio.Protocol):
    """A protocol for a TCP connection, and the transport of the protocol inside it.

    `on_secured` is called after the handshake, before any data. Data that is written earlier is sent then.
    """

    def __init__(self, context: ssl.SSLContext, inner: asyncio.Protocol, on_secured: Callable[[], None]) -> None:
        super().__init__()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._context = context
        self._tls: ssl.SSLObject
        self._inner = inner
        self._on_secured = on_secured
        self._tcp: asyncio.Transport
        self._early = b""
        self._certificate: bytes | None = None
        self._is_secured = self._has_failed = self._has_read_eof = self._has_written_eof = False

    # The protocol of the TCP connection.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Tell the inner protocol at once, so that its limits and timeouts cover the handshake."""
        self._tcp = cast(asyncio.Transport, transport)
        self._tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        if isinstance(self._context, ReloadingContext):
            self._context.connections.add(self)
        self._inner.connection_made(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the inner protocol, and release it: it refers to this transport."""
        self._inner.connection_lost(exc)
        del self._inner, self._on_secured

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or decrypt data for the inner protocol."""
        if self._has_failed or self._has_read_eof or (self._has_written_eof and self._is_secured):
            return
        self._incoming.write(data)
        records: list[bytes] = []
        try:
            if not self._is_secured:
                self._shake_hands()
            while self._incoming.pending and not self._has_written_eof and b"" not in records[-1:]:
                records.append(self._tls.read(_RECORD_BYTES_MAX))
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            self._fail()
            return
        self._flush()
        if plain := b"".join(records):
            self._inner.data_received(plain)
        if records and not records[-1] and not self.eof_received():
            self.close()

    def eof_received(self) -> bool:
        """Handle the end of the client's data, by TLS or by TCP. Return True to stay open for writing."""
        if self._has_read_eof:
            return True
        self._has_read_eof = True
        if self._inner.eof_received():
            return True
        self._notify_close()
        return False

    def pause_writing(self) -> None:
        """Pass on that the write buffer is full."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Pass on that the write buffer has room."""
        self._inner.resume_writing()

    def _fail(self) -> None:
        """Send the alert that tells the client why, and end the connection."""
        self._has_failed = True
        self._flush()
        if self._is_secured:
            self._tcp.close()
            return
        # A close with unread data would reset the connection, and the alert might be lost. The client closes now, or
        # the inner protocol's timeout does.
        with suppress(OSError):
            self._tcp.write_eof()

    def _shake_hands(self) -> None:
        self._tls.do_handshake()
        self._is_secured = True
        self._certificate = self._tls.getpeercert(binary_form=True)
        self._on_secured()
        if self._early:
            self._tls.write(self._early)
        if self._has_written_eof:
            self._has_written_eof = False
            self.write_eof()

    # The transport of the inner protocol.

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Replace the inner protocol."""
        self._inner = cast(asyncio.Protocol, protocol)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send data, unless the connection is closing."""
        if not self._is_secured:
            self._early += data
        elif data and not (self._has_written_eof or self._tcp.is_closing()):
            try:
                self._tls.write(data)
            except ssl.SSLError:
                self._tcp.abort()
            self._flush()

    def write_eof(self) -> None:
        """Stop sending. What the client still sends is dropped."""
        self._notify_close()
        if self._is_secured and not self._tcp.is_closing():
            self._tcp.write_eof()

    def can_write_eof(self) -> bool:
        """Return True: half-close is supported."""
        return True

    def close(self) -> None:
        """Close once the buffered data is sent, without waiting for the client's close_notify (RFC 8446, 6.1)."""
        self._notify_close()
        self._tcp.close()

    def abort(self) -> None:
        """Close at once."""
        self._tcp.abort()

    def abort_unless(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Close at once during the handshake, or if the client has a certificate that is no longer trusted."""
        is_doubtful = not self._is_secured or (self._certificate and not is_trusted(self._certificate))
        if is_doubtful and not self._tcp.is_closing():
            self._tcp.abort()

    def is_closing(self) -> bool:
        """Return True if the connection is closed or being closed."""
        return self._tcp.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return `sslcontext`, `peercert` after the handshake, or a fact about the TCP connection."""
        if name == "sslcontext":
            return self._tls.context
        if name == "peercert":
            return self._tls.getpeercert() if self._is_secured else default
        return self._tcp.get_extra_info(name, default)

    def pause_reading(self) -> None:
        """Stop receiving data."""
        self._tcp.pause_reading()

    def resume_reading(self) -> None:
        """Receive data again."""
        self._tcp.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of flow control, in encrypted bytes."""
        self._tcp.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that wait to be sent."""
        return self._tcp.get_write_buffer_size()

    def _notify_close(self) -> None:
        if self._is_secured and not self._has_written_eof:
            # It raises since the client's answer has not arrived.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
        self._has_written_eof = True

    def _flush(self) -> None:
        if self._outgoing.pending and not self._tcp.is_closing():
            self._tcp.write(self._outgoing.read())
