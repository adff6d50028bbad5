"""Writes that are not applied yet, on top of an ordered store or of other such writes.

    a command's writes ──► the writes of its record so far ──► the record being appended ──► the applied state

Pure:       no I/O, clock or randomness.
Checked by: tests/app/database/transactions/test_properties.py
"""

from collections.abc import Iterator, Mapping
from functools import partial
from itertools import chain, compress, islice
from typing import Final, Protocol

from ropewalk.core.lsm.empty_ranges import EmptyRanges
from ropewalk.core.lsm.memtable import Memtable, merged
from ropewalk.core.lsm.sstable import Rows

_FIRST_PAGE_ROWS: Final = 16
_PAGE_ROWS_MAX: Final = 1_024
_PAGE_BYTES: Final = 1_048_576
"""The size that a page of large rows aims at, judging by the page before it."""

_FEW_WRITES: Final = 32
"""Up to this many writes in a range are merged with one page of the store below."""


class Readable(Protocol):
    """The reads of `core.lsm.ordered_store.OrderedStore`."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        ...

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows with `start <= key < stop`; with `reverse` the last, descending."""
        ...


class Overlay:
    """A readable store with pending `writes`, in which an empty value deletes its key."""

    def __init__(self, below: Readable, writes: dict[bytes, bytes] | None = None) -> None:
        self.below = below
        self.writes = {} if writes is None else writes
        self._memtable: Memtable | None = None

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        layer = self
        while key not in layer.writes:
            below = layer.below
            if type(below) is not Overlay:
                return below.get(key)
            layer = below
        return layer.writes[key] or None

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows with `start <= key < stop`; with `reverse` the last, descending."""
        layer = self
        while not layer.writes or not layer._sorted().has_keys(start, stop):
            below = layer.below
            if type(below) is not Overlay and type(below) is not CommandOverlay:
                return below.page(start, stop, limit=limit, reverse=reverse)
            layer = below
        return layer._page_with_writes(start, stop, limit, reverse)

    def writes_between(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return this layer's writes with `start <= key < stop`, including deletions."""
        keys, values = self._sorted().between(start, stop, len(self.writes) + 1, False) or ([], [])
        return zip(keys, values, strict=True)

    def restore(self, before: Mapping[bytes, bytes | None]) -> None:
        """Set writes back to their earlier values, where None stands for no write."""
        for key, value in before.items():
            if value is None:
                del self.writes[key]
                self._memtable = None
            else:
                self.writes[key] = value

    def _sorted(self) -> Memtable:
        if self._memtable is None:
            self._memtable = Memtable(self.writes)
        return self._memtable

    def _page_with_writes(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        keys, values = self._sorted().between(start, stop, _FEW_WRITES + 1, reverse) or ([], [])
        if len(keys) > _FEW_WRITES:
            # Any key may be assigned in `writes`, so no range is known to stay empty.
            return EmptyRanges().page(partial(self._merged, limit), start, stop, limit=limit, reverse=reverse)
        # Each deletion hides at most one row.
        rows = dict(self.below.page(start, stop, limit=limit + values.count(b""), reverse=reverse))
        rows.update(zip(keys, values, strict=True))
        return sorted([row for row in rows.items() if row[1]], reverse=reverse)[:limit]

    def _merged(self, first: int, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        below = map(_ascending, pages(self.below, start, stop, first=first, reverse=reverse))
        return merged([*self._sorted().sources(start, stop, reverse=reverse), below], reverse=reverse)


class CommandOverlay(Overlay):
    """The overlay of one command, whose lookups don't slow down with its writes.

    Keys in a range that it reads by pages must be added and deleted with `update`. Others may be written with `put`.
    A savepoint can undo both.
    """

    def __init__(self, below: Readable) -> None:
        self.below, self.writes, self._memtable = below, {}, None
        self._empty: EmptyRanges | None = None
        self._loops: dict[Overlay, tuple[bytes, bytes]] = {}
        """For each running loop: the old values of the keys written ahead of it, and the range that it has left."""
        self.overwritten: list[tuple[bytes, bytes]] | None = None
        """The writes that others have replaced, oldest first. It is a list only during a savepoint."""

    def put(self, key: bytes, value: bytes) -> None:
        """Add a write that no page has to show."""
        if self.overwritten is not None and key in self.writes:
            self.overwritten.append((key, self.writes[key]))
        self.writes[key] = value

    def update(self, writes: Mapping[bytes, bytes]) -> None:
        """Add writes."""
        # A copy, because the garbage collector may end an abandoned loop at any time.
        for undo, (start, stop) in self._loops.copy().items() if self._loops else ():
            for key in writes:
                if start <= key < stop and key not in undo.writes:
                    undo.writes[key] = self.get(key) or b""
        if self._empty is not None:
            self._empty.note_writes(compress(writes, writes.values()))
        if self.overwritten is not None:
            for key in writes:
                if key in self.writes:
                    self.overwritten.append((key, self.writes[key]))
        self.writes.update(writes)

    def roll_back(self, written: int, overwritten: int) -> None:
        """Undo the writes since `writes` and `overwritten` had these lengths."""
        keys = []
        while self.overwritten is not None and len(self.overwritten) > overwritten:
            key, value = self.overwritten.pop()
            self.writes[key] = value
            keys.append(key)
        added = list(islice(reversed(self.writes), len(self.writes) - written))
        for key in added:
            self._sorted().remove(key)
        if self._empty is not None:
            self._empty.note_writes(keys + added)

    def frozen_pages(
        self, start: bytes, stop: bytes, *, first: int, reverse: bool
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the pages of a range as it is when the first is read, whatever is written later."""
        undo = Overlay(self)
        try:
            for page in pages(undo, start, stop, first=first, reverse=reverse):
                self._loops[undo] = (start, page[-1][0]) if reverse else (page[-1][0] + b"\0", stop)
                yield page
        finally:
            self._loops.pop(undo, None)

    def _page_with_writes(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        if self._empty is None:
            self._empty = EmptyRanges()
        return self._empty.page(partial(self._merged, limit), start, stop, limit=limit, reverse=reverse)


def pages(
    store: Readable,
    start: bytes,
    stop: bytes | None,
    *,
    first: int = _FIRST_PAGE_ROWS,
    reverse: bool = False,
    rows_max: int = 0,
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the rows of a range in pages that grow from `first` rows, to `rows_max` if that is given.

    The store may be written between two.
    """
    limit = first
    while rows := store.page(start, stop, limit=limit, reverse=reverse):
        yield rows
        if len(rows) < limit:
            return
        start, stop = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", stop)
        fitting = limit * _PAGE_BYTES // sum([len(value) for _, value in rows])
        limit = max(first, min(4 * limit, fitting, rows_max or _PAGE_ROWS_MAX))


def scan(store: Readable, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows with `start <= key < stop`."""
    return chain.from_iterable(pages(store, start, stop))


def _ascending(page: list[tuple[bytes, bytes]]) -> Rows:
    page = page if page[0][0] <= page[-1][0] else page[::-1]
    return [key for key, _ in page], [value for _, value in page]
