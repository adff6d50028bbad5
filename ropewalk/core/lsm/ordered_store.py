"""An ordered key-value store of bytes that may outgrow memory: a log-structured merge tree (LSM tree).

    memtable   ▪                      the newest writes; flushed when it is full, and by a checkpoint
    tier 0     ▪▪ ▪▪ ▪▪               sorted runs of immutable files (`core.lsm.sstable`), newest first
    tier 1     ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪      16 runs of a tier are merged into one of the next
    oldest     ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪ all runs are merged when the others together are as large as this one

It has no write-ahead log, because the partition's log is one. A snapshot is the list of its files, so a checkpoint
writes only what changed, a start reads only that list, and backups and joining nodes copy file by file.

Each write pays for a little flushing and compaction, so there is no background thread and no long pause. A compaction
replaces its inputs file by file, and goes on after a restart. Replicas have the same rows, but not the same files.

A deletion leaves a tombstone only if a file may have the key. Scans learn to skip those (`core.lsm.empty_ranges`).

A partition's values, timers, tombstones and remembered replies each have a store, as column families do in RocksDB.

Promise:    reads see all earlier writes; a snapshot has exactly the rows of the moment when it was taken.
Not given:  empty values, which mean "deleted"; removal of obsolete files, which a snapshot may still need.
Checked by: tests/core/test_ordered_store.py, tests/storage/test_conformance.py
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from itertools import compress, groupby, islice
from operator import not_
from typing import Final, cast

import msgspec

from ropewalk.core.lsm.empty_ranges import EmptyRanges
from ropewalk.core.lsm.kernel import bisect_left, bisect_right, total_bytes
from ropewalk.core.lsm.memtable import ROW_OVERHEAD_BYTES, Memtable, merged
from ropewalk.core.lsm.read_cache import ReadCache
from ropewalk.core.lsm.sorted_run import SortedRun, find
from ropewalk.core.lsm.sstable import FileInfo, Files, RecentBlocks, Rows, Sstable, SstableWriter, file_number
from ropewalk.core.lsm.store_reader import StoreReader
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged, NotAccepted, RopewalkError, invariant

_MIB: Final = 1_048_576

_WORK_PER_BYTE: Final = 4
"""Bytes that a flush, and by default each compaction, processes per byte written."""

_READS_PER_BYTE: Final = 64
"""Bytes read that count as one processed. It bounds a step that drops large values, and so writes almost nothing."""

_UNFLUSHED_MAX: Final = 3
"""Full memtables that may wait for room on the disk. Then writes raise NotAccepted."""

_OWN_CACHE_BYTES: Final = 64 * _MIB
"""The cache of a store that shares none, and whose sizes name none."""

_PAGE_ROWS: Final = 1_024


class StoreSizes(msgspec.Struct, frozen=True):
    """The tuning of an ordered store. It may differ between replicas and restarts."""

    memtable_bytes: int = 32 * _MIB
    """The memory for unflushed writes. It also bounds how much a restart replays."""
    inline_bytes: int = 2 * _MIB
    """A smaller memtable is written into the snapshot itself, so a small store has no files."""
    cache_bytes: int = 0
    """If set, the store has its own cache of this size, instead of sharing the process's."""
    file_bytes: int = 4 * _MIB
    section_bytes: int = 256 * 1_024
    block_bytes: int = 8 * 1_024
    runs_merged: int = 16
    step_bytes: int = 64 * 1_024
    """Bytes written between two rounds of flushing and compaction."""
    recent_blocks: int = 24
    """The last blocks read that stay in memory, for readers of consecutive keys. A scan needs one for each run."""
    compacted_per_byte: int = _WORK_PER_BYTE
    """The pace of compactions. With 2 the largest only just keeps up, and slows writes by half as much."""
    row_cache_bytes: int = 0
    """If set, the store caches rows, and has its own cache, which is larger by this much."""
    caches_rows: bool = False
    """Whether the rows that lookups have read are cached. A row stays cached when a flush replaces its value."""


class SavedRun(msgspec.Struct, frozen=True, array_like=True):
    """A sorted run as a snapshot names it."""

    files: list[FileInfo]
    tier: int
    floor: bytes
    inputs: int


class _Manifest(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot format: the memtable's rows, and the runs, newest first."""

    rows: list[tuple[bytes, bytes]]
    runs: list[SavedRun]


class Flush:
    """A full memtable that is being written into `files`. It becomes `run`."""

    def __init__(self, memtable: Memtable, *, is_oldest: bool) -> None:
        self.memtable, self.is_oldest = memtable, is_oldest
        self.files: list[Sstable] = []
        self.steps: Iterator[int] | None = None
        self.run: SavedRun | None = None


class OrderedStore(StoreReader):
    """A sorted map from bytes to non-empty bytes. Without `files`, all of it stays in memory.

    `name` begins the names of its files. Values that sort at or below `expired` count as deleted, and compaction
    drops them: begin values with a timestamp to let them expire.
    `redact`, if set, replaces each value that is written to a file, or is rewritten. Stores may share a `cache`.

    `read_error` is the last error that a read has raised. With it, a caller notices that a user's code caught one.
    """

    _flushes: list[Flush]

    on_write: Callable[[Sequence[bytes]], None] | None = None
    """A function that gets the keys of each `put` and `put_all`."""

    def __init__(
        self,
        files: Files | None = None,
        name: str = "rows",
        sizes: StoreSizes | None = None,
        cache: ReadCache | None = None,
    ) -> None:
        self._files, self._name, self._sizes = files, name, sizes or StoreSizes()
        if cache is None or self._sizes.cache_bytes or self._sizes.row_cache_bytes:
            cache = ReadCache((self._sizes.cache_bytes or _OWN_CACHE_BYTES) + self._sizes.row_cache_bytes)
        self._cache = cache
        super().__init__(self._sizes.caches_rows or self._sizes.row_cache_bytes > 0)
        self.clear()

    def clear(self) -> None:
        """Delete all rows."""
        self._reset(self._cache)
        self._recent = RecentBlocks(self._sizes.recent_blocks)
        self._memtable_bytes = self._unpaid_bytes = 0
        self._dropped_tombstones = 0
        """Deletions since the last full compaction that left no tombstone. They count towards the next one."""
        self._last_number: int | None = None
        self._has_frozen = False

    @property
    def is_worth_saving(self) -> bool:
        """True if a memtable was full since the last snapshot, and the store has not become empty since."""
        return self._has_frozen and bool(self._runs or self._flushes)

    def get_all(self, keys: Collection[bytes]) -> dict[bytes, bytes]:
        """Return the values of the keys that exist. Keys beyond all files, like a counter's, cost almost nothing."""
        if keys and not (self._runs and self._files_overlap(min(keys), max(keys))):
            memtables = [self._memtable, *[flush.memtable for flush in self._flushes]]
            keys = [key for memtable in memtables for key in filter(memtable.rows.__contains__, keys)]
        return {key: value for key in keys if (value := self.get(key)) is not None}

    def _files_overlap(self, low: bytes, high: bytes) -> bool:
        for run in self._runs:
            number = bisect_right(run.firsts, high) - 1
            if number >= 0 and low <= run.lasts[number]:
                return True
        return False

    def put(self, key: bytes, value: bytes) -> None:
        """Write a value; an empty one deletes the key. Raises NotAccepted if the disk has long been full."""
        if self.on_write is not None:
            self.on_write((key,))
        self._memtable.rows[key] = value
        if not value:
            self._drop_needless_tombstone(key)
        elif self._empty.bounds:
            self._empty.note_writes([key])
        self._unpaid_bytes += len(key) + len(value) + ROW_OVERHEAD_BYTES
        if self._unpaid_bytes >= self._sizes.step_bytes:
            self._work()

    def delete(self, key: bytes) -> None:
        """Delete a key, if it exists."""
        self.put(key, b"")

    def put_all(self, keys_and_values: Sequence[bytes]) -> None:
        """Write many values, as `put` does, from a list in which keys and values alternate."""
        if self.on_write is not None:
            self.on_write(keys_and_values[::2])
        alternating = iter(keys_and_values)
        self._memtable.rows.update(zip(alternating, alternating, strict=True))
        if not all(keys_and_values):
            for key in compress(keys_and_values[::2], map(not_, keys_and_values[1::2])):
                if self._memtable.rows.get(key) == b"":
                    self._drop_needless_tombstone(key)
        if self._empty.bounds:
            self._empty.note_writes(compress(keys_and_values[::2], keys_and_values[1::2]))
        self._unpaid_bytes += total_bytes(keys_and_values) + ROW_OVERHEAD_BYTES // 2 * len(keys_and_values)
        if self._unpaid_bytes >= self._sizes.step_bytes:
            self._work()

    def _drop_needless_tombstone(self, key: bytes) -> None:
        if self._runs or self._flushes:
            if self._may_have_older(key):
                return
            self._dropped_tombstones += 1
        self._memtable.remove(key)

    def _may_have_older(self, key: bytes) -> bool:
        for flush in self._flushes:
            if key in flush.memtable.rows:
                return True
        try:
            return find(self._runs, key, False) is not None
        except RopewalkError:
            # A tombstone is always right. A read that needs this file will report it.
            return True

    def _long_page(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> list[tuple[bytes, bytes]]:
        scan = self._scan if self._hides is None else partial(self._scan_without, self._hides)
        return self._empty.page(scan, start, stop, limit=limit, reverse=reverse, expired=self.expired)

    def _is_hidden(self, key: bytes, value: bytes) -> bool:
        # This frame keeps a time limit from interrupting the function.
        return self._hides is not None and self._hides(key, value)

    def items(
        self, start: bytes = b"", stop: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `start <= key < stop`, page by page. The store may be written meanwhile."""
        while rows := self.page(start, stop, limit=_PAGE_ROWS, reverse=reverse):
            yield from rows
            if len(rows) < _PAGE_ROWS:
                return
            start, stop = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", stop)

    def hide(self, hides: Callable[[bytes, bytes], bool] | None) -> None:
        """Make lookups and pages skip the rows that a function selects, until `sweep` has deleted them."""
        self._hides, self._empty = hides, EmptyRanges()

    def raw_page(self, start: bytes, *, limit: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the first rows from a key on, including hidden ones. The last may exceed `bytes_max`."""
        rows = []
        for keys, values in map(self._live, self._scan(start, None, reverse=False)):
            # Replicas redact their files at different times.
            for row in zip(keys, values if self.redact is None else map(self.redact, values), strict=True):
                rows.append(row)
                bytes_max -= len(row[0]) + len(row[1])
                if len(rows) == limit or bytes_max <= 0:
                    return rows
        return rows

    def sweep(self, keys: Sequence[bytes]) -> None:
        """Delete many existing keys. They count twice towards the next full compaction, which frees their space."""
        self._memtable.rows.update(dict.fromkeys(keys, b""))
        self._dropped_tombstones += len(keys)
        self._unpaid_bytes += total_bytes(keys) + ROW_OVERHEAD_BYTES * len(keys)
        self._work()

    def _scan_without(
        self, hides: Callable[[bytes, bytes], bool], start: bytes, stop: bytes | None, *, reverse: bool
    ) -> Iterator[Rows]:
        for keys, values in self._scan(start, stop, reverse=reverse):
            yield keys, [b"" if each and hides(key, each) else each for key, each in zip(keys, values, strict=True)]

    def estimate_bytes(self, start: bytes, stop: bytes) -> int:
        """Return the size of a range without reading a file. Overlapping files count whole, and memory is sampled."""
        size = sum(
            file.info.size
            for run in self._runs
            for file in run.files
            if file.info.first < stop and file.info.last >= start
        )
        for memtable in self._memtable, *(each.memtable for each in self._flushes):
            step = len(memtable.rows) // _PAGE_ROWS | 1
            sample = islice(memtable.rows.items(), 0, None, step)
            size += step * sum(len(key) + len(value) for key, value in sample if start <= key < stop)
        return size

    def frozen_rows(self) -> Iterator[Rows]:
        """Return all rows as they are now, in small groups that may be empty. Later writes don't change them.

        No file may be removed until the last group is read.
        """
        frozen = copy(self)
        frozen._memtable = Memtable(dict(self._memtable.rows))
        frozen._flushes, frozen._runs = list(self._flushes), [run.frozen() for run in self._runs]
        return frozen._scan_in_steps()

    def _scan_in_steps(self) -> Iterator[Rows]:
        for memtable in self._memtables():
            for _ in memtable.sort_in_steps():
                yield [], []
        yield from map(self._live, self._scan(b"", None, reverse=False))

    def _scan(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[Rows]:
        sources = [each for memtable in self._memtables() for each in memtable.sources(start, stop, reverse=reverse)]
        sources += [run.source(start, stop, reverse=reverse) for run in self._runs]
        return merged(sources, reverse=reverse)

    def _live(self, rows: Rows) -> Rows:
        """Return the rows that are neither deleted nor expired."""
        keys, values = rows
        is_live = list(map(self.expired.__lt__, values))
        return rows if all(is_live) else (list(compress(keys, is_live)), list(compress(values, is_live)))

    # Snapshots.

    def is_small(self) -> bool:
        """Return True if the store has no files, and its rows are few enough to be inlined in a snapshot."""
        return not self._runs and not self._flushes and self._measure() <= self._sizes.inline_bytes

    def save(self, part: str) -> Saved:
        """Return a snapshot with one part of this name. The memtable is flushed while that part is read."""
        # Beside files, measuring drops no row. So their number may decide, which takes no time.
        is_large = bool(self._runs) and len(self._memtable.rows) * ROW_OVERHEAD_BYTES > self._sizes.inline_bytes
        if is_large or self._measure() > self._sizes.inline_bytes:
            self._freeze()
        self._has_frozen = False
        inline, flushes = self._memtable.rows.copy(), list(self._flushes)
        runs = [saved_run(run) for run in self._runs]
        names: list[str] = []

        def flush_and_encode() -> Iterator[bytes]:
            for flush in flushes:
                while flush.run is None:
                    self._advance(flush, 1)
                    yield b""
                if flush.run.files:
                    runs.insert(0, flush.run)
            names.extend(file.name for run in runs for file in run.files)
            keys = sorted(inline)
            if len(keys) > _PAGE_ROWS:
                yield b""
            rows = list(zip(keys, map(inline.__getitem__, keys), strict=True))
            yield msgspec.msgpack.encode(_Manifest(rows, runs))

        saved = Saved({}, later={part: flush_and_encode()}, later_blobs=[names])
        return saved if flushes or len(inline) > _PAGE_ROWS else saved.finished()

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot's part. Its files must already be stored."""
        manifest = msgspec.msgpack.decode(saved, type=_Manifest)
        if manifest.runs and self._files is None:
            raise Damaged("It has files of an ordered store, but this machine was created without a segment store.")
        self.clear()
        self._memtable = Memtable(dict(manifest.rows))
        self._memtable_bytes = self._memtable.size()
        self._runs = [
            SortedRun([*map(self._open, run.files)], run.tier, run.floor, run.inputs) for run in manifest.runs
        ]

    # Flushes and compactions.

    def rewrite(self) -> Iterator[None]:
        """Merge all rows into new files, without deleted, overwritten or expired values, in steps.

        The store may be used between the steps. Raises NotAccepted if the disk is full.
        """
        if not self._runs and not self._flushes:
            rows = self._memtable.rows
            if self.redact is not None:
                rows.update(list(zip(rows, map(self.redact, rows.values()), strict=True)))
            self._measure()
            self._forget_deleted_keys()
            return
        self._freeze()
        for flush in list(self._flushes):
            while flush in self._flushes:
                self._advance(flush, self._sizes.step_bytes)
                yield
        # An unfinished compaction's output and inputs together have each row, so they can all be merged as they are.
        for run in self._runs:
            run.inputs, run.steps = 0, None
        output = SortedRun([], inputs=len(self._runs))
        self._runs[:0] = [output] if self._runs else []
        while output.inputs and output in self._runs:
            self._advance(output, self._sizes.step_bytes)
            yield
        self._forget_deleted_keys()

    def _forget_deleted_keys(self) -> None:
        self._cached_rows.clear()
        self._empty, self._gaps = EmptyRanges(), EmptyRanges()

    def _work(self) -> None:
        """Advance the flush and the compactions in proportion to the bytes written since the last call."""
        written, self._unpaid_bytes = self._unpaid_bytes, 0
        self._memtable_bytes += written
        # The count includes overwritten values, so it is corrected before anything is flushed.
        if self._memtable_bytes >= self._sizes.memtable_bytes and (
            2 * self._measure() >= self._sizes.memtable_bytes or self._is_compaction_overdue()
        ):
            self._freeze()
        try:
            jobs: list[Flush | SortedRun] = [*self._flushes[:1], *(run for run in self._runs if run.inputs)]
            for job in jobs:
                pace = _WORK_PER_BYTE if isinstance(job, Flush) else self._sizes.compacted_per_byte
                self._advance(job, pace * written)
        except NotAccepted:
            # The log has these writes, and the checkpoint reports the full disk.
            if len(self._flushes) > _UNFLUSHED_MAX:
                raise

    def _is_compaction_overdue(self) -> bool:
        """Return True if files have rows to free, and short-lived rows, which fill no memtable, have paid for it."""
        if not self._runs or self._flushes or any(run.inputs for run in self._runs):
            return False
        rows_min = max(_totals(self._runs[-1:])[1], self._sizes.memtable_bytes // ROW_OVERHEAD_BYTES)
        return self._dropped_tombstones >= rows_min and (len(self._runs) > 1 or not all(self._memtable.rows.values()))

    def _measure(self) -> int:
        """Return the memtable's size, after dropping the deleted keys that no file can have."""
        rows = self._memtable.rows
        if not self._runs and not self._flushes and min(rows.values(), default=b"\xff") <= self.expired:
            self._memtable = Memtable({key: value for key, value in rows.items() if value > self.expired})
        size = self._memtable.size()
        # Without files nothing is flushed, and measuring again soon would be wasted.
        self._memtable_bytes = 0 if self._files is None else size
        return size

    def _freeze(self) -> None:
        if self._files is not None:
            self._flushes.append(Flush(self._memtable, is_oldest=not self._runs and not self._flushes))
            self._memtable, self._memtable_bytes, self._has_frozen = Memtable(), 0, True

    def _advance(self, job: Flush | SortedRun, budget_bytes: int) -> None:
        """Do some steps of a flush or compaction. After an error it goes on from its last file."""
        steps, job.steps = job.steps, None
        if steps is None:
            steps = self._flush(job) if isinstance(job, Flush) else self._compact(job)
        for done_bytes in steps:
            budget_bytes -= done_bytes
            if budget_bytes <= 0:
                job.steps = steps
                return

    def _flush(self, flush: Flush) -> Iterator[int]:
        for count in flush.memtable.sort_in_steps():
            yield count * ROW_OVERHEAD_BYTES
        files = flush.files
        start = files[-1].info.last + b"\0" if files else b""

        def update_cached(rows: Rows) -> Rows:
            # Until the flush ends, lookups find these keys in its memtable, and so cache no older value.
            if flush in self._flushes:
                self._cached_rows.update(*rows)
            return rows

        sources = [map(update_cached, each) for each in flush.memtable.sources(start, None, reverse=False)]
        yield from self._write(sources, flush.is_oldest, files.append)
        run = SortedRun(files)
        flush.run = saved_run(run)
        # A checkpoint may finish a flush after the store was cleared.
        if flush in self._flushes:
            self._flushes.remove(flush)
            self._runs[:0] = [run] if files else []
            self._gaps = EmptyRanges()
            self._plan_compactions()

    def _compact(self, output: SortedRun) -> Iterator[int]:
        first = self._runs.index(output) + 1
        inputs = self._runs[first : first + output.inputs]

        def add(file: Sstable) -> None:
            output.set_files([*output.files, file])
            for run in inputs:
                run.floor = file.info.last + b"\0"
                self._drop_files(run, bisect_left(run.lasts, run.floor))

        sources = [run.frozen().source(b"", None, reverse=False) for run in inputs]
        yield from self._write(sources, inputs[-1] is self._runs[-1], add)
        for run in inputs:
            self._drop_files(run, len(run.files))
            self._runs.remove(run)
        output.inputs = 0
        if not output.files:
            self._runs.remove(output)
        self._plan_compactions()

    def _drop_files(self, run: SortedRun, count: int) -> None:
        for file in run.files[:count]:
            file.retire()
        run.set_files(run.files[count:])

    def _plan_compactions(self) -> None:
        """Insert an empty output run before the runs that should be merged now."""
        runs, fanout = self._runs, self._sizes.runs_merged
        busy = {at + offset for at, run in enumerate(runs) if run.inputs for offset in range(run.inputs + 1)}
        if not busy and len(runs) > 1:
            newer, oldest = _totals(runs[:-1]), _totals(runs[-1:])
            if newer[0] >= oldest[0] or newer[1] + self._dropped_tombstones >= oldest[1]:
                self._dropped_tombstones = 0
                runs.insert(0, SortedRun([], inputs=len(runs)))
                return
        tiers = [None if at in busy else run.tier for at, run in enumerate(runs[:-1])]
        groups = [(tier, list(places)) for tier, places in groupby(range(len(tiers)), tiers.__getitem__)]
        for tier, places in reversed(groups):
            if tier is not None and len(places) >= fanout:
                runs.insert(places[-fanout], SortedRun([], tier + 1, inputs=fanout))

    def _write(
        self, sources: Sequence[Iterator[Rows]], is_oldest: bool, add: Callable[[Sstable], None]
    ) -> Iterator[int]:
        """Merge sources into files, pass each to `add`, and yield the bytes that each step has processed.

        Deleted keys are dropped only from the oldest run: in the others, they hide older values.
        """
        writer, read_bytes = self._new_writer(), 0

        def counted(rows: Rows) -> Rows:
            nonlocal read_bytes
            read_bytes += total_bytes(rows[1])
            return rows

        for rows in merged([map(counted, source) for source in sources]):
            before = writer.size
            keys, values = self._live(rows) if is_oldest else rows
            writer.add(keys, values if self.redact is None else list(map(self.redact, values)))
            done_bytes = writer.size - before + ROW_OVERHEAD_BYTES * len(rows[0])
            if writer.size >= self._sizes.file_bytes:
                add(self._store(writer))
                writer = self._new_writer()
            yield max(done_bytes, read_bytes // _READS_PER_BYTE)
            read_bytes = 0
        if writer.rows:
            add(self._store(writer))

    def _new_writer(self) -> SstableWriter:
        return SstableWriter(section_bytes=self._sizes.section_bytes, block_bytes=self._sizes.block_bytes)

    def _store(self, writer: SstableWriter) -> Sstable:
        files = self._existing_files()
        if self._last_number is None:
            # A file that an earlier process left may be removed at any time, so its name is not used again.
            self._last_number = max([file_number(name) or 0 for name in files.names()], default=0)
        self._last_number += 1
        info, content = writer.finish(self._name, self._last_number)
        files.put(info.name, content)
        return self._open(info)

    def _open(self, info: FileInfo) -> Sstable:
        return Sstable(info, self._existing_files(), self._cache, self._recent)

    def _existing_files(self) -> Files:
        invariant(self._files is not None, "only a store with files has runs", store=self._name)
        return cast(Files, self._files)


def saved_run(run: SortedRun) -> SavedRun:
    """Return the description from which a run can be opened again."""
    return SavedRun([file.info for file in run.files], run.tier, run.floor, run.inputs)


def _totals(runs: Iterable[SortedRun]) -> tuple[int, int]:
    """Return the bytes and the rows of runs. Rows count too, since deletions are small but free much."""
    infos = [file.info for run in runs for file in run.files]
    return sum(info.size for info in infos), sum(info.rows for info in infos)
