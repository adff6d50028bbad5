"""The audit journal of controls: who changed which account or transfer, and why.

With N shards, shard S numbers its entries S, S + N, S + 2N … These shards continue so if the service grows. A shard
that is added later numbers its entries from S x 2^32.

Checked by: tests/systems/payments/controls/test_journal.py
"""

from typing import Final

from ropewalk.core import PARTITIONS_MAX, PartitionId
from ropewalk.errors import invariant
from ropewalk.storage import SegmentStore, audit_journal
from ropewalk.systems.payments.controls.limits import CONTROLS_MAX, JOURNAL_PIECE
from ropewalk.systems.payments.controls.messages import ControlView

_OF_NEW_SHARDS: Final = 2**32
"""The size of the number range of each shard that is added later.

The original shards' numbers stay below it: at most `CONTROLS_MAX` entries in each of `PARTITIONS_MAX` shards.
"""

invariant(CONTROLS_MAX * PARTITIONS_MAX < _OF_NEW_SHARDS, "no number is given twice")


def number_of(entry: int, place: PartitionId) -> int:
    """Return the global number of the entry at this index of a shard's journal."""
    homes = place.homes or place.partitions
    if place.partition >= homes:
        return place.partition * _OF_NEW_SHARDS + entry
    return entry * homes + place.partition


def entry_of(number: int, *, homes: int) -> tuple[int, int]:
    """Return the shard and journal index of the entry with this global number."""
    if number >= _OF_NEW_SHARDS:
        return divmod(number, _OF_NEW_SHARDS)
    return number % homes, number // homes


def entries_through(number: int, place: PartitionId) -> int:
    """Return how many of a shard's entries have a global number of at most `number`."""
    homes = place.homes or place.partitions
    if place.partition >= homes:
        return number - place.partition * _OF_NEW_SHARDS + 1
    return (number - place.partition) // homes + 1


class Journal(audit_journal.Journal[ControlView]):
    """One shard's audit journal of limits, freezes and reversals."""

    def __init__(self, shelf: SegmentStore) -> None:
        super().__init__(
            shelf,
            ControlView,
            name="controls",
            piece=JOURNAL_PIECE,
            subject=lambda entry: (entry.routing, entry.account),
            moment=lambda entry: (entry.time_ns, entry.number),
        )
