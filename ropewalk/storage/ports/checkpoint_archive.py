"""The checkpoints that a shared engine holds beside a log, so that nodes may come back with empty folders.

    catalog ──► index of the older checkpoint ──► its snapshot, blob, blob, blob
            ──► index of the newest one       ──► its snapshot,       blob, blob, blob

Indexes, snapshots and blobs are immutable objects, stored in chunks. The catalog changes only by compare-and-swap.

An upload first claims the catalog. The version of that write is its generation, which is part of the names of its
objects. It reuses only objects that the catalog refers to, and commits with another write, which fails if another
node has claimed the catalog since. So an object of an earlier generation that the catalog doesn't refer to is never
needed again, however late its deletion arrives. No clock is involved.

One node keeps uploading for as long as it keeps up, whether it leads or not. Replicas have different files, so each
change of the uploader sends the whole state again.

Promise:    a checkpoint is listed only when all of it is stored; a read returns what was uploaded, or raises Damaged.
Not given:  that a checkpoint stays while it is read. A reader that is overtaken goes on with the newest one.
Checked by: tests/storage/test_checkpoint_archive.py, on NATS and PostgreSQL
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

import msgspec

from ropewalk.core.chain import NO_CHECKSUM, START, Position
from ropewalk.core.codec import Checksum, checksum
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.retry_loops import retry
from ropewalk.storage.ports.segment_store import Blob, SegmentStore
from ropewalk.storage.ports.snapshots import needed_blob

LOG = logging.getLogger("ropewalk")

CHUNK_BYTES: Final = 512 * 1_024
"""The largest chunk. Only one is in flight, so an upload delays the log's appends little."""

_RENEW_S: Final = 3.0
"""How often an uploader rewrites the catalog, to show that it is at work."""

_READ_S: Final = 20.0
"""How long a read is retried: longer than the engine's servers need to elect a leader."""

_AGAIN_S: Final = 0.2


_DAMAGED: Final = "-damaged"
"""The suffix of an empty object with which a reader reports damage, so that the next upload doesn't reuse it."""


class StorageFull(NotAccepted):
    """The engine has no room for a write."""


class Superseded(NotAccepted):
    """Another node has claimed the catalog, so this upload doesn't count."""


class ChunkStore(Protocol):
    """The port in which an engine stores one log's checkpoints. Writes are durable, or raise StorageFull."""

    @property
    def chunk_bytes(self) -> int:
        """The size of the largest chunk."""
        ...

    async def read_catalog(self) -> tuple[int, bytes]:
        """Return the catalog's version and content, or version 0 if there is none. It may be out of date."""
        ...

    async def swap_catalog(self, version: int, content: bytes) -> int | None:
        """Replace the catalog and return its higher version, or return None if it doesn't have `version`."""
        ...

    async def put(self, name: str, number: int, content: bytes) -> None:
        """Store one chunk of an object. Names consist of letters, digits and dashes."""
        ...

    async def get(self, name: str, number: int) -> bytes | None:
        """Return one chunk of an object, or None."""
        ...

    async def chunk_counts(self) -> Mapping[str, int]:
        """Return the number of stored chunks of each object."""
        ...

    async def remove(self, name: str) -> None:
        """Delete all chunks of an object."""
        ...


class _Object(msgspec.Struct, frozen=True, array_like=True):
    generation: int
    checksum: bytes
    chunks: int

    @property
    def name(self) -> str:
        return f"{self.generation}-{self.checksum.hex()}"


class _Index(msgspec.Struct, frozen=True):
    snapshot: _Object
    blobs: Mapping[str, _Object]


class _Entry(msgspec.Struct, frozen=True):
    position: int
    index: _Object


class Catalog(msgspec.Struct, frozen=True):
    """The complete checkpoints, ascending, and the node that uploads. `nonce` differs in each write."""

    entries: Sequence[_Entry] = ()
    uploader: str = ""
    nonce: bytes = b""

    @property
    def positions(self) -> list[Position]:
        """The positions of the checkpoints, ascending."""
        return [Position(entry.position) for entry in self.entries]

    @property
    def newest(self) -> Position:
        """The position of the newest checkpoint, or START."""
        return max(self.positions, default=START)

    @property
    def trim_limit(self) -> Position:
        """The position up to which the log may be trimmed, leaving a fallback if the newest checkpoint is damaged."""
        return self.positions[0] if len(self.entries) >= SNAPSHOTS_KEPT else START


_NO_CATALOG: Final = Catalog()


class _Upload:
    """A checkpoint upload in progress: its catalog version, and the objects stored so far, which a retry reuses."""

    def __init__(self, version: int, catalog: Catalog, now_s: float) -> None:
        self.generation = self.version = version
        self.catalog = catalog
        self.renewed_s = now_s
        self.objects: dict[bytes, _Object] = {}
        """The objects that need not be sent, by checksum."""
        self.intact: list[_Entry] = []


class CheckpointArchive:
    """One node's handle on the checkpoints of one log. It is a `SnapshotSource`."""

    def __init__(self, store: ChunkStore, member: str) -> None:
        self.member = member
        self.store = store
        self._upload: _Upload | None = None
        self._indexes: dict[_Object, _Index] = {}
        self._read_blobs: Mapping[str, _Object] = {}
        self._damaged: set[_Object] = set()
        """The objects that the last `find_damage` could not read."""
        self._now_s = asyncio.get_running_loop().time

    async def catalog(self) -> Catalog:
        """Return the catalog. A damaged one counts as empty, so that the next upload replaces it."""
        return _decode_catalog((await self.store.read_catalog())[1])

    # Reading.

    async def positions(self) -> Sequence[Position]:
        """Return the positions of the complete checkpoints, ascending."""
        return (await retry(self.catalog, pause_s=_AGAIN_S, within_s=_READ_S)).positions

    async def read(self, position: Position) -> bytes:
        """Return a checkpoint's snapshot, and select it for `blob`. Raises Damaged if it is corrupt or gone."""
        catalog = await retry(self.catalog, pause_s=_AGAIN_S, within_s=_READ_S)
        entry = next((each for each in catalog.entries if each.position == position), None)
        if entry is None:
            raise Damaged(f"The engine has no checkpoint at position {position}.")
        index = await self._read_index(entry)
        self._read_blobs = index.blobs
        return await self._download(index.snapshot, f"the snapshot at position {position}")

    async def blob(self, name: str) -> bytes:
        """Return a blob of the checkpoint that was read last. Raises Damaged if it is corrupt or gone."""
        if name not in self._read_blobs:
            raise Damaged(f"The engine's checkpoint has no blob {name!r}.")
        return await self._download(self._read_blobs[name], f"the blob {name!r}")

    async def find_damage(self) -> str:
        """Read all checkpoints, and describe the first damage, or return an empty string. Uploads may go on."""
        _, content = await retry(self.store.read_catalog, pause_s=_AGAIN_S, within_s=_READ_S)
        catalog = _decode_catalog(content)
        if content and catalog is _NO_CATALOG:
            return "The engine's list of checkpoints is damaged."
        findings: dict[_Object, str] = {}
        for entry in catalog.entries:
            await self._check(entry, findings)
        if any(findings.get(entry.index) for entry in catalog.entries):
            # That checkpoint's blobs were not read. If it was replaced meanwhile, its successors may reuse them.
            for entry in (await retry(self.catalog, pause_s=_AGAIN_S, within_s=_READ_S)).entries:
                await self._check(entry, findings)
        # An upload may have deleted a checkpoint while it was read, and reused objects of it.
        latest = await retry(self.catalog, pause_s=_AGAIN_S, within_s=_READ_S)
        for entry in latest.entries if any(findings.values()) else ():
            with suppress(Damaged):
                self._indexes[entry.index] = await self._read_index(entry)
        damaged = [each for each in self._objects_in(latest) if findings.get(each)]
        self._damaged = set(damaged)
        return findings[damaged[0]] if damaged else ""

    def has_damage(self, catalog: Catalog) -> bool:
        """Return True if a catalog still needs an object that `find_damage` has reported."""
        return bool(self._damaged) and not self._damaged.isdisjoint(self._objects_in(catalog))

    async def _check(self, entry: _Entry, findings: dict[_Object, str]) -> None:
        """Read a checkpoint's objects that are not in `findings`, and add each with its damage or an empty text."""
        try:
            index = await self._read_index(entry)
        except Damaged as error:
            findings[entry.index] = str(error)
            return
        names = {index.snapshot: "the snapshot"} | {each: f"the blob {name!r}" for name, each in index.blobs.items()}
        for stored, name in names.items():
            if stored not in findings:
                try:
                    async for _ in self._chunks(stored, f"{name} of the checkpoint at position {entry.position}"):
                        pass
                    findings[stored] = ""
                except Damaged as error:
                    findings[stored] = str(error)

    async def _read_index(self, entry: _Entry) -> _Index:
        content = await self._download(entry.index, f"the index of the checkpoint at position {entry.position}")
        return msgspec.msgpack.decode(content, type=_Index)

    async def _download(self, stored: _Object, what: str) -> bytes:
        return b"".join([chunk async for chunk in self._chunks(stored, what)])

    async def _chunks(self, stored: _Object, what: str) -> AsyncIterator[bytes]:
        state = Checksum()
        for number in range(stored.chunks):
            chunk = await retry(partial(self.store.get, stored.name, number), pause_s=_AGAIN_S, within_s=_READ_S)
            if chunk is None:
                raise Damaged(f"The engine's copy of {what} lacks chunk {number + 1} of {stored.chunks}.")
            state.update(chunk)
            yield chunk
        if state.digest() != stored.checksum:
            with suppress(RopewalkError):
                await self.store.put(stored.name + _DAMAGED, 0, b"")
            raise Damaged(f"The engine's copy of {what} is damaged.")

    # Writing. One call at a time.

    async def upload(
        self,
        position: Position,
        snapshot: bytes,
        blobs: Iterable[tuple[str, int, bytes]],
        shelf: SegmentStore,
        *,
        is_repair: bool = False,
    ) -> None:
        """Store a checkpoint, as `read_stored` returns it, and delete the oldest. Its blobs must stay in `shelf`.

        Does nothing if the engine has one as new, unless this `is_repair`. Damaged checkpoints are deleted too.
        After a transient error, the next call reuses what was sent.

        Superseded   another node uploads now
        StorageFull  there is no room, and what was sent is deleted again
        Damaged      a local blob is corrupt
        """
        version, content = await self.store.read_catalog()
        catalog = _decode_catalog(content)
        if catalog.newest >= position and not is_repair:
            return
        if self._upload is None or self._upload.version != version:
            self._upload = await self._claim(version, catalog)
        upload = self._upload
        try:
            stored = {}
            for name, _, expected in blobs:
                stored[name] = upload.objects.get(expected) or await self._send(
                    upload, needed_blob(shelf, name, f"The snapshot at position {position}"), expected, name
                )
            index = _Index(await self._send_bytes(upload, snapshot), stored)
            entry = _Entry(position, await self._send_bytes(upload, msgspec.msgpack.encode(index)))
            # A commit of unknown outcome may still land, so nothing more is done under this claim.
            self._upload = None
            entries = {each.position: each for each in [*upload.intact, entry]}
            catalog = Catalog([entries[each] for each in sorted(entries)[-SNAPSHOTS_KEPT:]], self.member)
            version = await self._write_catalog(upload.version, catalog)
        except StorageFull:
            self._upload = None
            await self._remove_where(lambda name: _generation(name) == upload.generation)
            raise
        self._indexes[entry.index] = index
        await self._collect_garbage(version, catalog)

    async def drop(self, *, through: Position) -> None:
        """Delete the checkpoints up to and including `through`."""
        version, content = await self.store.read_catalog()
        catalog = _decode_catalog(content)
        entries = [entry for entry in catalog.entries if entry.position > through]
        if len(entries) < len(catalog.entries):
            catalog = Catalog(entries, catalog.uploader)
            await self._collect_garbage(await self._write_catalog(version, catalog), catalog)

    async def remove_garbage(self) -> None:
        """Delete the objects that are older than the newest checkpoint, and that none needs. Any node may do this.

        Raises Damaged if an index is unreadable.
        """
        catalog = await self.catalog()
        for entry in catalog.entries:
            self._indexes[entry.index] = await self._read_index(entry)
        if catalog.entries:
            await self._collect_garbage(catalog.entries[-1].index.generation, catalog)

    async def _claim(self, version: int, catalog: Catalog) -> _Upload:
        """Fence off other uploaders, delete what they left, and find the objects that can be reused."""
        catalog = Catalog(catalog.entries, self.member)
        upload = _Upload(await self._write_catalog(version, catalog), catalog, self._now_s())
        counts = await self._collect_garbage(upload.generation, catalog)
        listed = dict.fromkeys(self._objects_in(catalog))
        whole = {e for e in listed if counts.get(e.name) == e.chunks and e.name + _DAMAGED not in counts}
        whole -= self._damaged
        if len(whole) < len(listed):
            # A reader stops at the first damage, and a damaged index hides its blobs, so there may be more.
            whole = {each for each in listed if each in whole and await self._is_readable(upload, each)}
        upload.objects = {each.checksum: each for each in listed if each in whole}
        for entry in catalog.entries:
            if (objects := self._objects_of(entry)) and whole.issuperset(objects):
                upload.intact.append(entry)
            else:
                LOG.warning(
                    "The engine's checkpoint at position %d is damaged. A new one replaces it.", entry.position
                )
        return upload

    async def _is_readable(self, upload: _Upload, stored: _Object) -> bool:
        try:
            async for _ in self._chunks(stored, stored.name):
                await self._renew_claim(upload)
        except Damaged:
            return False
        return True

    async def _renew_claim(self, upload: _Upload) -> None:
        if self._now_s() - upload.renewed_s > _RENEW_S:
            upload.version = await self._write_catalog(upload.version, upload.catalog)
            upload.renewed_s = self._now_s()

    async def _send_bytes(self, upload: _Upload, content: bytes) -> _Object:
        expected = await asyncio.to_thread(checksum, content)
        return await self._send(upload, Blob("", memoryview(content)), expected, "")

    async def _send(self, upload: _Upload, blob: Blob, expected: bytes, name: str) -> _Object:
        size, chunk_bytes, state = len(blob.view), self.store.chunk_bytes, Checksum()
        stored = _Object(upload.generation, expected, -(-size // chunk_bytes) or 1)

        def read(start: int) -> bytes:
            chunk = bytes(blob.read(start, min(start + chunk_bytes, size)))
            state.update(chunk)
            return chunk

        for number in range(stored.chunks):
            await self._renew_claim(upload)
            await self.store.put(stored.name, number, await asyncio.to_thread(read, number * chunk_bytes))
        if state.digest() != expected:
            raise Damaged(f"The blob {name!r} in this node's folder is damaged. Restore it from a backup.")
        upload.objects[expected] = stored
        return stored

    async def _write_catalog(self, version: int, catalog: Catalog) -> int:
        """Replace the catalog of this version, and return the new version. Raises Superseded if it has changed."""
        body = msgspec.msgpack.encode(msgspec.structs.replace(catalog, nonce=os.urandom(8)))
        content = checksum(body) + body
        swap = partial(self.store.swap_catalog, version, content)
        try:
            written = await swap()
        except OutcomeUnknown as unknown:
            try:
                written = await retry(swap, pause_s=_AGAIN_S, on=OutcomeUnknown, within_s=_RENEW_S)
                found = await self.store.read_catalog()
            except NotAccepted:
                raise unknown from None
            written = found[0] if found[1] == content else written
        if written is None:
            raise Superseded("Another node uploads the checkpoints now.")
        return written

    async def _collect_garbage(self, version: int, catalog: Catalog) -> Mapping[str, int]:
        """Delete the earlier objects that this version of the catalog doesn't need, and return all chunk counts."""
        self._indexes = {e.index: self._indexes[e.index] for e in catalog.entries if e.index in self._indexes}
        for entry in catalog.entries:
            if entry.index not in self._indexes:
                with suppress(Damaged):
                    self._indexes[entry.index] = await self._read_index(entry)
        if any(entry.index not in self._indexes for entry in catalog.entries):
            # It is unknown what that checkpoint needs, and another server may still have its index.
            return await self.store.chunk_counts()
        needed = {each.name for entry in catalog.entries for each in self._objects_of(entry)}
        return await self._remove_where(
            lambda name: _generation(name) < version and name.removesuffix(_DAMAGED) not in needed
        )

    async def _remove_where(self, is_garbage: Callable[[str], bool]) -> Mapping[str, int]:
        counts = await self.store.chunk_counts()
        for name in filter(is_garbage, counts):
            await self.store.remove(name)
        return counts

    def _objects_in(self, catalog: Catalog) -> list[_Object]:
        return [each for entry in catalog.entries for each in self._objects_of(entry) or [entry.index]]

    def _objects_of(self, entry: _Entry) -> list[_Object]:
        """Return all objects of a checkpoint, or none if its index is unreadable."""
        index = self._indexes.get(entry.index)
        return [] if index is None else [entry.index, index.snapshot, *index.blobs.values()]


def _decode_catalog(content: bytes) -> Catalog:
    expected, body = content[: len(NO_CHECKSUM)], content[len(NO_CHECKSUM) :]
    return msgspec.msgpack.decode(body, type=Catalog) if checksum(body) == expected else _NO_CATALOG


def _generation(name: str) -> int:
    return int(name.partition("-")[0])
