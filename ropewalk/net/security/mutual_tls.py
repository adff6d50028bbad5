"""A gate before a TCP protocol, which admits only the holders of permitted client certificates.

    accepted ──► TLS handshake ──► `authorize(common name)` ──► the protocol gets the connection
                                   and again at every review ──► it is aborted if that fails

Connections in their handshake are counted apart, so strangers can't crowd out those that were admitted.

Promise:    the protocol sees no byte of a client that was not authorized; handshakes are bounded in number and time.
Checked by: tests/systems/payments/cards/test_access.py
"""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from typing import Final, cast

from ropewalk.errors import RopewalkError
from ropewalk.net.security.tls_transport import TlsTransport
from ropewalk.net.security.trust_store import common_name_of

LOG: Final = logging.getLogger("ropewalk")

HANDSHAKES_MAX: Final = 256
"""Maximum number of handshakes in progress. A further one ends the oldest."""

HANDSHAKE_S: Final = 10.0
"""The time for a handshake and the authorization."""

REVIEW_EVERY_S: Final = 0.5
"""How often admitted clients are authorized again. Keys are trusted for 4 s, and a revocation may take 5 s."""


class CertificateGate:
    """The gate of one listener. `authorize` raises RopewalkError for a common name that may not be connected."""

    def __init__(
        self,
        context: ssl.SSLContext,
        authorize: Callable[[str], Awaitable[None]],
        *,
        tasks: asyncio.TaskGroup,
        handshakes_max: int = HANDSHAKES_MAX,
        handshake_s: float = HANDSHAKE_S,
    ) -> None:
        self._context = context
        self._tasks = tasks
        self._authorize = authorize
        self._handshakes_max = handshakes_max
        self._handshake_s = handshake_s
        self._handshakes: dict[_Client, asyncio.Task[None]] = {}
        self._names: dict[_Client, str] = {}

    def guarding(self, connected: Callable[[], asyncio.Protocol]) -> Callable[[], asyncio.Protocol]:
        """Return a protocol factory for the listener. `connected` creates the protocol of an admitted client."""

        def accepted(client: _Client) -> None:
            if len(self._handshakes) >= self._handshakes_max:
                self._drop(next(iter(self._handshakes)))
            self._handshakes[client] = self._tasks.create_task(self._admit(client, connected))

        def protocol() -> asyncio.Protocol:
            client = _Client(accepted, self._drop)
            return TlsTransport(self._context, client, client.secured)

        return protocol

    def room(self) -> int:
        """Return how many more handshakes may begin before one is aborted."""
        return self._handshakes_max - len(self._handshakes)

    async def review(self) -> None:
        """Abort the connections of clients that are no longer authorized, until cancelled."""
        while True:
            await asyncio.sleep(REVIEW_EVERY_S)
            await asyncio.gather(*map(self._review, dict.fromkeys(self._names.values())))

    def close(self) -> None:
        """Abort the handshakes in progress."""
        for client in list(self._handshakes):
            self._drop(client)

    def _drop(self, client: _Client) -> None:
        self._names.pop(client, None)
        if (task := self._handshakes.pop(client, None)) is not None:
            task.cancel()
        client.transport.abort()

    async def _admit(self, client: _Client, connected: Callable[[], asyncio.Protocol]) -> None:
        try:
            async with asyncio.timeout(self._handshake_s):
                await client.is_secured.wait()
                name = common_name_of(client.transport)
                await self._authorize(name)
            self._names[client] = name
            # As a callback, so that an error of the protocol doesn't end the task group.
            asyncio.get_running_loop().call_soon(client.hand_over, connected())
        except TimeoutError:
            # Anybody can cause this, so it is not logged.
            pass
        except RopewalkError as error:
            LOG.warning("Refused a connection from %s: %s", client.transport.get_extra_info("peername"), error)
        finally:
            self._handshakes.pop(client, None)
            if client not in self._names:
                client.transport.abort()

    async def _review(self, name: str) -> None:
        try:
            await self._authorize(name)
        except RopewalkError as error:
            LOG.warning("Closed the connections with the certificate of %s: %s", name, error)
            for client in [each for each, holder in self._names.items() if holder == name]:
                self._drop(client)


class _Client(asyncio.Protocol):
    """A connection inside TLS. It holds back what has arrived until it is handed over to its real protocol."""

    transport: asyncio.Transport

    def __init__(self, accepted: Callable[[_Client], None], lost: Callable[[_Client], None]) -> None:
        self.is_secured = asyncio.Event()
        self._accepted = accepted
        self._lost = lost
        self._protocol: asyncio.Protocol | None = None
        self._early = b""
        self._has_ended = False

    def secured(self) -> None:
        self.transport.pause_reading()
        self.is_secured.set()

    def hand_over(self, protocol: asyncio.Protocol) -> None:
        if self.transport.is_closing():
            return
        self._protocol = protocol
        self.transport.resume_reading()
        protocol.connection_made(self.transport)
        if self._early and not self.transport.is_closing():
            protocol.data_received(self._early)
        self._early = b""
        if self._has_ended and not protocol.eof_received():
            self.transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._accepted(self)

    def data_received(self, data: bytes) -> None:
        if self._protocol is None:
            self._early += data
        else:
            self._protocol.data_received(data)

    def eof_received(self) -> bool | None:
        self._has_ended = True
        return self.is_secured.is_set() if self._protocol is None else self._protocol.eof_received()

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost(self)
        if self._protocol is not None:
            self._protocol.connection_lost(exc)
