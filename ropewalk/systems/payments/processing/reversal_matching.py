"""Matching of ACH reversals to the entries that they reverse.

A batch described as REVERSAL undoes entries of the same company that settled at most five banking days before
(Nacha Operating Rules, Article Two, Reversing Entries). A reversal carries no reference: it has the receiver, the
amount, the company and the class of the entry that it undoes, and the other direction. Each entry is undone at most
once; a reversal that fits none is improper, and its receiver's bank returns it (R17).

The individual id and the name choose among several such entries. If entries of different ids or names remain, the
reversal is held for an operator. Of entries that agree in these too, as in a file sent twice, the oldest is undone.

Checked by: tests/systems/payments/processing/test_stories.py (reversals), test_matching.py
"""

from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.payments.banks.accounts import Places
from ropewalk.systems.payments.banks.index import keys_of
from ropewalk.systems.payments.processing.calendar import day_number, day_of, next_banking_day
from ropewalk.systems.payments.processing.files import File, credit_side
from ropewalk.systems.payments.processing.held_entries import HeldEntry, candidate_view
from ropewalk.systems.payments.processing.layouts import EntryState, Marks
from ropewalk.systems.payments.processing.limits import CANDIDATES_MAX
from ropewalk.systems.payments.processing.refusals import (
    IMPROPER_REVERSAL,
    Codes,
)
from ropewalk.systems.payments.processing.screening import screen_entries
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import ORIGINALS_MATCH_IN_FULL

REVERSAL_BANKING_DAYS: Final = 5

_MULTIPLIER: Final = np.uint64(0x9E3779B97F4A7C15)
_HALF: Final = np.uint64(32)

_Exact = tuple[int, int, int, int, bytes, bool]
"""The match key: originator, entry class, institution, amount, account and whether it is a credit."""


_Individual = tuple[bytes, bytes]
"""An entry's individual id and name."""

_Places = list[tuple[int, int]]


def reversals_of(state: State, file: File, rows: Places, *, day: int) -> tuple[Places, NDArray[np.int64], Codes]:
    """Match the reversals among some entries, and hold the ambiguous ones and the OFAC suspects.

    Return the other rows, the (file, row) that each reverses or -1, and the return codes: R17 for unmatched
    reversals, and R16 for rejected suspects.
    """
    originals = np.full((rows.size, 2), -1, "i8")
    held_before = state.held_entries.count
    codes = screen_entries(state, file, rows, day=day)
    if file.batches["is_reversal"].any():
        is_reversal = file.batches["is_reversal"][file.entries["batch"][rows]]
        for row, original in _matched(state, file, rows[is_reversal], day=day).items():
            originals[np.searchsorted(rows, row)] = original
        codes[is_reversal & (originals[:, 0] < 0)] = IMPROPER_REVERSAL
    elif state.held_entries.count == held_before:
        return rows, originals, codes
    going = file.state["marks"][rows] & Marks.HELD == 0
    return rows[going], originals[going], codes[going]


def mark_reversed(state: State, originals: NDArray[np.int64]) -> None:
    """Mark the ACH entries at these (file, row) pairs as reversed, skipping pairs of -1."""
    for number, row in originals[originals[:, 0] >= 0].tolist():
        state.files.edit(number).state_of(row)["marks"] |= np.uint8(Marks.REVERSED)


def unmark_reversed(state: State, originals: NDArray[np.int64]) -> None:
    """Clear the reversed mark of the original entries."""
    for number, row in originals[originals[:, 0] >= 0].tolist():
        state.files.edit(number).state_of(row)["marks"] &= ~np.uint8(Marks.REVERSED)


def _matched(state: State, file: File, rows: Places, *, day: int) -> dict[int, tuple[int, int]]:
    """Return the file and row of each reversal's original, by the reversal's row."""
    matched: dict[int, tuple[int, int]] = {}
    undecided = []
    for row in rows.tolist():
        if (held := state.held_entries.of_entry(file.record.number, row)) is None:
            undecided.append(row)
        elif (chosen := _chosen(state, held)) and chosen not in matched.values():
            matched[row] = chosen
    if not undecided:
        return matched
    wanted, taken = _Sought.of(file, np.array(undecided), opposite=True), set(matched.values())
    waiting: defaultdict[_Exact, dict[_Individual, _Places]] = defaultdict(dict)
    for other, row, exact in _candidates(state, wanted, settled_from=_earliest_day(day)):
        if (other.record.number, row) not in taken:
            waiting[exact].setdefault(_individual(state, other, row), []).append((other.record.number, row))
    sought = [
        (row, waiting[exact], _individual(state, file, row))
        for row, exact in zip(undecided, wanted.exact(), strict=True)
    ]
    # Exact matches go first, so that a vaguer reversal can't take their entries.
    for row, groups, individual in sorted(sought, key=lambda each: each[2] not in each[1]):
        fitting = _fitting(individual, groups)
        if len(fitting) > 1:
            places = [groups[each][0] for each in fitting]
            candidates = [candidate_view(state, state.files[number], at) for number, at in places]
            state.held_entries.hold(file, row, candidates, day=day)
        elif fitting:
            matched[row] = groups[fitting[0]].pop(0)
            if not groups[fitting[0]]:
                del groups[fitting[0]]
    return matched


def _chosen(state: State, held: HeldEntry) -> tuple[int, int] | None:
    """Return the entry that an operator chose, if it can still be reversed."""
    if held.original is None or (file := state.files.find(state.local(held.original.file))) is None:
        return None
    original = file.state_of(held.original.row)
    is_reversible = original["state"] == EntryState.POSTED and not original["marks"] & Marks.REVERSED
    return (file.record.number, held.original.row) if is_reversible else None


def _individual(state: State, file: File, row: int) -> _Individual:
    if state.rules < ORIGINALS_MATCH_IN_FULL:
        return b"", b""
    entry = file.entries[row]
    return bytes(entry["individual_id"]).strip(), bytes(entry["name"]).strip().upper()


def _fitting(individual: _Individual, groups: dict[_Individual, _Places]) -> list[_Individual]:
    """Return the individuals with the same id and name, or else the same id, or else the same name, or else all."""
    if individual in groups:
        return [individual]
    for field, value in enumerate(individual):
        if value and (same := [each for each in groups if each[field] == value]):
            return same[:CANDIDATES_MAX]
    return list(islice(groups, CANDIDATES_MAX))


class _Sought(NamedTuple):
    """The match keys of entries, as columns."""

    originators: NDArray[np.int32]
    classes: NDArray[np.uint8]
    rdfis: NDArray[np.uint32]
    amounts: NDArray[np.uint64]
    accounts: NDArray[np.bytes_]
    is_credit: NDArray[np.bool_]

    @classmethod
    def of(cls, file: File, rows: Places, *, opposite: bool) -> _Sought:
        entries = file.entries[rows]
        return cls(
            file.batches["originator"][entries["batch"]],
            file.contents.batch_columns["entry_class"][entries["batch"]],
            entries["rdfi"],
            entries["amount_cents"],
            entries["account"],
            credit_side(entries) ^ opposite,
        )

    def hashes(self) -> NDArray[np.uint64]:
        """Return a 64-bit hash of each match key."""
        words = keys_of(self.rdfis.astype("i4"), self.accounts)
        state = np.zeros(self.rdfis.size, "u8")
        side = self.originators.astype("u8") << np.uint64(1) | self.is_credit
        for word in (words[:, 0], words[:, 1], words[:, 2], self.amounts, side, self.classes):
            state = (state ^ word) * _MULTIPLIER
            state ^= state >> _HALF
        return state

    def exact(self) -> Iterator[_Exact]:
        """Return each entry's match key as a tuple."""
        return zip(*(column.tolist() for column in self), strict=True)


def _candidates(state: State, wanted: _Sought, *, settled_from: int) -> Iterator[tuple[File, int, _Exact]]:
    """Yield reversible entries, oldest first, prefiltered by hash so that few are compared exactly."""
    sought = np.unique(wanted.hashes())
    companies = np.unique(wanted.originators)
    for file in state.files.settled_since(settled_from, companies.tolist()):
        of_company = np.isin(file.batches["originator"], companies) & ~file.batches["is_reversal"]
        if not of_company.any():
            continue
        states = file.state
        reversible = (
            (states["state"] == EntryState.POSTED)
            & (states["settled_day"] >= settled_from)
            & (states["marks"] & Marks.REVERSED == 0)
            & of_company[file.entries["batch"]]
        )
        rows = np.flatnonzero(reversible)
        if rows.size:
            own = _Sought.of(file, rows, opposite=False).hashes()
            places = np.minimum(np.searchsorted(sought, own), sought.size - 1)
            rows = rows[sought[places] == own]
            for row, exact in zip(rows.tolist(), _Sought.of(file, rows, opposite=False).exact(), strict=True):
                yield file, row, exact


def _earliest_day(day: int) -> int:
    """Return the earliest settlement day of an entry that can still be reversed on `day`."""
    last = day_of(day)
    earliest = last
    while next_banking_day(earliest - timedelta(days=1), count=REVERSAL_BANKING_DAYS) >= last:
        earliest -= timedelta(days=1)
    return day_number(earliest)
