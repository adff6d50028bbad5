"""The limits of card authorisation, with reasons. Relations between them are checked on import.

Checked by: tests/systems/payments/cards/test_limits.py
"""

from typing import Final

from ropewalk.core import BATCH_BYTES_MAX
from ropewalk.errors import invariant

CONNECTIONS_MAX: Final = 1_024
"""The maximum number of open card connections.

At the limit, a new connection replaces one that has never sent a message. If all have sent one, the new connection
is closed.
"""

IN_FLIGHT_MAX: Final = 256  # For fairness, it also limits a connection's messages per turn of the event loop.
"""The most unanswered messages per connection; beyond this, reading from it pauses."""

CALL_MESSAGES_MAX: Final = 256
"""The most messages in one call to a partition, so that a call always fits in one record."""

UNREAD_BYTES_MAX: Final = 262_144
"""The most response bytes buffered for a slow client; beyond this, reading from it pauses."""

READ_BYTES: Final = 65_536
"""The most bytes read from a connection at once."""

# ISO 8583:1987 messages have a few hundred bytes, or a few thousand with private fields.
MESSAGE_BYTES_MAX: Final = 8_192
"""The largest message, in bytes."""

IDLE_S: Final = 900.0
"""How long a connection may go without a complete message before it is closed.

Unread responses are lost. Networks send an echo test every few minutes.
"""

FIRST_MESSAGE_S: Final = 30.0
"""The time to receive a connection's first message, or to finish a later message once it has begun."""

ANSWER_S: Final = 5.0
"""The deadline for responding to a message. Acquirers give up after ten to thirty seconds."""

STAND_IN_AFTER_S: Final = 2.0
"""How long to wait for the issuer's partition before the next partition decides as a stand-in."""

STAND_INS_KEPT: Final = 100_000
"""The most stand-in decisions that a partition retains, for deduplication and for listing."""

STAND_INS_OPEN_MAX: Final = 50_000
"""The most stand-in decisions that the issuer has not seen yet; beyond this, no more are made."""

NEW_TIMES_MAX: Final = 16  # Senders resend only a few times, and a reversal names the first time or the last.
"""The most resend times of one card message that a stand-in queues for the issuer.

Beyond this, the oldest are dropped.
"""

HOLD_DAYS_MAX: Final = 31
"""How long an authorisation may hold money: no network allows longer."""

CARDS_ISSUED_MAX: Final = 4_096
"""The most cards that one command can issue."""

# Networks allow 20 % for tips in restaurants and taxis, and 15 % for hotels. A fuel pump holds less than it sells,
# and reports the final amount in an advice.
ABOVE_HOLD_PERCENT_MAX: Final = 20
"""How far, in percent, a request's final amount may exceed the hold."""

CLOCK_AHEAD_S: Final = 86_400
"""How far a message's time may be ahead of the service's clock."""

CLOCK_BEHIND_S: Final = 30 * 86_400
"""The maximum age of a card message. Its time has no year, so older messages would be ambiguous."""

invariant(CALL_MESSAGES_MAX * MESSAGE_BYTES_MAX <= BATCH_BYTES_MAX, "a call fits one record")
invariant(IDLE_S > 2 * ANSWER_S, "a connection that is closed for its silence waits for no answer")
invariant(ANSWER_S > STAND_IN_AFTER_S, "a stand-in has time to answer")
invariant(STAND_INS_OPEN_MAX <= STAND_INS_KEPT, "what the issuer has not seen is remembered")
invariant(
    CLOCK_BEHIND_S < 150 * 86_400, "the year of a message is the one nearest to its arrival, also a month later"
)

INCREMENTS_MAX: Final = 100
"""The most incremental authorisations that add up with a hold. A later one is a hold of its own."""

PARTIAL_REVERSALS_MAX: Final = 100
"""The most partial reversals of one hold or payment. A reversal of all that is left is always possible."""

MERCHANT_BYTES: Final = 25
"""The length of a merchant's name on statements: the part of field 43 that networks use for it."""
