"""Multi-site simulations, with cut links, lost responses, skewed clocks and site crashes.

    clients move between sites with their tokens, read all versions of a key, decide, and write
    observers check whole sites at random moments for an effect without its cause
    then everything heals, and the sites must be equal and contain every acknowledged write

The checks are in `ropewalk.testing.checkers.causality`.

Promise:    the same seed gives the same run.
Not given:  real networks and disks: `tests/replication/sites` has those.
Checked by: tests/testing/simulation/test_sites.py, tests/testing/canaries/test_sites.py
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Final

from ropewalk.core.codec import decode_value
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError, Unseen, invariant
from ropewalk.replication.sites.changes import ASK_VERSIONS
from ropewalk.replication.sites.conflicts import decide, read_versions
from ropewalk.replication.sites.exchange import Exchange, count_behind
from ropewalk.replication.sites.handlers import answer
from ropewalk.replication.sites.limits import ANSWER_S
from ropewalk.replication.sites.service import exchanging
from ropewalk.replication.sites.versions import Merge, Version
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.read_levels import AtLeast
from ropewalk.testing.checkers.causality import (
    DECIDED,
    KEYS,
    MERGED,
    Causality,
    Numbers,
    State,
    Write,
    numbers_in,
    union,
)
from ropewalk.testing.simulation.harness import Activity, Harness, Process
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.virtual_time import virtual_loop

_CLIENTS: Final = 5
_STEPS_EACH: Final = 25
PATIENCE_S: Final = 2.0
_SKEW_S: Final = 3_600.0
"""The maximum clock skew of a site."""

_HEALED_S: Final = 60.0
"""The time allowed for all sites to converge after the faults end."""


class SiteProtocol:
    """The client protocol of the simulated service, whose conflicts are merged or resolved by clients."""

    def __init__(self, *, is_merged: bool) -> None:
        self.service = MERGED if is_merged else DECIDED
        self.merge: Merge | None = union if is_merged else None

    async def read(self, node: Node, key: str, *, token: VectorClock) -> tuple[set[int], str, VectorClock]:
        """Read a key. Return the numbers in all its versions, their `seen` marker, and the token."""
        found, token = await read_versions(node, key, level=AtLeast(token), deadline_s=PATIENCE_S)
        return numbers_in(each.value for each in found.versions), found.seen, token

    async def write(self, node: Node, write: Write, *, seen: str) -> VectorClock:
        """Write a number that replaces the versions `seen`. Raises Unseen if there are newer ones."""
        return (await decide(node, write, seen=seen, deadline_s=PATIENCE_S)).token

    async def look(self, node: Node) -> State:
        """Return the values of every key's versions, from one consistent snapshot."""
        found: dict[str, list[Version[Numbers]]] = await node.partitions[0].read_snapshot(
            lambda answer, _: {
                key: decode_value(answer(ASK_VERSIONS + key.encode()), list[Version[Numbers]]) for key in KEYS
            }
        )
        return {key: [each.value for each in versions] for key, versions in found.items()}


def run_sites(seed: int, *, spoken: SiteProtocol | None = None) -> Passed | Violation:
    """Run and check the simulation for a seed: three or five sites, with or without merging."""
    return _SiteSimulation(seed, spoken).run()


class _SiteSimulation(Harness):
    """One run of a multi-site simulation."""

    faults = 12

    def __init__(self, seed: int, spoken: SiteProtocol | None) -> None:
        super().__init__(seed)
        random = self.random
        self.cut: set[frozenset[str]] = set()
        is_merged = random.random() < 0.5
        self.spoken = spoken or SiteProtocol(is_merged=is_merged)
        count = random.choice([3, 5])
        names = [f"site{number}" for number in range(1, count + 1)]
        pairs = _connected(names, random)
        self.sites = {name: _Site(self, name, [to for one, to in pairs if one == name]) for name in names}
        self._causality = Causality()

    async def start(self) -> None:
        for site in self.sites.values():
            site.process.start()

    def background(self) -> Iterable[Activity]:
        return [self._observe()]

    def clients(self) -> Iterable[Activity]:
        return [self._client() for _ in range(_CLIENTS)]

    async def _client(self) -> None:
        """Run a client that reads a key at a random site, and usually writes it."""
        token, seen = VectorClock(), set[int]()
        for _ in range(_STEPS_EACH):
            await asyncio.sleep(self.random.random() * 0.5)
            site = self.random.choice(list(self.sites.values()))
            if site.node is None:
                continue
            key = self.random.choice(KEYS)
            try:
                shown, versions, token_there = await self.spoken.read(site.node, key, token=token)
                self.counts["reads"] += 1
                self._causality.check_read(site.name, key, shown, seen=seen)
                token, seen = token.merged(token_there), seen | shown
                if self.random.random() < 0.7:
                    token = token.merged(await self._write(site.node, key, versions, shown, seen))
            except Unseen:
                self.note(f"{site.name} refuses a write of {key}: another one came first")
            except NotAccepted:
                self.counts["refused"] += 1
            except OutcomeUnknown:
                self.counts["unknown"] += 1

    async def _write(self, node: Node, key: str, versions: str, shown: set[int], seen: set[int]) -> VectorClock:
        write = self._causality.begin(key, seen=seen, over=shown)
        token = await self.spoken.write(node, write, seen=versions)
        self._causality.acknowledge(write)
        seen.add(write.number)
        return token

    async def _observe(self) -> None:
        while True:
            await asyncio.sleep(self.random.random() * 0.2)
            site = self.random.choice(list(self.sites.values()))
            if site.node is not None:
                try:
                    self._causality.check_state(site.name, await site.look())
                except RopewalkError:
                    self.note(f"{site.name} can't be looked at")

    async def inject_fault(self) -> None:
        """Cut a link or restore it, or have a site crash."""
        await asyncio.sleep(self.random.random() * 2)
        one, other = self.random.sample(sorted(self.sites), 2)
        link = frozenset((one, other))
        if link in self.cut:
            self.cut.remove(link)
            self.note(f"{one} and {other} reach each other again")
        elif self.random.random() < 0.6:
            self.cut.add(link)
            self.counts["cut_off"] += 1
            self.note(f"{one} and {other} are cut")
        elif self.sites[one].node is not None:
            self.sites[one].node = None
            self.sites[one].process.crash(one)
            await asyncio.sleep(self.random.random())
            self.sites[one].process.start()

    async def settle(self) -> None:
        """Restore all links, and wait until all sites have converged."""
        self.cut.clear()
        until_s = self.now_s() + _HEALED_S
        while True:
            await asyncio.sleep(1.0)
            clocks = [await site.clock() for site in self.sites.values()]
            if not any(count_behind(one, other) for one in clocks for other in clocks):
                return
            invariant(self.now_s() < until_s, "all sites are equal soon after all is well", clocks=clocks)

    async def check(self) -> None:
        self._causality.judge({site.name: await site.look() for site in self.sites.values()})
        self.counts["acknowledged"] = len(self._causality.acknowledged)


class _Site:
    """A simulated site, with its disk, its clock and its links to other sites."""

    def __init__(self, simulation: _SiteSimulation, name: str, peers: Sequence[str]) -> None:
        self.name = name
        self.node: Node | None = None
        self._service = simulation.spoken.service
        self.exchange = Exchange(self._service.name, name)
        self._simulation = simulation
        self._peers = peers
        self._engine = MemoryEngine()
        self._skew_ns = int((simulation.random.random() - 0.5) * 2 * _SKEW_S * 1e9)
        self.process = Process(simulation, self._run)

    async def clock(self) -> Mapping[str, int]:
        """Return the vector clock of what this site has applied; empty if it is down."""
        return {} if self.node is None else (await self.exchange.known(self.node)).clock()

    async def look(self) -> State:
        """Return a consistent snapshot of all keys. Raises NotAccepted if the site is down."""
        if self.node is None:
            raise NotAccepted(f"{self.name} is down.")
        return await self._simulation.spoken.look(self.node)

    async def _run(self) -> None:
        self.exchange = Exchange(self._service.name, self.name)
        service = exchanging(
            self._service,
            self.exchange,
            merge=self._simulation.spoken.merge,
            urls=self._peers,
            open_line=self._open_line,
        )
        async with open_node(service, self._engine, clock_ns=self._now_ns, check=False) as node:
            self.node = node
            await asyncio.Event().wait()

    def _now_ns(self) -> int:
        return virtual_loop().now_ns() + self._skew_ns

    @asynccontextmanager
    async def _open_line(self, peer: str) -> AsyncIterator[_Line]:
        yield _Line(self._simulation, self.name, peer)


class _Line:
    """A slow link to another site, which sometimes loses or duplicates a request."""

    def __init__(self, simulation: _SiteSimulation, one: str, other: str) -> None:
        self.url = other
        self._simulation = simulation
        self._ends = frozenset((one, other))

    async def ask(self, path: str, body: bytes, *, wait_s: float) -> bytes:
        """Send a request to the other site and return its response. Raises OutcomeUnknown if it is lost."""
        await self._travel()
        if self._simulation.strikes(0.05):
            await self._answer(path, body, wait_s)
        told = await self._answer(path, body, wait_s)
        await self._travel()
        return told

    async def _answer(self, path: str, body: bytes, wait_s: float) -> bytes:
        site = self._simulation.sites[self.url]
        if site.node is None:
            raise NotAccepted(f"{self.url} is down.")
        try:
            async with asyncio.timeout(wait_s + ANSWER_S):
                return await answer(site.exchange, site.node, path, body)
        except TimeoutError:
            raise OutcomeUnknown("no answer") from None

    async def _travel(self) -> None:
        await asyncio.sleep(self._simulation.random.random() * (1.0 if self._simulation.strikes(0.1) else 0.01))
        if self._ends in self._simulation.cut or self._simulation.strikes(0.05):
            await asyncio.sleep(0.1)
            raise OutcomeUnknown("no answer")


def _connected(names: Sequence[str], random: Random) -> list[tuple[str, str]]:
    """Return a random connected topology, as pairs of a site and a peer whose address it knows."""
    pairs = [(name, random.choice(names[:number])) for number, name in enumerate(names) if number]
    pairs += [(one, other) for one in names for other in names if one != other and random.random() < 0.3]
    return sorted({pair if random.random() < 0.5 else pair[::-1] for pair in pairs})
