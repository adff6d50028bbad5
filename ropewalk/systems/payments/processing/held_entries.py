"""Entries held for an operator, because they fit several original entries equally well, or are marked for OFAC.

    return, correction, dishonor, reversal ─► held ─► DecideHeldEntry ─► the next window applies or rejects it

A suspect entry (`screening`) is its own only candidate.

A held entry stays pending. Time limits are judged by the day on which it was held, so the operator's delay makes no
return late.

Promise:    a held entry moves no money; who decided, and why, is kept as long as the entry's file.
Checked by: tests/systems/payments/processing/test_matching.py
"""

from collections.abc import Sequence

import msgspec
import numpy as np

from ropewalk.core import OrderedStore, encode_value
from ropewalk.systems.payments.banks.state import Banks
from ropewalk.systems.payments.processing.archive import Table, packed, page_under, rows_under
from ropewalk.systems.payments.processing.calendar import MINUTE_NS, day_of
from ropewalk.systems.payments.processing.file_store import Files
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.layouts import Marks
from ropewalk.systems.payments.processing.messages import DecideHeldEntry, Done, EntryId, Refused
from ropewalk.systems.payments.processing.remittance import individual_of, text_of
from ropewalk.systems.payments.processing.schedule import return_due
from ropewalk.systems.payments.processing.views import CandidateView


class HeldEntry(msgspec.Struct, frozen=True):
    """An entry that was held in a window of `day`. `original` is the operator's choice, by its global number."""

    number: int
    file: int
    row: int
    day: int
    candidates: Sequence[CandidateView]
    original: EntryId | None = None
    who: str = ""
    why: str = ""
    decided_ns: int = 0


class HeldEntries:
    """The entries that are or were held, by number. `count` is the next number, and `waiting` are undecided."""

    def __init__(self, archive: OrderedStore, files: Files) -> None:
        self._archive = archive
        self._files = files
        self.count = self.waiting = 0

    def find(self, number: int) -> HeldEntry | None:
        """Return the held entry with a number, or None."""
        stored = self._archive.get(Table.HELD.key(number)) if 0 <= number < self.count else None
        return None if stored is None else msgspec.msgpack.decode(stored, type=HeldEntry)

    def of_entry(self, file: int, row: int) -> HeldEntry | None:
        """Return the hold of an entry, or None if it was never held."""
        number = self._archive.get(Table.HELD_BY_ENTRY.key(file, row)) if self.count else None
        return None if number is None else self.find(int.from_bytes(number))

    def page(self, first: int, limit: int) -> list[HeldEntry]:
        """Return the held entries from number `first` on."""
        rows = page_under(self._archive, Table.HELD.key(), first=first, limit=limit)
        return [msgspec.msgpack.decode(stored, type=HeldEntry) for _, stored in rows]

    def hold(self, file: File, row: int, candidates: Sequence[CandidateView], *, day: int) -> None:
        """Keep a pending entry out of the windows until it is decided."""
        held = HeldEntry(self.count, file.record.number, row, day, candidates)
        self._archive.put(Table.HELD.key(held.number), encode_value(held))
        self._archive.put(Table.HELD_BY_ENTRY.key(held.file, row), packed(held.number))
        file.state["marks"][row] |= np.uint8(Marks.HELD)
        self.count += 1
        self.waiting += 1

    def decide(self, held: HeldEntry, command: DecideHeldEntry, *, time_ns: int) -> Done | Refused:
        """Record an operator's decision, and make the entry due in the next window."""
        if held.decided_ns:
            if held.original == command.original:
                return Done(repeated=True)
            return Refused("decided", f"Held entry {command.held} was already decided by {held.who}.")
        if command.original not in [None, *(EntryId(each.file, each.row) for each in held.candidates)]:
            choices = ", ".join(f"{each.file}/{each.row}" for each in held.candidates)
            return Refused("original", f"Held entry {command.held} fits only these files and rows: {choices}.")
        decided = msgspec.structs.replace(
            held, original=command.original, who=command.who, why=command.why, decided_ns=time_ns
        )
        self._archive.put(Table.HELD.key(held.number), encode_value(decided))
        self.waiting -= 1
        file, minute = self._files[held.file], return_due(time_ns) // MINUTE_NS
        file.state["marks"][held.row] &= ~np.uint8(Marks.HELD)
        file.state["due_minute"][held.row] = minute
        file.next_due_minute = min(file.next_due_minute, minute)
        self._files.note_due(file)
        return Done()

    def delete_of(self, file: int) -> None:
        """Delete the decided holds of a settled file."""
        for key, number in rows_under(self._archive, Table.HELD_BY_ENTRY.key(file)):
            self._archive.delete(key)
            self._archive.delete(Table.HELD.key(number))


def candidate_view(banks: Banks, file: File, row: int) -> CandidateView:
    """Describe an entry that a held entry may refer to."""
    entry = file.entries[row]
    return CandidateView(
        file=banks.number_of(file.record.number),
        row=row,
        company_id=text_of(file.contents.batch_columns["company_id"][entry["batch"]]),
        individual_id=text_of(entry["individual_id"]),
        name=individual_of(file, entry),
        settled=f"{day_of(int(file.state_of(row)['settled_day']))}",
    )
