"""A follower's share of an overloaded leader. The follower refuses the rest itself.

A refusal costs the leader about as much as a command, and the callers come again at once. So without this window,
each further node would lower the cluster's rate.

Promise:    a call is refused here only shortly after the leader has refused one that was at least as important.
Checked by: tests/runtime/calls/test_overload_window.py
"""

from math import inf
from typing import Final

from ropewalk.errors import NotAccepted
from ropewalk.net.resilience.admission import Priority

_CLOSED_MAX_S: Final = 0.1
"""The longest time for which a refusal counts. The leader's limit grows only while it meets further calls."""


class OverloadWindow:
    """The count of a process's `unanswered` requests to one partition's leader, and its limit after a `refusal`."""

    def __init__(self) -> None:
        self.unanswered = 0
        self.refusal = NotAccepted("The partition is overloaded.")
        self._limit, self._priority, self._ends_s = 0, Priority.BULK, -inf

    def admit(self, count: int, priority: Priority, now_s: float) -> int:
        """Return how many of so many requests may be sent, and count those as unanswered."""
        if now_s < self._ends_s and priority >= self._priority:
            count = min(count, max(0, self._limit - self.unanswered))
        self.unanswered += count
        return count

    def note_refusals(self, refusal: NotAccepted, count: int, priority: Priority, now_s: float) -> None:
        """Lower the limit to the requests that the leader has accepted. Call it before these are answered."""
        self.refusal, self._limit, self._priority = refusal, max(1, self.unanswered - count), priority
        self._ends_s = now_s + min(refusal.retry_after_s, _CLOSED_MAX_S)
