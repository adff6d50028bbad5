"""Nodes that give each other blobs over HTTP."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.http.application import Application
from ropewalk.http.server import serving_application
from ropewalk.net.rendezvous import Node
from ropewalk.replication.blobs import fetcher, limits, peers
from ropewalk.replication.blobs.peers import GroupPeers, blob_operations
from ropewalk.replication.blobs.replicated_store import ReplicatedBlobStore, open_copies
from ropewalk.replication.caches.group import Group, Role
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import BlobHasher, BlobRef, DiskFull
from tests.replication.blobs.nodes import fill_disk
from tests.storage.conformance.blobs import read_all, stream

CONTENT = bytes(range(256)) * 5_000


class Listed(Group):
    """A group whose members are given."""

    def __init__(self, members: dict[str, Role]) -> None:
        super().__init__()
        self._given = members

    def places(self, role: Role, *, saying: str = "") -> list[Node]:
        return [Node(url) for url, each in self._given.items() if each is role and not saying]


@asynccontextmanager
async def running(folder: Path, roles: Sequence[Role]) -> AsyncIterator[list[tuple[ReplicatedBlobStore, GroupPeers]]]:
    """Run nodes with these roles; yield the store and the peers of each."""
    members: dict[str, Role] = {}
    opened: dict[str, ReplicatedBlobStore] = {}
    nodes = []
    async with AsyncExitStack() as stack:
        for number, role in enumerate(roles):
            operations = blob_operations(lambda number=number: opened.get(str(number)))
            url = await stack.enter_async_context(serving_application(Application(None, operations), port=0))
            members[url] = role
            others = GroupPeers(Listed(members), Node(url))
            stack.callback(others.close)
            blobs = await stack.enter_async_context(open_copies(FileBlobs(folder / str(number)), others, dict))
            opened[str(number)] = blobs
            nodes.append((blobs, others))
        yield nodes


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nobody give up another node because this machine is busy."""
    for module, name in [(peers, "ANSWER_S"), (peers, "KEEP_S"), (fetcher, "ANSWER_S"), (limits, "PUT_S")]:
        monkeypatch.setattr(module, name, 60.0)


def test_copies_and_pieces_go_over_http(tmp_path: Path) -> None:
    async def main() -> None:
        async with running(tmp_path, [Role.NODE, Role.EDGE, Role.EDGE, Role.EDGE]) as nodes:
            [publisher, *edges] = [blobs for blobs, _ in nodes]
            ref = await publisher.put(stream(CONTENT))
            assert sum(edge.has(ref.address) for edge in edges) >= 2
            assert [await read_all(await edge.open(ref)) for edge in edges] == [CONTENT] * 3

    asyncio.run(main())


def test_what_a_node_lacks_or_can_not_read_is_refused(tmp_path: Path) -> None:
    async def main() -> None:
        hashing = BlobHasher()
        hashing.add(b"nobody has this")
        ref = hashing.ref()
        async with running(tmp_path, [Role.NODE, Role.EDGE]) as [(_, others), (edge, _)]:
            [name] = [node.name for node in others.edges()]
            for start in (0, 1):
                with pytest.raises(NotAccepted, match="answered with status"):
                    await others.give(name, ref.address, start, may_fetch=True)
            with pytest.raises(NotAccepted, match="answered with status 422"):
                await others.keep(name, BlobRef("an-address", ref.size, ref.pieces))
            assert await edge.sizes() == {}

    asyncio.run(main())


def test_a_node_says_that_its_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with running(tmp_path, [Role.NODE, Role.EDGE]) as [(publisher, others), _]:
            fill_disk(tmp_path / "1", monkeypatch)
            ref = await publisher.put(stream(CONTENT))
            with pytest.raises(DiskFull):
                await others.keep(others.edges()[0].name, ref)

    asyncio.run(main())
