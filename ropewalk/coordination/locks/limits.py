"""The limits of the coordination service, each with its reason.

A request that exceeds a limit gets a refusal that names it. Tests and simulations may use smaller limits.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/locks/test_limits.py
"""

from typing import Final

import msgspec

from ropewalk.core.limits import BATCH_REQUESTS_MAX, COMMAND_BYTES_MAX
from ropewalk.errors import invariant

NAME_BYTES_MAX: Final = 512
"""Maximum size of a name, prefix or session id: enough for a path, small enough for a key in memory."""

VALUE_BYTES_MAX: Final = 65_536
"""Maximum size of a configuration value or an election candidate's value.

Store larger data elsewhere, and its address here.
"""

KEYS_MAX: Final = 250_000  # At this size a snapshot takes a quarter of a second.
"""Maximum total of sessions, claims, counters and configuration keys in one partition."""

QUEUE_MAX: Final = 10_000
"""Maximum number of sessions waiting for one lock, semaphore or election."""

CLAIMS_MAX: Final = 1_000
"""Maximum number of claims that one session holds or waits for, so that ending it takes milliseconds."""

PERMITS_MAX: Final = 1_000_000
"""Maximum number of permits of one semaphore."""

WORDS_CHARS_MAX: Final = 512
"""Maximum length of `who` and of `why` when a semaphore's limit is changed: a sentence each."""

TTL_MIN_MS: Final = 100  # With less, a single disk stall would expire it.
"""Minimum time to live of a session."""

TTL_MAX_MS: Final = 86_400_000
"""Maximum time to live of a session: a day. To hold a claim for longer, keep the session alive."""

EXPIRED_KEPT_NS: Final = 3_600_000_000_000
"""How long an expired session's id is remembered, so that its client is told of the expiry: an hour."""

PAGE_MAX: Final = 1_000
"""Maximum number of items in one page of a list, and of changes in one response to a watch."""

NUMBERS_PER_RECORD: Final = 4 * BATCH_REQUESTS_MAX
"""An upper bound on the sequence numbers that one record can use.

Each request at most opens a session, gets one grant, and sets and later loses a key. So `position *
NUMBERS_PER_RECORD` exceeds every number issued before that position.
"""

WAIT_MAX_S: Final = 60.0
"""Maximum time that one request waits for a claim or a change.

To wait longer, repeat the request; nothing is lost in between.
"""


class Bounds(msgspec.Struct, frozen=True):
    """The limits that a coordination state machine enforces. Tests may use smaller ones."""

    keys_max: int = KEYS_MAX
    queue_max: int = QUEUE_MAX
    claims_max: int = CLAIMS_MAX
    ttl_min_ms: int = TTL_MIN_MS
    expired_kept_ns: int = EXPIRED_KEPT_NS


invariant(2 * NAME_BYTES_MAX + VALUE_BYTES_MAX < COMMAND_BYTES_MAX, "a command holds the largest value")
invariant(TTL_MIN_MS < TTL_MAX_MS, "there is a lifetime to choose")
