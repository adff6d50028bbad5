"""A file-based blob store: each blob is one plain file, so that the kernel can send it.

    FOLDER/ADDRESS             a blob; its name is the SHA-256 of its content
    FOLDER/ADDRESS.damaged     a corrupt copy, kept for inspection
    FOLDER/….new               a blob that is still being written; the next process deletes it

A file is hashed when it is first opened, and again when its size or modification time has changed.

Checked by: tests/storage/conformance/blobs.py; tests/storage/blobs/test_files.py
"""

import asyncio
import errno
import logging
import os
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import count, islice
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, ParamSpec, Self, TypeVar
from weakref import WeakValueDictionary, finalize

from ropewalk.errors import Damaged, NotAccepted, Rejected, RopewalkError
from ropewalk.host.folders import sync_descriptor, sync_path
from ropewalk.storage.blobs.port import (
    PIECE_BYTES,
    BlobHasher,
    BlobReader,
    BlobRef,
    BlobSource,
    BlobStore,
    BlobWriter,
    DiskFull,
    LocalBlob,
)
from ropewalk.storage.local.files import answering, unreadable, usable

LOG = logging.getLogger("ropewalk")

P = ParamSpec("P")
T = TypeVar("T")


_ADDRESS: Final = re.compile(r"[0-9a-f]{64}")

_READ_BYTES: Final = 1_048_576

_UNFINISHED: Final = f".{os.urandom(8).hex()}.new"
"""The suffix of the files that this process is writing."""

_LISTED_AT_START: Final = 1_024
"""How many names a start searches for unfinished files. `sizes` deletes the others, since it lists all anyway."""

_RECENT_MAX: Final = 16
"""How many recently read files stay open."""

_KNOWN_MAX: Final = 16_384
"""How many verified files are remembered. Another is hashed again when it is opened."""

_SETTLED_NS: Final = 1_000_000_000
"""The age below which a file could change again without getting a new modification time.

The file system's clock only ticks every few milliseconds.
"""


class _Stamp(NamedTuple):
    """File metadata that changes when the file is written to."""

    inode: int
    size: int
    modified_ns: int

    @classmethod
    def of(cls, stat: os.stat_result) -> Self:
        return cls(stat.st_ino, stat.st_size, stat.st_mtime_ns)


_CHANGED: Final = _Stamp(0, 0, 0)
_numbers: Final = count(1)


class _OpenFile:
    """An open file shared by any number of readers, and closed when the last reference goes.

    While it is being written, `stamp` is None and `end` grows.
    """

    def __init__(self, descriptor: int, *, size: int | None, stamp: _Stamp | None = None) -> None:
        self.descriptor = descriptor
        self.size = size
        self.end = 0
        self.stamp = stamp
        self.source = BlobSource.DISK
        self.error: Exception | None = None
        self.changed = asyncio.Event()
        finalize(self, os.close, descriptor)

    def tell(self) -> None:
        """Wake the readers that are waiting for more data."""
        self.changed.set()
        self.changed = asyncio.Event()


class _FileReader:
    """One reader of an open file."""

    def __init__(self, file: _OpenFile, blobs: FileBlobs, *, follows: bool = False) -> None:
        self._file: _OpenFile | None = file
        self._follows = follows
        self._blobs = blobs

    @property
    def source(self) -> BlobSource:
        return self._opened.source if self._follows else BlobSource.DISK

    @property
    def is_whole(self) -> bool:
        return self._opened.stamp is not None

    @property
    def size(self) -> int | None:
        return self._opened.size

    def fileno(self) -> int:
        return self._opened.descriptor

    async def ready(self, start: int) -> int:
        file = self._opened
        while file.stamp is None:
            if file.end > start or file.size == start:
                return file.end
            if file.error is not None:
                raise NotAccepted(f"The rest of the blob can't be had now: {file.error}") from file.error
            await file.changed.wait()
        self.check()
        return file.stamp.size

    def check(self) -> None:
        """Raise Damaged if the file was changed since it was opened."""
        file = self._opened
        if _Stamp.of(os.fstat(file.descriptor)) != file.stamp:
            raise Damaged("The file of this blob was changed while it was read.")

    async def read(self, start: int, stop: int) -> bytes:
        try:
            return await self._blobs.run(_read, self._opened, start, stop)
        except OSError as error:
            raise unreadable(error, "A part of the blob") from error

    def close(self) -> None:
        self._file = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> None:
        self.close()

    @property
    def _opened(self) -> _OpenFile:
        if self._file is None:
            raise ValueError("this reader is closed")
        return self._file


class _FileWriter(BlobWriter):
    """A writer to a temporary file, which is renamed to the blob's address when complete."""

    def __init__(self, blobs: FileBlobs, path: Path, descriptor: int, expected: BlobRef | None) -> None:
        self._blobs = blobs
        self._path = path
        self._expected = expected
        self._hashing = BlobHasher()
        self._held = bytearray()
        self._file = _OpenFile(descriptor, size=None if expected is None else expected.size)
        self._has_ended = False

    def reader(self) -> BlobReader:
        return _FileReader(self._file, self._blobs, follows=True)

    async def write(self, content: bytes) -> None:
        if self._expected is None:
            await self._keep(content)
            return
        self._held += content
        while self._held and (len(self._held) >= PIECE_BYTES or self.end + len(self._held) >= self._expected.size):
            piece = bytes(self._held[:PIECE_BYTES])
            del self._held[:PIECE_BYTES]
            try:
                await self._keep(piece)
            except RopewalkError:
                self._held.clear()
                raise

    async def _keep(self, content: bytes) -> None:
        with _writing(self._path.parent):
            self._hashing = await self._blobs.run(self._write, content)
        self.end = self._file.end = self._hashing.size
        self._file.source = self.source
        self._file.tell()

    def _write(self, content: bytes) -> BlobHasher:
        # A copy, because what is not written in full is written again.
        hashing = self._hashing.copy()
        hashing.add(content)
        if self._expected is not None and not self._expected.pieces.startswith(hashing.ref().pieces):
            raise Damaged(f"What came as blob {self._expected.address} differs from it after byte {self.end}.")
        view, at = memoryview(content), self.end
        while view:
            written = os.pwrite(self._file.descriptor, view, at)
            view, at = view[written:], at + written
        return hashing

    async def finish(self) -> BlobRef:
        ref = self._hashing.ref()
        if self._expected is not None and ref != self._expected:
            raise Damaged(f"Blob {self._expected.address} ended after {self.end} of {self._expected.size} bytes.")
        with _writing(self._path.parent):
            stamp = await self._blobs.run(self._finish, ref)
            await self._blobs.sync_names()
        self._blobs.keep(ref, stamp, self._file)
        self._file.size, self._file.stamp = ref.size, stamp
        self._end()
        return ref

    def _finish(self, ref: BlobRef) -> _Stamp:
        # A write that failed may have left more.
        os.ftruncate(self._file.descriptor, ref.size)
        _set_earlier(self._file.descriptor)
        if self._blobs.is_durable:
            sync_descriptor(self._file.descriptor)
        stamp = _Stamp.of(os.fstat(self._file.descriptor))
        self._path.rename(self._path.parent / ref.address)
        return stamp

    def abandon(self, error: Exception) -> None:
        if not self._has_ended:
            self._file.error = error
            with suppress(OSError):
                self._path.unlink(missing_ok=True)
            self._end()

    def _end(self) -> None:
        self._has_ended = True
        self._file.tell()


class _Known(NamedTuple):
    """A verified blob, with the stamp that its file had at the time."""

    ref: BlobRef
    stamp: _Stamp


class FileBlobs(BlobStore):
    """A folder of blobs, for one process at a time.

    Simulations can turn off threads (`in_threads`) and fsync (`is_durable`).
    """

    def __init__(self, folder: Path, *, in_threads: bool = True, is_durable: bool = True) -> None:
        with usable(folder), os.scandir(folder) as entries:
            for entry in islice(entries, _LISTED_AT_START):
                if entry.name.endswith(".new"):
                    os.unlink(entry)
        self._folder = folder
        self._in_threads = in_threads
        self.is_durable = is_durable
        self._names = self._names_synced = 0
        self._syncing = asyncio.Lock()
        self._known: dict[str, _Known] = {}
        self._files: WeakValueDictionary[str, _OpenFile] = WeakValueDictionary()
        self._recent: dict[str, _OpenFile] = {}
        """The most recently opened files, which other viewers are likely to request soon."""
        self._checking: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def run(self, work: Callable[P, T], *arguments: P.args, **named: P.kwargs) -> T:
        """Run a function that may wait for the disk."""
        if self._in_threads:
            return await asyncio.to_thread(work, *arguments, **named)
        return work(*arguments, **named)

    def begin(self, expected: BlobRef | None = None) -> BlobWriter:
        path = self._folder / f"{next(_numbers)}{_UNFINISHED}"
        with _writing(self._folder):
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o644)
        return _FileWriter(self, path, descriptor, expected)

    async def open(self, ref: BlobRef) -> BlobReader:
        try:
            return self._reader(await self._checked(ref.address))
        except KeyError:
            raise NotAccepted(f"Blob {ref.address} is not in {self._folder}.", retry_after_s=1.0) from None
        except OSError as error:
            raise unreadable(error, str(self._path(ref.address))) from error

    def at_hand(self, ref: BlobRef) -> LocalBlob | None:
        known = self._known.get(ref.address)
        if known is None:
            return None
        try:
            reader = self._reader(known)
            reader.check()
        except Damaged, OSError:
            # Who opens it is told why.
            return None
        return reader

    def _reader(self, known: _Known) -> _FileReader:
        """Return a reader of an already verified blob."""
        address = known.ref.address
        file = self._recent.get(address) or self._files.get(address)
        if file is None or file.stamp != known.stamp:
            descriptor = os.open(f"{self._folder}/{address}", os.O_RDONLY)
            file = self._files[address] = _OpenFile(descriptor, size=known.ref.size, stamp=known.stamp)
            self._recent.pop(address, None)
            while len(self._recent) >= _RECENT_MAX:
                del self._recent[next(iter(self._recent))]
            self._recent[address] = file
        return _FileReader(file, self)

    def has(self, address: str) -> bool:
        known = self._known.get(address)
        try:
            # A repair asks this of every blob, and a Path takes longer than the system call.
            stamp = _stamp(f"{self._folder}/{_validated(address)}")
        except KeyError:
            return False
        return known is None or known.stamp == stamp

    async def remove(self, address: str) -> None:
        self._known.pop(address, None)
        self._recent.pop(address, None)
        with answering(self._folder):
            self._path(address).unlink(missing_ok=True)
            self._damaged(address).unlink(missing_ok=True)

    async def sizes(self) -> Mapping[str, int]:
        with answering(self._folder):
            return await self.run(_sizes, self._folder)

    async def ref(self, address: str) -> BlobRef:
        return (await self._checked(address)).ref

    async def check(self, address: str) -> int:
        self._known.pop(address, None)
        return (await self._checked(address)).ref.size

    async def sync_names(self) -> None:
        """Sync the folder to make all renames so far durable. Waiting callers share one fsync."""
        self._names += 1
        number = self._names
        async with self._syncing:
            if self.is_durable and self._names_synced < number:
                through = self._names
                await self.run(sync_path, self._folder)
                self._names_synced = through

    def keep(self, ref: BlobRef, stamp: _Stamp, file: _OpenFile) -> None:
        """Remember a blob that was just written."""
        self._remember(_Known(ref, stamp))
        self._files[ref.address] = file

    def _remember(self, known: _Known) -> None:
        if len(self._known) >= _KNOWN_MAX:
            del self._known[next(iter(self._known))]
        self._known[known.ref.address] = known

    async def _checked(self, address: str) -> _Known:
        """Verify a blob, hashing its file only if it changed, and only once for concurrent callers.

        Raises KeyError if the blob is missing.
        """
        known = self._known.get(address)
        # Every viewer of a segment comes by here, and making a path takes longer than looking at the file.
        if known is not None and known.stamp == _stamp(f"{self._folder}/{address}"):
            return known
        path = self._path(address)
        async with self._checking.setdefault(address, asyncio.Lock()):
            while True:
                known, stamp = self._known.get(address), _stamp(path)
                if known is not None and known.stamp == stamp:
                    return known
                damage = await self._hash(address)
                # A sound copy may have taken its place meanwhile.
                if damage is not None and _stamp(path).inode == stamp.inode:
                    self._put_aside(address, stamp.inode)
                    raise damage

    async def _hash(self, address: str) -> Damaged | None:
        """Hash a blob's file. Return the error if it is corrupt, else record it as verified."""
        path = self._path(address)
        try:
            known = await self.run(_hashed, path)
        except FileNotFoundError:
            raise KeyError(address) from None
        except OSError as error:
            damage = unreadable(error, str(path))
            if isinstance(damage, Damaged):
                return damage
            raise damage from error
        if known.ref.address != address:
            return Damaged(f"{path} is not what it was.")
        self._remember(known)
        return None

    def _put_aside(self, address: str, inode: int) -> None:
        file = self._files.get(address)
        if file is not None and file.stamp is not None and file.stamp.inode == inode:
            file.stamp = _CHANGED
        with answering(self._folder):
            self._path(address).rename(self._damaged(address))
        LOG.error("%s is damaged. It was renamed to %s", self._path(address), self._damaged(address).name)

    def _path(self, address: str) -> Path:
        return self._folder / _validated(address)

    def _damaged(self, address: str) -> Path:
        return self._folder / f"{address}.damaged"


@contextmanager
def _writing(folder: Path) -> Iterator[None]:
    """Raise DiskFull if the disk is full, and NotAccepted for other OS errors."""
    with answering(folder):
        try:
            yield
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise DiskFull(f"The disk of {folder} is full.", retry_after_s=10.0) from error
            raise


def _validated(address: str) -> str:
    if not _ADDRESS.fullmatch(address):
        raise Rejected(f"Invalid blob address {address!r}. Use 64 hexadecimal digits in lower case.")
    return address


def _sizes(folder: Path) -> dict[str, int]:
    # One sort of a million names would hold the GIL for seconds, so they are sorted in buckets.
    buckets = defaultdict[str, dict[str, int]](dict)
    with os.scandir(folder) as entries:
        for entry in entries:
            if _ADDRESS.fullmatch(entry.name):
                with suppress(FileNotFoundError):
                    buckets[entry.name[:2]][entry.name] = entry.stat().st_size
            elif entry.name.endswith(".new") and not entry.name.endswith(_UNFINISHED):
                Path(entry).unlink(missing_ok=True)
    return {name: bucket[name] for _, bucket in sorted(buckets.items()) for name in sorted(bucket)}


def _read(file: _OpenFile, start: int, stop: int) -> bytes:
    return os.pread(file.descriptor, stop - start, start)


def _stamp(path: Path | str) -> _Stamp:
    """Return a file's stamp. Raises KeyError if there is no such file."""
    try:
        return _Stamp.of(os.stat(path))
    except FileNotFoundError:
        raise KeyError(str(path)) from None


def _hashed(path: Path) -> _Known:
    """Hash a whole file. The stamp is taken first, so that a concurrent write invalidates it."""
    hashing = BlobHasher()
    with path.open("rb", buffering=0) as file:
        if os.fstat(file.fileno()).st_mtime_ns > time.time_ns() - _SETTLED_NS:
            _set_earlier(file.fileno())
        stamp = _Stamp.of(os.fstat(file.fileno()))
        while content := file.read(_READ_BYTES):
            hashing.add(content)
    return _Known(hashing.ref(), stamp)


def _set_earlier(descriptor: int) -> None:
    """Backdate a file's modification time, so that any later write changes it."""
    modified_ns = time.time_ns() - 2 * _SETTLED_NS
    os.utime(descriptor, ns=(modified_ns, modified_ns))
