"""Two structures in memory that all workers of a node inherit from their supervisor.

Neither has a lock, so a process that is killed or stopped blocks no other. A reader may see a torn or outdated value.
That makes attempts invalid, and changes no answer.
"""

import secrets
from mmap import mmap
from struct import Struct
from typing import Final
from zlib import crc32

RING_BYTES: Final = 16 * 1_048_576
"""A few seconds of a busy leader's writes. A worker that falls further behind needs a new copy."""

_SLOTS_PER_WORKER: Final = 4
"""The batches that a worker may have sent before the leader reads the first."""

_WORD_BYTES: Final = 8
_EPOCH, _END = range(2)

_ENTRY_HEAD: Final = Struct("II")
"""An entry's length, and a CRC-32 that begins with its position, so that it fails in any other lap of the ring."""


class ChangesLost(Exception):
    """A reader of the ring has missed changes."""


class ChangeRing:
    """A ring buffer of the leader's recent changes. A position counts all bytes of the present epoch."""

    def __init__(self, size: int = RING_BYTES) -> None:
        self._size, self._data = size, mmap(-1, size)
        self._header = memoryview(mmap(-1, 2 * _WORD_BYTES)).cast("q")

    @property
    def epoch(self) -> int:
        """The current epoch's number, or 0 without an epoch."""
        return self._header[_EPOCH]

    @property
    def end(self) -> int:
        """The position after the last entry."""
        return self._header[_END]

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


class Announcements:
    """The times of the batches that workers have begun, and that the leader has yet to receive."""

    def __init__(self, workers: int) -> None:
        self.workers = workers
        self._times_ns = memoryview(mmap(-1, workers * _SLOTS_PER_WORKER * _WORD_BYTES)).cast("q")
        self._none = self._times_ns.tobytes()
        """The slots' bytes without any announcement, as they are while no function reads the clock."""
        self._count = 0
        """How many batches this process has announced."""

    def announce(self, worker: int, time_ns: int) -> int:
        """Ask the leader to keep the log's time from passing a batch's. Return the slot for `withdraw`."""
        self._count += 1
        slot = worker * _SLOTS_PER_WORKER + self._count % _SLOTS_PER_WORKER
        self._times_ns[slot] = time_ns
        return slot

    def withdraw(self, slot: int, time_ns: int) -> None:
        """End an announcement, unless a later one has its slot."""
        if self._times_ns[slot] == time_ns:
            self._times_ns[slot] = 0

    def earliest_ns(self, since_ns: int, default_ns: int) -> int:
        """Return the earliest announced time from `since_ns` on, but at most `default_ns`."""
        if self._times_ns.tobytes() == self._none:
            return default_ns
        return min([default_ns, *filter(max(since_ns, 1).__le__, self._times_ns)])
