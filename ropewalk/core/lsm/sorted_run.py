"""Sorted runs of SSTables, and the reads that go through all runs of an ordered store.

Checked by: tests/core/test_ordered_store.py
"""

from collections.abc import Iterator
from typing import Final
from zlib import crc32

from ropewalk.core.lsm.kernel import bisect_left, bisect_right, merge_rows
from ropewalk.core.lsm.memtable import Memtable
from ropewalk.core.lsm.sstable import Rows, Sstable, overlapping

_SPARE_ROWS: Final = 8
"""Rows that a short scan takes beyond its limit, if that reads no other block. They make up for deleted ones."""


class SortedRun:
    """SSTable files with ascending key ranges.

    While a compaction writes this run, the next `inputs` runs are its inputs. Keys below a run's `floor` are already
    merged.
    """

    def __init__(self, files: list[Sstable], tier: int = 0, floor: bytes = b"", inputs: int = 0) -> None:
        self.tier, self.floor, self.inputs = tier, floor, inputs
        self.steps: Iterator[int] | None = None
        self.set_files(files)

    def set_files(self, files: list[Sstable]) -> None:
        """Replace the files."""
        self.files = files
        self.firsts = [file.info.first for file in files]
        self.lasts = [file.info.last for file in files]

    def frozen(self) -> "SortedRun":
        """Return a copy that no compaction changes."""
        return SortedRun(self.files, self.tier, self.floor)

    def source(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        """Yield the rows from `start` to before `stop`, as a source for `memtable.merged`."""
        start, files = max(start, self.floor), self.files
        for number in overlapping(self.firsts, start, stop, reverse=reverse):
            if files[number].info.last >= start:
                yield from files[number].source(start, stop, reverse=reverse)

    def _rows(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> Rows | None:
        if start < self.floor:
            start = self.floor
        first = bisect_left(self.lasts, start)
        end = len(self.firsts) if stop is None else bisect_left(self.firsts, stop)
        rows = None
        for number in range(first, end):
            file = self.files[first + end - 1 - number if reverse else number]
            rows = file.extend(rows, start, stop, limit, _SPARE_ROWS, reverse)
            if rows is not None and len(rows[0]) >= limit:
                break
        return rows


def find(runs: list[SortedRun], key: bytes, reads_blocks: bool) -> bytes | None:
    """Return a key's value in the first run that has it, or None.

    Without `reads_blocks`, only Bloom filters are asked, and a key that may exist has an empty value.
    """
    hashed = crc32(key)
    for run in runs:
        number = bisect_right(run.firsts, key) - 1
        if number >= 0 and run.floor <= key <= run.lasts[number]:
            file = run.files[number]
            value = file.get(key, hashed, reads_blocks)
            if value is not None:
                return value
    return None


def short_scan(
    memtables: list[Memtable], runs: list[SortedRun], start: bytes, stop: bytes | None, limit: int, reverse: bool
) -> tuple[list[bytes], list[bytes], bool]:
    """Return a range's first keys and values, or with `reverse` its last, and whether it may have more.

    Tombstones are included. Memtables and runs are given newest first. Each that fills the limit narrows the range
    for the others. Keys tend to ascend with time, so a forward scan asks the oldest first, a reverse scan the newest.
    """
    parts, in_memory, count, is_narrowed = [], len(memtables), len(memtables) + len(runs), False
    for step in range(count):
        number = step if reverse else count - 1 - step
        if number < in_memory:
            memtable, wanted = memtables[number], limit + _SPARE_ROWS
            rows = memtable.between(start, stop, wanted, reverse)
        else:
            run, wanted = runs[number - in_memory], limit
            rows = run._rows(start, stop, wanted, reverse)
            if rows is not None and limit <= len(rows[0]) < limit + _SPARE_ROWS and not all(rows[1]):
                # The few tombstones at the head of a queue must not end the range before its first row.
                wanted += _SPARE_ROWS
                rows = run._rows(start, stop, wanted, reverse)
        if rows is not None:
            parts.append(rows)
            keys = rows[0]
            if len(keys) >= wanted:
                start, stop = (keys[0], stop) if reverse else (start, keys[-1] + b"\0")
                is_narrowed = True
    if reverse:
        parts.reverse()
    keys, values = merge_rows(parts)
    if is_narrowed and len(parts) > 1:
        first, end = bisect_left(keys, start), len(keys) if stop is None else bisect_left(keys, stop)
        keys, values = keys[first:end], values[first:end]
    return keys, values, is_narrowed
