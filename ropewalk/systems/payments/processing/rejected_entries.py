"""The events that tell a bank which of its ACH entries were rejected. Most of these are in no return file.

Promise:    each rejected entry is in one event, which the step that rejects it publishes.
Checked by: tests/systems/payments/processing/test_rejected_entries.py
"""

from collections import defaultdict
from typing import Final

import msgspec

from ropewalk.core import Event, encode_value
from ropewalk.systems.payments.ach.columns import routing_of
from ropewalk.systems.payments.banks.accounts import Places
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.layouts import reason_name
from ropewalk.systems.payments.processing.limits import REJECTED_ENTRIES_MAX, REJECTED_FILES_LISTED
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import BANKS_ARE_NOTIFIED

REJECTED: Final = "ach.rejected"
"""The event kind. Its subject is the sending bank's routing number, and its data a `RejectedEntries`."""


class RejectedEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry without its personal data, since events outlive the retention period of files."""

    row: int
    trace: str
    amount_cents: int


class RejectedEntries(msgspec.Struct, frozen=True):
    """Entries of one bank and file that were rejected for one reason."""

    routing: str
    file: int
    reason: str
    entries: list[RejectedEntry]


def announce_rejected(state: State, file: File, rows: Places) -> None:
    """Publish the entries that were just rejected, and list their file for the operator."""
    if not rows.size or state.rules < BANKS_ARE_NOTIFIED:
        return
    number, entries = state.number_of(file.record.number), file.entries[rows]
    banks, codes = file.contents.batch_columns["odfi"][entries["batch"]], file.state["code"][rows]
    columns = [each.tolist() for each in (banks, codes, rows, entries["trace"], entries["amount_cents"])]
    groups = defaultdict[tuple[int, int], list[RejectedEntry]](list)
    for bank, code, row, trace, cents in zip(*columns, strict=True):
        groups[bank, code].append(RejectedEntry(row, f"{trace:015}", cents))
    for (bank, code), group in groups.items():
        for start in range(0, len(group), REJECTED_ENTRIES_MAX):
            data = RejectedEntries(
                routing_of(bank), number, reason_name(code), group[start : start + REJECTED_ENTRIES_MAX]
            )
            state.caller.publish(Event(REJECTED, data.routing, encode_value(data)))
    others = [each for each in state.rejected_files if each[0] != number]
    state.rejected_files = [*others, (number, state.time_ns)][-REJECTED_FILES_LISTED:]
