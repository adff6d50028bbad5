"""Limits of webhooks, each with its reason. The relations between them are checked on import.

Checked by: tests/events/webhooks/test_limits.py
"""

from typing import Final

from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.errors import invariant

ENDPOINTS_MAX: Final = 100
"""Maximum number of endpoints of one service."""

URL_CHARACTERS_MAX: Final = 2_048
"""Maximum length of an endpoint's URL. Many servers refuse longer ones."""

KINDS_MAX: Final = 64
"""Maximum number of event kinds in one endpoint's filter."""

SECRET_BYTES_MIN: Final = 24
"""Minimum size of a signing secret, as Standard Webhooks requires."""

SECRET_BYTES_MAX: Final = 64
"""Maximum size of a signing secret, as Standard Webhooks requires."""

SECRETS_MAX: Final = 4
"""Maximum number of secrets that sign a message: the newest, and older ones during a rotation."""

TOLERANCE_S: Final = 300
"""How far a timestamp may be from the receiver's clock.

A larger tolerance would allow replay attacks.
"""

RETRY_DELAYS_S: Final = (5, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400)
"""Delays before each retry: the example schedule of Standard Webhooks, three days in total."""

EARLY_PAUSE_S: Final = 5
"""Pause before an early retry to a receiver that accepts other messages.

It doubles with each failure.
"""

JITTER_PERCENT: Final = 20
"""Maximum random extension of a pause, so that messages that failed together are not retried together."""

RETRY_AFTER_MAX_S: Final = 86_400
"""Maximum delay that a receiver can request with Retry-After."""

WAITING_MAX: Final = 64
"""Maximum number of messages waiting for a retry at one endpoint.

At the limit, the endpoint gets no new events until it accepts one.
"""

DEAD_MAX: Final = 1_000
"""Maximum number of dead letters of one endpoint.

At the limit, the endpoint gets no new events until some are retried or dropped.
"""

MESSAGE_BYTES_MAX: Final = 131_072  # Standard Webhooks advises staying below 20 kB.
"""Maximum size of a failed message that is stored in one step. A larger one is stored in parts."""

UPLOAD_KEPT_S: Final = 3_600
"""How long the parts of a large message are kept if its sender crashed while it stored them."""

KEPT_BYTES_MAX: Final = 8 * 1_048_576
"""Maximum total size of one endpoint's stored failed messages. Beyond it, it gets no new events.

A message counts as at most `MESSAGE_BYTES_MAX`, so that a few large ones don't block the others.
"""

IN_FLIGHT_MAX: Final = 64
"""Maximum number of concurrent deliveries to one endpoint."""

IN_FLIGHT_DEFAULT: Final = 16
"""Default number of concurrent deliveries to one endpoint."""

WINDOW_MAX: Final = 1_024
"""Maximum number of events sent beyond the oldest unacknowledged one.

After a crash they are sent again, with those acknowledged since the last record.
"""

LABEL_CHARACTERS_MAX: Final = 200
"""Maximum stored length of a failed delivery's reason, event kind and subject: enough for a list."""

RECORD_BYTES_MAX: Final = 786_432  # The rest go into another record.
"""Maximum total size of the failed messages in one log record, which holds up to `WAITING_MAX`."""


RECORD_EVERY_S: Final = 0.1
"""How often delivery progress is recorded. After a crash, this much is sent again."""

PROBE_EVERY_S: Final = 30.0
"""How often an endpoint with too many waiting messages is probed, even if none is due."""

invariant(MESSAGE_BYTES_MAX <= RECORD_BYTES_MAX, "a record keeps the largest message")
invariant(
    RECORD_BYTES_MAX + WAITING_MAX * 4 * LABEL_CHARACTERS_MAX * 4 <= COMMAND_BYTES_MAX,
    "a record fits a command: of each message an id and three labels, of at most four bytes a character",
)
invariant(IN_FLIGHT_DEFAULT <= IN_FLIGHT_MAX <= WINDOW_MAX, "a window holds what is in flight")
invariant(WAITING_MAX <= DEAD_MAX, "all that wait may become dead letters")
invariant(WAITING_MAX * MESSAGE_BYTES_MAX <= KEPT_BYTES_MAX, "all that wait may be as large as a message may be")
