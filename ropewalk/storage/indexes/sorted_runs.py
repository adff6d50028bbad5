"""A sorted index in the segment store that grows by whole runs, which are merged incrementally.

A run is a sorted sequence of entries, split into chunks of bounded size, one blob each. New runs are at level 0. When
a level has eight runs, they are merged into one run of the next level, a chunk at a time. Until that is done, the
eight still serve reads. So an entry is copied once per level, no step takes long, and there are never many runs to
search.

    level 0   ▪ ▪ ▪            newest
    level 1   ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪
    level 2   ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪     oldest

An entry is a column of 64-bit words, of which the first is the sort key. If two entries have the same first two
words, as when an id changes its state, the newer one wins.

Entries are deleted by a sweep, which rewrites the affected chunks one at a time: see `begin_sweep`.

Promise:    how runs are merged depends only on the entries added and the work requested.
Not given:  removal of obsolete blobs: a snapshot may still need them.
Checked by: tests/systems/payments/ledger/test_runs.py, tests/systems/logistics/tracks/test_store.py
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.storage.ports.segment_store import Blob, SegmentStore, open_blob

Entries = NDArray[np.uint64]
"""An array with one row per word and one column per entry. `entries[0]` holds the keys, ascending."""

Keys = NDArray[np.uint64]

RUNS_MERGED: Final = 8
"""How many runs of a level are merged into one run of the next level."""

PIECES_OPEN_MAX: Final = 256
"""How many chunks of an index stay open. Reopening one takes some tens of microseconds."""

_FIRST_BYTES: Final = 8
"""The size of a chunk's first key."""

_WORK_PER_ENTRY: Final = 2
"""How many entries each level merges per entry added. With 1, merging would only just keep up."""


_Chunks = list[tuple[int, int, int]]
"""Each chunk's serial number, first key and number of entries."""


class _SavedRun(msgspec.Struct, frozen=True, omit_defaults=True):
    number: int
    pieces: int
    chunks: _Chunks | None = None


class _SavedMerge(msgspec.Struct, frozen=True, omit_defaults=True):
    number: int
    pieces: int
    cursor: int
    credit: int
    chunks: _Chunks | None = None


class _Sweep(msgspec.Struct, frozen=True, array_like=True):
    """The next chunk to sweep. Runs are swept from the highest number down."""

    run: int
    place: int


class SavedRuns(msgspec.Struct, frozen=True, omit_defaults=True):
    """An index's snapshot data: its runs and unfinished merges, by level."""

    made: int
    levels: list[list[_SavedRun]]
    merges: list[_SavedMerge | None]
    lists_chunks: bool = False
    sweep: _Sweep | None = None


class _Pieces:
    """The chunks of all runs. Only the most recently opened stay open, since a process has a limit on open files."""

    def __init__(self, shelf: SegmentStore, words: int, open_max: int) -> None:
        self._shelf = shelf
        self._words = words
        self._open_max = open_max
        self._open: dict[str, tuple[Blob, Entries]] = {}

    def checked(self, name: str, size: int | None = None) -> Entries:
        """Return a chunk. Raises Damaged if its first `size` bytes, by default all, are corrupt."""
        blob, entries = self._open.get(name) or self._opened(name)
        if not blob.is_checked:
            if size is None:
                blob.check()
            else:
                blob.check_beginning(size)
        return entries

    def close(self, names: Iterable[str]) -> None:
        """Close obsolete chunks, so that deleting their files frees disk space."""
        for name in names:
            self._open.pop(name, None)

    def _opened(self, name: str) -> tuple[Blob, Entries]:
        while len(self._open) >= self._open_max:
            del self._open[next(iter(self._open))]
        blob = open_blob(self._shelf, name)
        opened = self._open[name] = blob, np.frombuffer(blob.view, "u8").reshape(self._words, -1)
        return opened


class Run:
    """One run of the index: a sorted sequence of entries, stored in chunks."""

    def __init__(self, number: int, pieces: _Pieces) -> None:
        self.number = number
        self.names: list[str] = []
        """The blob names of its chunks."""
        self.written = 0
        """How many chunks were ever written, which is the serial number in the next one's name."""
        self._pieces = pieces
        self._firsts: list[int] = []
        self._starts: list[int] = [0]

    @property
    def count(self) -> int:
        """Return the number of entries in the run."""
        return self._starts[-1]

    @property
    def firsts(self) -> list[int]:
        """The first key of each chunk."""
        return self._firsts

    @property
    def pieces(self) -> int:
        """The number of chunks."""
        return len(self.names)

    def piece(self, place: int) -> Entries:
        """Return one chunk. Raises Damaged if it is corrupt."""
        return self._pieces.checked(self.names[place])

    def append(self, name: str) -> None:
        """Add the next chunk, which must already be in the segment store."""
        piece = self._pieces.checked(name, _FIRST_BYTES)
        self.append_unread(name, int(piece[0, 0]), piece.shape[1])

    def append_unread(self, name: str, first: int, count: int) -> None:
        """Add the next chunk by its first key and its number of entries."""
        self.names.append(name)
        self._firsts.append(first)
        self._starts.append(self.count + count)

    def replace(self, place: int, name: str, piece: Entries) -> None:
        """Replace a chunk with some of its entries, or remove it if there are none."""
        self._pieces.close([self.names[place]])
        removed = self._starts[place + 1] - self._starts[place] - piece.shape[1]
        self._starts[place + 1 :] = [start - removed for start in self._starts[place + 1 :]]
        if piece.shape[1]:
            self.names[place], self._firsts[place] = name, int(piece[0, 0])
        else:
            del self.names[place], self._firsts[place], self._starts[place]

    def chunks(self) -> _Chunks:
        """Return the chunks for a snapshot."""
        described = zip(self.names, self._firsts, pairwise(self._starts), strict=True)
        return [(int(name.rpartition("-")[2]), first, stop - start) for name, first, (start, stop) in described]

    def rank(self, key: int) -> int:
        """Return the number of entries whose key is at most `key`."""
        place = bisect_right(self._firsts, key) - 1
        if place < 0:
            return 0
        return self._starts[place] + int(np.searchsorted(self.piece(place)[0], np.uint64(key), side="right"))

    def has(self, keys: Keys) -> NDArray[np.bool_]:
        """Return a mask of which of these sorted keys are in the run."""
        found = np.zeros(keys.size, bool)
        bounds = [0, *np.searchsorted(keys, np.array(self._firsts[1:], "u8")).tolist(), keys.size]
        for place, (start, stop) in enumerate(pairwise(bounds)):
            if start < stop and self.names:
                known, asked = self.piece(place)[0], keys[start:stop]
                found[start:stop] = known[np.minimum(np.searchsorted(known, asked), known.size - 1)] == asked
        return found

    def key_at(self, rank: int) -> int:
        """Return the key of the entry at this rank, counted from 0."""
        place = bisect_right(self._starts, rank) - 1
        return int(self.piece(place)[0, rank - self._starts[place]])

    def slices(self, start: int, stop: int) -> Iterator[Entries]:
        """Yield the entries from rank `start` up to, but excluding, rank `stop`."""
        for place in range(max(bisect_right(self._starts, start) - 1, 0), self.pieces):
            begin = self._starts[place]
            if begin >= stop:
                return
            part = self.piece(place)[:, max(start - begin, 0) : stop - begin]
            if part.shape[1]:
                yield part


class _Merge:
    """An unfinished merge of one level's runs, given newest first, into one run of the next level."""

    def __init__(self, inputs: Sequence[Run], output: Run) -> None:
        self.inputs = inputs
        self.output = output
        self.cursor = -1
        self.credit = 0

    def save(self, *, lists_chunks: bool) -> _SavedMerge:
        """Return the merge's snapshot data."""
        chunks = self.output.chunks() if lists_chunks else None
        return _SavedMerge(self.output.number, self.output.written, self.cursor, self.credit, chunks)

    def next_piece(self, entries_max: int) -> Entries | None:
        """Merge and return the next chunk, or None if no entries are left."""
        taken = [run.rank(self.cursor) for run in self.inputs]
        if sum(taken) == sum(run.count for run in self.inputs):
            return None
        self.cursor = self._pivot(taken, entries_max)
        slices = [
            part
            for run, start in zip(self.inputs, taken, strict=True)
            for part in run.slices(start, run.rank(self.cursor))
        ]
        return _merged(slices)

    def _pivot(self, taken: list[int], entries_max: int) -> int:
        """Return the key up to which to merge, so that the chunk has nearly `entries_max` entries."""
        target = sum(taken) + entries_max
        low = min(run.key_at(rank) for run, rank in zip(self.inputs, taken, strict=True) if rank < run.count)
        high = max(run.key_at(run.count - 1) for run in self.inputs if run.count)
        if sum(run.count for run in self.inputs) <= target:
            return high
        while low < high:
            middle = (low + high + 1) // 2
            rank = sum(run.rank(middle) for run in self.inputs)
            if rank > target:
                high = middle - 1
            else:
                low = middle
                if rank > target - entries_max // 8:
                    break
        return low


class SortedRuns:
    """A sorted index made of runs, arranged in levels, with each level's oldest run first."""

    def __init__(
        self, shelf: SegmentStore, kind: str, *, words: int, piece_entries: int, open_max: int = PIECES_OPEN_MAX
    ) -> None:
        self._shelf = shelf
        self._kind = kind
        self._piece_entries = piece_entries
        self._pieces = _Pieces(shelf, words, open_max)
        self._made = 0
        self._levels: list[list[Run]] = []
        self._merges: list[_Merge | None] = []
        self._sweep: _Sweep | None = None
        self.lists_chunks = False
        """True if snapshots describe each chunk, so that a start opens none. Release 0.3.0 can't read those."""
        self.keep: Callable[[Keys], NDArray[np.bool_]] = lambda keys: np.ones(keys.size, bool)
        """The mask of the keys that survive a sweep."""

    @property
    def names(self) -> list[str]:
        """The names of the index's blobs, including those of unfinished merges."""
        runs = [run for level in self._levels for run in level]
        runs += [merge.output for merge in self._merges if merge]
        return [name for run in runs for name in run.names]

    def newest_first(self) -> Iterator[Run]:
        """Yield the searchable runs, newest first."""
        for level in self._levels:
            yield from reversed(level)

    def oldest_first(self) -> Iterator[Run]:
        """Yield the searchable runs, oldest first."""
        for level in reversed(self._levels):
            yield from level

    def add(self, entries: Entries) -> None:
        """Add a run of level 0."""
        if not entries.shape[1]:
            return
        run = self._new_run()
        ordered = _newest(np.take(entries, self.order_of(entries[0]), axis=1))
        start = 0
        while start < ordered.shape[1]:
            # Entries with the same key stay in one piece, so that a search looks into one only.
            last = ordered[0, min(start + self._piece_entries, ordered.shape[1]) - 1]
            stop = int(np.searchsorted(ordered[0], last, side="right"))
            self._put(run, ordered[:, start:stop])
            start = stop
        self._append(0, run)

    def order_of(self, keys: Keys) -> NDArray[np.int64]:
        """Return the indices that sort the keys, with a stable sort."""
        return np.argsort(keys, kind="stable")

    @property
    def is_merging(self) -> bool:
        """True while runs are being merged."""
        return any(merge is not None for merge in self._merges)

    def work(self, entries_added: int) -> None:
        """Advance the merges in proportion to `entries_added`."""
        for level, merge in enumerate(self._merges):
            if merge:
                merge.credit += _WORK_PER_ENTRY * entries_added
                while merge.credit >= self._piece_entries and self._advance(level, merge):
                    merge.credit -= self._piece_entries

    @property
    def is_sweeping(self) -> bool:
        """True until a sweep has passed all chunks."""
        return self._sweep is not None

    def begin_sweep(self) -> None:
        """Begin to delete the present entries that fail `keep`. Until the sweep ends, merges drop them too."""
        self._sweep, self.lists_chunks = _Sweep(self._made, 0), True

    def sweep(self, is_affected: Callable[[int, int], bool]) -> None:
        """Sweep the next chunk that `is_affected`, to judge by the lowest and the highest key that it may have."""
        if (cursor := self._sweep) is None:
            return
        runs = [*self.oldest_first(), *(merge.output for merge in self._merges if merge)]
        for run in sorted((each for each in runs if each.number <= cursor.run), key=lambda each: -each.number):
            bounds = [*run.firsts, 2**64]
            for place in range(cursor.place if run.number == cursor.run else 0, run.pieces):
                if is_affected(bounds[place], bounds[place + 1] - 1):
                    piece = run.piece(place)
                    is_kept = self.keep(piece[0])
                    if not is_kept.all():
                        rest = piece[:, is_kept]
                        run.replace(place, self._write(run, rest) if rest.size else "", rest)
                    self._sweep = _Sweep(run.number, place + bool(is_kept.any()))
                    return
        self._sweep = None
        for level, merge in zip(self._levels, self._merges, strict=True):
            level[:] = [run for run in level if run.count or (merge and run in merge.inputs)]

    def save(self) -> SavedRuns:
        """Return the merge's snapshot data."""
        return SavedRuns(
            self._made,
            [
                [_SavedRun(run.number, run.written, run.chunks() if self.lists_chunks else None) for run in level]
                for level in self._levels
            ],
            [merge.save(lists_chunks=self.lists_chunks) if merge else None for merge in self._merges],
            self.lists_chunks,
            self._sweep,
        )

    def load(self, saved: SavedRuns) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        self._made, self.lists_chunks, self._sweep = saved.made, saved.lists_chunks, saved.sweep
        self._pieces.close(self.names)
        self._levels = [[self._load_run(run) for run in level] for level in saved.levels]
        self._merges = [None] * len(saved.merges)
        for level, kept in enumerate(saved.merges):
            if kept:
                merge = self._merges[level] = self._new_merge(level, self._load_run(kept))
                merge.cursor, merge.credit = kept.cursor, kept.credit

    def _append(self, level: int, run: Run) -> None:
        """Add a run to a level, and begin to merge the level if it has enough."""
        if level == len(self._levels):
            self._levels.append([])
            self._merges.append(None)
        self._levels[level].append(run)
        if self._merges[level] is None and len(self._levels[level]) >= RUNS_MERGED:
            self._merges[level] = self._new_merge(level, self._new_run())

    def _advance(self, level: int, merge: _Merge) -> bool:
        """Merge one chunk. Return False if the merge has finished."""
        piece = merge.next_piece(self._piece_entries)
        if piece is not None:
            if self.is_sweeping:
                piece = piece[:, self.keep(piece[0])]
            if piece.size:
                self._put(merge.output, piece)
            return True
        for run in merge.inputs:
            self._pieces.close(run.names)
        del self._levels[level][:RUNS_MERGED]
        self._merges[level] = None
        self._append(level + 1, merge.output)
        if len(self._levels[level]) >= RUNS_MERGED:
            self._merges[level] = self._new_merge(level, self._new_run())
        return False

    def _new_merge(self, level: int, output: Run) -> _Merge:
        return _Merge(self._levels[level][:RUNS_MERGED][::-1], output)

    def _new_run(self) -> Run:
        self._made += 1
        return Run(self._made, self._pieces)

    def _load_run(self, saved: _SavedRun | _SavedMerge) -> Run:
        run = Run(saved.number, self._pieces)
        run.written = saved.pieces
        if saved.chunks is None:
            for serial in range(saved.pieces):
                run.append(self._name(run.number, serial))
        for serial, first, count in saved.chunks or ():
            run.append_unread(self._name(run.number, serial), first, count)
        return run

    def _put(self, run: Run, piece: Entries) -> None:
        run.append_unread(self._write(run, piece), int(piece[0, 0]), piece.shape[1])

    def _write(self, run: Run, piece: Entries) -> str:
        name = self._name(run.number, run.written)
        self._shelf.put(name, np.ascontiguousarray(piece).data.cast("B"))
        run.written += 1
        return name

    def _name(self, run: int, piece: int) -> str:
        return f"{self._kind}-{run:08}-{piece:06}"


def _merged(slices: list[Entries]) -> Entries:
    """Merge sorted slices by key. NumPy's stable sort is fast on partly sorted input."""
    entries = np.concatenate(slices, axis=1)
    if len(entries) == 1:
        return np.sort(entries, axis=1, kind="stable")
    return _newest(np.take(entries, np.argsort(entries[0], kind="stable"), axis=1))


def _newest(entries: Entries) -> Entries:
    """Deduplicate sorted entries: of those with the same first two words, keep the first."""
    keys = entries[0]
    if len(entries) == 1 or not np.any(keys[1:] == keys[:-1]):
        return entries
    by_both = entries[:, np.lexsort((entries[1], keys))]
    repeats = np.all(by_both[:2, 1:] == by_both[:2, :-1], axis=0)
    return by_both[:, np.concatenate(([True], ~repeats))]
