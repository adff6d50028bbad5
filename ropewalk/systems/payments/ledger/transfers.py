"""Transfer storage: the newest in memory, the rest in the segment store, indexed by id and account.

Checked by: tests/systems/payments/ledger/test_segments.py
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.core import Saved
from ropewalk.errors import NotAccepted
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.ledger.id_index import Ids, SavedRuns, SortedRuns
from ropewalk.systems.payments.ledger.layout import TRANSFER, Rows
from ropewalk.systems.payments.ledger.limits import RECORD_ROWS_MAX, SLOT_BITS, TRANSFERS_MAX
from ropewalk.systems.payments.ledger.memtable import (
    ABSENT,
    BALANCES,
    COUNTERS,
    ENTRIES,
    ENTRY,
    FAILED,
    FIRST_ROW,
    HISTORY,
    ID_MAX,
    ID_MIN,
    LAST_TIMESTAMP,
    ROW_MASK,
    ROWS,
    SIDE_SHIFT,
    STATE_SHIFT,
    emptied,
    fill_table,
    new_hot,
    recall,
    with_room,
)
from ropewalk.systems.payments.ledger.plan import PLAN
from ropewalk.systems.payments.ledger.segments import Segments
from ropewalk.systems.payments.ledger.uint128 import Array, spread

Numbers = NDArray[np.int64]

_ROW_BITS = 64 - SLOT_BITS


class _Saved(msgspec.Struct, frozen=True):
    """A snapshot's list of stored transfer segments and index runs."""

    rows: list[int]
    balances: list[int]
    ids: SavedRuns
    sides: SavedRuns


class Transfers:
    """All transfers of a ledger, and the balance history stored with them."""

    def __init__(self, shelf: SegmentStore, *, segment_rows: int, piece_entries: int) -> None:
        self._segment_rows = segment_rows
        self._rows = Segments(shelf, "transfers", TRANSFER)
        self._balances = Segments(shelf, "balances", HISTORY)
        self._sides = SortedRuns(shelf, "sides", words=1, piece_entries=piece_entries)
        self.ids = Ids(shelf, piece_entries=piece_entries)
        self._capacity = segment_rows + RECORD_ROWS_MAX
        self.hot = new_hot(self._capacity, first_row=0, last_timestamp=0)

    @property
    def count(self) -> int:
        """The number of transfers."""
        return self._rows.count + self._tail.size

    @property
    def _tail(self) -> Rows:
        rows: Rows = self.hot.rows[: int(self.hot.counts[ROWS])]
        return rows

    @property
    def _balances_tail(self) -> Rows:
        rows: Rows = self.hot.balances[: int(self.hot.counts[BALANCES])]
        return rows

    def make_room(self, events: int) -> None:
        """Reserve memory for `events` more events."""
        if self.count + events > TRANSFERS_MAX:
            raise NotAccepted(
                f"The ledger would have {self.count + events} transfers, more than {TRANSFERS_MAX}. Use "
                "another partition."
            )
        self.hot = with_room(self.hot, events)

    def only_adds(self, events: int) -> bool:
        """Return True if `events` more events can be added without flushing the memtable or merging indexes."""
        rows, entries = int(self.hot.counts[ROWS]), int(self.hot.counts[ENTRIES])
        is_merging = self.ids.runs.is_merging or self._sides.is_merging
        return not is_merging and max(rows + events, entries + 2 * events) < self._segment_rows

    def fetch(self, plan: Array) -> Rows:
        """Look up a batch's transfer ids in the stored segments, and return the transfers found."""
        asked = np.flatnonzero(plan["asks"])
        asked_pending = np.flatnonzero(plan["asks_pending"])
        lows = np.concatenate((plan["key_low"][asked], plan["pending_key_low"][asked_pending]))
        highs = np.concatenate((plan["key_high"][asked], plan["pending_key_high"][asked_pending]))
        values = self.ids.find(lows, highs)
        plan["known"][asked] = values[: asked.size]
        plan["pending_known"][asked_pending] = values[asked.size :]
        places = np.cumsum(has_row(values)) - 1
        plan["known_at"][asked] = places[: asked.size]
        plan["pending_known_at"][asked_pending] = places[asked.size :]
        return self.take(rows_in(values))

    def settle(self, *, rows_before: int, entries_before: int) -> None:
        """Flush the memtable to a segment if it is full, and advance index merges. Call it after applying events."""
        rows, entries = int(self.hot.counts[ROWS]), int(self.hot.counts[ENTRIES])
        if max(rows, entries) >= self._segment_rows:
            self._seal(rows)
        self.ids.runs.work(entries - entries_before)
        self._sides.work(2 * (rows - rows_before))

    def values(self, plan: Array) -> NDArray[np.uint64]:
        """Return the index value (state and row number) of each id in a plan, or ABSENT."""
        if (asked := np.flatnonzero(plan["asks"])).size:
            plan["known"][asked] = self.ids.find(plan["key_low"][asked], plan["key_high"][asked])
        recall(plan, self.hot)
        return np.asarray(plan["known"])

    def take(self, numbers: Numbers) -> Rows:
        """Return the transfers with these row numbers, in the order given."""
        return self._rows.take(numbers, self._tail)

    def number_at(self, timestamp: int) -> int:
        """Return the number of the first transfer at or after `timestamp`."""
        return self._rows.number_at(timestamp, self._tail)

    def between(self, start: int, stop: int, *, is_reversed: bool) -> Iterator[Rows]:
        """Yield transfers `start` to `stop` (exclusive) in chunks."""
        return self._rows.between(start, stop, tail=self._tail, is_reversed=is_reversed)

    def of_account(self, slot: int, span: range, *, at_once: int, is_reversed: bool) -> Iterator[Numbers]:
        """Yield the numbers of an account's transfers within `span`, in order, up to `at_once` at a time."""
        if not span:
            return
        low, high = slot << _ROW_BITS | span[0], slot << _ROW_BITS | span[-1]
        if is_reversed:
            yield from self._hot_of_account(low, high, at_once=at_once, is_reversed=is_reversed)
        for run in self._sides.newest_first() if is_reversed else self._sides.oldest_first():
            first, last = run.rank(low - 1), run.rank(high)
            starts = range(first, last, at_once)
            for start in reversed(starts) if is_reversed else starts:
                parts = [part[0] for part in run.slices(start, min(start + at_once, last))]
                yield _numbers(np.concatenate(parts), is_reversed)
        if not is_reversed:
            yield from self._hot_of_account(low, high, at_once=at_once, is_reversed=is_reversed)

    def balances_at(self, timestamps: Rows, slot: int) -> Rows:
        """Return an account's stored balances at these timestamps."""
        numbers = []
        for timestamp in timestamps.tolist():
            number = self._balances.number_at(timestamp, self._balances_tail)
            # A transfer keeps up to two balances, of its debit account and then of its credit account.
            kept = self._balances.take(np.array([number], "i8"), self._balances_tail)
            numbers.append(number if int(kept["slot"][0]) == slot else number + 1)
        return self._balances.take(np.array(numbers, "i8"), self._balances_tail)

    def states_of(self, rows: Rows) -> NDArray[np.uint64]:
        """Return the states of these transfers."""
        plan = np.zeros(rows.size, PLAN)
        plan["key_low"], plan["key_high"] = spread(rows["id_low"], rows["id_high"])
        plan["known"], plan["asks"] = ABSENT, True
        return self.values(plan) >> STATE_SHIFT

    def balances_between(self, first: int, last: int) -> Rows:
        """Return a copy of the stored balances from timestamp `first` to `last`, inclusive."""
        tail = self._balances_tail
        start, stop = (self._balances.number_at(time, tail) for time in (first, last + 1))
        found = self._balances.between(start, stop, tail=tail, is_reversed=False)
        return np.concatenate([np.zeros(0, HISTORY), *found])

    def adopt(self, rows: Rows, states: NDArray[np.uint64], sides: Sequence[Numbers], balances: Rows) -> None:
        """Add transfers from another ledger, with their states, local account slots and balance history."""
        self.make_room(rows.size)
        hot = self.hot
        place, kept = int(hot.counts[ROWS]), int(hot.counts[BALANCES])
        number = int(hot.counts[FIRST_ROW]) + place + np.arange(rows.size, dtype="u8")
        hot.rows[place : place + rows.size] = rows
        for side, slots in enumerate(sides):
            hot.sides[2 * place + side : 2 * (place + rows.size) : 2] = slots.astype("u8") << SIDE_SHIFT | number
        hot.balances[kept : kept + balances.size] = balances
        hot.counts[ROWS] += np.uint64(rows.size)
        hot.counts[BALANCES] += np.uint64(balances.size)
        if rows.size:
            hot.counts[LAST_TIMESTAMP] = rows["timestamp"][-1]
        self._enter(*spread(rows["id_low"], rows["id_high"]), number | states << STATE_SHIFT)
        self.settle(rows_before=place, entries_before=int(hot.counts[ENTRIES]) - rows.size)

    def use_up(self, others: Transfers) -> None:
        """Copy another ledger's failed transfer ids, so that they can't be reused here either."""
        failed = FAILED << STATE_SHIFT
        hot = others.hot.entries[: int(others.hot.counts[ENTRIES])]
        found = [np.stack((hot["key_high"], hot["key_low"], hot["value"]))]
        for run in others.ids.runs.oldest_first():
            found += run.slices(0, run.count)
        for entries in found:
            keys = entries[:, entries[2] == failed]
            for start in range(0, keys.shape[1], self._segment_rows):
                some = keys[:, start : start + self._segment_rows]
                self.make_room(some.shape[1])
                before = int(self.hot.counts[ENTRIES])
                self._enter(some[1], some[0], some[2])
                self.settle(rows_before=int(self.hot.counts[ROWS]), entries_before=before)
        self.ids.cover(others.ids.range)
        self.ids.cover(others.hot.counts[[ID_MIN, ID_MIN + 1, ID_MAX, ID_MAX + 1]])

    def save(self) -> Saved:
        """Return a snapshot."""
        hot = self.hot
        saved = _Saved(self._rows.save(), self._balances.save(), self.ids.runs.save(), self._sides.save())
        parts: dict[str, bytes | memoryview] = {
            "transfers": self._tail.tobytes(),
            "balances": self._balances_tail.tobytes(),
            "entries": hot.entries[: int(hot.counts[ENTRIES])].tobytes(),
            "sides": hot.sides[: 2 * int(hot.counts[ROWS])].tobytes(),
            "counts": hot.counts.tobytes(),
            "id_range": self.ids.range.tobytes(),
            "segments": msgspec.msgpack.encode(saved),
        }
        names = [*self._rows.names, *self._balances.names, *self.ids.runs.names, *self._sides.names]
        return Saved(parts, names)

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        saved = msgspec.msgpack.decode(parts["segments"], type=_Saved)
        self._rows.load(saved.rows)
        self._balances.load(saved.balances)
        self.ids.runs.load(saved.ids)
        self.ids.range[:] = np.frombuffer(parts["id_range"], "u8")
        self._sides.load(saved.sides)
        rows = np.frombuffer(parts["transfers"], TRANSFER)
        entries = np.frombuffer(parts["entries"], ENTRY)
        balances = np.frombuffer(parts["balances"], HISTORY)
        hot = self.hot = new_hot(
            max(self._capacity, rows.size, entries.size, balances.size), first_row=0, last_timestamp=0
        )
        hot.counts[:] = np.frombuffer(parts["counts"], "u8", COUNTERS)
        hot.rows[: rows.size] = rows
        hot.entries[: entries.size] = entries
        hot.balances[: balances.size] = balances
        hot.sides[: 2 * rows.size] = np.frombuffer(parts["sides"], "u8")
        fill_table(hot)

    def _seal(self, rows: int) -> None:
        """Move the memtable to the segment store."""
        hot = self.hot
        self._rows.seal(self._tail)
        self._balances.seal(self._balances_tail)
        self.ids.seal(hot)
        self._sides.add(hot.sides[: 2 * rows].reshape(1, -1))
        first_row, last_timestamp = int(hot.counts[FIRST_ROW]) + rows, int(hot.counts[LAST_TIMESTAMP])
        self.hot = emptied(hot, self._capacity, first_row=first_row, last_timestamp=last_timestamp)

    def _enter(self, lows: Array, highs: Array, values: Array) -> None:
        """Add id index entries to the memtable. The caller must extend the id range with `Ids.cover`."""
        hot = self.hot
        start = int(hot.counts[ENTRIES])
        entries = hot.entries[start : start + values.size]
        entries["key_low"], entries["key_high"], entries["value"] = lows, highs, values
        hot.counts[ENTRIES] += np.uint64(values.size)
        fill_table(hot)

    def _hot_of_account(self, low: int, high: int, *, at_once: int, is_reversed: bool) -> Iterator[Numbers]:
        sides = self.hot.sides[: 2 * int(self.hot.counts[ROWS])]
        of_account = sides[(sides >= np.uint64(low)) & (sides <= np.uint64(high))]
        starts = range(0, of_account.size, at_once)
        for start in reversed(starts) if is_reversed else starts:
            yield _numbers(of_account[start : start + at_once], is_reversed)


def rows_in(values: NDArray[np.uint64]) -> Numbers:
    """Extract the row numbers from index values, skipping absent and failed ids."""
    return np.asarray(values[has_row(values)] & ROW_MASK, "i8")


def _numbers(sides: NDArray[np.uint64], is_reversed: bool) -> Numbers:
    numbers = (sides & np.uint64(2**_ROW_BITS - 1)).astype("i8")
    return numbers[::-1] if is_reversed else numbers


def has_row(values: NDArray[np.uint64]) -> NDArray[np.bool_]:
    """Return whether each index value is that of a created transfer."""
    return np.asarray((values != ABSENT) & (values >> STATE_SHIFT != FAILED))
