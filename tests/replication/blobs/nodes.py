"""Nodes with blobs in one process and in virtual time, which ask each other without a network."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.net.rendezvous import Node
from ropewalk.replication.blobs.replicated_store import ReplicatedBlobStore, open_copies
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import BlobRef
from tests.storage.conformance.blobs import stream

PUBLISHER = Node("publisher")
CLUSTER = [PUBLISHER, Node("publisher-2"), Node("publisher-3")]
"""The nodes of a publisher that is a cluster."""

Wire = Callable[[str, str, int], Awaitable[None]]
"""Called before an answer: who gives to whom, from which byte on. It may wait, or raise."""


async def passed(seconds: float) -> None:
    """Let so much virtual time pass."""
    over = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, over.set)
    await over.wait()


async def _at_once(giver: str, asker: str, start: int) -> None:
    await passed(0.001)


def fill_disk(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the disk of one node take nothing more."""
    write = os.pwrite

    def write_elsewhere(descriptor: int, content: memoryview, at: int) -> int:
        written = os.fstat(descriptor)
        if any(os.path.samestat(written, path.stat()) for path in folder.iterdir()):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, content, at)

    monkeypatch.setattr(os, "pwrite", write_elsewhere)


class Nodes:
    """A publisher and edge nodes; `given` has who gave what to whom."""

    def __init__(self, folder: Path, wire: Wire = _at_once) -> None:
        self.folder = folder
        self.wire = wire
        self.named: dict[str, BlobRef] = {}
        self.there: dict[Node, ReplicatedBlobStore] = {}
        self.complete: set[Node] = set()
        self.given: list[tuple[str, str, int]] = []

    @asynccontextmanager
    async def running(
        self, *nodes: Node, disk_bytes_max: int | None = None
    ) -> AsyncIterator[list[ReplicatedBlobStore]]:
        async with AsyncExitStack() as stack:
            for node in nodes:
                local = FileBlobs(self.folder / node.name, in_threads=False, is_durable=False)
                opened = open_copies(local, Peers(self, node), self._named, disk_bytes_max=disk_bytes_max)
                self.there[node] = await stack.enter_async_context(opened)
                stack.callback(self.there.pop, node, None)
            yield [self.there[node] for node in nodes]

    async def publish(self, content: bytes) -> BlobRef:
        ref = await self.there[PUBLISHER].put(stream(content))
        self.named[ref.address] = ref
        return ref

    def holders(self, ref: BlobRef) -> set[str]:
        return {path.parent.name for path in self.folder.glob(f"*/{ref.address}")}

    def _named(self) -> Mapping[str, BlobRef]:
        return self.named


class Peers:
    """The others, as one node sees them."""

    def __init__(self, nodes: Nodes, own: Node) -> None:
        self.own = own
        self._nodes = nodes

    def edges(self) -> Sequence[Node]:
        return [node for node in self._nodes.there if node not in CLUSTER]

    def publishers(self) -> Sequence[Node]:
        return [node for node in self._nodes.there if node in CLUSTER]

    def complete(self) -> Sequence[Node]:
        return [node for node in self.edges() if node in self._nodes.complete]

    def say_complete(self, is_true: bool) -> None:
        (self._nodes.complete.add if is_true else self._nodes.complete.discard)(self.own)

    async def give(self, name: str, address: str, start: int, *, may_fetch: bool) -> bytes:
        await self._nodes.wire(name, self.own.name, start)
        content = await self._reach(name).give(address, start, may_fetch=may_fetch)
        self._nodes.given.append((name, self.own.name, start))
        return content

    async def keep(self, name: str, ref: BlobRef) -> None:
        await self._reach(name).keep(ref)

    def _reach(self, name: str) -> ReplicatedBlobStore:
        for node, blobs in self._nodes.there.items():
            if node.name == name:
                return blobs
        raise NotAccepted(f"{name} is down.")
