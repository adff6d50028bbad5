"""Sorted string tables (SSTables): the immutable files of an ordered store.

    file      section, section, …, index of the sections       4 MiB
    section   block, block, …, Bloom filter and index of them   256 KiB
    block     keys, values                                      8 KiB

An index has the first key, the location and the CRC-32 of each of its entries, and a snapshot has those of the file's
index. So every read is verified, and a lookup reads at most two indexes and one block. All parts are MessagePack.

Promise:    a read returns what was written, or raises `DamagedFile`.
Checked by: tests/core/test_ordered_store.py
"""

import bisect
import re
import struct
from array import array
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import accumulate
from operator import add
from typing import Final, Protocol
from zlib import crc32

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.core.lsm.kernel import Block, bisect_left, bisect_right, total_bytes
from ropewalk.core.lsm.read_cache import CacheTable, ReadCache
from ropewalk.errors import Damaged, sentence

Rows = tuple[list[bytes], list[bytes]]
"""Keys in ascending order, and their values."""

_EXTENT: Final = struct.Struct("<III")
"""The offset, size and CRC-32 of a part of a file."""

_KEYS_PER_WORD: Final = 5
"""Keys for each 64-bit word of a Bloom filter, which gives about 1 % false positives."""

_MASK_SHIFT: Final = 20
"""The 12 bits of a key's hash above these select the bits that it sets in its word."""

_RECENT_BLOCK_BYTES_MAX: Final = 131_072
"""The memory of the largest block that is kept outside the cache's budget."""

_RECENT_BLOCKS: Final = 24
_RECENT_BYTES: Final = 655_360
"""A store keeps more than so many such blocks only within this memory, if they are as large as the newest."""

_GROUP_BYTES: Final = 32_768
"""A long scan joins blocks into groups that grow to this size, since a merge pays for each group."""

_ALL_ROWS: Final = 1 << 30
_SECTION_OVERHEAD_BYTES: Final = 300
_INDEX_ENTRY_OVERHEAD_BYTES: Final = 100
_NAME: Final = re.compile(r".+-(\d{8,})-[0-9a-f]{8}\.sst")

_INDEX: Final = msgspec.msgpack.Decoder(tuple[list[bytes], bytes])
_SECTION: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes])


class Files(Protocol):
    """The port in which an ordered store keeps its files. A snapshot that names them makes them durable."""

    def put(self, name: str, content: bytes) -> None:
        """Store a file. Raises NotAccepted if there is no room."""
        ...

    def read(self, name: str, start: int, size: int) -> bytes:
        """Return a range of a file, unverified. Raises KeyError if the file is missing."""
        ...

    def names(self) -> list[str]:
        """Return the names of all files, including those of other stores."""
        ...


class DamagedFile(Damaged):
    """A file of an ordered store is missing, is unreadable, or fails its checksum."""


class FileInfo(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An SSTable's metadata in a snapshot: its key range, row count, size, and the location of its index."""

    name: str
    first: bytes
    last: bytes
    rows: int
    size: int
    index: bytes


def file_number(name: str) -> int | None:
    """Return the sequence number in an SSTable's name, or None for the name of another blob."""
    match = _NAME.fullmatch(name)
    return None if match is None else int(match[1])


@cache
def _masks() -> list[int]:
    digests = (checksum(number.to_bytes(2)) for number in range(1 << (32 - _MASK_SHIFT)))
    return [1 << a % 64 | 1 << b % 64 | 1 << c % 64 | 1 << d % 64 | 1 << e % 64 for a, b, c, d, e, *_ in digests]


class SstableWriter:
    """A file that is being built in memory, from rows in ascending order."""

    def __init__(self, *, section_bytes: int, block_bytes: int) -> None:
        self._section_bytes, self._block_bytes = section_bytes, block_bytes
        self._parts: list[bytes] = []
        self._written_bytes = 0
        self._keys: list[bytes] = []
        self._values: list[bytes] = []
        self._pending_bytes = 0
        self._firsts: list[bytes] = []
        self._extents = b""
        self._last = b""
        self.rows = 0

    @property
    def size(self) -> int:
        """The approximate size of the file so far."""
        return self._written_bytes + self._pending_bytes

    def add(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Append rows."""
        self._keys += keys
        self._values += values
        self._pending_bytes += total_bytes(keys) + total_bytes(values)
        self.rows += len(keys)
        if self._pending_bytes >= self._section_bytes:
            self._end_section()

    def finish(self, store: str, number: int) -> tuple[FileInfo, bytes]:
        """Return the file's entry and content.

        The name has a checksum of the content, so that files copied from another replica replace none of this one's.
        """
        if self._keys:
            self._end_section()
        index = self._append((self._firsts, self._extents))
        name = f"{store}-{number:08}-{_EXTENT.unpack(index)[2]:08x}.sst"
        return FileInfo(name, self._firsts[0], self._last, self.rows, self.size, index), b"".join(self._parts)

    def _end_section(self) -> None:
        keys, values = self._keys, self._values
        ends = list(accumulate(map(add, map(len, keys), map(len, values)), initial=0))
        firsts, extents, start = [], [], 0
        while start < len(keys):
            stop = bisect.bisect_left(ends, ends[start] + self._block_bytes, start + 1, len(keys))
            firsts.append(keys[start])
            extents.append(self._append((keys[start:stop], values[start:stop])))
            start = stop
        self._firsts.append(keys[0])
        self._extents += self._append((_bloom_filter(keys), msgspec.msgpack.encode((firsts, b"".join(extents)))))
        self._keys, self._values, self._pending_bytes, self._last = [], [], 0, keys[-1]

    def _append(self, part: object) -> bytes:
        """Append an encoded block or index to the file, and return its location."""
        encoded, offset = msgspec.msgpack.encode(part), self._written_bytes
        self._parts.append(encoded)
        self._written_bytes += len(encoded)
        return _EXTENT.pack(offset, len(encoded), crc32(encoded))


def _bloom_filter(keys: list[bytes]) -> bytes:
    """Build a blocked Bloom filter: all bits of a key are in one word, so a test is one comparison."""
    count, masks = len(keys) // _KEYS_PER_WORD | 1, _masks()
    words = [0] * count
    for hashed in map(crc32, keys):
        words[hashed % count] |= masks[hashed >> _MASK_SHIFT]
    return struct.pack(f"<{count}Q", *words)


class RecentBlocks:
    """The last blocks that a store has read, by file name and extent. They serve readers of consecutive keys."""

    def __init__(self, count_max: int) -> None:
        self.count_max = count_max
        self.blocks: dict[tuple[str, bytes], Block] = {}


class _Section:
    """A section's Bloom filter, and the first key and the extent of each of its blocks."""

    __slots__ = ("extents", "firsts", "words")

    def __init__(self, content: bytes) -> None:
        bloom, index = _SECTION.decode(content)
        self.words = array("Q", bloom)
        self.firsts, self.extents = _decode_index(index)


def _decode_index(content: bytes) -> tuple[list[bytes], list[bytes]]:
    firsts, extents = _INDEX.decode(content)
    return firsts, [extents[at : at + _EXTENT.size] for at in range(0, len(extents), _EXTENT.size)]


class Sstable:
    """A reader of one file. It reads nothing until a key in its range is asked for.

    It caches sections, and the blocks that short scans return to. The operating system caches the other blocks.
    """

    __slots__ = ("_cached", "_extents", "_files", "_firsts", "_is_obsolete", "_masks", "_recent", "info")

    def __init__(self, info: FileInfo, files: Files, read_cache: ReadCache, recent: RecentBlocks) -> None:
        self.info, self._files, self._cached, self._recent = info, files, CacheTable(read_cache), recent
        self._firsts: list[bytes] = []
        self._extents: list[bytes] = []
        self._masks, self._is_obsolete = _masks(), False

    def retire(self) -> None:
        """Drop all that is cached of the file. A scan that still reads it caches nothing more."""
        self._is_obsolete = True
        self._cached.clear()
        self._recent.blocks.clear()

    def get(self, key: bytes, hashed: int, reads_blocks: bool) -> bytes | None:
        """Return the value of a key in the file's range, or None. `hashed` is the key's CRC-32.

        Without `reads_blocks`, a key that passes the Bloom filter has an empty value.
        """
        number = bisect_right(self._firsts or self._read_index(), key) - 1
        section = self._cached.get(self._extents[number])
        if section is None:
            section = self._read_section(self._extents[number])
        word, mask = section.words[hashed % len(section.words)], self._masks[hashed >> _MASK_SHIFT]
        if word & mask != mask:
            return None
        if not reads_blocks:
            return b""
        return self._block(section.extents[bisect_right(section.firsts, key) - 1], False).get(key)

    def extend(
        self, rows: Rows | None, start: bytes, stop: bytes | None, limit: int, spare: int, reverse: bool
    ) -> Rows | None:
        """Add the rows of a range to `rows` until they are `limit`, and up to `spare` more of the last block."""
        firsts, step = self._firsts or self._read_index(), -1 if reverse else 1
        wanted = limit if rows is None else limit - len(rows[0])
        number = _last_before(firsts, stop) if reverse else (bisect_right(firsts, start) or 1) - 1
        while 0 <= number < len(firsts) and (stop is None or firsts[number] < stop):
            section = self._cached.get(self._extents[number]) or self._read_section(self._extents[number])
            block = _last_before(section.firsts, stop) if reverse else (bisect_right(section.firsts, start) or 1) - 1
            while 0 <= block < len(section.firsts):
                if stop is not None and section.firsts[block] >= stop:
                    return rows
                more = self._block(section.extents[block], True).rows(start, stop, wanted + spare, reverse)
                if more is not None:
                    wanted -= len(more[0])
                    rows = more if rows is None else _joined(rows, more, reverse)
                if wanted <= 0 or (reverse and section.firsts[block] <= start):
                    return rows
                block += step
            number += step
        return rows

    def source(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        """Yield the rows from `start` to before `stop` in groups. Only the place where it begins may be cached."""
        read_bytes = group_end = 0
        for number in overlapping(self._firsts or self._read_index(), start, stop, reverse=reverse):
            extent, rows = self._extents[number], None
            if read_bytes or self._is_obsolete:
                section = _Section(self._read(extent))
            else:
                section = self._cached.get(extent) or self._read_section(extent)
            for at in overlapping(section.firsts, start, stop, reverse=reverse):
                extent = section.extents[at]
                block = Block(self._read(extent)) if read_bytes or self._is_obsolete else self._block(extent, True)
                read_bytes += _EXTENT.unpack(extent)[1]
                if more := block.rows(start, stop, _ALL_ROWS, reverse):
                    rows = more if rows is None else _joined(rows, more, reverse)
                    if read_bytes >= group_end:
                        yield rows
                        rows, group_end = None, read_bytes + min(read_bytes // 4, _GROUP_BYTES)
            if rows is not None:
                yield rows

    def _read_index(self) -> list[bytes]:
        self._firsts, self._extents = _decode_index(self._read(self.info.index))
        return self._firsts

    def _read_section(self, extent: bytes) -> _Section:
        content = self._read(extent)
        section = _Section(content)
        size = len(content) + _INDEX_ENTRY_OVERHEAD_BYTES * len(section.firsts) + _SECTION_OVERHEAD_BYTES
        self._cached.add(extent, section, size, True)
        return section

    def _block(self, extent: bytes, may_cache: bool) -> Block:
        # A recent block doesn't count as used again: consecutive pages of one scan share their blocks.
        recent, place = self._recent.blocks, (self.info.name, extent)
        block = recent.get(place)
        if block is None and (may_cache or self._cached.has(extent)):
            block = self._cached.get(extent)
        if block is not None:
            return block
        block = Block(self._read(extent))
        # Only a second read caches a block, so paging through a table or draining a queue takes no memory.
        if may_cache and self._cached.cache.has_ghost(extent, True):
            self._cached.add(extent, block, block.memory_bytes, False)
        if block.memory_bytes <= _RECENT_BLOCK_BYTES_MAX:
            recent[place] = block
            while len(recent) > min(self._recent.count_max, max(_RECENT_BLOCKS, _RECENT_BYTES // block.memory_bytes)):
                del recent[next(iter(recent))]
        return block

    def _read(self, extent: bytes) -> bytes:
        offset, size, expected = _EXTENT.unpack(extent)
        try:
            content = self._files.read(self.info.name, offset, size)
        except KeyError:
            raise DamagedFile(f"The file {self.info.name} is missing. {_RESTORE}") from None
        except Damaged as error:
            raise DamagedFile(f"{sentence(error)} {_RESTORE}") from error
        if len(content) != size or crc32(content) != expected:
            raise DamagedFile(f"The file {self.info.name} is damaged at byte {offset}. {_RESTORE}")
        return content if type(content) is bytes else bytes(content)


_RESTORE: Final = "No wrong value was served. Restore this partition from a replica or a backup."


def _last_before(firsts: list[bytes], stop: bytes | None) -> int:
    return (len(firsts) if stop is None else bisect_left(firsts, stop)) - 1


def _joined(rows: Rows, more: Rows, reverse: bool) -> Rows:
    """Join the rows that a scan has read with its next ones, in place."""
    low, high = (more, rows) if reverse else (rows, more)
    low[0].extend(high[0])
    low[1].extend(high[1])
    return low


def overlapping(firsts: list[bytes], start: bytes, stop: bytes | None, *, reverse: bool) -> range:
    """Return the indexes of the files or blocks, given by first key, that may overlap `start <= key < stop`."""
    end = len(firsts) if stop is None else bisect_left(firsts, stop)
    numbers = range(max(bisect_right(firsts, start) - 1, 0), end)
    return numbers[::-1] if reverse else numbers
