"""The newest writes of an ordered store, in memory, and the merge of sorted sources of rows.

Checked by: tests/core/test_ordered_store.py
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from ropewalk.core.lsm.kernel import bisect_left, bisect_right, merge_rows, total_bytes
from ropewalk.core.lsm.sstable import Rows

ROW_OVERHEAD_BYTES: Final = 100
"""The memory that Python needs for a row, besides its key and value. It also weighs the time to process one."""

_SORTED_AT_ONCE: Final = 1_024
"""Keys that are sorted together, and put among the others, in about a millisecond."""

_CHUNK_KEYS: Final = 256
"""The size of the chunks into which a sorted list is split when it has twice as many keys."""

_ROWS_AT_ONCE: Final = 64
_SMALL_GROUP_ROWS: Final = 16


class Memtable:
    """Rows in a dict, which are sorted only when they are scanned.

    A deleted key has an empty value, until `remove` takes it out. The unsorted keys are the dict's last. The sorted
    ones are in chunks, like the leaves of a B-tree: `_bounds` has the first key of each chunk but the first.
    """

    def __init__(self, rows: dict[bytes, bytes] | None = None) -> None:
        self.rows = {} if rows is None else rows
        self._chunks: list[list[bytes]] = [[]]
        self._bounds: list[bytes] = []
        self._sorted_count = 0

    def remove(self, key: bytes) -> None:
        """Take a key out, leaving no tombstone."""
        del self.rows[key]
        number = bisect_right(self._bounds, key)
        chunk = self._chunks[number]
        at = bisect_left(chunk, key)
        if at < len(chunk) and chunk[at] == key:
            del chunk[at]
            self._sorted_count -= 1
            if not chunk and self._bounds:
                del self._chunks[number], self._bounds[max(number - 1, 0)]
            elif number and not at:
                self._bounds[number - 1] = chunk[0]

    def size(self) -> int:
        """Return the approximate memory that the rows take."""
        return total_bytes(self.rows) + total_bytes(self.rows.values()) + ROW_OVERHEAD_BYTES * len(self.rows)

    def sort_in_steps(self) -> Iterator[int]:
        """Sort the new keys in groups, and yield the size of each. Between steps, scan but don't write."""
        unsorted = self._unsorted()
        while left := len(self.rows) - self._sorted_count:
            keys = unsorted[max(left - _SORTED_AT_ONCE, 0) : left]
            self._insert(keys)
            yield len(keys)

    def has_keys(self, start: bytes, stop: bytes | None) -> bool:
        """Return True if a key is in this range, even a deleted one."""
        if len(self.rows) > self._sorted_count:
            self._insert(self._unsorted())
        number = bisect_right(self._bounds, start)
        chunk = self._chunks[number]
        at = bisect_left(chunk, start)
        if at < len(chunk):
            return stop is None or chunk[at] < stop
        return number < len(self._bounds) and (stop is None or self._bounds[number] < stop)

    def between(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> Rows | None:
        """Return the first `limit` rows with `start <= key < stop`, or with `reverse` the last. None if no row is."""
        if len(self.rows) > self._sorted_count:
            self._insert(self._unsorted())
        low = bisect_right(self._bounds, start)
        high = len(self._bounds) if stop is None else bisect_left(self._bounds, stop)
        keys: list[bytes] = []
        for number in range(low, high + 1):
            chunk = self._chunks[low + high - number if reverse else number]
            first, end = bisect_left(chunk, start), len(chunk) if stop is None else bisect_left(chunk, stop)
            if reverse:
                keys[:0] = chunk[max(first, end - limit + len(keys)) : end]
            else:
                keys += chunk[first : min(end, first + limit - len(keys))]
            if len(keys) == limit:
                break
        rows = self.rows
        return (keys, [rows[key] for key in keys]) if keys else None

    def sources(self, start: bytes, stop: bytes | None, *, reverse: bool) -> list[Iterator[Rows]]:
        """Return the rows from `start` to before `stop` as sources for `merged`. Don't write while reading them."""
        return [self._source(start, stop, reverse)] if self.has_keys(start, stop) else []

    def _source(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[Rows]:
        while rows := self.between(start, stop, _ROWS_AT_ONCE, reverse):
            start, stop = (start, rows[0][0]) if reverse else (rows[0][-1] + b"\0", stop)
            yield rows

    def _unsorted(self) -> list[bytes]:
        """Return the keys that are in no chunk, newest first."""
        return list(islice(reversed(self.rows), len(self.rows) - self._sorted_count))

    def _insert(self, keys: list[bytes]) -> None:
        """Put keys into their chunks. Keys that fall between the same two neighbours are inserted together."""
        keys.sort()
        chunks, bounds, count, first = self._chunks, self._bounds, len(keys), 0
        while first < count:
            number = bisect_right(bounds, keys[first])
            chunk = chunks[number]
            at, end = bisect_left(chunk, keys[first]), first + 1
            following = chunk[at] if at < len(chunk) else bounds[number] if number < len(bounds) else None
            if following is None:
                end = count
            elif end < count and keys[end] < following:
                end = bisect_left(keys, following)
            chunk[at:at] = keys[first:end]
            while len(chunk) >= 2 * _CHUNK_KEYS:
                chunks.insert(number + 1, chunk[-_CHUNK_KEYS:])
                bounds.insert(number, chunk[-_CHUNK_KEYS])
                del chunk[-_CHUNK_KEYS:]
            first = end
        self._sorted_count += count


class _Cursor:
    """The rows of a source that have been read but not merged."""

    __slots__ = ("has_read", "keys", "refill_at", "source", "values")

    def __init__(self, source: Iterator[Rows]) -> None:
        self.source: Iterator[Rows] | None = source
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        self.refill_at = 0
        self.has_read = False

    def refill(self, *, reverse: bool) -> None:
        """Read the source's next group, or note that it has ended."""
        keys, values = next(self.source or iter(()), ([], []))
        at = 0 if reverse else len(self.keys)
        self.keys[at:at], self.values[at:at], self.refill_at, self.has_read = keys, values, len(keys) // 2, True
        if not keys:
            self.source = None


def merged(sources: Sequence[Iterator[Rows]], *, reverse: bool = False) -> Iterator[Rows]:
    """Merge sources, given newest first. Of equal keys, the newest source's value wins.

    A source yields non-empty groups of rows, and so does this: in ascending order, or with `reverse` the last group
    first.
    """
    return sources[0] if len(sources) == 1 else _merged([_Cursor(source) for source in reversed(sources)], reverse)


def _merged(cursors: list[_Cursor], reverse: bool) -> Iterator[Rows]:
    while cursors:
        for cursor in cursors:
            if cursor.source is not None and len(cursor.keys) <= cursor.refill_at:
                is_first = not cursor.has_read
                cursor.refill(reverse=reverse)
                # A small first group is mostly all that a source has in a short range. Knowing that saves a round.
                if is_first and len(cursor.keys) < _SMALL_GROUP_ROWS:
                    cursor.refill(reverse=reverse)
        # No source has unread keys up to this one.
        ends = [cursor.keys[0 if reverse else -1] for cursor in cursors if cursor.source is not None]
        end = (max if reverse else min)(ends, default=None)
        parts: list[Rows] = []
        for cursor in cursors:
            keys = cursor.keys
            if end is None:
                ready = slice(None)
            else:
                ready = slice(bisect_left(keys, end), None) if reverse else slice(bisect_right(keys, end))
            if some := keys[ready]:
                parts.append((some, cursor.values[ready]))
                del keys[ready], cursor.values[ready]
        if parts:
            yield merge_rows(parts)
        cursors = [cursor for cursor in cursors if cursor.keys or cursor.source is not None]
