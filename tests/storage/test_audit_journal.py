"""A seal is of all entries up to it: whoever changes one of them can't keep the seal."""

import msgspec
import pytest

from ropewalk.core.codec import encode_value
from ropewalk.storage.indexes.audit_journal import Journal, seal_of
from ropewalk.storage.local.memory import MemorySegmentStore

COUNT = 11


class Entry(msgspec.Struct, frozen=True):
    number: int
    who: str
    why: str
    details: dict[str, str]


def journal(shelf: MemorySegmentStore) -> Journal[Entry]:
    return Journal(
        shelf,
        Entry,
        name="notes",
        piece=4,
        subject=lambda entry: (entry.who,),
        moment=lambda entry: (entry.number, 0),
    )


def filled(shelf: MemorySegmentStore) -> Journal[Entry]:
    kept = journal(shelf)
    for number in range(COUNT):
        kept.add(Entry(number, "ann", f"reason {number}", {"set": "1", "before": "0"}))
    return kept


def test_an_auditor_can_prove_what_was_noted() -> None:
    shelf = MemorySegmentStore()
    kept = filled(shelf)
    noted = kept.seal
    kept.add(Entry(COUNT, "ben", "later", {}))
    listed = kept.listed(0, 100)
    assert noted.entries == COUNT
    assert seal_of(listed[:COUNT]) == noted.seal
    assert seal_of(listed) == kept.seal.seal != noted.seal


@pytest.mark.parametrize("changed", [0, 5, COUNT - 1])
def test_a_changed_entry_breaks_the_seal(changed: int) -> None:
    kept = filled(MemorySegmentStore())
    listed = kept.listed(0, 100)
    listed[changed] = msgspec.structs.replace(listed[changed], why="another reason")
    assert seal_of(listed) != kept.seal.seal


def test_a_journal_of_an_earlier_release_is_sealed_when_it_is_loaded() -> None:
    shelf = MemorySegmentStore()
    kept = filled(shelf)
    newest, places = kept.listed(8, 100), list(range(COUNT))
    again = journal(shelf)
    again.load(encode_value((newest, 2, [(("ann",), places)])))
    assert again.seal == kept.seal
    assert again.listed(0, 100, about=("ann",)) == kept.listed(0, 100)
