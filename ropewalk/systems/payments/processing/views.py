"""Query results about ACH: plain structs that convert directly to JSON and tables.

Amounts are whole cents, times are nanoseconds since 1970 (UTC), dates are ISO 8601.

Checked by: tests/systems/payments/processing/test_machine.py
"""

from collections.abc import Sequence

import msgspec

from ropewalk.systems.payments.banks.views import AccountView as AccountView
from ropewalk.systems.payments.banks.views import BalanceLine as BalanceLine
from ropewalk.systems.payments.banks.views import InstitutionView as InstitutionView
from ropewalk.systems.payments.banks.views import OriginatorView as OriginatorView
from ropewalk.systems.payments.banks.views import StatementLine as StatementLine
from ropewalk.systems.payments.banks.views import StatementView as StatementView
from ropewalk.systems.payments.banks.views import TrialBalance as TrialBalance
from ropewalk.systems.payments.processing.messages import EntryId, FileError


class StateCount(msgspec.Struct, frozen=True):
    """The number and total amounts of a file's ACH entries in one state."""

    entries: int
    debit_cents: int
    credit_cents: int


class FileView(msgspec.Struct, frozen=True):
    """An accepted ACH file, with its entries counted by state in `states`.

    The states are accepted, pending, posted, returned and rejected. For a cross-shard file this is one shard's part.
    On the shard of its first batch, `parts` has its numbers on the other shards. On the other shards, `parts` has its
    number on the first.
    """

    file: int
    origin: str
    destination: str
    created: str
    modifier: str
    checksum: str
    time_ns: int
    batches: int
    entries: int
    debit_cents: int
    credit_cents: int
    states: dict[str, StateCount]
    next_due_ns: int | None
    parts: tuple[int, ...]


class HeldView(msgspec.Struct, frozen=True):
    """An ACH file that is or was held for an operator because it duplicates a batch.

    `state` is waiting, released or discarded, and `who` decided. `repeats` lists the duplicate batches. `file` is its
    number once released.
    """

    number: int
    origin: str
    destination: str
    created: str
    modifier: str
    time_ns: int
    batches: int
    entries: int
    debit_cents: int
    credit_cents: int
    state: str
    who: str
    why: str
    decided_ns: int
    file: int | None
    repeats: Sequence[FileError]


class EntryView(msgspec.Struct, frozen=True):
    """An ACH entry and its state. `reason` is a return code, or the name of a rejection reason.

    `return_by` is the last day on which a return may settle. It follows the entry's return reason, or else the usual
    two banking days; some consumer reasons allow sixty days.
    """

    row: int
    line: int
    trace: str
    entry_class: str
    company_id: str
    transaction_code: int
    kind: str
    side: str
    rdfi: str
    account: str
    individual_id: str
    name: str
    amount_cents: int
    state: str
    reason: str
    due_ns: int
    settled: str
    answered: str
    return_by: str
    marks: Sequence[str]


class CandidateView(msgspec.Struct, frozen=True):
    """An original entry that a held entry may refer to."""

    file: int
    row: int
    company_id: str
    individual_id: str
    name: str
    settled: str


class HeldEntryView(msgspec.Struct, frozen=True):
    """An `entry` of `file` that is or was held for an operator, because it fits several `candidates`.

    If it `is_suspect`, it is marked for OFAC instead, and is its own only candidate.

    `state` is waiting, matched (to `original`) or rejected, and `who` decided. `held` is the day of its first window.
    """

    number: int
    file: int
    entry: EntryView
    held: str
    candidates: Sequence[CandidateView]
    state: str
    original: EntryId | None
    who: str
    why: str
    decided_ns: int
    is_suspect: bool = False


class PositionView(msgspec.Struct, frozen=True):
    """An institution's position in a settlement window: what it owed, what it was owed, and the net.

    A negative `net_cents` means that it received money.
    """

    routing: str
    name: str
    owed_cents: int
    due_cents: int
    net_cents: int


class WindowView(msgspec.Struct, frozen=True):
    """A settlement window. `closed_ns` is 0 until it has closed."""

    window: int
    by_hand: bool
    asked_ns: int
    through_ns: int
    closed_ns: int
    settled: str
    posted: int
    returned: int
    rejected: int
    answers: int
    positions: Sequence[PositionView]


class ReturnFileView(msgspec.Struct, frozen=True):
    """A return file of a settlement window. `GetReturnFile` fetches its content."""

    window: int
    routing: str
    part: int
    entries: int


class DeliveryView(msgspec.Struct, frozen=True):
    """A NACHA file of the entries that a bank has received in a settlement window."""

    window: int
    routing: str
    part: int
    entries: int
    debit_cents: int
    credit_cents: int


class NoticeView(msgspec.Struct, frozen=True):
    """A notification of change, which asks an entry's originator to correct its data."""

    number: int
    file: int
    row: int
    trace: str
    company_id: str
    change_code: str
    corrected_data: str
    time_ns: int
    refused_code: str


class PurposeView(msgspec.Struct, frozen=True):
    """An ACH entry's parties and remittance information. `routing` and `account` are the receiver's."""

    file: int
    row: int
    company: str
    individual: str
    individual_id: str
    routing: str
    account: str
    remittance: Sequence[str]


class Progress(msgspec.Struct, frozen=True):
    """The outstanding ACH work. `next_window` is the settlement window that will settle the next entries.

    `entries_held` of the pending entries wait for an operator.
    """

    files: int
    entries_to_reserve: int
    entries_pending: int
    windows: int
    windows_open: int
    next_due_ns: int | None
    next_window: int
    entries_held: int = 0
