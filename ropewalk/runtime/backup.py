"""Online backup of all services that a process runs.

    snapshots   bank/0  S ─ ─ ─ ┊         A partition is backed up as its newest snapshot, plus the log records
                bank/1     S ─ ─┊─ ─      after it, up to a cut through all partitions. Services that exchange
                chains/0  S ─ ─ ┊ ─       messages with them are in the same cut.
                               cut

So a backup costs the service as much as an ordinary snapshot, and `ropewalk.runtime.restore` needs no service code.

Promise:    a backup is a consistent state that includes everything acknowledged before it was requested.
Checked by: tests/runtime/test_backup.py, tests/storage/nats/test_backup.py
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from importlib.metadata import version
from typing import Final

from ropewalk.core.chain import Position
from ropewalk.core.codec import Checksum
from ropewalk.core.consistent_cut import check_cut
from ropewalk.core.limits import READ_RECORDS_MAX
from ropewalk.errors import Damaged, NotAccepted, RopewalkError
from ropewalk.host.system import now_ns
from ropewalk.runtime.node import Node
from ropewalk.storage.backup_format import (
    FORMAT,
    PIECE_BYTES,
    Broken,
    Content,
    End,
    Frame,
    FrameWriter,
    Head,
    Part,
    PartitionAt,
    Piece,
    Records,
)
from ropewalk.storage.engine import Storage
from ropewalk.storage.log import Log, SharedLog
from ropewalk.storage.segment_store import Blob, open_blob
from ropewalk.storage.snapshots import read_stored

_BEHIND_S: Final = 10.0
"""How long to wait for a lagging server of a shared log."""


@asynccontextmanager
async def open_backup(node: Node) -> AsyncIterator["Backup"]:
    """Take a consistent cut of all this process's partitions, and pin its data until the block ends.

    Raises NotAccepted if a partition has stopped, or has no leader now.
    """
    partitions = dict(node.cluster.partitions)
    if missing := sorted(node.cluster.handles.keys() - partitions.keys()):
        raise NotAccepted(f"This node has no replica of {', '.join(missing)}.")
    async with AsyncExitStack() as stack:
        for partition in partitions.values():
            await stack.enter_async_context(partition.keeping())
        cut = await node.cluster.cut()
        check_cut(cut)
        parts = {}
        for log, partition in partitions.items():
            at, reached = partition.identity, cut[log]
            base = max(
                each for each in await partition.replica.storage.snapshots.positions() if each <= reached.position
            )
            parts[log] = PartitionAt(at.service, at.partition, at.partitions, base, reached)
        head = Head(FORMAT, version("ropewalk"), now_ns(), node.name, parts)
        yield Backup(head, {log: partition.replica.storage for log, partition in partitions.items()})


class Backup:
    """A backup in progress: its header, and the storage of each partition. See `open_backup`."""

    def __init__(self, head: Head, storages: Mapping[str, Storage]) -> None:
        self.head = head
        self._storages = storages

    async def pieces(self, *, is_over: Callable[[], bool] = lambda: False) -> AsyncIterator[bytes]:
        """Yield the encoded backup in chunks.

        An error, or `is_over` becoming true, ends it with a `Broken` frame.
        """
        writer = FrameWriter()
        try:
            async for frame in self.frames():
                if is_over():
                    yield writer.encode(Broken("The node was shutting down."))
                    return
                # Not in a thread: a piece takes a millisecond, and beside a busy loop a thread may wait a second.
                yield writer.encode(frame)
                await asyncio.sleep(0)
        except RopewalkError as error:
            yield writer.encode(Broken(str(error)))

    async def frames(self) -> AsyncGenerator[Frame, None]:
        """Yield the frames of the backup. Raises Damaged if stored data is corrupt."""
        yield self.head
        for log, at in self.head.partitions.items():
            storage = self._storages[log]
            yield Part(log)
            async for payloads in _records(storage.log, after=at.base, through=at.reached.position):
                yield Records(payloads)
            stored, blobs = await read_stored(storage.snapshots, at.base)
            yield Content("", len(stored))
            for start in range(0, len(stored), PIECE_BYTES):
                yield Piece(stored[start : start + PIECE_BYTES])
            del stored
            for name, size, expected in blobs:
                yield Content(name, size)
                async for piece in _blob(open_blob(storage.shelf, name), expected, where=f"{log}: the blob {name!r}"):
                    yield Piece(piece)
        yield End()


async def _records(log: Log, *, after: Position, through: Position) -> AsyncIterator[list[bytes]]:
    """Yield a log's raw records after `after`, up to `through`.

    Another process may have written the last ones.
    """
    ends_s = asyncio.get_running_loop().time() + _BEHIND_S
    while after < through:
        records = await log.read(after=after, limit=min(READ_RECORDS_MAX, through - after))
        if records:
            after = records[-1].position
            yield [payload for _, payload in records]
        elif isinstance(log, SharedLog) and asyncio.get_running_loop().time() < ends_s:
            await log.wait(after=after, deadline_s=_BEHIND_S)
        else:
            raise Damaged(f"The log ends at position {after}, but it had reached {through}.")


async def _blob(blob: Blob, expected: bytes, *, where: str) -> AsyncIterator[bytes]:
    state, size = Checksum(), len(blob.view)
    for start in range(0, size, PIECE_BYTES):
        piece = await asyncio.to_thread(_piece, blob, start, min(start + PIECE_BYTES, size))
        state.update(piece)
        yield piece
    if state.digest() != expected:
        raise Damaged(f"{where} is damaged. Restore it from another backup.")


def _piece(blob: Blob, start: int, stop: int) -> bytes:
    return bytes(blob.read(start, stop))
