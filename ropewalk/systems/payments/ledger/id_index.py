"""The index of the ids of transfers that have moved from memory to immutable segments.

Checked by: tests/systems/payments/ledger/test_segments.py, test_properties.py (with segments of a few rows),
            tests/systems/payments/ledger/test_runs.py
"""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.storage import Entries as Entries
from ropewalk.storage import SavedRuns as SavedRuns
from ropewalk.storage import SegmentStore, sorted_runs
from ropewalk.systems.payments.jit import USES_NUMBA, compiled
from ropewalk.systems.payments.ledger.memtable import ABSENT, ENTRIES, ID_MAX, ID_MIN, Hot
from ropewalk.systems.payments.ledger.uint128 import Array, Word

Words = NDArray[np.uint64]


class Ids:
    """The index of the ids of transfers in immutable segments, with the range of those ids."""

    def __init__(self, shelf: SegmentStore, *, piece_entries: int) -> None:
        self.runs = SortedRuns(shelf, "ids", words=3, piece_entries=piece_entries)
        self.range = np.array([2**64 - 1, 2**64 - 1, 0, 0], "u8")
        """The smallest and the largest id, low word first."""

    def seal(self, hot: Hot) -> None:
        """Add the memtable's transfer ids to the index, when it is written out as a segment."""
        entries = hot.entries[: int(hot.counts[ENTRIES])]
        self.runs.add(np.stack((entries["key_high"], entries["key_low"], entries["value"])))
        self.cover(np.concatenate((hot.counts[ID_MIN : ID_MIN + 2], hot.counts[ID_MAX : ID_MAX + 2])))

    def cover(self, other: Words) -> None:
        """Extend `range` to include another range of ids."""
        self.range[:2] = min(self.range[:2], other[:2], key=_as_integer)
        self.range[2:] = max(self.range[2:], other[2:], key=_as_integer)

    def find(self, key_low: Words, key_high: Words) -> Words:
        """Look up each key's index value (state and row number), or ABSENT."""
        order = np.argsort(key_high)
        lows, highs = key_low[order], key_high[order]
        values = np.full(highs.size, ABSENT)
        for run in self.runs.newest_first():
            if len(run.firsts) == 1:
                _search(run.piece(0), lows, highs, values)
                continue
            bounds = np.array([0, *np.searchsorted(highs, np.array(run.firsts[1:], "u8")), highs.size])
            for place in np.flatnonzero(bounds[1:] > bounds[:-1]).tolist():
                part = slice(bounds[place], bounds[place + 1])
                _search(run.piece(place), lows[part], highs[part], values[part])
        found = np.empty_like(values)
        found[order] = values
        return found


def _as_integer(words: Words) -> int:
    return int(words[1]) << 64 | int(words[0])


@compiled
def _search(piece: Entries, lows: Words, highs: Words, values: Words) -> None:
    """Binary-search one index chunk for the keys whose value is still ABSENT."""
    for index in range(lows.size):
        if values[index] != ABSENT:
            continue
        low, high = 0, piece.shape[1]
        while low < high:
            middle = (low + high) // 2
            if piece[0, middle] < highs[index]:
                low = middle + 1
            else:
                high = middle
        while low < piece.shape[1] and piece[0, low] == highs[index]:
            if piece[1, low] == lows[index]:
                values[index] = piece[2, low]
                break
            low += 1


# The ledger's indexes: sorted runs (`ropewalk.storage.indexes.sorted_runs`) whose keys are sorted by compiled code.

_DIGIT: Final = np.uint64(2**11 - 1)


class SortedRuns(sorted_runs.SortedRuns):
    """A ledger index of sorted runs, with a compiled radix sort."""

    def order_of(self, keys: Array) -> Array:
        """Return the indexes that sort the keys stably in ascending order."""
        if not USES_NUMBA:
            # In plain Python the radix sort would hold up the partition for seconds at each sealed segment.
            return super().order_of(keys)
        order = _order_by_upper_bits(keys)
        ordered = keys[order]
        if np.any(ordered[1:] < ordered[:-1]):
            order = order[np.argsort(ordered, kind="stable")]
        return order


def _order_by_upper_bits(keys: Array) -> Array:
    """Return the indexes that sort the keys stably by their upper 33 bits, using a radix sort.

    It takes a third of NumPy's time, and nearly always gives the full order: id keys rarely share these bits, and
    entries by account that do are already in row order.
    """
    order, spare = np.arange(keys.size), np.empty(keys.size, np.int64)
    for shift in (31, 42, 53):
        _order_by_digit(keys, np.uint64(shift), order, spare, np.zeros(2_049, np.int64))
        order, spare = spare, order
    return order


@compiled
def _order_by_digit(keys: Array, shift: Word, order: Array, ordered: Array, starts: Array) -> None:
    """Do one radix pass: sort `order` into `ordered` by 11 bits of the keys.

    `starts` must be zeros, with one more element than there are digit values.
    """
    for key in keys:
        starts[np.int64(key >> shift & _DIGIT) + 1] += 1
    for place in range(1, starts.size):
        starts[place] += starts[place - 1]
    for place in order:
        digit = np.int64(keys[place] >> shift & _DIGIT)
        ordered[starts[digit]] = place
        starts[digit] += 1
