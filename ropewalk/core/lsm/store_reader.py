"""The lookups and short pages of an ordered store, which are compiled. `core.lsm.ordered_store` has all else.

    memtable ──► memtables being flushed ──► cached rows (lookups only) ──► sorted runs, newest first

An insert first looks up its key, which asks the Bloom filter of each run. But ascending keys, such as a shop's order
numbers, all fall into one gap between the keys in files. A store that caches rows remembers such gaps until its next
flush ends, and reads inside them ask no run.

Checked by: tests/core/test_ordered_store.py
"""

from collections.abc import Callable
from typing import Any, Final

from ropewalk.core.lsm.empty_ranges import EmptyRanges
from ropewalk.core.lsm.kernel import bisect_right
from ropewalk.core.lsm.memtable import Memtable
from ropewalk.core.lsm.read_cache import CacheTable, ReadCache
from ropewalk.core.lsm.sorted_run import SortedRun, find, short_scan
from ropewalk.errors import RopewalkError

_SHORT_PAGE_ROWS: Final = 256
"""Up to this limit, a page takes that many rows from each run at once. Longer ones are merged as they are read."""

_MISSES_PER_GAP: Final = 256
"""Finding a gap reads a block of each run, so it is done for one in this many lookups that no file could answer."""

_GAPS_MAX: Final = 256
"""Beyond this, all gaps are forgotten. Those of random keys would only slow the search."""

_LAST_GAP_STOP: Final = b"\xff" * 8


class StoreReader:
    """The base class of `OrderedStore`, with the state that reads need."""

    def __init__(self, caches_rows: bool) -> None:
        self._caches_rows = caches_rows
        self.expired = b""
        self.redact: Callable[[bytes], bytes] | None = None
        self.read_error: RopewalkError | None = None
        self._hides: Callable[[bytes, bytes], bool] | None = None

    def _reset(self, cache: ReadCache) -> None:
        self._memtable, self._cached_rows = Memtable(), CacheTable(cache)
        self._flushes: list[Any] = []
        self._runs: list[SortedRun] = []
        self._empty, self._empty_under = EmptyRanges(), self.expired
        self._gaps, self._misses = EmptyRanges(), 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None. Raises Damaged if a file is corrupt."""
        value = self._memtable.rows.get(key)
        if value is None and (self._runs or self._flushes):
            try:
                value = self._get_older(key)
            except RopewalkError as error:
                self.read_error = error
                raise
        if value is None or value <= self.expired:
            return None
        return value if self._hides is None or not self._is_hidden(key, value) else None

    def _get_older(self, key: bytes) -> bytes | None:
        for flush in reversed(self._flushes) if self._flushes else ():
            memtable: Memtable = flush.memtable
            if (value := memtable.rows.get(key)) is not None:
                return value
        if not self._caches_rows:
            return find(self._runs, key, True)
        value = self._cached_rows.get(key)
        if value is None and not bisect_right(self._gaps.bounds, key) & 1:
            value = find(self._runs, key, True)
            if value is None:
                self._note_miss(key)
            elif self.redact is None:
                self._cached_rows.add(key, value, len(value), True)
        return value

    def _note_miss(self, key: bytes) -> None:
        self._misses += 1
        if self._misses % _MISSES_PER_GAP or key >= _LAST_GAP_STOP:
            return
        try:
            following = short_scan([], self._runs, key, _LAST_GAP_STOP, 1, False)[0]
        except RopewalkError:
            # A read that needs this file will report it.
            return
        if len(self._gaps.bounds) >= 2 * _GAPS_MAX:
            self._gaps = EmptyRanges()
        self._gaps.add(key, following[0] if following else _LAST_GAP_STOP)

    def _runs_for(self, start: bytes, stop: bytes | None) -> list[SortedRun]:
        """Return all runs, or none for a range inside a gap."""
        at = bisect_right(self._gaps.bounds, start)
        return [] if at & 1 and stop is not None and stop <= self._gaps.bounds[at] else self._runs

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows with `start <= key < stop`; with `reverse` the last, descending."""
        if self.expired < self._empty_under:
            # Rows that had expired are live again.
            self._empty = EmptyRanges()
        self._empty_under = self.expired
        rows: list[tuple[bytes, bytes]] = []
        try:
            if 0 < limit <= _SHORT_PAGE_ROWS and self._hides is None:
                start, stop = self._empty.trimmed(start, stop)
                if stop is not None and start >= stop:
                    return rows
                memtables = self._memtables() if self._flushes else [self._memtable]
                runs = self._runs_for(start, stop)
                keys, values, may_have_more = short_scan(memtables, runs, start, stop, limit, reverse)
                if keys:
                    rows = self._empty.live_rows(keys, values, start, stop, reverse, self.expired)
                if not may_have_more or len(rows) >= limit:
                    return rows[:limit]
                # Too many were tombstones.
                if rows:
                    start, stop = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", stop)
                    limit -= len(rows)
            return rows + self._long_page(start, stop, limit, reverse)
        except RopewalkError as error:
            self.read_error = error
            raise

    def _memtables(self) -> list[Memtable]:
        return [self._memtable, *[flush.memtable for flush in reversed(self._flushes)]]

    def _long_page(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> list[tuple[bytes, bytes]]:
        raise NotImplementedError

    def _is_hidden(self, key: bytes, value: bytes) -> bool:
        raise NotImplementedError
