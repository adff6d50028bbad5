"""The ledger's limits, with reasons. Relations between them are checked on import.

Checked by: tests/systems/payments/ledger/test_limits.py
"""

from typing import Final

from ropewalk.core import BATCH_BYTES_MAX, COMMAND_BYTES_MAX
from ropewalk.errors import invariant
from ropewalk.storage import RUNS_MERGED

ROWS_MAX: Final = 8_190
"""The most events per request and rows per reply, as in TigerBeetle: 1 MiB of 128-byte rows."""

RECORD_ROWS_MAX: Final = BATCH_BYTES_MAX // 128  # Tables reserve this much, so none grows during a record.
"""The most 128-byte rows in one log record."""

SEGMENT_ROWS: Final = 65_536
"""Transfers held in memory before they are written as a segment: 8 MiB, written in milliseconds."""

SEGMENTS_MAPPED_MAX: Final = 256  # Mapping one again takes some tens of microseconds.
"""Segments that stay mapped in memory."""

PIECE_ENTRIES: Final = 131_072
"""Entries per index blob, and so per merge step, which takes a few milliseconds."""

EXPIRED_MAX: Final = 8_190
"""The most pending transfers that expire in one batch, to bound its work. The rest expire in the next."""

SLOT_BITS: Final = 28
"""Bits for the account slot in a 64-bit index entry.

This allows 268 million accounts and 69 billion transfers.
"""

ACCOUNTS_MAX: Final = 2**SLOT_BITS
"""The most accounts in one ledger: all that fit the per-account index of transfers."""

TRANSFERS_MAX: Final = 2 ** (64 - SLOT_BITS)
"""The most transfers in one ledger: all that fit the per-account index of transfers."""

GUARDS_MAX: Final = 65_536
"""The most accounts with a limit or freeze per partition: 700 bytes each, 45 MB in all."""

invariant(1 + ROWS_MAX * 128 <= COMMAND_BYTES_MAX, "a command holds the largest request")
invariant(PIECE_ENTRIES >= RUNS_MERGED, "a step of a merge advances")
