"""Blob replication simulations, with lost responses, damaged files and node crashes.

    faults      one node at a time crashes, or some of its files are changed or truncated; viewers read everywhere
    healed      nothing is lost any more       every node serves every blob, and all replicas are in place

Promise:    the same seed gives the same run.
Not given:  damage to all copies at the same time: no store survives that.
Checked by: tests/testing/simulation/test_blobs.py
"""

import asyncio
import os
from collections.abc import AsyncIterator, Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ropewalk.errors import NotAccepted, RopewalkError, invariant
from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs.limits import COPIES, REPAIR_EVERY_S
from ropewalk.replication.blobs.replicated_store import ReplicatedBlobStore, open_copies
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import PIECE_BYTES, BlobRef
from ropewalk.testing.simulation.harness import Activity, Harness, Process
from ropewalk.testing.verdict import Passed, Violation

_BLOBS: Final = 12
_VIEWERS: Final = 4
_PUBLISHER: Final = Node("publisher", "zone-0")

_NOTICED_S: Final = 2.0
"""How long gossip takes to report that a node has joined or left."""

_MENDED_S: Final = 2 * REPAIR_EVERY_S
"""The time allowed for all lost or damaged replicas to be repaired."""


def run_blobs(seed: int) -> Passed | Violation:
    """Run and check the blob simulation for a seed."""
    with TemporaryDirectory(prefix="ropewalk-blobs-") as folder:
        return _BlobSimulation(seed, Path(folder)).run()


class _BlobSimulation(Harness):
    """One run of the blob simulation."""

    faults = 6

    def __init__(self, seed: int, folder: Path) -> None:
        super().__init__(seed)
        self.named: dict[str, BlobRef] = {}
        edges = [Node(f"edge-{number}", f"zone-{number % 2}") for number in range(self.random.randint(3, 5))]
        self.sites = {node.name: _Site(self, node, folder / node.name) for node in [_PUBLISHER, *edges]}
        self._contents: dict[str, bytes] = {}

    async def start(self) -> None:
        for site in self.sites.values():
            site.process.start()
        await asyncio.sleep(_NOTICED_S)

    def clients(self) -> Iterable[Activity]:
        return [self._publish(), *[self._view() for _ in range(_VIEWERS)]]

    async def _publish(self) -> None:
        for number in range(_BLOBS):
            size = self.random.choice([0, 1, PIECE_BYTES, self.random.randrange(3 * PIECE_BYTES)])
            content = self.random.randbytes(size)

            async def stream(content: bytes = content) -> AsyncIterator[bytes]:
                yield content

            while True:
                publisher = self.sites[_PUBLISHER.name].blobs
                try:
                    if publisher is None:
                        raise NotAccepted("the publisher is down")
                    ref = await publisher.put(stream())
                    break
                except RopewalkError as error:
                    self.note(f"blob {number} is not in yet: {error}")
                    await asyncio.sleep(1.0)
            self.note(f"blob {number} is in: {ref.address[:8]}, {size} bytes")
            self._contents[ref.address] = content
            self.named[ref.address] = ref
            await asyncio.sleep(self.random.random() * 5)

    async def _view(self) -> None:
        for _ in range(4 * _BLOBS):
            await asyncio.sleep(self.random.random() * 2)
            site = self.random.choice(list(self.sites.values()))
            if self.named and site.blobs is not None:
                ref = self.random.choice(list(self.named.values()))
                try:
                    await self._read(site.blobs, ref)
                    self.counts["reads"] += 1
                except RopewalkError as error:
                    self.counts["lost"] += 1
                    self.note(f"{site.own.name} did not give {ref.address[:8]}: {error}")

    async def _read(self, blobs: ReplicatedBlobStore, ref: BlobRef) -> None:
        """Read a blob as a viewer does, and check every byte received, even if the read is cut short."""
        content, at = self._contents[ref.address], 0
        with await blobs.open(ref) as reader:
            while (end := await reader.ready(at)) > at:
                part = await reader.read(at, min(end, at + 65_536))
                invariant(part == content[at : at + len(part)], "no byte is served that differs", blob=ref.address)
                invariant(bool(part), "what is ready can be read", blob=ref.address)
                at += len(part)
        invariant(at == len(content), "a reader ends at the end of the blob", blob=ref.address, at=at)

    async def inject_fault(self) -> None:
        """Inject a fault into one node, and give the others time to detect and repair it."""
        await asyncio.sleep(self.random.random() * 5)
        site = self.random.choice(list(self.sites.values()))
        if self.random.random() < 0.5:
            site.crash()
            await asyncio.sleep(self.random.choice([0.5, 10.0]))
            site.harm_files()
            site.process.start()
        else:
            site.harm_files()
        await asyncio.sleep(_MENDED_S)

    async def settle(self) -> None:
        await asyncio.sleep(_MENDED_S)

    async def check(self) -> None:
        self.counts["acknowledged"] = len(self.named)
        edges = [site.own for site in self.sites.values() if site.own != _PUBLISHER]
        for address, ref in self.named.items():
            for node in [_PUBLISHER, *in_order(address, edges)[:COPIES]]:
                invariant(self.sites[node.name].has_sound(address), "a copy is where it belongs", at=node, of=address)
            for site in self.sites.values():
                if site.blobs is not None:
                    await self._read(site.blobs, ref)


class _Site:
    """A node and its disk. It is also the node's `Peers`, whose responses are late, lost or damaged."""

    def __init__(self, simulation: _BlobSimulation, own: Node, folder: Path) -> None:
        self.own = own
        self.blobs: ReplicatedBlobStore | None = None
        self.changed_s = -_NOTICED_S
        self.is_complete = False
        self._simulation = simulation
        self._folder = folder
        self.process = Process(simulation, self._run)

    def crash(self) -> None:
        """End the process at once."""
        self.blobs = None
        self.is_complete = False
        self.changed_s = self._simulation.now_s()
        self.process.crash(self.own.name)

    async def _run(self) -> None:
        local = FileBlobs(self._folder, in_threads=False, is_durable=False)
        async with open_copies(local, self, lambda: self._simulation.named) as self.blobs:
            self.changed_s = self._simulation.now_s()
            await asyncio.Event().wait()

    def harm_files(self) -> None:
        """Corrupt or truncate some of the node's files."""
        random = self._simulation.random
        for path in sorted(self._folder.glob("?" * 64)):
            size = path.stat().st_size
            if size and random.random() < 0.3:
                self._simulation.note(f"{self.own.name}: {path.name[:8]} is harmed")
                if random.random() < 0.5:
                    os.truncate(path, random.randrange(size))
                else:
                    content = bytearray(path.read_bytes())
                    content[random.randrange(size)] ^= 1
                    path.write_bytes(content)

    def has_sound(self, address: str) -> bool:
        """Return whether this node's disk has an intact copy of a blob, bypassing the node."""
        path = self._folder / address
        return path.exists() and sha256(path.read_bytes()).hexdigest() == address

    # What the node knows of the others, and asks them.

    def edges(self) -> Sequence[Node]:
        return [site.own for site in self._known() if site.own != _PUBLISHER]

    def publishers(self) -> Sequence[Node]:
        return [site.own for site in self._known() if site.own == _PUBLISHER]

    def complete(self) -> Sequence[Node]:
        return [site.own for site in self._known() if site.own != _PUBLISHER and site.is_complete]

    def say_complete(self, is_true: bool) -> None:
        self.is_complete = is_true

    def _known(self) -> list[_Site]:
        """Return the nodes that this node believes to be up. Its view lags by `_NOTICED_S`."""
        now_s = self._simulation.now_s()
        return [
            site
            for site in self._simulation.sites.values()
            if site is self or (site.blobs is not None) == (now_s - site.changed_s >= _NOTICED_S)
        ]

    async def give(self, name: str, address: str, start: int, *, may_fetch: bool) -> bytes:
        content = await (await self._reach(name)).give(address, start, may_fetch=may_fetch)
        random = self._simulation.random
        if not content or not self._simulation.strikes(0.1):
            return content
        if random.random() < 0.5:
            return content[: random.randrange(len(content))]
        damaged = bytearray(content)
        damaged[random.randrange(len(content))] ^= 1
        return bytes(damaged)

    async def keep(self, name: str, ref: BlobRef) -> None:
        await (await self._reach(name)).keep(ref)

    async def _reach(self, name: str) -> ReplicatedBlobStore:
        random = self._simulation.random
        await asyncio.sleep(random.uniform(0.001, 0.05))
        if self._simulation.strikes(0.1):
            await asyncio.sleep(random.choice([1.0, 20.0]))
            raise NotAccepted("The answer was lost.")
        blobs = self._simulation.sites[name].blobs
        if blobs is None:
            raise NotAccepted(f"{name} is down.")
        return blobs
