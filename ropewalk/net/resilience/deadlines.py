"""Deadline propagation: a deadline is a local clock time, and is sent on as the seconds remaining.

Clocks differ, so what travels is how long is left and not when it ends. Each hop keeps a margin for itself.

    state     event                 becomes   which means
    open      time passes           open      less is left
    open      its moment comes      passed    nothing is left
    open      a hop with room       open      it ends a margin earlier
    open      a hop without room    passed    nothing is left, and nothing is sent
    open      an earlier one        open      it ends when that one does
    open      a later one           open      it ends when it did
    passed    a hop with room       passed    nothing is left

Promise:    no step makes a deadline later: what is left at the end of a chain of calls is less than at its beginning.
Not given:  anything about the time that a request spends on the wire; the margin is for that.
Checked by: tests/net/resilience/test_deadlines.py
"""

import math
from typing import Final

import msgspec

from ropewalk.net.resilience.limits import HOP_LEAST_S, HOP_MARGIN_S

HEADER: Final = "Ropewalk-Deadline"
"""The header of a request that says how many seconds its caller waits at most."""


class Deadline(msgspec.Struct, frozen=True, order=True):
    """A deadline, in seconds on this process's own clock."""

    at_s: float

    def left_s(self, now_s: float) -> float:
        """Return the seconds left until the deadline, or zero if it has passed."""
        return max(0.0, self.at_s - now_s)

    def has_passed(self, now_s: float) -> bool:
        """Return True if the deadline has passed."""
        return self.at_s <= now_s

    def sooner(self, other: Deadline) -> Deadline:
        """Return the earlier of this deadline and `other`."""
        return min(self, other)

    def for_next_hop(self, now_s: float, *, margin_s: float = HOP_MARGIN_S) -> Deadline:
        """Return the deadline to propagate: earlier by the margin, or already passed if too little time is left."""
        onward = Deadline(self.at_s - margin_s)
        return onward if onward.left_s(now_s) >= HOP_LEAST_S else Deadline(min(self.at_s, now_s))

    def header(self, now_s: float) -> str:
        """Return the `Ropewalk-Deadline` header value: the seconds left, rounded down so that it never grows."""
        return f"{math.floor(self.left_s(now_s) * 1000) / 1000:.3f}"


def deadline_in(seconds: float, *, now_s: float) -> Deadline:
    """Return a deadline `seconds` from now."""
    return Deadline(now_s + seconds)
