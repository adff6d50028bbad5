"""The segment store port: immutable blobs, for machine state that outgrows memory.

A machine stores its settled data here, and reads it back through memory maps. A blob's name is derived from its place
in the machine's history, so a replay after a crash writes the same bytes under the same name.

    get(name)                       the whole blob, verified against its checksums on the first read
    open_blob(store, name)          for large blobs: the view at once; call `check` before reading a part
    open_draft(store)               for large blobs: write it part by part, and then `commit` it under a name

Promise:    `get` returns the content of the last `put` under that name; after `sync` it survives a crash. A
            `CheckedSegmentStore` raises Damaged instead of returning a corrupt part.
Not given:  durability of a put before `sync`: the log still holds the records that led to it.
Checked by: tests/storage/test_conformance.py on every engine; tests/storage/test_segment_store.py
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Final, Protocol, cast

import msgspec

from ropewalk.core.codec import Checksum
from ropewalk.core.lsm.ordered_store import OrderedStore, StoreSizes
from ropewalk.core.lsm.sstable import Files
from ropewalk.errors import Damaged
from ropewalk.storage.ports.cache_budget import process_cache
from ropewalk.storage.ports.checksums import PIECE_BYTES, SUM_BYTES, sums_of

_PART_BYTES: Final = 1_048_576


class SegmentStore(Protocol):
    """One machine's store of named blobs. Names consist of letters, digits, dots, dashes and underscores."""

    def put(self, name: str, content: bytes | memoryview) -> None:
        """Store `content` under `name`, replacing any earlier blob. Raises NotAccepted if there is no room."""
        ...

    def get(self, name: str) -> memoryview:
        """Return a read-only view of a blob. Raises KeyError if there is none of that name."""
        ...

    def remove(self, name: str) -> None:
        """Delete a blob, if it exists. Existing views stay readable."""
        ...

    def names(self) -> list[str]:
        """Return the names of all blobs, sorted."""
        ...

    async def sync(self, name: str) -> bytes:
        """Make a blob durable and return its 16-byte checksum. Raises KeyError if there is none of that name.

        Raises NotAccepted if the disk refuses: nothing is lost, and it can be tried again.
        """
        ...


class Sums(msgspec.Struct, frozen=True):
    """A blob's checksums: 16 bytes for the whole, and one per chunk (`ropewalk.storage.ports.checksums`).

    `pieces` is empty if the blob's snapshot has no chunk checksums. Then only the whole blob can be verified.
    """

    checksum: bytes
    pieces: bytes = b""


class Checks:
    """A blob's verification state: its size, its checksums once known, and which chunks are still unverified.

    A segment store retains this even for blobs that are not open.
    """

    def __init__(self, size: int) -> None:
        self.size = size
        self.sums: Sums | None = None
        self.unread: bytearray | None = None

    def expect(self, sums: Sums) -> None:
        """Verify later reads against these checksums."""
        self.sums = sums
        self.unread = bytearray(b"\1") * -(-self.size // PIECE_BYTES)


class Blob:
    """An open blob. Call `check` before reading a part of `view`: it verifies each part on first use."""

    def __init__(self, name: str, view: memoryview, checks: Checks | None = None) -> None:
        self.view = view
        self.checks = checks or Checks(len(view))
        self._name = name

    @property
    def sums(self) -> Sums | None:
        """The blob's checksums, if they are known."""
        return self.checks.sums

    @sums.setter
    def sums(self, sums: Sums | None) -> None:
        self.checks.sums = sums

    @property
    def is_checked(self) -> bool:
        """True if nothing is left to verify: this process wrote the blob, or has verified all of it."""
        return self.checks.unread is None

    def expect(self, sums: Sums) -> None:
        """Verify later reads against these checksums."""
        self.checks.expect(sums)

    def check(self, start: int = 0, stop: int | None = None) -> None:
        """Raise Damaged if the bytes from `start` up to `stop`, by default the end, are corrupt."""
        unread, sums = self.checks.unread, self.checks.sums
        if unread is None or sums is None:
            return
        if not sums.pieces:
            self._check_whole(sums)
            return
        stop = len(self.view) if stop is None else min(stop, len(self.view))
        first, last = start // PIECE_BYTES, -(-stop // PIECE_BYTES)
        if unread.find(1, first, last) >= 0:
            found = b"".join(map(sums_of, self._parts(first * PIECE_BYTES, last * PIECE_BYTES)))
            if found != sums.pieces[first * SUM_BYTES : last * SUM_BYTES]:
                raise self._damaged()
            unread[first:last] = bytes(last - first)
        if last - first == len(unread):
            self.checks.unread = None

    def check_beginning(self, size: int) -> None:
        """Verify the first `size` bytes. Without chunk checksums, do nothing, to avoid reading the whole blob."""
        if self.sums is not None and self.sums.pieces:
            self.check(0, size)

    def _check_whole(self, sums: Sums) -> None:
        state, pieces = Checksum(), []
        for part in self._parts(0, len(self.view)):
            state.update(part)
            pieces.append(sums_of(part))
        if state.digest() != sums.checksum:
            raise self._damaged()
        self.checks.sums = Sums(sums.checksum, b"".join(pieces))
        self.checks.unread = None

    def _parts(self, start: int, stop: int) -> Iterator[bytes | memoryview]:
        """Read whole chunks in batches, so that a large blob takes little memory."""
        for begin in range(start, min(stop, len(self.view)), _PART_BYTES):
            yield self.read(begin, min(begin + _PART_BYTES, stop, len(self.view)))

    def read(self, start: int, stop: int) -> bytes | memoryview:
        """Read a range for verification. An engine may override this with a safer way than the view."""
        return self.view[start:stop]

    def _damaged(self) -> Damaged:
        return Damaged(f"{self._name} is damaged. Restore it from any backup that has it; this file never changes.")


class BlobDraft:
    """A blob that is written part by part. It is in no snapshot, and vanishes with this object unless committed.

    This class keeps it in memory. An engine may override that.
    """

    def __init__(self, shelf: SegmentStore) -> None:
        self._shelf = shelf
        self._buffer = bytearray()
        self._size = 0

    def append(self, content: bytes | memoryview) -> None:
        """Add bytes at the end. Raises NotAccepted if there is no room."""
        size = self._size + len(content)
        if size > len(self._buffer):
            # A buffer that has views can't be resized in place.
            self._buffer = self._buffer + bytes(size)
        self._buffer[self._size : size] = content
        self._size = size

    def view(self) -> memoryview:
        """Return a read-only view of the bytes so far. It stays readable."""
        return memoryview(self._buffer)[: self._size].toreadonly()

    def commit(self, name: str) -> None:
        """Store the draft as `put` would, which ends it."""
        self._shelf.put(name, self.view())


class CheckedSegmentStore(ABC):
    """A `SegmentStore` that detects corruption. Other segment stores are trusted."""

    @abstractmethod
    def open(self, name: str) -> Blob:
        """Open a blob without reading it. Raises KeyError if it is missing."""

    def checks(self, name: str) -> Checks:
        """Return a blob's verification state, without opening it if possible. Raises KeyError if it is missing."""
        return self.open(name).checks

    @abstractmethod
    async def check(self, name: str) -> int:
        """Verify the rest of a blob without blocking the event loop, and return how many bytes were left.

        Raises Damaged if it is corrupt, and KeyError if it is missing.
        """


def open_blob(shelf: SegmentStore, name: str) -> Blob:
    """Return a blob to be read in parts. Raises KeyError if there is none of that name."""
    return shelf.open(name) if isinstance(shelf, CheckedSegmentStore) else Blob(name, shelf.get(name))


def open_draft(shelf: SegmentStore) -> BlobDraft:
    """Return an empty draft of a blob. In a store on disk it is a temporary file, so its commit copies nothing."""
    return cast(BlobDraft, shelf.draft()) if hasattr(shelf, "draft") else BlobDraft(shelf)


def checks_of(shelf: SegmentStore, name: str) -> Checks:
    """Return a blob's verification state, without opening it if possible. Raises KeyError if it is missing."""
    return shelf.checks(name) if isinstance(shelf, CheckedSegmentStore) else Checks(len(shelf.get(name)))


def open_store(shelf: SegmentStore, name: str, sizes: StoreSizes | None = None) -> OrderedStore:
    """Return an empty ordered store that keeps its files in a segment store. Save and load it with the machine."""
    return OrderedStore(cast(Files, _StoreFiles(shelf)), name, sizes, process_cache())


class _StoreFiles:
    """An adapter that keeps an ordered store's files in a segment store. The ordered store verifies its reads."""

    def __init__(self, shelf: SegmentStore) -> None:
        self._shelf = shelf
        self.read: Callable[[str, int, int], bytes] = getattr(shelf, "read_range", self._read_view)

    def put(self, name: str, content: bytes) -> None:
        self._shelf.put(name, content)

    def _read_view(self, name: str, start: int, size: int) -> bytes:
        return bytes(open_blob(self._shelf, name).view[start : start + size])

    def names(self) -> list[str]:
        return self._shelf.names()
