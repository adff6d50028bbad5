"""The cache of the rows, blocks and indexes that ordered stores have read, within one budget of memory.

    new ──► probation ── used again ──► main ◄─┐ used again
                │ unused                 ├─────┘
                ▼                        ▼ unused
             a ghost                  evicted         an entry whose ghost is found goes straight to main

This is the S3-FIFO policy. A hit only sets a flag, and entries that are read once, as by a scan, replace each other.

Stores on several threads share a cache without a lock, which a finalizer could not take. Another thread only ever
removes a table's entries, and no call lies between the read and the write of a counter, so the GIL keeps them exact.

Promise:    a table returns the last value that it was given for a key, or None. Nothing refers to a removed value.
Checked by: tests/core/test_read_cache.py
"""

from array import array
from collections import deque
from operator import attrgetter
from typing import Any, Final
from zlib import crc32

import msgspec

_ENTRY_BYTES: Final = 256
"""The memory of an entry besides its data: itself, the headers of its key and value, and its slots in a queue and
in a dict, which is mostly empty when keys come and go."""

_UNIT_BYTES: Final = 16
"""Sizes are counted in the allocator's unit. A row's size is then a small integer, which takes no memory."""

_PROBATION_SHARE: Final = 10
"""Entries leave the main queue only while probation has less than one part in this many."""

_SECOND_CHANCES_MAX: Final = 256
"""Used entries that one insertion passes over. Then it caches nothing, so that no read pauses for long."""

_BYTES_PER_GHOST: Final = 1_024


class _Queue:
    """Entries, oldest first. `removed` of them are blank, and wait to be dropped."""

    def __init__(self) -> None:
        self.entries: deque[_Entry] = deque()
        self.units = self.removed = 0


class _KeyIndex:
    """A table's entries by key, and the most that this dict has held."""

    def __init__(self) -> None:
        self.entries: dict[bytes, _Entry] = {}
        self.peak = 0


class _Entry(msgspec.Struct, gc=False, eq=False):
    index: _KeyIndex
    key: bytes
    value: Any
    units: int
    queue: _Queue
    is_used: bool


class ReadCache:
    """A budget of memory, and the order of eviction, for any number of `CacheTable`s."""

    def __init__(self, bytes_max: int) -> None:
        self._probation, self._main = _Queue(), _Queue()
        self.hits = self.misses = self.evictions = 0
        self.resize(bytes_max)

    @property
    def size(self) -> int:
        """The bytes of memory that the entries take."""
        return (self._probation.units + self._main.units) * _UNIT_BYTES

    def resize(self, bytes_max: int) -> None:
        """Set the budget, and evict the entries that exceed it."""
        self.bytes_max, self._units_max = bytes_max, bytes_max // _UNIT_BYTES
        self._ghosts: array[int] | None = None
        while not self._make_room(0):
            pass

    def has_ghost(self, key: bytes, leaves_one: bool) -> bool:
        """Return True if a key has lately left a ghost: a fingerprint in a slot that later keys overwrite."""
        ghosts = self._ghosts
        if ghosts is None:
            if not leaves_one:
                return False
            ghosts = self._ghosts = array("H", [0]) * (self.bytes_max // _BYTES_PER_GHOST | 1)
        hashed = crc32(key)
        slot, fingerprint = hashed % len(ghosts), hashed >> 16 | 1
        if ghosts[slot] == fingerprint:
            return True
        if leaves_one:
            ghosts[slot] = fingerprint
        return False

    def _make_room(self, units: int) -> bool:
        """Evict until so many units are free. Return False if that would take too long."""
        probation, main, chances = self._probation, self._main, 0
        while probation.units + main.units + units > self._units_max:
            queue = main if main.units and probation.units * _PROBATION_SHARE < self._units_max else probation
            if chances == _SECOND_CHANCES_MAX or not queue.entries:
                return False
            entry = queue.entries.popleft()
            size = entry.units
            if not size:
                queue.removed -= 1
            elif entry.is_used:
                queue.units -= size
                main.units += size
                entry.is_used, entry.queue = False, main
                main.entries.append(entry)
                chances += 1
            else:
                if queue is probation:
                    self.has_ghost(entry.key, True)
                queue.removed -= 1
                self.evictions += 1
                _remove(entry)
        return True


class CacheTable:
    """One owner's entries in a cache. They are removed when the table is freed."""

    __slots__ = ("_index", "cache")

    def __init__(self, cache: ReadCache) -> None:
        self.cache, self._index = cache, _KeyIndex()

    def __del__(self) -> None:
        self.clear()

    def get(self, key: bytes) -> Any:
        """Return a key's value, or None."""
        entry = self._index.entries.get(key)
        if entry is None:
            self.cache.misses += 1
            return None
        self.cache.hits += 1
        entry.is_used = True
        return entry.value

    def has(self, key: bytes) -> bool:
        """Return True if a key is cached. That counts as neither a hit nor a miss."""
        return key in self._index.entries

    def add(self, key: bytes, value: object, size: int, trusts_ghost: bool) -> None:
        """Cache a value of `size` bytes for a key that `get` has missed, if room can be made."""
        cache, units = self.cache, (len(key) + size + _ENTRY_BYTES) // _UNIT_BYTES
        if units * _PROBATION_SHARE <= cache._units_max and cache._make_room(units):
            queue = cache._main if trusts_ghost and cache.has_ghost(key, False) else cache._probation
            entry = _Entry(self._index, key, value, units, queue, False)
            if key not in self._index.entries:
                self._index.entries[key] = entry
                queue.units += units
                queue.entries.append(entry)

    def update(self, keys: list[bytes], values: list[bytes]) -> None:
        """Replace the values of the keys that are cached. An empty value removes its key."""
        entries = self._index.entries
        for at in range(len(keys) if entries else 0):
            entry = entries.get(keys[at])
            if entry is None:
                continue
            units = (len(keys[at]) + len(values[at]) + _ENTRY_BYTES) // _UNIT_BYTES
            if not values[at] or (units > entry.units and not self.cache._make_room(units - entry.units)):
                _remove(entry)
            elif entry.units:
                queue = entry.queue
                queue.units += units - entry.units
                entry.value, entry.units = values[at], units

    def clear(self) -> None:
        """Remove all entries."""
        for entry in list(self._index.entries.values()):
            _remove(entry)


def _remove(entry: _Entry) -> None:
    """Take an entry out of its table, and leave it blank in its queue."""
    queue, index, key, units = entry.queue, entry.index, entry.key, entry.units
    if not units:
        return
    del index.entries[key]
    entry.key, entry.units = b"", 0
    queue.units -= units
    queue.removed += 1
    entry.value = None
    count = len(index.entries)
    if count >= index.peak:
        index.peak = count + 1
    elif 2 * count < index.peak:
        # A dict keeps the slots of deleted keys. The copy uses no call, so no other thread runs before it is in use.
        smaller: dict[bytes, _Entry] = {}
        smaller |= index.entries
        index.entries, index.peak = smaller, count
    if 4 * queue.removed > len(queue.entries):
        kept: deque[_Entry] = deque()
        entries, queue.entries, queue.removed = queue.entries, kept, 0
        remaining = filter(attrgetter("units"), entries)
        queue.entries.extend(remaining)
