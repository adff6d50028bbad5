"""The blob store port: immutable content of any size, named by its own hash.

    ref = await blobs.put(stream)                    durable; a log stores only `ref`
    with await blobs.open(ref) as reader:            its file, which may still be growing while the blob is fetched
        while (end := await reader.ready(sent)) > sent:
            …                                        the bytes from `sent` to `end` are present and verified

The address is the SHA-256 of the content. A reference also holds the hash of each chunk, so a chunk can be verified
and forwarded before the rest arrives. An empty blob has one empty chunk.

Promise:    a reader returns only bytes that match the address; a blob survives power loss once `put` has returned.
Not given:  garbage collection: the program that stored a blob must remove it.
Checked by: tests/storage/conformance/blobs.py, on every store
"""

import enum
from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, Mapping
from hashlib import sha256
from types import TracebackType
from typing import Final, Protocol, Self

import msgspec

from ropewalk.errors import Damaged, NotAccepted, Rejected

PIECE_BYTES: Final = 262_144
"""Chunk size for verification: small enough for a quick first chunk, large enough for a short reference."""

BLOB_BYTES_MAX: Final = 67_108_864
"""The maximum blob size. Its reference takes 8 KiB, so a log can hold many."""


_HASH_BYTES: Final = 32


class DiskFull(NotAccepted):
    """The blob store's disk is full. Another store may have room."""


class BlobRef(msgspec.Struct, frozen=True):
    """A reference with everything needed to find and verify a blob.

    `address` is the SHA-256 of the content in hexadecimal. `pieces` is the SHA-256 of each chunk, 32 bytes each.
    """

    address: str
    size: int
    pieces: bytes

    def __post_init__(self) -> None:
        if self.size < 0 or len(self.pieces) != _HASH_BYTES * max(1, -(-self.size // PIECE_BYTES)):
            raise ValueError(f"a blob of {self.size} bytes has another number of pieces")


class BlobHasher:
    """An incremental hasher for a blob and its chunks."""

    def __init__(self) -> None:
        self.size = 0
        self._whole = sha256()
        self._piece = self._whole
        """The first chunk shares the hash state of the whole blob, so most blobs are hashed only once."""
        self._pieces = b""

    def add(self, content: bytes) -> None:
        """Hash the next bytes."""
        view = memoryview(content)
        while view:
            if self.size and self.size % PIECE_BYTES == 0:
                self._pieces += self._piece.digest()
                self._piece = sha256()
            part = view[: PIECE_BYTES - self.size % PIECE_BYTES]
            self._whole.update(part)
            if self._piece is not self._whole:
                self._piece.update(part)
            self.size += len(part)
            view = view[len(part) :]

    def ref(self) -> BlobRef:
        """Return the blob reference of the content hashed so far."""
        return BlobRef(self._whole.hexdigest(), self.size, self._pieces + self._piece.digest())

    def copy(self) -> BlobHasher:
        """Return an independent copy of the hasher."""
        other = BlobHasher()
        other.size, other._pieces = self.size, self._pieces
        other._whole = self._whole.copy()
        other._piece = other._whole if self._piece is self._whole else self._piece.copy()
        return other


class BlobSource(enum.Enum):
    """Where a reader's bytes come from."""

    DISK = "disk"
    PEER = "peer"
    ORIGIN = "origin"


class BlobReader(Protocol):
    """An open blob. Use it in a `with` block, or close it."""

    @property
    def source(self) -> BlobSource:
        """The source of the most recently written bytes. It is known once the first byte is `ready`."""
        ...

    @property
    def is_whole(self) -> bool:
        """True if the whole blob is local, so that `ready` never waits."""
        ...

    @property
    def size(self) -> int | None:
        """The size in bytes, or None while reading from a source that did not report it."""
        ...

    def fileno(self) -> int:
        """Return the file descriptor. It is shared, so read at explicit offsets, as `os.sendfile` does."""
        ...

    async def ready(self, start: int) -> int:
        """Wait until the byte at `start` is readable, and return the end of the readable range.

        Returns `start` at the end of the blob. Call it again before sending each part. Raises Damaged if the file has
        changed since it was opened, and NotAccepted if the rest is unavailable.
        """
        ...

    async def read(self, start: int, stop: int) -> bytes:
        """Read a byte range that `ready` has reported as readable."""
        ...

    def close(self) -> None:
        """Release the file."""
        ...

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> None: ...


class LocalBlob(Protocol):
    """A complete local blob, whose file can be sent immediately."""

    def fileno(self) -> int:
        """Return the shared file descriptor, like `BlobReader.fileno`."""
        ...

    def check(self) -> None:
        """Raise Damaged if the file has changed since it was opened. Call this before sending each part."""
        ...


class BlobWriter(ABC):
    """A blob that is being written to a store. `end` is the number of bytes readable so far.

    `source` is reported to readers, and may be set before each write.
    """

    end: int = 0
    source: BlobSource = BlobSource.DISK

    @abstractmethod
    def reader(self) -> BlobReader:
        """Return a reader that follows the content as it is written."""

    @abstractmethod
    async def write(self, content: bytes) -> None:
        """Append content.

        Raises Damaged if it differs from the expected blob, DiskFull if the disk is full, and NotAccepted for other
        disk errors. After an error, resume at `end`, from the same source or another.
        """

    @abstractmethod
    async def finish(self) -> BlobRef:
        """Store the blob durably. Raises Damaged if it is incomplete, and NotAccepted on a disk error."""

    @abstractmethod
    def abandon(self, error: Exception) -> None:
        """Discard the blob unless it is finished. Readers get a copy of the error."""


class BlobStore(ABC):
    """A blob store."""

    async def put(self, stream: AsyncIterable[bytes], *, bytes_max: int = BLOB_BYTES_MAX) -> BlobRef:
        """Store content durably and return its reference. Storing it again is harmless.

        Raises Rejected if it is larger than `bytes_max`, and NotAccepted if there is no room.
        """
        writer = self.begin()
        try:
            held = bytearray()
            async for content in stream:
                held += content
                if writer.end + len(held) > bytes_max:
                    raise Rejected(f"The content is larger than {bytes_max} bytes. Nothing was kept.")
                if len(held) >= PIECE_BYTES:
                    await writer.write(bytes(held))
                    held.clear()
            await writer.write(bytes(held))
            return await writer.finish()
        finally:
            writer.abandon(Damaged("The content was cut off."))

    @abstractmethod
    def begin(self, expected: BlobRef | None = None) -> BlobWriter:
        """Return a writer. With `expected`, each chunk is verified before readers see it."""

    @abstractmethod
    async def open(self, ref: BlobRef) -> BlobReader:
        """Return a reader of a blob.

        If the blob is unavailable now, either this call or the reader raises NotAccepted. Raises Damaged if the only
        copy is corrupt.
        """

    def at_hand(self, ref: BlobRef) -> LocalBlob | None:
        """Return a blob without waiting if it is local and already verified, else None."""
        del ref
        return None

    @abstractmethod
    def has(self, address: str) -> bool:
        """Return whether this store has a copy that appears unchanged, without reading it."""

    @abstractmethod
    async def remove(self, address: str) -> None:
        """Delete a blob, if it exists. Open readers can still read it."""

    @abstractmethod
    async def sizes(self) -> Mapping[str, int]:
        """Return the addresses of all blobs in this store, sorted, with their sizes."""

    @abstractmethod
    async def ref(self, address: str) -> BlobRef:
        """Return a stored blob's reference. Raises KeyError if it is missing, and Damaged like `check`."""

    @abstractmethod
    async def check(self, address: str) -> int:
        """Verify a stored blob by reading all of it, and return its size.

        Raises KeyError if it is missing. Raises Damaged if it is corrupt, and removes it from the store.
        """
