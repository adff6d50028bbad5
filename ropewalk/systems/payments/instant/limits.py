"""The limits of instant payments, with reasons. Relations between them are checked on import.

Checked by: tests/systems/payments/instant/test_instant.py
"""

from typing import Final, NamedTuple

from ropewalk.errors import invariant
from ropewalk.systems.payments.iso20022.limits import AMOUNT_MAX

DECISION_SECONDS: Final = 20
"""The time after which an undecided payment is rejected: the FedNow service's usual timeout."""

AMOUNT_CENTS_MAX: Final = 1_000_000_000
"""The largest credit transfer, ten million dollars: the limit of the FedNow service."""

PAYMENTS_KEPT: Final = 20_000
"""The number of recent instant payments whose decision history is retained.

Open payments are always retained. Each takes about 1,000 bytes in every snapshot. For older ones, the ledger still
has the transfers and the archive the message, for ever.
"""

DOCUMENTS_BYTES_MAX: Final = 32 * 1_048_576  # Rules 12. Later rules keep all of it on disk.
"""The most bytes of compressed XML in memory, in the replay of old logs."""

ARCHIVE_PIECE: Final = 512
"""Messages of accepted payments per blob in the segment store, about 400 kB.

Until a blob is full, its messages are part of every snapshot.
"""

OPEN_MAX: Final = 10_000  # Each new payment scans up to twice this many for one to evict, in half a millisecond.
"""The most open payments retained in addition to `PAYMENTS_KEPT`.

Beyond this, recalls that would wait for a person are rejected.
"""

RETURNS_MAX: Final = 16
"""The most returns of one instant payment, so that a single ledger lookup can find them all."""

RETURNS_AND_RECALL_MAX: Final = RETURNS_MAX + 1
"""The most refunds of one payment: all its returns, plus one recall of the remainder."""

NOTES_MAX: Final = 64
"""The most entries in a payment's history. The first and the newest are retained."""

WORDS_MAX: Final = 200
"""The most characters in the `who` or `why` of a decision, which the history stores."""

TIMEOUTS_STEP: Final = 256
"""The most timed-out payments that one batch rejects. The next batch continues."""


class Terms(NamedTuple):
    """Settings of instant payments. They affect state, so they must be the same on every replica."""

    decision_seconds: int = DECISION_SECONDS
    amount_cents_max: int = AMOUNT_CENTS_MAX
    payments_kept: int = PAYMENTS_KEPT


USUAL_TERMS: Final = Terms()
"""The default settings, which are FedNow's."""

invariant(AMOUNT_CENTS_MAX <= AMOUNT_MAX, "a message holds the largest amount")
invariant(RETURNS_AND_RECALL_MAX <= 256, "the number of a return fits a byte")
