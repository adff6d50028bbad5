"""A system's machines, loaded from the snapshots that a node sends and the few records after them.

    FOLDER/cached/CHECKSUM      the blobs that the next download omits
    FOLDER/scratch/             all else. It is removed after use, and after a kill at the next use

Promise:    all machines are of one consistent cut. A damaged cached blob raises Damaged before its data is used.
Checked by: tests/app/data_tools/sql/test_system_mirror.py
"""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from heapq import nlargest
from pathlib import Path
from typing import Final

from ropewalk.core.codec import checksum
from ropewalk.core.machine import Machine
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.recovery import catch_up, open_own_stores, shape_of
from ropewalk.runtime.service.system_tables import SystemSnapshot, SystemTables
from ropewalk.storage.indexes import event_history
from ropewalk.storage.local.files import FileSegmentStore, FolderLock
from ropewalk.storage.local.memory import MemorySnapshots
from ropewalk.storage.local.sqlite import SqliteLog
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.storage.ports.snapshots import blobs_of, read_snapshot
from ropewalk.storage.transfer.backup_format import Content, End, Frame, Head, Part, PartitionAt, Piece, Records

_OMITTED_MAX: Final = 30_000
"""The checksums that fit into a request. A ledger has that many blobs after about 700 million transfers."""


class SnapshotLoader:
    """The loader of downloads, which must omit the blobs in `omit`. See `open_loader`."""

    def __init__(self, folder: Path, system: SystemTables) -> None:
        self._system = system
        self._cached = folder / "cached"
        self._scratch = folder / "scratch"
        self._cached.mkdir(exist_ok=True)
        largest = nlargest(_OMITTED_MAX, self._cached.glob("[0-9a-f]" * 32), key=lambda file: file.stat().st_size)
        self.omit = frozenset(bytes.fromhex(file.name) for file in largest)
        self._needed: set[Path] = set()

    def load(self, head: Head, frames: Iterator[Frame]) -> SystemSnapshot:
        """Read the rest of a download. Raises Damaged if it, or the cache, can't be read."""
        shutil.rmtree(self._scratch, ignore_errors=True)
        partitions = {}
        for number in range(len(head.partitions)):
            at = head.partitions[_take(frames, Part).log]
            loading = self._load_partition(at, frames, self._scratch / str(number))
            partitions[at.service, at.partition] = asyncio.run(loading)
        _take(frames, End)
        for file in set(self._cached.iterdir()) - self._needed:
            file.unlink()
        machines: dict[str, list[Machine]] = {}
        shelves: dict[str, list[SegmentStore]] = {}
        for (service, _), (machine, shelf) in sorted(partitions.items()):
            machines.setdefault(service, []).append(machine)
            shelves.setdefault(service, []).append(shelf)
        return SystemSnapshot(machines, shelves)

    def drop_damaged(self) -> bool:
        """Remove the cached blobs that don't have their checksum, and return True if there were any."""
        damaged = [file for file in self._cached.iterdir() if checksum(file.read_bytes()).hex() != file.name]
        for file in damaged:
            file.unlink()
        self.omit = frozenset(each for each in self.omit if (self._cached / each.hex()).exists())
        return bool(damaged)

    async def _load_partition(
        self, at: PartitionAt, frames: Iterator[Frame], folder: Path
    ) -> tuple[Machine, SegmentStore]:
        log = SqliteLog(folder / "log.db")
        try:
            await log.skip(through=at.base)
            while await log.last() < at.reached.position:
                await log.extend(_take(frames, Records).payloads)
            stored = b"".join(_content(frames, ""))
            shelf = FileSegmentStore(folder / "shelf")
            for name, size, digest in blobs_of(stored):
                shelf.link(name, self._blob(frames, name, size, digest))
                # Ctrl-C takes effect here.
                await asyncio.sleep(0)
            snapshots = MemorySnapshots()
            await snapshots.write(at.base, [stored])
            [service] = [each for each in self._system.services if each.name == at.service]
            machine = service.machine(shelf, PartitionId(at.service, at.partition, at.partitions))
            partition = Partition(machine, shape=shape_of(machine))
            open_own_stores(partition, shelf)
            partition.load((await read_snapshot(snapshots, shelf, at.base)).parts)
            partition.expect_marked(at.reached.results)
            await catch_up(partition, log)
        finally:
            await log.close()
        return machine, shelf

    def _blob(self, frames: Iterator[Frame], name: str, size: int, digest: bytes) -> Path:
        """Return a blob's file, after downloading it unless it is omitted."""
        is_events = name.startswith(event_history.PREFIX)
        is_cached = is_events or name.startswith(self._system.cached_blobs) or digest in self.omit
        file = (self._cached if is_cached else self._scratch) / digest.hex()
        self._needed.add(file)
        if digest not in self.omit:
            unfinished = self._scratch / "unfinished"
            with unfinished.open("wb") as opened:
                # No table reads old events, which may be gigabytes. A sparse file of their size stands for them.
                opened.writelines(piece for piece in _content(frames, name) if not is_events)
                opened.truncate(size)
            unfinished.replace(file)
        return file


@contextmanager
def open_loader(folder: Path, system: SystemTables) -> Iterator[SnapshotLoader]:
    """Lock a cache folder. The machines that are loaded in the block can be read until it ends."""
    lock = FolderLock(folder)
    try:
        folder.touch()
        yield SnapshotLoader(folder, system)
    finally:
        shutil.rmtree(folder / "scratch", ignore_errors=True)
        lock.release()


def _take[F: Frame](frames: Iterator[Frame], kind: type[F]) -> F:
    frame = next(frames, None)
    if not isinstance(frame, kind):
        raise Damaged(f"The download has {type(frame).__name__} where {kind.__name__} should be.")
    return frame


def _content(frames: Iterator[Frame], name: str) -> Iterator[bytes]:
    content = _take(frames, Content)
    if content.name != name:
        raise Damaged(f"The download has the blob {content.name!r} where {name!r} should be.")
    remaining = content.size
    while remaining > 0:
        piece = _take(frames, Piece).content
        remaining -= len(piece)
        yield piece
