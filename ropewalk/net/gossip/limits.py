"""Limits of gossip, each with its reason. The relations between them are checked on import.

Times are in protocol periods, so a widely distributed group only needs a longer period.

Checked by: tests/net/gossip/test_limits.py
"""

from typing import Final

from ropewalk.errors import invariant

PERIOD_S: Final = 1.0
"""The protocol period, in which each member probes one other. It exceeds any inter-site round trip."""

ASK_AT: Final = (0.3, 0.6)
"""Fractions of a period after which an unanswered probe is repeated, directly and through helpers."""

HELPERS: Final = 3
"""Number of members asked to probe indirectly per round. At 20 % loss, 1 probe in 500 fails falsely."""

AWARENESS_MAX: Final = 8
"""Maximum number of extra periods by which a member slows its probing when it seems slow itself."""

LATE_SHARE: Final = 0.5
"""The fraction of a period by which a timer must be late for this process to count as stalled.

It then suspects no one.
"""

SUSPICION_PERIODS: Final = 4.0
"""Number of periods that a suspected member has to refute, multiplied by log10 of the member count.

That is how long the suspicion takes to reach it, and its refutation to come back.
"""

SUSPICION_STRETCH: Final = 6.0
"""Factor on the suspicion timeout while there is only one accuser, which may itself be cut off."""

CONFIRMATIONS: Final = 3
"""Number of additional accusers at which the suspicion timeout reaches its minimum."""

RUMOUR_SENDS: Final = 4
"""Number of times a member retransmits a rumour, multiplied by log10 of the member count."""

COMPARE_PERIODS: Final = 10
"""Periods between anti-entropy comparisons with another member, which repair missed rumours."""

BUCKETS: Final = 64
"""Number of hash buckets for comparing member lists, so that only differing buckets are sent."""

GONE_KEPT_S: Final = 86_400.0
"""How long a dead member is still contacted, since it may only be cut off.

After that it can only be found through the seed addresses.
"""

MEMBERS_MAX: Final = 4_096
"""Maximum number of members stored, including dead and departed ones. Further ones are ignored."""

NAME_BYTES_MAX: Final = 64
"""Maximum length of a member's name, in printable ASCII."""

RECORD_BYTES_MAX: Final = 512
"""Maximum size of a member's record: name, address, URL, services and version."""

DATAGRAM_BYTES_MAX: Final = 1_232
"""Maximum size of a datagram: IPv6's minimum MTU of 1,280 bytes, less headers."""

TAG_BYTES: Final = 16
"""Size of a datagram's authentication tag: an HMAC truncated to 128 bits."""

KEY_BYTES_MIN: Final = 16
"""Minimum size of the shared key. Shorter ones can be guessed from a single datagram."""

STRANGER_FACTOR: Final = 3
"""Largest ratio of reply size to request size for a non-member's address, against amplification attacks."""

HELPED_MAX: Final = 256
"""Maximum number of pending indirect probes on behalf of other members. A new one evicts the oldest."""

FAREWELLS: Final = 8
"""Number of members that a leaving member notifies directly. They spread the news."""

_HEAD_BYTES_MAX: Final = NAME_BYTES_MAX + 64
"""Size of a datagram's header: the sender's name, some numbers and their framing."""

invariant(ASK_AT[-1] < 1.0, "others are asked within the period")
invariant(
    TAG_BYTES + _HEAD_BYTES_MAX + 8 * BUCKETS + RECORD_BYTES_MAX <= DATAGRAM_BYTES_MAX,
    "a member can introduce itself while it compares what it knows",
)

# The bound rises with time, so a member can refute every rumour that others accept.
INCARNATION_AHEAD_MAX: Final = 2**42
"""How far a rumour's incarnation may be ahead of the clock in milliseconds: 139 years, more than any wrong clock."""
