"""The innermost loops of the ordered store: binary search, the reading of a block, and the merge of sorted rows.

This module exists twice. `kernel.pyx` replaces it in a compiled install, and works on raw memory.

Promise:    both versions return equal results, and both raise ValueError for a malformed block.
Checked by: tests/core/test_kernel.py
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

import msgspec

__all__ = ["Block", "bisect_left", "bisect_right", "merge_rows", "total_bytes"]

_Rows = tuple[list[bytes], list[bytes]]

_BLOCK: Final = msgspec.msgpack.Decoder(_Rows)


class Block:
    """A block of an SSTable: a MessagePack array of ascending keys, and one of their values."""

    __slots__ = ("_keys", "_values", "memory_bytes")

    def __init__(self, content: bytes) -> None:
        self._keys, self._values = _BLOCK.decode(content)
        if len(self._keys) != len(self._values):
            raise ValueError("Malformed block.")
        self.memory_bytes = len(content) + 96 * len(self._keys) + 200

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        keys = self._keys
        at = bisect_left(keys, key)
        return self._values[at] if at < len(keys) and keys[at] == key else None

    def rows(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> _Rows | None:
        """Return the first `limit` rows with `start <= key < stop`, or with `reverse` the last. None if no row is."""
        keys = self._keys
        first, end = bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop)
        if end - first > limit:
            first, end = (end - limit, end) if reverse else (first, first + limit)
        return (keys[first:end], self._values[first:end]) if first < end else None


def merge_rows(parts: list[_Rows]) -> _Rows:
    """Merge groups of ascending rows, given oldest first. Of equal keys, the newest value wins."""
    if len(parts) == 1:
        return parts[0]
    # Ten times as fast as `heapq.merge`.
    rows: dict[bytes, bytes] = {}
    for keys, values in parts:
        rows.update(zip(keys, values, strict=True))
    keys = sorted(rows)
    return keys, list(map(rows.__getitem__, keys))


def total_bytes(items: Iterable[bytes]) -> int:
    """Return the sum of the lengths."""
    return sum(map(len, items))
