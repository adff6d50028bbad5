"""The group of nodes that serve the same paths.

They discover each other and track liveness by gossip.

    node       has the logs
    edge       has a cache, and forwards everything else
    proxy      forwards everything to the edges

A node gossips on the UDP port with the same number as its HTTP port, so its URL is all that another needs to join.
Two environment variables matter across machines: `ROPEWALK_ADVERTISE` is the host at which others reach this node,
and `ROPEWALK_GOSSIP_KEY` is the shared key. Under access control the key comes from `group.key` instead.

Only the first of a node's workers gossips. The others ask it for the list of edge nodes.

Promise:    a stopping node gets no more requests before it closes its port; a killed one is unlisted within 5 s.
Not given:  that a listed node responds: `net/resilience/client.py` detects that, and fails over.
Checked by: tests/replication/caches/test_group.py
"""

import asyncio
import enum
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.codec import checksum
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.retry_loops import schedule
from ropewalk.host.secret_variables import secret_in
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.transport import check_url
from ropewalk.http.endpoints import CallOptions, Endpoint
from ropewalk.http.router import Router
from ropewalk.net.gossip.limits import NAME_BYTES_MAX
from ropewalk.net.gossip.messages import Member
from ropewalk.net.gossip.udp import Members, gossiping
from ropewalk.net.rendezvous import Node as Place
from ropewalk.net.resilience.limits import TARGETS_MAX
from ropewalk.net.security.access_folder import GROUP_KEY_FILE, AccessFolder
from ropewalk.net.urls import without_password
from ropewalk.replication.caches.limits import DRAIN_S, PERIOD_S
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.runtime.service.handles import ServiceHandle

LOG = logging.getLogger("ropewalk")

_KEY: Final = "ROPEWALK_GOSSIP_KEY"
_ADVERTISE: Final = "ROPEWALK_ADVERTISE"
_HOW_TO_ADVERTISE: Final = f"Set {_ADVERTISE} to a name or address of this machine that other nodes can reach."

_GOSSIPING_WORKER: Final = 0
_EDGES: Final = "edges"
"""The topic on which that worker reports the edge nodes."""

_LOOKUP_PAUSES_S: Final = (0.25, 0.25, 0.5, 0.5, 1.0, 2.0, 5.0)
"""The pauses between a node's lookups of its cluster. The last one repeats.

The first are short, because a busy node misses a lookup. Until the nodes have met, an edge node knows only the one
that it joined, and can't fail over.
"""

_ZONE: Final = "zone:"


class Role(enum.Enum):
    """The role of a group member."""

    NODE = "node"
    EDGE = "edge"
    DRAINING = "draining"
    PROXY = "proxy"


class EdgeState(msgspec.Struct, frozen=True):
    """An edge node: its URL, and `up`, or `draining` if it is about to stop."""

    url: str
    state: str


class EdgeStates(msgspec.Struct, frozen=True):
    """The live edge nodes."""

    edges: Sequence[EdgeState]


class GetEdges(msgspec.Struct, frozen=True):
    """List the edge nodes."""


class Group:
    """One node's view of its group. It is empty until the node has `joined`.

    With an `access` folder, only holders of its group key are members.
    """

    def __init__(self, access: AccessFolder | None = None) -> None:
        self.access = access
        self._members: Members | None = None
        self._worker: Worker | None = None
        """This process, if another worker of its node gossips in its place."""

    @property
    def edges(self) -> list[EdgeState]:
        """All edge nodes, sorted by URL. This node is included if it is one."""
        states = {Role.EDGE.value: "up", Role.DRAINING.value: "draining"}
        found = [
            EdgeState(each.url, states[role]) for each in self._all() for role in each.services if role in states
        ]
        return sorted(found, key=lambda edge: edge.url)

    async def edges_of_node(self) -> Sequence[EdgeState]:
        """Return `edges` in any worker. Raises NotAccepted if the worker that gossips doesn't answer."""
        if self._worker is None:
            return self.edges
        report = await self._worker.report(_GOSSIPING_WORKER, _EDGES)
        if report is None:
            detail = f"Worker {_GOSSIPING_WORKER}, which knows the edge nodes, does not answer. Retry later."
            raise NotAccepted(detail, retry_after_s=1.0)
        return msgspec.json.decode(report, type=list[EdgeState])

    @property
    def url(self) -> str:
        """The URL at which the others know this node, or an empty string before it has joined."""
        return "" if self._members is None else self._members.own.url

    def urls(self, role: Role) -> list[str]:
        """Return the URLs of up to `TARGETS_MAX` other members with a role. Suspected ones come last."""
        there = [] if self._members is None else self._members.alive(role.value)
        return [each.url for each in there if _is_url(each.url)][:TARGETS_MAX]

    def places(self, role: Role, *, saying: str = "") -> list[Place]:
        """Return the URL and zone of each node with a role, including this one.

        `saying` filters by a gossip flag.
        """
        return [
            Place(each.url, next((text[len(_ZONE) :] for text in each.services if text.startswith(_ZONE)), ""))
            for each in self._all()
            if role.value in each.services and (not saying or saying in each.services) and _is_url(each.url)
        ]

    def say(self, word: str, *, is_true: bool) -> None:
        """Set or clear this node's gossip flag `word`."""
        if self._members is not None and (word in self._members.own.services) is not is_true:
            others = [each for each in self._members.own.services if each != word]
            self._members.describe(services=[*others, word] if is_true else others)

    def _all(self) -> list[Member]:
        return [] if self._members is None else [self._members.own, *self._members.alive()]

    @asynccontextmanager
    async def joined_by(self, node: Node, *, zone: str = "") -> AsyncIterator[str]:
        """Join the group as a service node, like `joined`. If others could not reach it, warn and stay alone."""
        url, self.access = node.cluster.url or "", node.access
        host, worker = _host_of(url), node.cluster.worker
        gossips = worker is None or worker.number == _GOSSIPING_WORKER
        if host is None:
            if gossips:
                LOG.warning("Edge nodes can't join %s. %s", url, _HOW_TO_ADVERTISE)
            yield ""
            return
        parts = urlsplit(url)
        if parts.hostname in ("0.0.0.0", "::"):
            # The cluster's other nodes take this URL as their gossip seed.
            node.cluster.url = f"{parts.scheme}://{_bracketed(host)}:{parts.port}"
        if not gossips:
            self._worker = worker
            yield ""
            return
        async with (
            self.joined(url, Role.NODE, cluster=node.cluster, zone=zone) as place,
            nullcontext() if worker is None else worker.reporting(_EDGES, self._report_edges),
        ):
            with node.cluster.attention.watching(self._findings):
                yield place

    async def _report_edges(self, _: bytes) -> bytes:
        return msgspec.json.encode(self.edges)

    def _findings(self) -> Iterator[Finding]:
        if self._members is not None and self._members.is_open:
            name = self._members.own.name
            reason = "Anybody who reaches its UDP port can join as an edge node, and send false data."
            action = f"Use --access, or give all nodes the same {_KEY}."
            yield Finding("access", name, f"{name} gossips without a key.", reason, action)

    async def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` now and after each membership change, until cancelled."""
        if self._members is not None:
            async for _ in self._members.watch():
                changed()

    @asynccontextmanager
    async def joined(
        self, url: str, role: Role, *, join: Sequence[str] = (), cluster: Cluster | None = None, zone: str = ""
    ) -> AsyncIterator[str]:
        """Join the group of the nodes at the URLs `join` until the block ends, and yield this node's gossip address.

        `url` is where this node listens, and `zone` is its failure zone, for example its site. When the block ends,
        an edge node drains for a moment, until the others know. The nodes of a `cluster` find each other. Raises
        Rejected if the others could not reach this node.
        """
        parts = urlsplit(url)
        host = _host_of(url)
        if host is None:
            raise Rejected(f"Others can't find a node at {url}. {_HOW_TO_ADVERTISE}")
        place = f"{_bracketed(host)}:{parts.port}"
        name = place if len(place) <= NAME_BYTES_MAX else checksum(place.encode()).hex()
        if self.access is not None and os.environ.get(_KEY):
            LOG.warning("%s is not used: with --access, the gossip key comes from %s.", _KEY, GROUP_KEY_FILE)
        key, *other_keys = self._keys()
        async with gossiping(
            name,
            host=parts.hostname or "",
            port=parts.port or 0,
            join=[_place_of(each) for each in join],
            url=f"{parts.scheme}://{place}",
            services=[role.value, f"{_ZONE}{zone}"] if zone else [role.value],
            advertise=place,
            key=key,
            other_keys=other_keys,
            period_s=PERIOD_S,
            # It listens where its HTTP server does, which has needed that decision.
            no_access=True,
        ) as members:
            self._members = members
            with self._following_keys(members):
                async with background_tasks(_find_others(members, cluster)):
                    yield f"{members.own.host}:{members.own.port}"
                    if role is Role.EDGE and members.alive():
                        members.describe(services=[Role.DRAINING.value])
                        await asyncio.sleep(DRAIN_S)

    def _keys(self) -> list[str]:
        if self.access is None:
            return [secret_in(_KEY)]
        return [key.hex() for key in self.access.derived_keys("gossip")]

    @contextmanager
    def _following_keys(self, members: Members) -> Iterator[None]:
        def change_keys() -> None:
            members.change_keys(*self._keys())

        listeners = [] if self.access is None else self.access.listeners
        change_keys()
        listeners.append(change_keys)
        try:
            yield
        finally:
            listeners.remove(change_keys)


def _is_url(url: str) -> bool:
    """Return True for a valid service URL. Other kinds of gossip members may publish something else."""
    try:
        check_url(url)
    except Rejected:
        return False
    return True


def _host_of(url: str) -> str | None:
    """Return the host to advertise for a node that listens at `url`, or None if it is unknown."""
    listens_on = urlsplit(url).hostname or ""
    return os.environ.get(_ADVERTISE) or (None if ip_address(listens_on).is_unspecified else listens_on)


def edges_endpoint(group: Group) -> Endpoint[GetEdges, EdgeStates]:
    """Return the endpoint that lists the edge nodes."""

    async def give(_: ServiceHandle, __: GetEdges, ___: CallOptions) -> EdgeStates:
        return EdgeStates(await group.edges_of_node())

    return Router().endpoint("/edges", "List the edge nodes", handler=give, terms=(), needs="peer")


async def _find_others(members: Members, cluster: Cluster | None) -> None:
    """Keep adding the cluster's other nodes, known through their engine, as gossip seeds."""
    pauses_s = schedule(_LOOKUP_PAUSES_S)
    while cluster is not None:
        urls = [each.url for each in await cluster.members() if each.url and each.url != cluster.url]
        members.join([_place_of(url) for url in urls])
        await asyncio.sleep(next(pauses_s))


def _place_of(url: str) -> str:
    """Return the gossip address, as HOST:PORT, of the node at a URL."""
    parts = urlsplit(url)
    if not parts.hostname:
        raise Rejected(f"Invalid URL {without_password(url)!r}. It must begin with http:// or https://.")
    return f"{_bracketed(parts.hostname)}:{parts.port or (443 if parts.scheme == 'https' else 80)}"


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
