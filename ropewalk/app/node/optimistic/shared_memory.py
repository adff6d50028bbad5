"""A ring of the leader's changes, in shared memory that no disk has.

The workers of a node inherit it from their supervisor, and a local reader gets its descriptor. It has no lock, so a
process that is killed or stopped blocks no other. A reader notices a torn or overwritten entry by its checksum.
"""

import ctypes
import os
import secrets
from mmap import ACCESS_READ, ACCESS_WRITE, PAGESIZE, mmap
from struct import Struct
from typing import Final, Self
from weakref import finalize
from zlib import crc32

RING_BYTES: Final = 16 * 1_048_576
"""A few seconds of a busy leader's writes. A worker that falls further behind needs a new copy."""

_EPOCH, _END, _REVOCATIONS = range(3)
"""The words of the header, which is the page before the entries."""

_memfd_create: Final = getattr(ctypes.CDLL(None), "memfd_create", None)
"""Portable builds of Python, such as uv's, lack `os.memfd_create`."""

_MFD_CLOEXEC: Final = 1

_ENTRY_HEAD: Final = Struct("II")
"""An entry's length, and a CRC-32 that begins with its position, so that it fails in any other lap of the ring."""


class ChangesLost(Exception):
    """A reader of the ring has missed changes."""


class ChangeRing:
    """A ring buffer of the leader's recent changes. A position counts all bytes of the present epoch."""

    def __init__(self, size: int = RING_BYTES) -> None:
        self.descriptor: int = -1 if _memfd_create is None else _memfd_create(b"ropewalk changes", _MFD_CLOEXEC)
        """The memory's descriptor, or -1 where only forked processes can share it."""
        if self.descriptor >= 0:
            finalize(self, os.close, self.descriptor)
            os.ftruncate(self.descriptor, PAGESIZE + size)
        self._map(self.descriptor, size, ACCESS_WRITE)

    @classmethod
    def of_leader(cls, descriptor: int) -> Self:
        """Return another process's ring, for reading. The caller keeps the descriptor."""
        ring = object.__new__(cls)
        ring._map(descriptor, os.fstat(descriptor).st_size - PAGESIZE, ACCESS_READ)
        return ring

    def _map(self, descriptor: int, size: int, access: int) -> None:
        self._size, self._data = size, mmap(descriptor, size, access=access, offset=PAGESIZE * (descriptor >= 0))
        self._header = memoryview(mmap(descriptor, PAGESIZE, access=access)).cast("q")

    @property
    def epoch(self) -> int:
        """The current epoch's number, or 0 without an epoch."""
        return self._header[_EPOCH]

    @property
    def end(self) -> int:
        """The position after the last entry."""
        return self._header[_END]

    @property
    def revocations(self) -> int:
        """How often the permits of local readers were revoked."""
        return self._header[_REVOCATIONS]

    def count_revocation(self) -> None:
        """Revoke the permits of all local readers."""
        self._header[_REVOCATIONS] += 1

    def is_at(self, epoch: int, position: int) -> bool:
        """Return True if `read` would return no entry."""
        return self._header[_END] == position and self._header[_EPOCH] == epoch

    def begin_epoch(self) -> int:
        """Start with no entries, and return the new epoch's number, which is never 0."""
        self.end_epoch()
        self._header[_EPOCH] = epoch = secrets.randbits(62) + 1
        return epoch

    def end_epoch(self) -> None:
        """Make all reads fail, and erase the entries, which may hold data that is being purged."""
        used = min(self.end, self._size)
        self._header[_EPOCH] = self._header[_END] = 0
        self._data[:used] = bytes(used)

    def append(self, entry: bytes) -> bool:
        """Add an entry in place of the oldest. Return False, and add nothing, if it exceeds the ring."""
        end = self.end
        framed = _ENTRY_HEAD.pack(len(entry), crc32(entry, end & 0xFFFF_FFFF)) + entry
        if len(framed) > self._size:
            return False
        start = end % self._size
        fitting = min(len(framed), self._size - start)
        self._data[start : start + fitting] = framed[:fitting]
        self._data[: len(framed) - fitting] = framed[fitting:]
        self._header[_END] = end + len(framed)
        return True

    def read(self, epoch: int, position: int) -> tuple[list[bytes], int]:
        """Return the entries from a position on, and the position after them. Raises ChangesLost."""
        length = self.end - position
        if self.epoch != epoch or not 0 <= length <= self._size:
            raise ChangesLost
        start = position % self._size
        data = self._data[start : start + length]
        data += self._data[: length - len(data)]
        entries, offset = [], 0
        while offset + _ENTRY_HEAD.size <= length:
            size, crc = _ENTRY_HEAD.unpack_from(data, offset)
            body = offset + _ENTRY_HEAD.size
            entries.append(data[body : body + size])
            if not size or crc32(entries[-1], (position + offset) & 0xFFFF_FFFF) != crc:
                raise ChangesLost
            offset = body + size
        return entries, position + offset
