"""Snapshots of a partition's state, so that recovery loads the newest good one and replays only the log's tail.

    write_snapshot ──► named parts, each with a checksum, and the names and checksums of the blobs it needs
    read_snapshot  ──► the same, or Damaged: then recovery falls back to the previous snapshot

Promise:    a snapshot is written atomically, whatever interrupts the write.
Checked by: tests/storage/test_conformance.py (snapshot checks), tests/storage/test_snapshots.py
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Protocol

import msgspec

from ropewalk.core.chain import NO_CHECKSUM, Position
from ropewalk.core.codec import Checksum, checksum, encode_value
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged
from ropewalk.host.time_slices import paced
from ropewalk.storage.ports.segment_store import Blob, CheckedSegmentStore, SegmentStore, Sums, checks_of, open_blob


class Snapshots(Protocol):
    """The port that stores one partition's snapshots, as byte strings by position."""

    async def write(self, position: Position, parts: Sequence[bytes | memoryview]) -> None:
        """Store the concatenated `parts` durably and atomically, replacing any snapshot at that position."""
        ...

    async def read(self, position: Position, *, bytes_max: int | None = None) -> bytes:
        """Return a stored snapshot, or only its first `bytes_max` bytes. Raises Damaged if it can't be read."""
        ...

    async def positions(self) -> Sequence[Position]:
        """Return the positions of all stored snapshots, ascending."""
        ...

    async def remove(self, position: Position) -> None:
        """Delete a snapshot, if it exists."""
        ...


class SnapshotSource(Protocol):
    """Another replica, perhaps on another machine, from which a missing snapshot is copied."""

    async def positions(self) -> Sequence[Position]:
        """Return the positions of all stored snapshots, ascending."""
        ...

    async def read(self, position: Position) -> bytes:
        """Return a snapshot as it is stored. Raises Damaged if it can't be read."""
        ...

    async def blob(self, name: str) -> bytes | memoryview:
        """Return a blob that a snapshot needs. Raises Damaged if it can't be read."""
        ...


class _Manifest(msgspec.Struct, frozen=True):
    """A stored snapshot's header: the name, length in bytes and checksum of each part and each required blob.

    `pieces` has each blob's chunk checksums, in the order of `blobs`. Older snapshots have none.
    """

    position: int
    parts: Sequence[tuple[str, int, bytes]]
    blobs: Sequence[tuple[str, int, bytes]]
    pieces: Sequence[bytes] = ()


class Snapshot(msgspec.Struct, frozen=True):
    """A snapshot that has been read and verified."""

    position: Position
    parts: Mapping[str, memoryview]
    blobs: Sequence[tuple[str, int, bytes]]


_LENGTH_BYTES = 8
_HEAD_BYTES = _LENGTH_BYTES + len(NO_CHECKSUM)
_PIECE_BYTES = 1_048_576
_BLOBS_A_TURN = 256


async def write_snapshot(store: Snapshots, shelf: SegmentStore, *, position: Position, saved: Saved) -> int:
    """Write `saved` as the snapshot at `position`, after syncing its blobs. Return its size in bytes."""
    pieces: dict[str, list[bytes | memoryview]] = {name: [part] for name, part in saved.parts.items()}
    for name, later in saved.later.items():
        pieces[name] = [piece async for piece in paced(later) if piece]
    blobs: list[tuple[str, int, bytes]] = []
    sums: list[bytes] = []
    async for name in _in_turns(saved.all_blobs):
        digest, checks = await shelf.sync(name), checks_of(shelf, name)
        blobs.append((name, checks.size, digest))
        sums.append(checks.sums.pieces if checks.sums else b"")
    parts = [(name, sum(map(_bytes, part)), await _checksum(*part)) for name, part in pieces.items()]
    manifest = encode_value(_Manifest(position, parts, blobs, sums))
    head = len(manifest).to_bytes(_LENGTH_BYTES, "little") + await _checksum(manifest) + manifest
    await store.write(position, [head, *chain.from_iterable(pieces.values())])
    return len(head) + sum(length for _, length, _ in parts)


async def read_snapshot(store: Snapshots, shelf: SegmentStore, position: Position) -> Snapshot:
    """Read and verify a snapshot. Raises Damaged, with the reason, if it is corrupt."""
    where = f"The snapshot at position {position}"
    manifest, parts = await _read_parts(memoryview(await store.read(position)), where)
    pieces = manifest.pieces or [b""] * len(manifest.blobs)
    async for (name, length, expected), sums in _in_turns(zip(manifest.blobs, pieces, strict=True)):
        with _present(name, where):
            checks = checks_of(shelf, name)
        if checks.size != length:
            raise Damaged(f"{where} needs blob {name!r} with {length} bytes, but the blob has another length.")
        if isinstance(shelf, CheckedSegmentStore) and checks.sums is None:
            checks.expect(Sums(expected, sums))
    return Snapshot(position, parts, manifest.blobs)


async def _read_parts(stored: memoryview, where: str) -> tuple[_Manifest, dict[str, memoryview]]:
    manifest, end = _manifest(stored, where)
    parts: dict[str, memoryview] = {}
    for name, length, expected in manifest.parts:
        parts[name] = stored[end : end + length]
        end += length
        if await _checksum(parts[name]) != expected:
            raise Damaged(f"{where} has a damaged part {name!r}.")
    return manifest, parts


async def read_stored(store: Snapshots, position: Position) -> tuple[bytes, Sequence[tuple[str, int, bytes]]]:
    """Return a snapshot's stored bytes, and the name, length in bytes and checksum of each blob that it needs.

    Raises Damaged if the snapshot is corrupt. Its blobs are not verified.
    """
    stored = await store.read(position)
    manifest, _ = await _read_parts(memoryview(stored), f"The snapshot at position {position}")
    return stored, manifest.blobs


class StoredSnapshots:
    """The snapshots of a partition whose storage this process has open, as a `SnapshotSource`."""

    def __init__(self, snapshots: Snapshots, shelf: SegmentStore) -> None:
        self._snapshots = snapshots
        self._shelf = shelf
        self.positions = snapshots.positions

    async def read(self, position: Position) -> bytes:
        """Return a snapshot as it is stored."""
        return await self._snapshots.read(position)

    async def blob(self, name: str) -> memoryview:
        """Return the content of a snapshot's blob. Raises Damaged if it is missing."""
        return needed_blob(self._shelf, name, "A snapshot").view


async def copy_snapshot(
    source: SnapshotSource, position: Position, store: Snapshots, shelf: SegmentStore, *, reuses_blobs: bool = True
) -> None:
    """Copy another replica's snapshot and its blobs to local storage. Raises Damaged if they are corrupt.

    With `reuses_blobs`, a local blob with the right content is not fetched, so an interrupted copy resumes.
    """
    stored = await source.read(position)
    manifest, _ = await _read_parts(memoryview(stored), f"The snapshot at position {position}")
    for name, size, expected in manifest.blobs:
        if reuses_blobs and await _has_blob(shelf, name, size, expected):
            continue
        content = await source.blob(name)
        # Before it replaces a local blob of the same name.
        if await _checksum(content) != expected:
            raise Damaged(f"Another replica sent a damaged blob {name!r} of its snapshot at position {position}.")
        shelf.put(name, content)
        if await shelf.sync(name) != expected:
            raise Damaged(f"The blob {name!r} was damaged while it was written. Check this node's disk.")
    await store.write(position, [stored])


async def _has_blob(shelf: SegmentStore, name: str, size: int, expected: bytes) -> bool:
    """Return True if a blob with this content is stored durably. All of it is read, since it may be damaged."""
    try:
        blob, state = open_blob(shelf, name), Checksum()
        if len(blob.view) != size:
            return False
        for start in range(0, size, _PIECE_BYTES):
            state.update(blob.read(start, min(start + _PIECE_BYTES, size)))
            await asyncio.sleep(0)
        return state.digest() == expected and await shelf.sync(name) == expected
    except KeyError, Damaged:
        return False


async def read_blob_names(store: Snapshots, position: Position) -> list[str]:
    """Return the names of a snapshot's blobs, reading only its header. Raises Damaged if that is unreadable."""
    where = f"The snapshot at position {position}"
    size = int.from_bytes((await store.read(position, bytes_max=_LENGTH_BYTES)), "little")
    manifest, _ = _manifest(memoryview(await store.read(position, bytes_max=_HEAD_BYTES + size)), where)
    return [name for name, _, _ in manifest.blobs]


def blobs_of(stored: bytes) -> Sequence[tuple[str, int, bytes]]:
    """Return the name, length in bytes and checksum of each blob that a stored snapshot needs."""
    return _manifest(memoryview(stored), "A snapshot")[0].blobs


def _manifest(stored: memoryview, where: str) -> tuple[_Manifest, int]:
    """Parse the manifest at the start of `stored`, and return it with its end offset."""
    end = _HEAD_BYTES + int.from_bytes(stored[:_LENGTH_BYTES], "little")
    body = stored[_HEAD_BYTES:end]
    if len(stored) < end or checksum(body) != stored[_LENGTH_BYTES:_HEAD_BYTES]:
        raise Damaged(f"{where} has a damaged header.")
    return msgspec.msgpack.decode(body, type=_Manifest), end


async def check_blobs(shelf: SegmentStore, snapshot: Snapshot) -> None:
    """Verify every byte of a snapshot's blobs. Raises Damaged at the first corrupt blob.

    This is separate from `read_snapshot` because it takes a second per gigabyte, and a restart should not wait for
    it.
    """
    where = f"The snapshot at position {snapshot.position}"
    for name, _, expected in snapshot.blobs:
        if await _checksum(needed_blob(shelf, name, where).view) != expected:
            raise Damaged(f"{where} needs blob {name!r}, which is damaged. Restore the blob from a backup.")


def needed_blob(shelf: SegmentStore, name: str, where: str) -> Blob:
    """Open a blob that the snapshot described by `where` needs. Raises Damaged if it is missing."""
    with _present(name, where):
        return open_blob(shelf, name)


@contextmanager
def _present(name: str, where: str) -> Iterator[None]:
    try:
        yield
    except KeyError:
        raise Damaged(f"{where} needs blob {name!r}, which is missing.") from None


async def _in_turns[T](each: Iterable[T]) -> AsyncIterator[T]:
    """Iterate, periodically yielding to the event loop: there may be many thousands of blobs."""
    for number, one in enumerate(each, 1):
        yield one
        if number % _BLOBS_A_TURN == 0:
            await asyncio.sleep(0)


async def _checksum(*parts: bytes | memoryview) -> bytes:
    """Compute `checksum`, yielding to the event loop between chunks: a large part takes a tenth of a second."""
    state = Checksum()
    for part in parts:
        view = memoryview(part).cast("B")
        for start in range(0, len(view), _PIECE_BYTES):
            state.update(view[start : start + _PIECE_BYTES])
            await asyncio.sleep(0)
    return state.digest()


def _bytes(part: bytes | memoryview) -> int:
    return memoryview(part).nbytes
