"""One site's side of replication: serving changes to its peers, and applying theirs.

    give(asked)      the next changes of this site's feed that a peer lacks; waits for one if there is none
    take(page)       applies a peer's changes, in one record of this site's log

A feed holds the changes of all sites, in the order in which its site applied them. So readers get each change after
its causes, including those of a third site. The machine checks that again (`ropewalk.replication.sites`).

Promise:    no site waits for one that is cut off or lagging, and that site resumes where it stopped.
Checked by: tests/replication/sites/test_exchange.py
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, TypedDict
from urllib.parse import urlsplit

import msgspec

from ropewalk.core.codec import checksum, decode_value
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.security.certificates import Credentials, Revocations, Signer
from ropewalk.net.urls import is_local_host, without_credentials
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.calls import CallQueue
from ropewalk.replication.sites.changes import (
    ASK_KNOWN,
    Arrival,
    Known,
    Numbered,
    Seal,
    site_of,
)
from ropewalk.replication.sites.incarnations import names_in, store_names
from ropewalk.replication.sites.limits import LATE_S, LISTEN_S, PEERS_MAX, RELAY_S
from ropewalk.replication.sites.merge import arrive
from ropewalk.replication.sites.protocol import Asked, AskedState, Page, StatePart
from ropewalk.replication.sites.signatures import Gathered, proven_seals, with_own_seal
from ropewalk.replication.sites.state_transfer import StateTransfers
from ropewalk.replication.sites.value_schema import ValueSchema
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS

Given = Callable[[ServiceHandle, str, Sequence[bytes]], Awaitable[None]]
"""A hook called with the node, a peer's name, and the changes about to be sent to it (none for a whole state)."""

_NOTHING: Final = Known("")
_NUMBERED: Final = msgspec.msgpack.Decoder(Numbered)


class Peer(msgspec.Struct):
    """Another site, as this one currently knows it.

    `heard_s` is the time of the last contact. `clocks` holds its last known clock for each partition, and `errors`
    why a partition is not replicating. `knows` is the checksum of its revocation lists.

    Its next message is overdue from `due_s`. `awaited` has, by partition, a clock of the peer that this site has
    not reached yet, and the time from which that counts as lag. `reaches` are the sites that it is up to date with.
    """

    site: str
    url: str = ""
    clocks: dict[int, Mapping[str, int]] = {}
    heard_s: float = 0.0
    errors: dict[int, str] = {}
    knows: bytes = b""
    due_s: float = 0.0
    awaited: dict[int, tuple[Mapping[str, int], float]] = {}
    reaches: tuple[str, ...] = ()

    @property
    def clock(self) -> Mapping[str, int] | None:
        """The peer's last known vector clock over all partitions, or None before the first contact."""
        if not self.clocks:
            return None
        return {name: number for clock in self.clocks.values() for name, number in clock.items()}

    @property
    def error(self) -> str:
        """The current error in replicating with this peer, or an empty string."""
        return next(iter(self.errors.values()), "")


class Told(msgspec.Struct, frozen=True):
    """The replicating process's view of the other sites. Each peer's `heard_s` is in seconds ago."""

    closed: set[str] = set()
    peers: Sequence[Peer] = ()
    behind: Sequence[str] = ()


class TellsRevoked(TypedDict):
    """The fields with which a site's message carries certificate revocation lists and their checksum."""

    revoked: tuple[bytes, ...]
    knows: bytes


class Exchange:
    """The replication state of one process. `closed` are the sites whose links are cut.

    If several processes run a site, only one replicates: the one with `acts`. `given` is awaited before changes are
    sent. A service with that hook keeps records that stay at their site, so it also tracks `incarnations`.
    """

    def __init__(
        self, service: str, site: str, proofs: SiteAuthenticator | None = None, *, given: Given | None = None
    ) -> None:
        self.service = service
        self.site = site
        self.proofs = proofs or SiteAuthenticator()
        self.access: AccessFolder | None = None
        """The access folder of the node that runs the links."""
        self._given = given
        self.urls: Sequence[str] = ()
        """The URLs of the configured peers."""
        self.retired: frozenset[str] | None = None
        """The sites that are gone for good, or None if the service has no such setting."""
        self.schema = ValueSchema(site, object)
        self.calls = CallQueue()
        self._polls: dict[asyncio.Timeout, str] = {}
        self._writers: set[str] = set()
        """The other sites whose changes are here."""
        self._clocks: dict[int, Mapping[str, int]] = {}
        self.begin(())
        self.acts = False

    def begin(self, closed: Iterable[str]) -> None:
        """Start replicating, with fresh state except for the cut links in `closed`."""
        self.acts = True
        self.closed = {*closed}
        self.peers: dict[str, Peer] = {}
        self.unnamed: dict[str, Peer] = {}
        """Peers that have never responded, by URL."""
        self.to_dial: asyncio.Queue[str] = asyncio.Queue()
        self._dialled: set[str] = set()
        self.revoking = asyncio.Event()
        """An event that is set, and then replaced, whenever more certificates are revoked."""
        self.taking_revoked = asyncio.Lock()
        self._states = StateTransfers()
        self._stored_incarnations: set[str] = set()
        self._waited: dict[tuple[str, int], int] = {}
        """By peer and partition, the event up to which other sites' changes are forwarded without delay."""

    def dial(self, url: str) -> None:
        """Start a link to the site at `url`, unless there already is one."""
        if url not in self._dialled and len(self._dialled) < PEERS_MAX:
            self._dialled.add(url)
            self.unnamed[url] = Peer("", url)
            self.to_dial.put_nowait(url)

    def learn(self, urls: Mapping[str, str], *, by: str) -> None:
        """Connect to the unknown sites in `urls`. `by` is the URL of the peer that reported them."""
        for site, url in urls.items():
            is_known = site == self.site or self.asks(site)
            # An address of that machine itself leads nowhere from here.
            if not is_known and (not is_local(url) or is_local(by)):
                # Sites up to 0.9.0 tell their own logins.
                self.dial(without_credentials(url))

    def asks(self, site: str) -> bool:
        """Return True if this site is successfully pulling changes from `site`."""
        peer = self.peers.get(site)
        return peer is not None and peer.url != "" and not peer.error

    def other_sites(self) -> set[str]:
        """Return the other sites that are known. `?` stands for configured peers that have never answered."""
        sites = {*self.peers, *self.closed, *(site for peer in self.peers.values() for site in peer.reaches)}
        sites |= self._writers
        if any(url in self.unnamed or url not in self._dialled for url in self.urls):
            sites.add("?")
        return sites - {self.site}

    def behind(self) -> list[str]:
        """Return the sites whose changes may be missing here. Every request asks."""
        if not (self.peers or self.urls or self._writers):
            return []
        return [site for site in sorted(self.other_sites()) if not self._is_current(self.route(site))]

    def route(self, site: str) -> str:
        """Return the peer through which a site is reached: itself, unless only another peer has a link to it."""
        if site in self.peers or site in self.closed:
            return site
        return next((peer for peer in self.reaches() if site in self.peers[peer].reaches), site)

    def reaches(self) -> tuple[str, ...]:
        """Return the peers that this site is up to date with."""
        return tuple(filter(self._is_current, self.peers))

    def _is_current(self, site: str) -> bool:
        peer, now_s = self.peers.get(site), asyncio.get_running_loop().time()
        if peer is None or site in self.closed:
            return False
        return now_s < peer.due_s and all(now_s < late_s for _, late_s in peer.awaited.values())

    def _note_lag(self, peer: Peer, partition: int, *, grace_s: float = LATE_S) -> None:
        own = self._clocks.get(partition, {})
        if partition in peer.awaited and count_behind(own, peer.awaited[partition][0]):
            return
        peer.awaited.pop(partition, None)
        if count_behind(own, clock := peer.clocks.get(partition, {})):
            peer.awaited[partition] = clock, peer.heard_s + grace_s

    def switch(self, site: str, *, is_open: bool) -> None:
        """Cut the link to a site, or restore it."""
        if is_open:
            self.closed.discard(site)
        else:
            self.closed.add(site)
            for poll, peer in self._polls.items():
                if peer == site and not poll.expired():
                    poll.reschedule(asyncio.get_running_loop().time())
        if site in self.peers:
            self.peers[site].errors.clear()

    @asynccontextmanager
    async def until_cut(self, site: str) -> AsyncIterator[None]:
        """End a peer's long poll with NotAccepted when its link is cut, so that it learns of that at once."""
        poll = asyncio.timeout(None)
        try:
            async with poll:
                self._polls[poll] = site
                yield
        except TimeoutError:
            if not poll.expired():
                raise
            raise self._cut(site) from None
        finally:
            del self._polls[poll]

    def _cut(self, site: str) -> NotAccepted:
        return NotAccepted(f"The link between {self.site} and {site} is cut at {self.site}.", retry_after_s=1.0)

    def check_open(self, site: str) -> None:
        """Raise NotAccepted if the link to a site is cut, or this process is not the one that replicates."""
        if not self.acts:
            raise NotAccepted(
                f"This node of {self.site} exchanges no changes now: it is starting or held, or another one does."
            )
        if site in self.closed:
            raise self._cut(site)

    def revoke(self, revocations: Revocations) -> None:
        """Refuse the revoked certificates from now on, and notify the other sites."""
        if isinstance(self.proofs.own, Credentials):
            self.proofs.own.revoke(revocations)
        revoking, self.revoking = self.revoking, asyncio.Event()
        revoking.set()

    def revoked_for(self, knows: bytes) -> TellsRevoked:
        """Return the revocation lists that a peer with the checksum `knows` lacks, and this site's checksum."""
        lists = () if self.proofs.own is None else self.proofs.own.revoked
        own = checksum(*lists) if lists else b""
        return TellsRevoked(revoked=() if own == knows else lists, knows=own)

    def told(self) -> Told:
        """Return the state of all peers, with those that never responded last."""
        now_s = asyncio.get_running_loop().time()
        peers = [*self.peers.values(), *self.unnamed.values()]
        return Told(
            self.closed,
            [msgspec.structs.replace(each, heard_s=now_s - each.heard_s) for each in peers],
            self.behind(),
        )

    def tell(self) -> bytes:
        """Encode the state of all peers, to report it to another node of this site."""
        return msgspec.msgpack.encode(self.told())

    def hear(self, message: Asked | Page, *, url: str = "") -> Peer:
        """Record contact with a peer, and store its vector clock unless the link is cut."""
        site, partition = message.site, message.partition
        peer = self.peers.get(site) or Peer(site)
        peer.knows = message.knows
        if len(self.peers) < PEERS_MAX:
            self.peers[site] = peer
        if site not in self.closed:
            peer.clocks[partition], peer.heard_s = message.clock, asyncio.get_running_loop().time()
            self._note_lag(peer, partition, grace_s=LATE_S if peer.heard_s < peer.due_s else 0.0)
            # A long poll follows: the peer's, or that of this site's link.
            wait_s = message.wait_s if isinstance(message, Asked) else LISTEN_S if url else 0.0
            peer.due_s = max(peer.due_s, peer.heard_s + wait_s + LATE_S)
            peer.reaches = message.reaches[:PEERS_MAX]
        if url:
            peer.url = url
            peer.errors.pop(partition, None)
            self.unnamed.pop(url, None)
        return peer

    def incarnations(self, known: Known) -> tuple[str, ...]:
        """Return the incarnations to name in a message."""
        return () if self._given is None else tuple(sorted(names_in(known)))

    async def hear_incarnations(self, node: ServiceHandle, message: Asked | Page) -> None:
        """Store the incarnations that a peer's message names, including its own."""
        if self._given is None or message.partition:
            return
        heard = {message.own, *message.incarnations} - {""}
        if not heard <= self._stored_incarnations:
            known = await self.known(node)
            self._stored_incarnations = names_in(known)
            await store_names(node.partitions[0], known, heard)

    async def known(self, node: ServiceHandle, partition: int = 0) -> Known:
        """Return a partition's replication state at this site."""
        read = await node.partitions[partition].read(ASK_KNOWN, level=ANY_STALENESS)
        found: Known | None = decode_value(read.answer, Known | None)
        self._clocks[partition] = (found or _NOTHING).clock()
        self._writers |= sites_in(self._clocks[partition]) - {self.site}
        for peer in self.peers.values():
            if peer.awaited:
                self._note_lag(peer, partition)
        return found or _NOTHING

    async def clock(self, node: ServiceHandle) -> dict[str, int]:
        """Return this site's clock over all partitions."""
        numbers = range(len(node.partitions))
        return {name: count for number in numbers for name, count in (await self.known(node, number)).clock().items()}

    async def state(self, node: ServiceHandle, partition: int = 0, *, knows: bytes = b"") -> Page:
        """Return a page with this site's clock for a partition, and no changes."""
        known = await self.known(node, partition)
        told = self.revoked_for(knows)
        return Page(
            self.site,
            known.own,
            known.clock(),
            partition=partition,
            partitions=len(node.partitions),
            reaches=self.reaches(),
            **told,
        )

    async def give(self, node: ServiceHandle, asked: Asked, *, listens: bool = False) -> Page:
        """Return the next page of changes that a peer lacks, waiting up to `asked.wait_s` for one."""
        known = await self.known(node, asked.partition)
        after = asked.feeds.get(known.own, 0)
        partition, now_s = node.partitions[asked.partition], asyncio.get_running_loop().time
        until_s = now_s() + asked.wait_s
        oldest = (await partition.read_events(None)).oldest
        lacks_state = after + 1 < oldest or count_behind(asked.clock, dict(known.base)) > 0
        own = self.proofs.own
        page = Gathered(asked, after, own=known.own, signs=own is not None)
        if not lacks_state:
            lost = known.head(asked.own).number
            page = await self._gathered(partition, asked, after, own=known.own, lost=lost, until_s=until_s)
        page.end()
        self.check_open(asked.site)
        if self._given is not None and page.changes:
            await self._given(node, asked.site, page.changes)
        # A site has a name in changes since its first one, which may be in this page.
        known = await self.known(node, asked.partition)
        seals = () if own is None else with_own_seal(own, self.service, known.own, page.changes, page.seals)
        return Page(
            self.site,
            known.own,
            known.clock(),
            page.after,
            tuple(page.changes),
            read=dict(known.feeds).get(asked.own, 0),
            listens=listens,
            lacks_state=lacks_state,
            urls={peer.site: without_credentials(peer.url) for peer in self.peers.values() if self.asks(peer.site)},
            seals=seals,
            partition=asked.partition,
            partitions=asked.partitions,
            reaches=self.reaches(),
            takes_calls=self.calls.handler is not None,
            fields=self.schema.fields,
            field_names=self.schema.field_names,
            incarnations=self.incarnations(known),
            **self.revoked_for(asked.knows),
        )

    async def _gathered(
        self, partition: PartitionHandle, asked: Asked, after: int, *, own: str, lost: int, until_s: float
    ) -> Gathered:
        """Return the next page of changes after event `after`, waiting for the first if the peer lacks none.

        Changes of third sites that the peer pulls from directly are held back for a moment. The page is then empty,
        so the peer asks again with its updated clock.
        """
        now_s, reader = asyncio.get_running_loop().time, (asked.site, asked.partition)
        # Of peers that are too many to be listed nothing is remembered.
        waited = self._waited.get(reader, 0) if asked.site in self.peers else sys.maxsize
        begin = partial(Gathered, asked, own=own, signs=self.proofs.own is not None, waited=waited, lost=lost)
        page, kept_back = begin(after), 0
        while True:
            wait_s = 0.0 if page.is_urgent else max(0.0, until_s - now_s())
            found = await partition.read_events(page.after, wait_s=wait_s)
            if after > found.last:
                # The number is of a log that was restored since: what is lacked is found from the beginning.
                after = 0
                page = begin(after)
                continue
            page.add(found.events)
            # Where much is written that the peer has, there are always further events.
            is_over = page.after >= found.last and now_s() >= until_s
            if page.is_whole or not found.events or (is_over and not page.changes):
                break
            if page.changes and not page.is_urgent:
                if not kept_back:
                    kept_back, until_s = found.last, min(until_s, now_s() + RELAY_S)
                if page.is_full:
                    await asyncio.sleep(max(0.0, until_s - now_s()))
                if page.is_full or now_s() >= until_s:
                    break
        if page.is_urgent or not page.changes:
            return page
        self._waited[reader] = kept_back
        return begin(after)

    async def give_state(self, node: ServiceHandle, asked: AskedState) -> StatePart:
        """Return a part of this site's state, for a peer that needs changes which are no longer retained.

        Raises NotAccepted if the link to it is cut.
        """
        self.check_open(asked.site)
        if self._given is not None and asked.start == 0:
            await self._given(node, asked.site, ())
        known = await self.known(node, asked.partition)
        return await self._states.give(node, asked, site=self.site, own=known.own)

    async def take(self, node: ServiceHandle, page: Page, *, by: Signer | None = None) -> int:
        """Apply a page's new changes, and return their count. `by` is the page's signer.

        Raises NotAccepted if a change lacks its causes or its site's signature, or contradicts the local state.
        Raises Rejected if a change can't be decoded, or would lose a field.
        """
        clock = (await self.known(node, page.partition)).clock()
        fresh = tuple(each for each in page.changes if _is_new(each, clock))
        if not fresh:
            return 0
        self.schema.check_changes(page.site, page.fields or page.field_names, fresh)
        seals: tuple[Seal, ...] = ()
        if self.proofs.own is not None:
            seals = proven_seals(self.proofs.own, self.service, fresh, page.seals, must=not self._trusts(by))
        arrived = await arrive(node.partitions[page.partition], Arrival(page.own, page.through, fresh, seals))
        if arrived.problem:
            raise NotAccepted(arrived.problem)
        # This ends the lag that the page has announced.
        await self.known(node, page.partition)
        return arrived.applied

    async def take_state(self, node: ServiceHandle, part: StatePart, *, by: Signer | None = None) -> None:
        """Store a part of a peer's state, and adopt the whole after the last part. `by` is its signer.

        Raises NotAccepted if it contradicts the local state, the peer is not trusted with a whole state, or the link
        is cut.
        """
        self.check_open(part.site)
        if not self._trusts(by):
            raise NotAccepted(
                f"{part.site} no longer has all changes one by one, and offers its whole state. In it, it could have "
                f"altered what others wrote. If you trust {part.site} with all data, make it an archive."
            )
        await self._states.take(node, part)

    def may_take_state(self, site: str, partition: int) -> bool:
        """Return True unless another peer's state transfer is in progress."""
        return self._states.may_take(site, partition)

    def _trusts(self, by: Signer | None) -> bool:
        """Return True if a peer may forward unsigned changes of others: it has the secret, or is an archive."""
        return by.is_archive if by else not self.proofs.is_strict


def _is_new(change: bytes, clock: Mapping[str, int]) -> bool:
    try:
        numbered = _NUMBERED.decode(change)
    except (ValueError, RecursionError) as error:
        raise Rejected(f"A change that another site sent can't be read: {error}") from error
    return numbered.number > clock.get(numbered.site, 0)


def count_behind(one: Mapping[str, int], other: Mapping[str, int]) -> int:
    """Count the changes that the vector clock `other` includes and `one` does not."""
    return sum(max(0, number - one.get(site, 0)) for site, number in other.items())


def count_of(site: str, clock: Mapping[str, int]) -> int:
    """Return how many changes of a site a clock includes."""
    return sum(number for name, number in clock.items() if site_of(name) == site)


def sites_in(clock: Iterable[str]) -> set[str]:
    """Return the names of the sites in a vector clock."""
    return {site_of(name) for name in clock}


def is_local(url: str) -> bool:
    """Return True if a URL's host is localhost or a loopback address."""
    try:
        return is_local_host(urlsplit(url).hostname or "")
    except ValueError:
        return False
