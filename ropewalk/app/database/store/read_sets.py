"""The keys and ranges that a query has read, and an index that finds the queries that a write affects.

Promise:    a write outside a run's read set can't change its result.
Checked by: tests/app/node/live/test_live.py
"""

from bisect import bisect_right
from collections.abc import Collection, Mapping
from itertools import groupby
from typing import Final

import msgspec

from ropewalk.app.database.limits import READ_SET_MAX
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import SCHEMA, prefix_of
from ropewalk.app.database.store.total_pages import Groups, end_of_page, read_totals

CLOCK: Final = b"\0clock"
"""A key that is never stored. `App.now` reads it, and passing time writes it."""

_RECORDED: Final = b"@"
_PREFIX_BYTES: Final = len(prefix_of(0))

_Range = tuple[bytes, bytes]


class ReadSet(msgspec.Struct, array_like=True):
    """Keys, whether present or absent, and ranges with `start <= key < stop`."""

    keys: set[bytes] = set()
    ranges: set[_Range] = set()


class RecordingStore:
    """A readable store that notes its `reads`."""

    def __init__(self, below: Readable) -> None:
        self.below = below
        self.reads = ReadSet({SCHEMA})

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        self.reads.keys.add(key)
        self._bound()
        return self.below.get(key)

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return a page as `Readable.page` does. A full page depends on nothing beyond its last row."""
        rows = self.below.page(start, stop, limit=limit, reverse=reverse)
        if rows and len(rows) == limit:
            start, stop = (rows[-1][0], stop) if reverse else (start, rows[-1][0] + b"\0")
        self.reads.ranges.add((start, END if stop is None else stop))
        self._bound()
        return rows

    def totals(self, start: bytes, stop: bytes, limit: int) -> Groups:
        """Return a page as `read_totals` does. It depends on the entries of its groups."""
        groups = read_totals(self.below, start, stop, limit)
        self.reads.ranges.add((start, end_of_page(groups, stop, limit)))
        self._bound()
        return groups

    def with_reads(self, reply: bytes, others: Mapping[int, RecordingStore]) -> bytes:
        """Encode a query's reply together with its read set, including those of other partitions."""
        for number, other in others.items():
            if other is not self:
                tag = partition_tag(number)
                self.reads.keys.update([tag + key for key in other.reads.keys], [tag])
                self.reads.ranges.update([(tag + start, tag + stop) for start, stop in other.reads.ranges])
        return join_reads(reply, self.reads)

    def _bound(self) -> None:
        """Widen a read set that is too large to one range for each table and index."""
        if len(self.reads.keys) + len(self.reads.ranges) > READ_SET_MAX:
            ranges = sorted([*self.reads.ranges, *((key, key + b"\0") for key in self.reads.keys)])
            tables = [list(group) for _, group in groupby(ranges, lambda each: each[0][:_PREFIX_BYTES])]
            self.reads = ReadSet(set(), {(each[0][0], max(stop for _, stop in each)) for each in tables})


def partition_tag(number: int) -> bytes:
    """Return the prefix of another partition's keys in a read set. A set with such keys also has it as a key."""
    return b"\1" + number.to_bytes(2)


def note_clock(store: Readable) -> None:
    """Note that the result of the query on this store depends on the time, if the query is live."""
    if isinstance(store, RecordingStore):
        store.reads.keys.add(CLOCK)


def join_reads(reply: bytes, reads: ReadSet) -> bytes:
    """Encode a query's reply together with its read set."""
    return _RECORDED + msgspec.msgpack.encode((reply, reads))


def split_reads(answer: bytes) -> tuple[bytes, ReadSet]:
    """Undo `with_reads`. A plain reply, as of a query that is not live or has not run, may depend on anything."""
    if not answer.startswith(_RECORDED):
        return answer, ReadSet(set(), {(b"", END)})
    return msgspec.msgpack.decode(answer[1:], type=tuple[bytes, ReadSet])


class ReadIndex:
    """The read sets of encoded queries, by key and by range."""

    def __init__(self) -> None:
        self._readers: dict[bytes | _Range, set[bytes]] = {}
        self._starts: list[bytes] = []
        self._ranges: list[_Range] = []

    def replace(self, query: bytes, old: ReadSet, new: ReadSet) -> None:
        """Replace a query's read set."""
        before: set[bytes | _Range] = {*old.keys, *old.ranges}
        after: set[bytes | _Range] = {*new.keys, *new.ranges}
        for read in after - before:
            if isinstance(read, tuple) and read not in self._readers:
                at = bisect_right(self._ranges, read)
                self._ranges.insert(at, read)
                self._starts.insert(at, read[0])
            self._readers.setdefault(read, set()).add(query)
        for read in before - after:
            self._readers[read].remove(query)
            if not self._readers[read]:
                del self._readers[read]
                if isinstance(read, tuple):
                    at = bisect_right(self._ranges, read) - 1
                    del self._ranges[at], self._starts[at]

    def has_key(self, key: bytes) -> bool:
        """Return True if a query has read this single key."""
        return key in self._readers

    def affected_by(self, written: Collection[bytes]) -> set[bytes]:
        """Return the queries that have read any of these keys."""
        hits, low = self._readers.keys() & written, 0
        # A range is compared only with the first written key from its start on.
        for key in sorted(written) if self._ranges else ():
            if key >= self._starts[low]:
                high = bisect_right(self._starts, key, low)
                hits.update([each for each in self._ranges[low:high] if key < each[1]])
                if (low := high) == len(self._starts):
                    break
        return {query for read in hits for query in self._readers[read]}
