"""Columnar layouts of batches and entries: a million entries are a few arrays, not objects.

    the file   its records, and their columns from `ropewalk.systems.payments.ach.model`
    BATCH      the parties of a batch
    STATE      an entry's state: twelve bytes each, in memory until its file has settled
    ANSWER     a return, or an answer to one, that goes out with a window

Row n of STATE is the n-th entry of the file. Amounts are cents; an institution in a file has eight digits.

Checked by: tests/systems/payments/processing/test_properties.py
"""

from enum import IntEnum, IntFlag
from typing import Final

import numpy as np

from ropewalk.systems.payments.banks.accounts import Places as Places
from ropewalk.systems.payments.ledger.layout import Rows as Rows


class EntryState(IntEnum):
    """The state of an ACH entry.

    The last three are final, except that a return, dishonor or contest can change one to another.
    """

    ACCEPTED = 0
    PENDING = 1
    POSTED = 2
    RETURNED = 3
    REJECTED = 4


class Marks(IntFlag):
    """Flags of an entry, in addition to its state."""

    REVERSED = 1
    CORRECTED = 2
    CORRECTION_REFUSED = 4
    DISHONORED = 8
    CONTESTED = 16
    OFFSET = 32
    """An offset entry of a balanced file, for the originator's own account. It moves no money."""
    HELD = 64
    """A pending entry that waits for an operator to choose its original."""


class Reason(IntEnum):
    """Rejection reasons without an ACH return code. The numbers 1 to 85 stand for R01 to R85."""

    ORIGINATOR_HAS_INSUFFICIENT_FUNDS = 101
    ORIGINATOR_ACCOUNT_IS_CLOSED = 102
    ORIGINATOR_ACCOUNT_REFUSES = 103
    EXCEEDS_DEBIT_CAP = 104
    NAMES_NO_ENTRY = 110
    NAMES_ENTRY_IN_ANOTHER_STATE = 111
    NAMES_ENTRY_OF_ANOTHER_INSTITUTION = 112
    TOO_LATE = 113
    NAMES_ENTRY_OF_ANOTHER_AMOUNT = 114


BATCH: Final = np.dtype(
    [
        ("originator", "<i4"),
        ("odfi", "<i4"),
        ("same_day_minute", "<u4"),
        ("next_day_minute", "<u4"),
        ("is_reversal", "?"),
    ]
)
"""The row type of an accepted batch's parties and settlement times.

`odfi` is the index of the sending institution. `originator` is -1 in a batch of returns, answers to returns, or
notifications.
"""

STATE: Final = np.dtype(
    [
        ("due_minute", "<u4"),
        ("settled_day", "<u2"),
        ("answered_day", "<u2"),
        ("state", "u1"),
        ("code", "u1"),
        ("moves", "u1"),
        ("marks", "u1"),
    ]
)
"""The row type of an ACH entry's state.

Minutes count from 1970 in UTC, days from 1970 in New York. `moves` is how many times its money has moved, in either
direction.
"""

ACCOUNT_BYTES: Final = 17
"""The longest account number that a domestic entry can name."""

ANSWER: Final = np.dtype(
    [
        ("recipient", "<i4"),
        ("sender", "<u4"),
        ("file", "<u4"),
        ("row", "<u4"),
        ("trace", "<u8"),
        ("code", "u1"),
        ("information", "S2"),
    ]
)
"""The row type of an outgoing return: entry `row` of `file`, with the reason `code`.

`recipient` is an institution's index, and `sender` the returning bank's eight routing digits.
"""


def reason_name(code: int) -> str:
    """Return the name of a return or rejection reason, such as `R03`, or an empty string for 0."""
    if code == 0:
        return ""
    return f"R{code:02}" if code < 100 else Reason(code).name.lower()
