"""The relief of a saturated leader whose followers can do most of a call's work.

A call costs the leader about four times as much if it arrives there. Yet its own callers are answered soonest, and so
send the most. So the leader gives way to its followers' calls, and asks clients and routers to spread theirs.

Promise:    nothing is delayed while the leader has processor time to spare, or fewer than two followers have calls.
Checked by: tests/runtime/partition/test_relief.py
"""

import asyncio
from math import inf
from typing import Final

from ropewalk.host.linger import Linger

CROWD: Final = 16
"""Fewer callers don't saturate a leader with small calls, and lose more by a further hop than they gain."""

_CROWDED_S: Final = 5.0
"""How long a leader stays crowded. Otherwise its callers would come back as soon as they had relieved it."""

_REPORT_S: Final = 0.5
"""How long a follower's count of calls holds."""

_DELAY_PER_CALL_S: Final = 0.000_06
_DELAY_MAX_S: Final = 0.1
"""The leader's own callers wait for about as long as its followers' do anyway, up to this time."""


class LeaderRelief:
    """One process's view of its load while it leads a partition."""

    def __init__(self) -> None:
        self._now_s, self._linger = asyncio.get_running_loop().time, Linger()
        self._reports: dict[bytes, tuple[float, int]] = {}
        """When each follower has last reported, and its calls in progress."""
        self._crowded_until_s = -inf

    @property
    def is_crowded(self) -> bool:
        """True if callers that have a choice should use any node."""
        return self._now_s() < self._crowded_until_s

    def note_calls(self, calls: int) -> None:
        """Note calls that have arrived together."""
        if calls >= CROWD and self._linger.load() >= 1:
            self._crowded_until_s = self._now_s() + _CROWDED_S

    def note_follower(self, follower: bytes, calls: int) -> None:
        """Note how many calls a follower has in progress."""
        if follower not in self._reports:
            self._forget_silent()
        self._reports[follower] = self._now_s(), calls
        self.note_calls(calls)

    def delay_s(self) -> float:
        """Return how long a crowd of this process's own callers should wait."""
        if len(self._reports) < 2:
            return 0.0
        self._forget_silent()
        counts = [calls for _, calls in self._reports.values()]
        # Beside one follower, the leader's share of the callers is right as it is.
        return min((sum(counts) - max(counts, default=0)) * _DELAY_PER_CALL_S * self._linger.load(), _DELAY_MAX_S)

    def _forget_silent(self) -> None:
        since_s = self._now_s() - _REPORT_S
        self._reports = {follower: each for follower, each in self._reports.items() if each[0] >= since_s}
