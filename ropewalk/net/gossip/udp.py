"""Gossip over UDP: discover the other members of a group, and track which are alive.

    async with gossiping("site-a", join=["site-b:7946", "site-c:7946"], url="https://a.example") as members:
        members.alive()                        the other live members, unsuspected ones first
        members.alive("fhir")                  those that offer this service
        async for there in members.watch():    now, and again after each change

The block is entered at once, whether or not others respond, so an isolated site starts too. Each address in `join` is
contacted until it responds, and again whenever it becomes unreachable.

Promise:    with a key, only holders of the key are accepted; a member that leaves gracefully is not suspected.
            `unseal` returns only data that a holder of one of the keys has sealed.
Not given:  that a listed member responds, or that an unlisted one would not. Never use it to decide leadership.
            Secrecy, or replay protection. A replayed datagram states what was once true, with incarnations that are
            already known.
Checked by: tests/net/gossip/test_udp.py, tests/net/gossip/test_authentication.py
"""

import asyncio
import hmac
import logging
import socket
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from random import SystemRandom
from typing import Any, Final, cast
from urllib.parse import urlsplit

import msgspec

from ropewalk.errors import Rejected
from ropewalk.host.system import now_ns
from ropewalk.host.tasks import background_tasks, is_set_within
from ropewalk.net.gossip.limits import KEY_BYTES_MIN, PERIOD_S, TAG_BYTES
from ropewalk.net.gossip.member import Gossip, Turn
from ropewalk.net.gossip.membership import News
from ropewalk.net.gossip.messages import Address, Member, checked
from ropewalk.net.happy_eyeballs import resolve
from ropewalk.observability.metrics import GossipMetrics

LOG = logging.getLogger("ropewalk")

PORT: Final = 7946
"""The default port. It is Serf's and Consul's, so their users may have it open already."""

_LOOK_UP_PERIODS: Final = 30
"""Periods between DNS lookups of the names in `join`, since a site may change its address."""

_SAID: Final = {
    News.CAME: (logging.INFO, "%s: %s is there"),
    News.DIED: (logging.WARNING, "%s: %s can't be reached any more"),
    News.LEFT: (logging.INFO, "%s: %s has left"),
}

_NAMESAKES_MAX: Final = 8
"""Maximum number of name clashes with other members that are logged."""

_INCARNATION_NS: Final = 1_000_000
"""A first incarnation is the time in milliseconds since 1970, so a restart supersedes the earlier process."""


@asynccontextmanager
async def gossiping(
    name: str,
    *,
    host: str = "127.0.0.1",
    port: int = PORT,
    join: Iterable[str] = (),
    url: str = "",
    services: Sequence[str] = (),
    version: str = "",
    advertise: str = "",
    key: str = "",
    other_keys: Sequence[str] = (),
    period_s: float = PERIOD_S,
    no_access: bool = False,
) -> AsyncIterator[Members]:
    """Join a gossip group until the block ends.

    `join` lists other members as HOST:PORT. `url`, `services` and `version` are published to all. `advertise` is the
    HOST or HOST:PORT at which others reach this member, if it is not `host`. Members with different values of `key`
    ignore each other; `other_keys` are accepted too, for key rotation. Every member needs the same `period_s`.
    A `host` beyond loopback needs a `key`, or `no_access`.

    Raises Rejected if it can't listen there, or an argument is invalid.
    """
    seeds = [_place(each) for each in join]
    keys = [_checked_key(each) for each in (key, *other_keys)]
    with await _open(host, port, is_advertised=bool(advertise)) as listener:
        own_host, own_port = listener.getsockname()[:2]
        if advertise:
            own_host, own_port = await _advertised(advertise, own_port)
        own = checked(Member(name, now_ns() // _INCARNATION_NS, own_host, own_port, url, tuple(services), version))
        is_local = all(ip_address(each).is_loopback for each in (own.host, listener.getsockname()[0]))
        if not (key or no_access or ip_address(listener.getsockname()[0]).is_loopback):
            raise Rejected(
                f"On {host}, other machines could join {name}'s gossip and send false data. Give all members one "
                "random `key`. To trust the network, pass `no_access=True`."
            )
        if not key and not is_local:
            LOG.warning(
                "%s gossips without a key. Anyone who can reach port %d can join and send false data. "
                "Use --access, or give all members one key: ROPEWALK_GOSSIP_KEY, or `key=` in a program.",
                name,
                own.port,
            )
        loop = asyncio.get_running_loop()
        wire = _Wire(Gossip(own, draw=SystemRandom().random, now_s=loop.time(), period_s=period_s), keys, seeds)
        await loop.create_datagram_endpoint(lambda: wire, sock=listener)
        try:
            async with background_tasks(wire.find(every_s=_LOOK_UP_PERIODS * period_s)):
                yield Members(wire, is_local=is_local)
        finally:
            wire.leave()


class Members:
    """The local member's view of the other members of its gossip group."""

    def __init__(self, wire: _Wire, *, is_local: bool = False) -> None:
        self._is_local = is_local
        self._wire = wire
        self._gossip = wire.gossip

    @property
    def own(self) -> Member:
        """Return this member's published record."""
        return self._gossip.own

    @property
    def is_open(self) -> bool:
        """True if other machines can join without a key."""
        return not self._is_local and not all(self._wire.keys)

    def alive(self, service: str | None = None) -> list[Member]:
        """Return the other live members, optionally only those that offer `service`.

        Suspected ones come last.
        """
        roster = self._gossip.roster
        there = [each for each in roster.members.values() if service is None or service in each.services]
        return sorted(there, key=lambda member: (member.name in roster.suspicions, member.name))

    async def watch(self, service: str | None = None) -> AsyncIterator[list[Member]]:
        """Yield the result of `alive` now and after each change, until the `gossiping` block ends.

        Changes that happen while the consumer is busy are coalesced.
        """
        while not self._wire.has_ended:
            changed = self._wire.changed
            yield self.alive(service)
            await changed.wait()

    def join(self, places: Iterable[str]) -> None:
        """Add seed addresses, as HOST:PORT. They are contacted at once, and for as long as they are unreachable."""
        new = [each for each in map(_place, places) if each not in self._wire.seeds]
        if new:
            self._wire.seeds += new
            self._wire.seeds_added.set()

    def change_keys(self, key: str, *other_keys: str) -> None:
        """Send with `key` from now on, and accept only it and `other_keys`. Raises Rejected if one is too short."""
        self._wire.keys = [_checked_key(each) for each in (key, *other_keys)]

    def describe(
        self, *, url: str | None = None, services: Sequence[str] | None = None, version: str | None = None
    ) -> None:
        """Publish changes to this member's record.

        Omitted fields are kept. Raises Rejected if it is too large.
        """
        own = self.own
        new = msgspec.structs.replace(
            own,
            url=own.url if url is None else url,
            services=own.services if services is None else tuple(services),
            version=own.version if version is None else version,
        )
        self._wire.carry_out(self._gossip.describe(checked(new)))


class _Wire(asyncio.DatagramProtocol):
    """Connects `Gossip` to a socket and a clock.

    On each membership change, `changed` is set and replaced.
    """

    def __init__(self, gossip: Gossip, keys: Sequence[bytes], seeds: list[tuple[str, int]]) -> None:
        self.gossip = gossip
        self.seeds = seeds
        self.seeds_added = asyncio.Event()
        """Set while there are seeds that `find` has not begun to resolve."""
        self.changed = asyncio.Event()
        self.has_ended = False
        self.keys = keys
        self._metrics = GossipMetrics(gossip.own.name)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        # uvloop's timers don't know it, when they are due at once.
        self._wakes_at_s = 0.0
        self._namesakes: set[Address] = set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and start the protocol."""
        self._transport = cast(asyncio.DatagramTransport, transport)
        self._tick()

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        """Process a datagram if it is authenticated with one of the keys."""
        opened = unseal(data, self.keys)
        if opened is not None:
            self.carry_out(self.gossip.receive(opened, addr[:2], self._loop.time()))

    def carry_out(self, turn: Turn) -> None:
        """Send a turn's datagrams, report its changes, and schedule the next tick."""
        for to, data in () if self._transport.is_closing() else turn.sends:
            self._transport.sendto(seal(data, self.keys[0]), to)
        if turn.news:
            self._tell(turn.news)
        if turn.namesake and turn.namesake not in self._namesakes and len(self._namesakes) < _NAMESAKES_MAX:
            self._namesakes.add(turn.namesake)
            LOG.warning(
                "%s: %s port %d has the same name. Give each member its own", self.gossip.own.name, *turn.namesake
            )
        if not self.has_ended and (self._timer is None or self._wakes_at_s != self.gossip.due_s):
            self._cancel_timer()
            self._wakes_at_s = self.gossip.due_s
            self._timer = self._loop.call_at(self.gossip.due_s, self._tick)

    async def find(self, *, every_s: float) -> None:
        """Resolve the seed names and join them. Repeat for new seeds, and periodically because a site may move."""
        while True:
            self.seeds_added.clear()
            found = [await _look_up(*seed) for seed in self.seeds]
            self.carry_out(self.gossip.join([each for each in found if each and each != self.gossip.own.address]))
            await is_set_within(self.seeds_added, every_s)

    def leave(self) -> None:
        """Announce this member's departure and close the socket."""
        self.has_ended = True
        self._cancel_timer()
        self.carry_out(self.gossip.leave())
        self.changed.set()
        self._transport.close()
        self._metrics.forget()

    def _cancel_timer(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _tick(self) -> None:
        self._timer = None
        self.carry_out(self.gossip.tick(self._loop.time()))

    def _tell(self, news: Sequence[tuple[str, News]]) -> None:
        for member, new in news:
            if new in _SAID:
                LOG.log(*_SAID[new], self.gossip.own.name, member)
        roster = self.gossip.roster
        self._metrics.count(there=len(roster.members), suspected=len(roster.suspicions), gone=len(roster.gone))
        self.changed.set()
        self.changed = asyncio.Event()


async def _open(host: str, port: int, *, is_advertised: bool) -> socket.socket:
    """Open a bound UDP socket. Raises Rejected if that fails, or other members could not reach it."""
    place = await _look_up(host, port)
    if place is None:
        raise Rejected(f"can't listen on {host}: it has no address")
    if ip_address(place[0]).is_unspecified and not is_advertised:
        raise Rejected(
            f"{host} stands for every address of this machine. Set `advertise` to one that others can reach."
        )
    listener = socket.socket(socket.AF_INET6 if ":" in place[0] else socket.AF_INET, socket.SOCK_DGRAM)
    try:
        listener.setblocking(False)
        listener.bind(place)
    except OSError as error:
        listener.close()
        raise Rejected(f"Can't listen on {host}, UDP port {port} ({error.strerror}). Use another port.") from error
    return listener


async def _advertised(text: str, port: int) -> Address:
    found = await _look_up(*_place(text, port))
    if found is None:
        raise Rejected(f"advertise: {text} has no address")
    return found


async def _look_up(host: str, port: int) -> Address | None:
    """Resolve a host name to its first address, or return None if the lookup fails."""
    try:
        [address, *_] = await resolve(host, port)
    except OSError:
        return None
    return address.ip, port


def _place(text: str, port: int = PORT) -> tuple[str, int]:
    """Parse HOST or HOST:PORT, with IPv6 addresses in brackets. Raises Rejected if it is invalid."""
    try:
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.netloc == text and "@" not in text:
            # What looking it up would fail at: an empty label, or one that is too long.
            parts.hostname.encode("idna")
            return parts.hostname, parts.port or port
    except ValueError:
        pass
    raise Rejected(f"Invalid address {text!r}. Use HOST, HOST:PORT or [IPV6]:PORT.")


def _checked_key(key: str) -> bytes:
    """Encode the shared key. Raises Rejected if it is too short. An empty key lets anyone join."""
    if key and len(key.encode()) < KEY_BYTES_MIN:
        raise Rejected(f"The key has {len(key.encode())} bytes. Use {KEY_BYTES_MIN} or more random ones.")
    return key.encode()


# Authentication of gossip datagrams with an HMAC of the group's shared key.
#
# Without a key the tag is only a checksum: it identifies the protocol, but not the sender.


def seal(data: bytes, key: bytes) -> bytes:
    """Prefix a datagram with its authentication tag."""
    return hmac.digest(key, data, "sha256")[:TAG_BYTES] + data


def unseal(sealed: bytes, keys: Sequence[bytes]) -> bytes | None:
    """Verify and strip a datagram's tag. Return None if it matches none of the keys."""
    tag, data = sealed[:TAG_BYTES], sealed[TAG_BYTES:]
    if any(hmac.compare_digest(tag, hmac.digest(key, data, "sha256")[:TAG_BYTES]) for key in keys):
        return data
    return None
