"""A bulkhead for one target: it limits the calls in flight, and the calls that queue for a slot.

A target that hangs holds the calls that it has. It must not hold those to other targets, nor this process's memory.

    state     event              becomes   answer
    free      a call             free      runs
    free      the last call      full      runs
    full      a call             waiting   waits
    full      an end             free      nobody is next
    waiting   the last place     packed    waits
    waiting   an end             full      one is next
    waiting   a wait given up    full      -
    packed    a call             packed    refused
    packed    an end             waiting   one is next

Promise:    never more under way, or waiting, than the bounds.
Checked by: tests/net/resilience/test_bulkhead.py
"""

import enum

from ropewalk.errors import invariant
from ropewalk.net.resilience.limits import BULKHEAD_RUNNING_MAX, BULKHEAD_WAITING_MAX


class Entry(enum.Enum):
    """The result of requesting a slot: run, wait or refused."""

    RUNS = "runs"
    WAITS = "waits"
    REFUSED = "refused"


class Bulkhead:
    """Counts of running and waiting calls. The caller manages the queue itself."""

    def __init__(self, *, running_max: int = BULKHEAD_RUNNING_MAX, waiting_max: int = BULKHEAD_WAITING_MAX) -> None:
        self.running = 0
        self.waiting = 0
        self._running_max = running_max
        self._waiting_max = waiting_max

    @property
    def runs_next(self) -> bool:
        """True if a call would run at once."""
        return self.running < self._running_max

    def enter(self) -> Entry:
        """Admit, queue or refuse a new call."""
        if self.runs_next:
            self.running += 1
            return Entry.RUNS
        if self.waiting < self._waiting_max:
            self.waiting += 1
            return Entry.WAITS
        return Entry.REFUSED

    def leave(self) -> bool:
        """End a call. Return True if its slot passes to the longest-waiting call, which now runs."""
        invariant(self.running > 0, "a call that ends was under way")
        if self.waiting:
            self.waiting -= 1
            return True
        self.running -= 1
        return False

    def give_up(self) -> None:
        """Remove a call from the queue."""
        invariant(self.waiting > 0, "a call that waits no longer did wait")
        self.waiting -= 1
