"""An MQTT subscriber that acknowledges messages only after they have been processed.

    async def keep(messages: Sequence[Publish]) -> None: ...

    await MqttServer.at("mqtt://HOST:PORT").follow("owntracks/#", keep)

The server retains the session while the subscriber is away, and redelivers unacknowledged messages. All messages that
have arrived are processed together, so a slow disk causes larger batches, not a longer queue.

paho-mqtt 2.2 takes 50 µs of processor time to receive and acknowledge a message, and this client 5 µs (20,000 queued
messages of 100 bytes from Mosquitto on loopback, in turn). A whole fix in logistics takes about 30 µs.

Promise:    a message is acknowledged after `keep` has returned. If that raises NotAccepted or OutcomeUnknown, it is
            called again with the same messages.
Not given:  messages that the server itself drops, because its own queue is full or they are too large.
Checked by: tests/net/mqtt/test_subscriber.py
"""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import Final, NamedTuple, cast
from urllib.parse import unquote, urlsplit

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.net.mqtt import packets
from ropewalk.net.mqtt.packets import Kind, Packet, Publish
from ropewalk.net.urls import without_password

LOG = logging.getLogger("ropewalk")

MqttHandler = Callable[[Sequence[Publish]], Awaitable[None]]

UNACKNOWLEDGED_MAX: Final = 8_192
"""Maximum number of unacknowledged messages that the server may send: one batch's worth."""

PACKET_BYTES_MAX: Final = 1_048_576
"""Maximum size of a message; the server drops larger ones. Device reports have a few hundred bytes."""

SESSION_S: Final = 7 * 24 * 3_600
"""How long the server keeps messages for a subscriber that is away."""

_KEEP_ALIVE_S: Final = 30
_PING_S: Final = 10.0
_ANSWER_S: Final = 10.0
_AGAIN_S: Final = 1.0
_PORTS: Final = {"mqtt": 1883, "mqtts": 8883}


class MqttServer(NamedTuple):
    """An MQTT server's address, and the subscriber's identity.

    Two subscribers with the same `client` id disconnect each other.
    """

    host: str
    port: int
    client: str
    user: str = ""
    password: str = ""
    is_secure: bool = False

    @staticmethod
    def at(url: str, *, client: str = "ropewalk") -> MqttServer:
        """Parse mqtt[s]://[USER:PASSWORD@]HOST[:PORT][/CLIENT]. Raises Rejected for any other URL."""
        try:
            parts = urlsplit(url)
            port = parts.port or _PORTS.get(parts.scheme)
        except ValueError:
            port = None
        if port is None or parts.scheme not in _PORTS or not parts.hostname:
            raise Rejected(
                f"Invalid MQTT server {without_password(url)!r}. Use mqtt://HOST:PORT, or mqtts:// for TLS."
            )
        user, password = (unquote(each or "") for each in (parts.username, parts.password))
        client = parts.path.strip("/") or client
        return MqttServer(parts.hostname, port, client, user, password, parts.scheme == "mqtts")

    async def follow(
        self,
        topics: str,
        keep: MqttHandler,
        *,
        state: Callable[[str], None] = lambda _: None,
        has_run_before: bool = False,
    ) -> None:
        """Subscribe to `topics` and pass all messages to `keep`, until cancelled. Reconnects automatically.

        `state` is called with the reason of each failure, and with an empty string when the subscription works.
        With `has_run_before`, a warning is logged if the server has no session from an earlier process.
        """
        report = _Report(f"{self.host}:{self.port}", state, has_run_before=has_run_before)
        while True:
            try:
                connection = await self._connect(report)
                # The SUBACK may come behind more queued messages than are read at once, so nothing waits for it.
                connection.send(packets.subscribe(topics))
                await connection.deal(keep)
            except (OSError, Rejected) as error:
                report.failed(str(error) or f"no answer within {_ANSWER_S:g} s")
            await asyncio.sleep(_AGAIN_S)

    async def _connect(self, report: _Report) -> _Connection:
        """Return a connection that the server has accepted."""
        async with asyncio.timeout(_ANSWER_S):
            tls = ssl.create_default_context() if self.is_secure else None
            connection = await open_connection(lambda: _Connection(report), self.host, self.port, tls=tls)
            with ExitStack() as opening:
                opening.callback(connection.close)
                connection.send(
                    packets.connect(
                        self.client,
                        keep_alive_s=_KEEP_ALIVE_S,
                        session_s=SESSION_S,
                        unacknowledged_max=UNACKNOWLEDGED_MAX,
                        bytes_max=PACKET_BYTES_MAX,
                        user=self.user,
                        password=self.password,
                    )
                )
                await connection.wait_accepted()
                opening.pop_all()
        return connection


class _Report:
    """A logger of one subscriber's connection state. A repeated failure or server limit is logged once."""

    def __init__(self, address: str, state: Callable[[str], None], *, has_run_before: bool) -> None:
        self._address = address
        self._state = state
        self._failure = ""
        self._limits: set[str] = set()
        self._has_subscribed = False
        self._may_have_subscribed = has_run_before

    def failed(self, failure: str) -> None:
        """Log a connection failure, unless it repeats the previous one."""
        if failure != self._failure:
            LOG.warning("The MQTT server %s: %s (trying every %s s)", self._address, failure, _AGAIN_S)
        self._failure = failure
        self._state(failure)

    def connected(self, connack: Packet) -> None:
        """Warn if the server has lost the session, or retains it for less time than requested."""
        if self._has_subscribed and not connack.has_session:
            LOG.warning(
                "The MQTT server %s has lost the subscriber's session, and the messages since the last connection. "
                "Turn on its persistence.",
                self._address,
            )
        elif self._may_have_subscribed and not connack.has_session:
            LOG.warning(
                "The MQTT server %s has no session for this subscriber. If it has subscribed there before, the "
                "messages since its last connection are lost. Turn on the server's persistence.",
                self._address,
            )
        self._has_subscribed = self._may_have_subscribed = False
        if connack.session_s is not None and connack.session_s < SESSION_S:
            self._limit(
                f"keeps the session for {connack.session_s} s, not {SESSION_S} s. Messages are lost if the "
                "subscriber is away for longer. Raise the server's limit for session expiry."
            )

    def subscribed(self, suback: Packet) -> None:
        """Log that the server has recovered, and warn if it grants only QoS 0."""
        if self._failure:
            LOG.warning("The MQTT server %s is back", self._address)
        self._failure, self._has_subscribed = "", True
        self._state("")
        if suback.reason == 0:
            self._limit("grants QoS 0, not 1. Messages are lost when a connection ends. Allow QoS 1 on the server.")

    def _limit(self, limit: str) -> None:
        if limit not in self._limits:
            self._limits.add(limit)
            LOG.warning("The MQTT server %s %s", self._address, limit)


class _Connection(asyncio.Protocol):
    """A connection to a server, and the messages that have arrived on it."""

    def __init__(self, report: _Report) -> None:
        self._report = report
        self._received = bytearray()
        self._messages: list[Publish] = []
        self._is_accepted = self._is_subscribed = False
        self._ping_s = _PING_S
        self._active_s = asyncio.get_running_loop().time()
        """When the server accepted the connection, or the last batch of messages was processed."""
        self._news = asyncio.Event()
        self._error: Exception | None = None
        self._transport: asyncio.Transport | None = None
        self._is_silent = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._is_silent = False
        if self._error is not None:
            # The connection ends when what arrived before the error has been dealt with.
            return
        self._received += data
        try:
            for packet in packets.packets_in(self._received, bytes_max=PACKET_BYTES_MAX):
                if isinstance(packet, Publish):
                    self._messages.append(packet)
                elif packet.is_error or packet.kind == Kind.DISCONNECT:
                    raise Rejected(packet.refusal)
                elif packet.kind == Kind.CONNACK:
                    self._accepted(packet)
                elif packet.kind == Kind.SUBACK:
                    self._is_subscribed = True
                    self._report.subscribed(packet)
        except Rejected as error:
            self._error = self._error or error
        if len(self._messages) > UNACKNOWLEDGED_MAX and self._transport is not None:
            # Messages that need no acknowledgement come without end.
            self._transport.pause_reading()
        self._news.set()

    def connection_lost(self, error: Exception | None) -> None:
        self._error = self._error or error or ConnectionError("the connection has ended")
        self._news.set()

    def send(self, packet: bytes) -> None:
        """Send packets, unless the connection has ended: some event loops raise RuntimeError then."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(packet)

    def close(self) -> None:
        """End the connection. The server keeps the session."""
        self.send(packets.DISCONNECT)
        if self._transport is not None:
            self._transport.close()

    async def wait_accepted(self) -> None:
        """Wait for the CONNACK. Raises Rejected or OSError if the connection ends before."""
        while not self._is_accepted:
            await self._wait()

    async def deal(self, keep: MqttHandler) -> None:
        """Pass messages to `keep` and acknowledge them. Raises Rejected or OSError when the connection ends."""
        try:
            while True:
                while not self._messages:
                    await self._wait()
                messages, self._messages = self._messages, []
                await _kept(messages, keep)
                self.send(packets.acknowledge(each.id for each in messages if each.id))
                if self._transport is not None and not self._transport.is_closing():
                    self._transport.resume_reading()
                self._is_silent, self._active_s = False, asyncio.get_running_loop().time()
        finally:
            self.close()

    def _accepted(self, connack: Packet) -> None:
        loop = asyncio.get_running_loop()
        self._is_accepted, self._active_s = True, loop.time()
        if connack.keep_alive_s:
            # The server's keep alive replaces the client's (3.2.2.3.14).
            self._ping_s = min(_PING_S, connack.keep_alive_s)
        loop.call_later(self._ping_s, self._ping)
        self._report.connected(connack)

    async def _wait(self) -> None:
        if self._error is not None:
            raise self._error
        self._news.clear()
        await self._news.wait()

    def _ping(self) -> None:
        """Send a ping, or abort the connection if the server has been silent since the last one."""
        if self._transport is None or self._transport.is_closing():
            return
        loop = asyncio.get_running_loop()
        lacks_suback = not self._is_subscribed and loop.time() - self._active_s > _ANSWER_S
        if (self._is_silent or lacks_suback) and self._transport.is_reading():
            why = "it has fallen silent" if self._is_silent else "it does not answer the subscription"
            self._error = self._error or TimeoutError(why)
            self._transport.abort()
            return
        self._is_silent = True
        self.send(packets.PING)
        loop.call_later(self._ping_s, self._ping)


async def _kept(messages: Sequence[Publish], keep: MqttHandler) -> None:
    """Call `keep` with the messages, retrying until it succeeds."""
    while True:
        try:
            return await keep(messages)
        except (NotAccepted, OutcomeUnknown) as error:
            LOG.warning("%s messages of MQTT wait: %s (trying again in %s s)", len(messages), error, _AGAIN_S)
        await asyncio.sleep(_AGAIN_S)
