"""The limits of ACH processing, with reasons. Relations between them are checked on import.

Checked by: tests/systems/payments/processing/test_limits.py
"""

from typing import Final, NamedTuple

from ropewalk.core import COMMAND_BYTES_MAX, OUTBOX_BYTES_MAX
from ropewalk.errors import invariant
from ropewalk.systems.payments.banks.limits import ACCOUNTS_OPENED_MAX as ACCOUNTS_OPENED_MAX
from ropewalk.systems.payments.banks.limits import PAGE_MAX as PAGE_MAX

PART_BYTES_MAX: Final = 1_048_576
"""The largest part of a multi-part upload, so that it fits in one command with its overhead."""

FILE_BYTES_MAX: Final = 128 * 1_048_576
"""The largest file: about 1.4 million entries."""

UPLOADS_MAX: Final = 16
"""The most incomplete uploads of one bank. A new one evicts its oldest."""

# This leaves half the outbox for other messages, even if all other shards are down. A file that would exceed it
# starts only if no other is waiting; a file for more than 32 other shards can exceed it alone.
ASKED_BYTES_MAX: Final = OUTBOX_BYTES_MAX // 2
"""The most bytes of undecided ACH files in flight to other shards, at one part per file and shard."""

HELD_MAX: Final = 64
"""The most held files of one bank awaiting a decision. Each takes up to `FILE_BYTES_MAX` in the segment store."""

HELD_LISTED_MAX: Final = 1_000
"""The most held files listed. The oldest released or discarded ones are dropped first."""

CANDIDATES_MAX: Final = 16  # A step's verdicts must fit in one message.
"""The most original entries that a held entry offers to choose from."""

BATCHES_SEARCHED_MAX: Final = 256
"""The newest batches with its trace number that are searched for a return with a wrong company id or effective date.

If there are more, such a return is held for an operator.
"""

SMALL_FILE_BYTES: Final = 262_144
"""The stored size up to which an ACH file shares disk files with others: about 1,300 entries."""

FILES_CACHED: Final = 64
"""How many ACH files stay loaded. A large one takes four memory maps."""

RETENTION_DAYS_MIN: Final = 90
"""The shortest retention period of ACH files. Entries are returned for 60 days, then dishonored and contested."""

RETENTION_DAYS_MAX: Final = 36_500
"""The longest retention period of ACH files: a century."""

FILES_DELETED_STEP: Final = 64
"""Expired ACH files deleted per step, which then takes tens of milliseconds."""

REJECTED_ENTRIES_MAX: Final = 1_000
"""The most rejected ACH entries in one event, which then has about 50 kB."""

REJECTED_FILES_LISTED: Final = 10
"""How many of a shard's latest files with rejected entries are named on the list of what needs attention."""

WORDS_MAX: Final = 200
"""The most characters in the `who` or `why` of a decision."""

REFUSALS_KEPT: Final = 64  # This applies separately to refusals and to lists of warnings. Each has up to 100 items.
"""How many outcomes of cross-shard ACH files are retained for callers to fetch."""

ENTRIES_STEP: Final = 32_768
"""ACH entries per slice, the unit in which a file is processed. Delivered batches end where a slice ends."""

ANSWERS_STEP: Final = 256
"""ACH returns, and answers to them, per slice. Each is looked up and posted individually."""

RESERVING_STEPS: Final = 2
"""The steps in which a full slice's funds are reserved, which is a quarter of the work of settling it."""

SETTLING_STEPS: Final = 8
"""The steps in which a full slice is settled. Each takes tens of milliseconds, and a card may wait for two."""

ANSWERING_STEPS: Final = 16
"""The steps in which a full slice of returns is settled. A return costs as much as hundreds of entries."""

YIELDING_STEPS: Final = 4
"""The steps into which each of these is divided while cards arrive. The work then costs about 1.6 times as much."""

YIELDING_S: Final = 5
"""How long steps stay short after a card. If cards are much rarer, most steps keep their full size."""

ARCHIVED_BYTES_STEP: Final = 1_048_576
"""The bytes of entries' states, or of outgoing returns, that one step writes to the archive."""

FILES_STEP: Final = 64
"""ACH files that one step scans in vain, or moves to the archive. A window may have tens of thousands."""

ROWS_DELETED_STEP: Final = 2_048
"""Rows of expired deliveries that one step deletes. A window may have millions."""

FAR_ENTRIES_MAX: Final = 16_384  # At about 46 bytes each, they fit in a command.
"""The most entries in one message to another shard."""

SENT_MAX: Final = 16  # Otherwise a million entries for a shard that is down would fill the outbox.
"""The most outstanding requests to other shards, beyond which a settlement window pauses."""

REMITTANCE_LINES_MAX: Final = 16  # A CTX entry may have 9,999 addenda, and a page of a statement 1,000 entries.
"""The most addenda texts that a statement shows per entry, as for an instant payment."""


ERRORS_TOLD_MAX: Final = 100
"""The most errors listed when a file is refused. The total count is also reported."""

RETURN_FILE_ENTRIES: Final = 2_000
"""The most entries per return file, which keeps it under 10,000 lines with any batching."""

DELIVERY_READ_LINES: Final = 10_000
"""About how many lines of a delivery are read from a shard at a time: a megabyte, in a few milliseconds."""

RENDERED_BELOW_ENTRIES: Final = 128
"""A file's delivered lines are stored if it has fewer entries than this for each receiving bank.

Otherwise each bank's download loads the file, which then costs less than settling these entries did.
"""

DELIVERY_LINES_MAX: Final = 1_000_000
"""The most lines in a delivered file, whose control can count 999,999 batches. More make another part."""

DELIVERY_CENTS_MAX: Final = 10**12 - 1
"""The most debits or credits in a delivered file, whose totals have twelve digits. More make another part."""


class Steps(NamedTuple):
    """The sizes of ACH background work steps. They affect state, so all replicas must agree on them."""

    entries: int = ENTRIES_STEP
    answers: int = ANSWERS_STEP
    archived_bytes: int = ARCHIVED_BYTES_STEP


USUAL_STEPS: Final = Steps()
"""The default step sizes. Tests use smaller ones."""

invariant(64 * FAR_ENTRIES_MAX <= COMMAND_BYTES_MAX, "a message holds so many entries")
invariant(64 * (SENT_MAX * FAR_ENTRIES_MAX + ENTRIES_STEP) < OUTBOX_BYTES_MAX // 2, "files leave room for a window")
invariant(PART_BYTES_MAX <= COMMAND_BYTES_MAX - 1_024, "a command holds a part")
invariant(PART_BYTES_MAX <= ASKED_BYTES_MAX, "a file for one other shard may wait beside another")
invariant(3 * RETURN_FILE_ENTRIES + 2 * RETURN_FILE_ENTRIES <= 10_000, "an entry is at most five lines of a file")
