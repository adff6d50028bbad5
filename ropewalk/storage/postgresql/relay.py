"""The relay: connections through PostgreSQL, for nodes that can't connect to each other.

    caller ── NOTIFY ──► PostgreSQL ──► serving node        on the connections of their two sessions
    notification    Base64( sender's public key | tunnel's number | sender is the caller | packet )

A tunnel carries the same greeting and frames as a direct connection. Nothing is written to a table.

Any role of the database may listen and notify. So each session has a new X25519 key pair, and publishes the public
key in `ropewalk.answering`. A tunnel's key is derived from both sessions' keys and the tunnel's number, which a
session accepts once. Under access control, the greeting proves the group key for this one tunnel.

Promise:    a role that can't write to the schema can't read, forge or replay a call, even if it may read every table.
            A tunnel ends with either session.
Not given:  secrecy of the calls' sizes and times, or progress while a role floods the notification queue.
Checked by: tests/storage/postgresql/test_relay.py
"""

import asyncio
import binascii
import struct
from collections import OrderedDict, deque
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import count
from typing import Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from ropewalk.errors import RopewalkError
from ropewalk.host.io_timeouts import IoTimeout
from ropewalk.net.tcp_rpc import Address, Line, Listener
from ropewalk.observability.rpc_metrics import RPC_COUNTS
from ropewalk.storage.postgresql.connections import Connections
from ropewalk.storage.postgresql.notifications import Batch, Notifications
from ropewalk.storage.postgresql.session import LIVE
from ropewalk.storage.postgresql.tunnel import Tunnel

_KEY_PREFIX: Final = "relay key "

_PEERS: Final = f"""
SELECT DISTINCT ON (address) address, decode(substring(name FROM '^{_KEY_PREFIX}([0-9a-f]+)$'), 'hex')
FROM ropewalk.answering WHERE session IN ({LIVE})
ORDER BY address, starts_with(name, '{_KEY_PREFIX}') DESC, number DESC
"""
"""A query for each running node's address, and the key of its newest session, or NULL if it has no relay."""

_ENVELOPE: Final = struct.Struct("<32sQ?")

_BATCH_PACKETS_MAX: Final = 32
"""The most packets in one statement. Its commit holds a lock that all notifications of the server need."""

_SILENT_S: Final = 0.25
"""After this long without a packet from a connected peer, the relay checks that its session still exists."""

_GREETING_S: Final = 1.5
"""The timeout for a tunnel's handshake. A line gives up after 2 s, which would look like a refusal."""

_UNVERIFIED_MAX: Final = 256
"""How many notifications of unknown senders wait for a lookup. The sender of a dropped one connects again."""

_ENDED_PEERS_MAX: Final = 1_000
"""How many ended sessions are remembered. An ended session's key doesn't return, so this is only a margin."""


class _TunnelId(NamedTuple):
    peer: bytes
    number: int
    is_caller: bool


class Relay:
    """The tunnels of one session. Other nodes find it once the session has registered `name`."""

    def __init__(self, connections: Connections, notifications: Notifications, listener: Listener) -> None:
        self._connections = connections
        self._notifications = notifications
        self._listener = listener
        self._private_key = X25519PrivateKey.generate()
        self._public_key = self._private_key.public_key().public_bytes_raw()
        self.name = _KEY_PREFIX + self._public_key.hex()
        self.has_ended = False
        self._channels: dict[bytes, bytes] = {}
        """The channel of each live session, by its public key."""
        self._accepted: dict[bytes, int] = {}
        """The highest number of a tunnel from each session."""
        self._numbers = count(1)
        self._tunnels: dict[_TunnelId, Tunnel] = {}
        self._ready: OrderedDict[_TunnelId, None] = OrderedDict()
        self._unverified: deque[bytes] = deque(maxlen=_UNVERIFIED_MAX)
        self._heard: set[bytes] = set()
        self._looking = asyncio.Lock()
        self._woken = asyncio.Event()
        self._is_drained: asyncio.Event | None = None
        """Present once the node is shutting down."""

    async def listen(self) -> None:
        """Start sending and receiving on the session's connection."""
        await self._notifications.listen(channel_of(self._public_key), self._receive)
        await self._notifications.send_from(self._next_batch)

    async def watch_peers(self) -> None:
        """Look up unknown senders and silent peers, until the relay ends."""
        while not self.has_ended:
            self._heard.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_SILENT_S):
                    await self._woken.wait()
            self._woken.clear()
            if self._unverified or any(each.peer not in self._heard for each in self._tunnels):
                with suppress(RopewalkError):
                    await self._look_up()

    async def open_line(self, address: Address) -> Line | None:
        """Connect to a node through a tunnel. Return None if the node has no relay.

        Raises OSError if it has ended, refuses or stays silent, and RopewalkError if the lookup fails.
        """
        keys = await self._look_up()
        if self.has_ended or address not in keys:
            raise ConnectionRefusedError("The session at PostgreSQL has ended.")
        peer = keys[address]
        if peer is None:
            return None
        id_ = _TunnelId(peer, next(self._numbers), is_caller=True)
        line = Line(address.key, self._binding(id_), self._listener.group_keys)
        tunnel = self._tunnels[id_] = self._new_tunnel(id_)
        async with IoTimeout(_GREETING_S):
            tunnel.start(line)
            await line.wait_until_open()
        return line

    async def drain(self, *, within_s: float) -> None:
        """Close all tunnels, refuse new ones, and wait until the last responses are sent."""
        self._is_drained = asyncio.Event()
        if self.has_ended or not self._accepted:
            return
        for tunnel in [*self._tunnels.values()]:
            tunnel.close()
        self._notifications.send()
        with suppress(TimeoutError):
            async with IoTimeout(within_s):
                await self._is_drained.wait()

    def end(self) -> None:
        """End all tunnels, because the session has ended."""
        self.has_ended = True
        self._unverified.clear()
        self._set_peers([])
        self._woken.set()

    def _receive(self, notification: bytes) -> None:
        try:
            message = binascii.a2b_base64(notification)
            peer, number, is_from_caller = _ENVELOPE.unpack_from(message)
        except binascii.Error, struct.error:
            return
        id_ = _TunnelId(peer, number, not is_from_caller)
        packet = message[_ENVELOPE.size :]
        if tunnel := self._tunnels.get(id_):
            if plain := tunnel.decrypt(packet):
                self._heard.add(peer)
                tunnel.receive(plain)
        elif is_from_caller and peer not in self._channels:
            self._unverified.append(notification)
            self._woken.set()
        elif is_from_caller and number > self._accepted.get(peer, 0):
            self._accept(id_, packet)

    def _accept(self, id_: _TunnelId, packet: bytes) -> None:
        """Open the serving end of a tunnel, if its first packet is authentic."""
        tunnel = self._new_tunnel(id_)
        plain = tunnel.decrypt(packet)
        if plain is None:
            return
        self._accepted[id_.peer] = id_.number
        self._tunnels[id_] = tunnel
        tunnel.start(self._listener.accept_encrypted(self._binding(id_)))
        if self._is_drained is None:
            tunnel.receive(plain)
        else:
            tunnel.abort()

    def _new_tunnel(self, id_: _TunnelId) -> Tunnel:
        secret = self._private_key.exchange(X25519PublicKey.from_public_bytes(id_.peer))
        key = HKDF(SHA256(), length=32, salt=None, info=self._binding(id_).encode()).derive(secret)
        on_ready = partial(self._schedule, id_)
        return Tunnel(key, is_caller=id_.is_caller, on_ready=on_ready, on_end=partial(self._forget, id_))

    def _binding(self, id_: _TunnelId) -> str:
        """Return a text that both ends of a tunnel compute, and that no other tunnel has."""
        keys = self._public_key + id_.peer if id_.is_caller else id_.peer + self._public_key
        return f"ropewalk tunnel 1 {keys.hex()} {id_.number}"

    def _schedule(self, id_: _TunnelId) -> None:
        self._ready[id_] = None
        self._notifications.send()

    def _forget(self, id_: _TunnelId) -> None:
        del self._tunnels[id_]
        self._ready.pop(id_, None)

    def _next_batch(self) -> Batch:
        """Take packets from the tunnels in turn, so that a large response delays no other node."""
        batch: list[tuple[bytes, bytes]] = []
        while self._ready and len(batch) < _BATCH_PACKETS_MAX:
            id_ = next(iter(self._ready))
            self._ready.move_to_end(id_)
            packet = self._tunnels[id_].next_packet()
            if packet is None:
                del self._ready[id_]
                continue
            message = _ENVELOPE.pack(self._public_key, id_.number, id_.is_caller) + packet
            notification = binascii.b2a_base64(message, newline=False)
            RPC_COUNTS.relayed_bytes += len(notification)
            batch.append((self._channels[id_.peer], notification))
        if self._is_drained is not None and not (batch or self._tunnels):
            self._is_drained.set()
        return batch

    async def _look_up(self) -> dict[Address, bytes | None]:
        """Read the running nodes' public keys. End the tunnels of ended sessions, and accept those of new ones."""
        async with self._looking:
            earlier = set(self._unverified)
            rows = await self._connections.run(_PEERS)
        keys = {msgspec.msgpack.decode(address, type=Address): key for address, key in rows}
        self._set_peers([key for key in keys.values() if key])
        waiting = [*self._unverified]
        self._unverified.clear()
        for notification in waiting:
            self._receive(notification)
        # A node registers before it sends. So if the query began later and missed a sender, that is no running node.
        self._unverified = deque((each for each in self._unverified if each not in earlier), _UNVERIFIED_MAX)
        return keys

    def _set_peers(self, public_keys: list[bytes]) -> None:
        self._channels = {key: channel_of(key).encode() for key in public_keys}
        for id_, tunnel in [*self._tunnels.items()]:
            if id_.peer not in self._channels:
                tunnel.end()
        ended = [key for key in self._accepted if key not in self._channels]
        for key in ended[:-_ENDED_PEERS_MAX]:
            del self._accepted[key]


def channel_of(public_key: bytes) -> str:
    """Return the channel on which a session receives its packets."""
    return f"ropewalk_relay_{sha256(public_key).hexdigest()[:32]}"
