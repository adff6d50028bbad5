"""Key ranges in which scans have found only tombstones, so that later scans seek past them.

A queue deletes at its head, where every lookup begins. Its tombstones stay until a compaction reaches the rows that
they hide, and without this cache each lookup would read them all again.

Promise:    no range has a live row, if `note_writes` is told of every write.
Pure:       no I/O, clock or randomness.
Checked by: tests/core/test_ordered_store.py, tests/app/database/transactions/test_costs.py
"""

from collections.abc import Iterable, Iterator
from itertools import compress
from typing import Final, Protocol

from ropewalk.core.lsm.kernel import bisect_left, bisect_right
from ropewalk.core.lsm.sstable import Rows

_TOMBSTONES_MIN: Final = 32
"""Fewer consecutive tombstones are read faster than a seek skips them."""

_LEADING_TOMBSTONES_MIN: Final = 4
"""The same at the start of a short scan, where skipping them takes no second seek."""

_RANGES_MAX: Final = 16_384
"""Beyond this, all ranges are forgotten, and scans find those that matter again."""


class Scan(Protocol):
    """A reader of rows and tombstones."""

    def __call__(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        """Yield the keys from `start` to before `stop`, in groups as `memtable.merged` does."""
        ...


class EmptyRanges:
    """Disjoint ranges without a live row. In the sorted list `bounds`, their starts and stops alternate."""

    __slots__ = ("bounds",)

    def __init__(self) -> None:
        self.bounds: list[bytes] = []

    def add(self, start: bytes, stop: bytes) -> None:
        """Note an empty range."""
        self._mark(start, stop, is_empty=True)

    def note_writes(self, keys: Iterable[bytes]) -> None:
        """Split the ranges around keys that now have a value."""
        bounds = self.bounds
        for key in keys:
            if bisect_right(bounds, key) & 1:
                self._mark(key, key + b"\0", is_empty=False)

    def page(
        self, scan: Scan, start: bytes, stop: bytes | None, *, limit: int, reverse: bool, expired: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows of a scan with values above `expired`, and learn from its tombstones."""
        rows: list[tuple[bytes, bytes]] = []
        groups = self._seek(scan, start, stop, reverse=reverse)
        # From here on, `start` and `stop` enclose what follows the last live row.
        tombstones, last = 0, b""
        while len(rows) < limit and (group := next(groups, None)):
            keys, values = (group[0][::-1], group[1][::-1]) if reverse else group
            if reverse and stop is None:
                stop = keys[0] + b"\0"
            is_live = list(map(expired.__lt__, values))
            if leading := is_live.index(True) if True in is_live else len(keys):
                tombstones, last = tombstones + leading, keys[leading - 1]
                if leading == len(keys) and bisect_right(self.bounds, last) & 1:
                    groups = self._seek(scan, *((start, last) if reverse else (last + b"\0", stop)), reverse=reverse)
                    tombstones += _TOMBSTONES_MIN
                if tombstones >= _TOMBSTONES_MIN:
                    self._mark(*((last, stop or b"") if reverse else (start, last + b"\0")), is_empty=True)
            if leading < len(keys):
                rows += compress(zip(keys, values, strict=True), is_live)
                start, stop = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", stop)
                tombstones = 0
        return rows[:limit]

    def trimmed(self, start: bytes, stop: bytes | None) -> tuple[bytes, bytes | None]:
        """Return a range without the empty ranges at its two ends."""
        if bounds := self.bounds:
            if (at := bisect_right(bounds, start)) & 1:
                start = bounds[at]
            if stop is not None and (at := bisect_left(bounds, stop)) & 1:
                stop = bounds[at - 1]
        return start, stop

    def live_rows(
        self, keys: list[bytes], values: list[bytes], start: bytes, stop: bytes | None, reverse: bool, expired: bytes
    ) -> list[tuple[bytes, bytes]]:
        """Return the live rows of a short scan of a range, in the scan's order, and learn from its tombstones."""
        rows = [(keys[at], values[at]) for at in range(len(keys)) if values[at] > expired]
        if reverse:
            rows.reverse()
        if len(keys) - len(rows) >= _LEADING_TOMBSTONES_MIN:
            if reverse:
                leading = len(keys) - (bisect_right(keys, rows[0][0]) if rows else 0)
                start, stop = keys[-leading], stop or keys[-1] + b"\0"
            else:
                leading = bisect_left(keys, rows[0][0]) if rows else len(keys)
                stop = keys[leading - 1] + b"\0"
            if leading >= _LEADING_TOMBSTONES_MIN:
                self._mark(start, stop, is_empty=True)
        return rows

    def _seek(self, scan: Scan, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        start, stop = self.trimmed(start, stop)
        return scan(start, stop, reverse=reverse) if stop is None or start < stop else iter(())

    def _mark(self, start: bytes, stop: bytes, *, is_empty: bool) -> None:
        bounds = self.bounds
        if len(bounds) >= 2 * _RANGES_MAX:
            bounds.clear()
        low, high = bisect_left(bounds, start), bisect_right(bounds, stop)
        # An odd position is inside a range. A bound is needed only where the neighbouring keys differ.
        bounds[low:high] = [key for key, at in ((start, low), (stop, high)) if at & 1 != is_empty]
