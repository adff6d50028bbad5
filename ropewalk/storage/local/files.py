"""File-based snapshots and segment store, and the folder lock that keeps a second process out.

Durability: a snapshot is written to a temporary file, synced and renamed, and then the folder is synced, so a crash
leaves either the old state or the new one. A blob in the segment store is durable after `sync`.
"""

import asyncio
import ctypes
import errno
import fcntl
import mmap
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import ClassVar
from weakref import WeakValueDictionary, finalize

from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum
from ropewalk.errors import Damaged, NotAccepted, Rejected, RopewalkError, reason_of
from ropewalk.host.folders import make_folder, replace_durably, sync_descriptor, sync_path
from ropewalk.storage.local.descriptors import DESCRIPTORS
from ropewalk.storage.ports.checksums import sums_of
from ropewalk.storage.ports.segment_store import Blob, BlobDraft, CheckedSegmentStore, Checks, Sums

_SNAPSHOT = re.compile(r"(\d{20})\.snapshot")
_BLOB_NAME = re.compile(r"[A-Za-z0-9._-]+")
_DRAFT_NUMBERS = count()
_SUFFIX = ".blob"
_SCRATCH_TABLE = "table.db"

_MAY_PASS = frozenset(
    {
        errno.EMFILE,
        errno.ENFILE,
        errno.ENOMEM,
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EFBIG,
        errno.EIO,
        errno.EAGAIN,
        errno.EINTR,
        errno.ESTALE,
    }
)
"""OS errors that may be transient: too many open files, no memory, no disk space, or an I/O failure."""


@contextmanager
def usable(folder: Path) -> Iterator[Path]:
    """Create a folder, and translate OS errors from that and from the block.

    Raises NotAccepted if the error may be transient, and Rejected if an operator must fix it.
    """
    try:
        make_folder(folder)
        yield folder
    except OSError as error:
        if error.errno in _MAY_PASS:
            raise NotAccepted(
                f"{folder} can't be used now: {error.strerror}. Nothing was written there.", retry_after_s=1.0
            ) from error
        reason = "it is a file, not a folder" if os.path.isfile(folder) else error.strerror
        raise Rejected(
            f"{folder} can't be used: {reason}. Nothing was written there. Use a folder that this "
            "user may write to, on a disk with free space."
        ) from error


class FolderInUse(Rejected):
    """Another process holds a folder's lock."""


class FolderLock:
    """An exclusive lock on a folder, by flock(2). The OS releases it however the process ends."""

    _shared: ClassVar[set[int]] = set()
    """The descriptors of the locks that `share_with_forks` was called for."""

    def __init__(self, folder: Path) -> None:
        with usable(folder):
            self._take(folder)
        self._real_folder = os.path.realpath(folder)

    def share_with_forks(self) -> None:
        """Let processes that are forked from now on take this lock too. It holds until the last has ended."""
        self._shared.add(self._descriptor)

    def _take(self, folder: Path) -> None:
        self._descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT, 0o644)
        if any(os.path.sameopenfile(self._descriptor, each) for each in self._shared):
            return
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(self._descriptor, 32).decode(errors="replace") or "unknown"
            os.close(self._descriptor)
            raise FolderInUse(
                f"{folder} is in use by process {holder}. Stop that process first, or use another folder."
            ) from None
        # The lock holds without the number, which may find no room.
        with suppress(OSError):
            os.ftruncate(self._descriptor, 0)
            os.write(self._descriptor, str(os.getpid()).encode())

    def release(self) -> None:
        """Release the lock, and close the files that were read under it. A second call does nothing."""
        if self._descriptor < 0:
            return
        DESCRIPTORS.close_under(self._real_folder)
        descriptor, self._descriptor = self._descriptor, -1
        self._shared.discard(descriptor)
        os.close(descriptor)


class FileSnapshots:
    """A snapshot store with one file per snapshot, named by its position."""

    def __init__(self, folder: Path) -> None:
        self._folder = opened(folder)

    async def write(self, position: Position, parts: Sequence[bytes | memoryview]) -> None:
        try:
            await asyncio.to_thread(write_durably, self._path(position), parts)
        except OSError as error:
            raise NotAccepted(
                f"The snapshot at position {position} was not written: {reason_of(error)}", retry_after_s=1.0
            ) from error

    async def read(self, position: Position, *, bytes_max: int | None = None) -> bytes:
        try:
            return await asyncio.to_thread(_read, self._path(position), bytes_max)
        except OSError as error:
            raise unreadable(error, f"The snapshot at position {position}") from error

    async def positions(self) -> Sequence[Position]:
        with answering(self._folder):
            found = [_SNAPSHOT.fullmatch(path.name) for path in self._folder.iterdir()]
        return sorted(Position(int(match[1])) for match in found if match)

    async def remove(self, position: Position) -> None:
        with answering(self._folder):
            self._path(position).unlink(missing_ok=True)

    def _path(self, position: Position) -> Path:
        return self._folder / f"{position:020}.snapshot"


_FROM_HERE, _EXCHANGE = -100, 2
"""AT_FDCWD and RENAME_EXCHANGE of <fcntl.h> and <linux/fs.h>."""

_RENAME_SWAP = 2
"""The flag of `renamex_np` in <sys/stdio.h> of macOS."""

_libc_sync_file_range = getattr(ctypes.CDLL(None), "sync_file_range", None)

_SYNC_FILE_RANGE_WRITE = 2
"""The flag of sync_file_range(2) that starts the writing of dirty pages."""

_RESIDENT_BYTES_MAX = 256 * 1_048_576
"""The approximate limit on resident memory for mapped files. Evicted pages may stay in the OS page cache."""

_TOUCHED_BYTES = 65_536
"""The memory that one access to a blob makes resident: Linux maps 16 pages around each faulted page."""


class FileSegmentStore(CheckedSegmentStore):
    """A segment store with one memory-mapped file per blob.

    A file stays mapped only while its blob, or a view of it, is referenced. A map holds no file descriptor.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = opened(folder)
        with usable(folder):
            (folder / _SCRATCH_TABLE).unlink(missing_ok=True)
        self._real_folder = os.path.realpath(folder)
        DESCRIPTORS.close_under(self._real_folder)
        finalize(self, DESCRIPTORS.close_under, self._real_folder)
        self._open: WeakValueDictionary[str, Blob] = WeakValueDictionary()
        self._checks: dict[str, Checks] = {}
        self._unsynced: dict[str, Sums] = {}
        self._resident_bytes = 0
        self._puts = 0
        # What an earlier process left may not be durable yet.
        self._puts_synced = -1

    def put(self, name: str, content: bytes | memoryview) -> None:
        # Replaced by rename, so that maps of the earlier file stay what they were.
        temporary = self._path(name).with_suffix(".new")
        try:
            temporary.write_bytes(content)
            temporary.rename(self._path(name))
        except OSError as error:
            with suppress(OSError):
                temporary.unlink(missing_ok=True)
            raise NotAccepted(f"{self._path(name)} was not written: {reason_of(error)}", retry_after_s=1.0) from error
        self._forget(name)
        self._puts += 1
        self._touch(len(content))

    def draft(self) -> BlobDraft:
        """Return an empty draft in a temporary file. After a crash, the next start deletes that."""
        return _FileDraft(self, self._folder / f"draft-{next(_DRAFT_NUMBERS)}.new")

    def adopt(self, name: str, file: Path) -> None:
        """Store a file of this folder as a blob, by renaming it."""
        with answering(self._folder):
            size = file.rename(self._path(name)).stat().st_size
        self._forget(name)
        self._puts += 1
        self._touch(size)

    def link(self, name: str, file: Path) -> None:
        """Add a new blob without copying it. Its file must outlast this store, which never changes it."""
        with answering(self._folder):
            self._path(name).symlink_to(file.resolve())

    def get(self, name: str) -> memoryview:
        blob = self.open(name)
        blob.check()
        return blob.view

    def open(self, name: str) -> Blob:
        blob = self._open.get(name)
        if blob is None:
            blob = self._open[name] = _map(self._path(name), self.checks(name))
        self._touch(_TOUCHED_BYTES)
        return blob

    @property
    def real_folder(self) -> str:
        """The resolved path of the folder, for `ForeignFiles`."""
        return self._real_folder

    def read_range(self, name: str, start: int, size: int) -> bytes:
        """Read a part of a blob without verifying it. Unlike a map, this holds no memory."""
        try:
            return DESCRIPTORS.read(f"{self._real_folder}/{name}{_SUFFIX}", start, size)
        except FileNotFoundError:
            raise KeyError(name) from None
        except OSError as error:
            raise unreadable(error, str(self._path(name))) from error

    def checks(self, name: str) -> Checks:
        if name not in self._checks:
            with _reading(self._path(name)):
                self._checks[name] = Checks(self._path(name).stat().st_size)
        return self._checks[name]

    def remove(self, name: str) -> None:
        self._forget(name)
        with answering(self._folder):
            self._path(name).unlink(missing_ok=True)

    def names(self) -> list[str]:
        with answering(self._folder):
            return sorted(name[: -len(_SUFFIX)] for name in os.listdir(self._folder) if name.endswith(_SUFFIX))

    async def sync(self, name: str) -> bytes:
        checks = self.checks(name)
        if checks.sums is None or name in self._unsynced:
            blob = self.open(name)
            try:
                checks.sums = await asyncio.to_thread(self._sync, name, blob)
            except OSError as error:
                raise NotAccepted(
                    f"{self._path(name)} is not safely on disk yet: {reason_of(error)}", retry_after_s=1.0
                ) from error
            self._touch(checks.size)
        return checks.sums.checksum

    async def check(self, name: str) -> int:
        if self.checks(name).unread is None:
            return 0
        blob = self.open(name)
        await asyncio.to_thread(blob.check)
        return len(blob.view)

    def _sync(self, name: str, blob: Blob) -> Sums:
        path, puts = self._path(name), self._puts
        # Linux tells of a failed write once, and then takes the file for clean: a second sync would succeed without
        # writing anything. So the file is written again, in place, since views of it are in use.
        if name in self._unsynced:
            _write_again(path, blob, self._unsynced[name])
        else:
            self._unsynced[name] = Sums(checksum(blob.view), sums_of(blob.view))
            sync_path(path)
        if self._puts_synced < puts:
            sync_path(self._folder)
            self._puts_synced = puts
        return self._unsynced.pop(name)

    def _forget(self, name: str) -> None:
        DESCRIPTORS.close(f"{self._real_folder}/{name}{_SUFFIX}")
        self._open.pop(name, None)
        self._checks.pop(name, None)
        self._unsynced.pop(name, None)

    def _touch(self, size: int) -> None:
        """Count mapped bytes made resident, and evict all pages at the limit. They are reread on demand."""
        self._resident_bytes += size
        if self._resident_bytes > _RESIDENT_BYTES_MAX:
            self._resident_bytes = 0
            for blob in self._open.values():
                if isinstance(blob, _FileBlob):
                    blob.file.madvise(mmap.MADV_DONTNEED)

    def _path(self, name: str) -> Path:
        if not _BLOB_NAME.fullmatch(name):
            raise Rejected(f"Invalid blob name {name!r}. Use letters, digits, dots, dashes and underscores.")
        return self._folder / f"{name}{_SUFFIX}"


class ForeignFiles:
    """The blobs of a `FileSegmentStore` that another process owns, for reading ranges."""

    def __init__(self, real_folder: str) -> None:
        self._real_folder = real_folder

    def read_range(self, name: str, start: int, size: int) -> bytes:
        """Read a part of a blob without verifying it. Raises KeyError if that fails."""
        try:
            return DESCRIPTORS.read(f"{self._real_folder}/{name}{_SUFFIX}", start, size)
        except OSError:
            raise KeyError(name) from None


class _FileDraft(BlobDraft):
    """A draft in a temporary file. It holds no file descriptor between calls."""

    def __init__(self, store: FileSegmentStore, path: Path) -> None:
        super().__init__(store)
        self._store = store
        self._path = path
        with answering(path.parent):
            path.touch()
        finalize(self, _discard, path)

    def append(self, content: bytes | memoryview) -> None:
        with answering(self._path.parent), self._path.open("r+b") as file:
            file.seek(self._size)
            file.write(content)
            file.flush()
            _start_writeback(file.fileno(), self._size, len(content))
        self._size += len(content)

    def view(self) -> memoryview:
        if not self._size:
            return memoryview(b"")
        with answering(self._path.parent), self._path.open("rb") as file:
            return memoryview(_mapped(file.fileno(), self._size))

    def commit(self, name: str) -> None:
        with answering(self._path.parent):
            # An append that failed may have left some bytes.
            os.truncate(self._path, self._size)
        self._store.adopt(name, self._path)


def _start_writeback(descriptor: int, start: int, size: int) -> None:
    """Let Linux write a part of a file to disk now, without waiting for it. A later sync reports any failure.

    Otherwise that sync would write hundreds of megabytes at once, and the log's commits would queue behind them.
    """
    if _libc_sync_file_range is not None:
        _libc_sync_file_range(descriptor, ctypes.c_int64(start), ctypes.c_int64(size), _SYNC_FILE_RANGE_WRITE)


def _discard(path: Path) -> None:
    with suppress(OSError):
        path.unlink()


class _FileBlob(Blob):
    """A mapped file that is verified with `pread`, so that a bad block raises an error instead of a signal."""

    def __init__(self, path: Path, file: mmap.mmap, inode: int, checks: Checks) -> None:
        super().__init__(str(path), memoryview(file), checks)
        self.file = file
        self._path = path
        self._inode = inode

    def read(self, start: int, stop: int) -> bytes | memoryview:
        try:
            with self._path.open("rb", buffering=0) as file:
                if os.fstat(file.fileno()).st_ino == self._inode:
                    return os.pread(file.fileno(), stop - start, start)
        except FileNotFoundError:
            return self.view[start:stop]
        except OSError as error:
            raise unreadable(error, str(self._path)) from error
        # Another file has taken its place.
        return self.view[start:stop]


@contextmanager
def answering(folder: Path) -> Iterator[None]:
    """Turn an OSError in the block, such as from listing a deleted folder, into NotAccepted."""
    try:
        yield
    except OSError as error:
        raise NotAccepted(f"{folder} can't be used now: {error.strerror}", retry_after_s=1.0) from error


def unreadable(error: OSError, what: str) -> RopewalkError:
    """Translate a read error: NotAccepted if it is transient, such as too many open files, else Damaged."""
    if error.errno in _MAY_PASS and error.errno != errno.EIO:
        return NotAccepted(f"{what} can't be read now: {error.strerror}", retry_after_s=1.0)
    return Damaged(f"{what} can't be read: {reason_of(error)}")


def exchange(one: Path, other: Path) -> None:
    """Swap two folders atomically: even after a crash, each path holds one of them."""
    # Python's renames have no flags. Linux has renameat2(2), and macOS has renamex_np(2).
    libc, first, second = ctypes.CDLL(None, use_errno=True), os.fsencode(one), os.fsencode(other)
    if hasattr(libc, "renameat2"):
        has_failed = libc.renameat2(_FROM_HERE, first, _FROM_HERE, second, _EXCHANGE)
    else:
        has_failed = not hasattr(libc, "renamex_np") or libc.renamex_np(first, second, _RENAME_SWAP)
    if has_failed:
        number = ctypes.get_errno() or errno.ENOSYS
        raise OSError(number, os.strerror(number), str(one), None, str(other))


def write_durably(path: Path, parts: Sequence[bytes | memoryview]) -> None:
    """Replace a file with the joined `parts`. A crash leaves the old content or the new one."""
    temporary = path.with_suffix(".new")
    try:
        with temporary.open("wb") as file:
            for part in parts:
                file.write(part)
            replace_durably(path, temporary, file)
    except OSError:
        # On a full disk half a file is in the way of everything else.
        temporary.unlink(missing_ok=True)
        raise


def _write_again(path: Path, blob: Blob, sums: Sums) -> None:
    content = bytes(blob.view)
    if checksum(content) != sums.checksum:
        blob.expect(sums)
        raise Damaged(
            f"{path} could not be written, and its data was lost from memory. Start again to rebuild it from the log."
        )
    with path.open("r+b") as file:
        file.write(content)
        file.flush()
        sync_descriptor(file.fileno())


def _read(path: Path, bytes_max: int | None) -> bytes:
    with path.open("rb") as file:
        # A damaged head may ask for more than there is memory, and `read` makes room for what it is asked for.
        size = os.fstat(file.fileno()).st_size
        return file.read(size if bytes_max is None else min(bytes_max, size))


def opened(folder: Path) -> Path:
    """Create or open a folder, delete the temporary files left by a crash, and return its path."""
    with usable(folder):
        for unfinished in folder.glob("*.new"):
            unfinished.unlink()
    return folder


def _map(path: Path, checks: Checks) -> Blob:
    with _reading(path), path.open("rb") as file:
        found = os.fstat(file.fileno())
        if found.st_size != checks.size:
            raise Damaged(f"{path} has {found.st_size} bytes instead of {checks.size}. Restore it from a backup.")
        if checks.size == 0:
            # An empty file can't be mapped.
            return Blob(str(path), memoryview(b""), checks)
        return _FileBlob(path, _mapped(file.fileno(), checks.size), found.st_ino, checks)


def _mapped(descriptor: int, size: int) -> mmap.mmap:
    """Map a file for reading, without keeping a duplicate of its descriptor."""
    return mmap.mmap(descriptor, size, access=mmap.ACCESS_READ, trackfd=False)


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    """Raise KeyError if the blob is missing, and translate other OS errors with `unreadable`."""
    try:
        yield
    except FileNotFoundError:
        raise KeyError(path.stem) from None
    except OSError as error:
        raise unreadable(error, str(path)) from error
