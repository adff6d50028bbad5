"""A TLS context that follows changes of its certificate and authorities.

OpenSSL can only add to a context: it keeps every authority, and a certificate for each type of key. So each change
needs a new context, which also ends the resumption of earlier sessions.

Checked by: tests/access/test_certificates.py
"""

import os
import ssl
import tempfile
from collections.abc import Callable
from typing import Any, Protocol
from weakref import WeakSet


class VerifiedConnection(Protocol):
    """A server's connection, whose client may have shown a certificate."""

    def abort_unless(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Abort the connection if it is in its handshake, or the client's certificate (DER) is not trusted."""
        ...


class ReloadingContext(ssl.SSLContext):
    """A context that delegates each new connection to the latest result of `build`. Its own settings are unused.

    `connections` holds the open connections of a server.
    """

    def __new__(cls, _: Callable[[], ssl.SSLContext]) -> ReloadingContext:
        """Allocate the unused context: asyncio and httpx accept only instances of `SSLContext`."""
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, build: Callable[[], ssl.SSLContext]) -> None:
        self._build = build
        self._current = build()
        self.connections: WeakSet[VerifiedConnection] = WeakSet()

    def reload(self) -> None:
        """Use a new context for later connections."""
        self._current = self._build()

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Begin a connection on memory buffers."""
        return self._current.wrap_bio(*args, **kwargs)

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        """Begin a connection on a socket."""
        return self._current.wrap_socket(*args, **kwargs)


def load_identity(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a private key and its certificate chain from memory. Raises OSError if they are invalid."""
    # Python reads them only from a path. On Linux the key touches no disk, and no folder need be writable.
    is_in_memory = hasattr(os, "memfd_create") and os.access("/proc/self/fd", os.R_OK)
    with open(os.memfd_create("tls"), "wb") if is_in_memory else tempfile.NamedTemporaryFile() as file:
        file.write(pem)
        file.flush()
        # Without a password, OpenSSL would ask for one on the terminal.
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}" if is_in_memory else file.name, password="")
