"""A system clock that ignores forward jumps until they are confirmed.

A partition's time never falls, so one record with a wrong time fires every timer before that time, and leaves the
partition ahead. This clock compares the system clock with the machine's uptime, which nobody can set and which
includes suspend. After a jump it continues by the uptime, until the jump has lasted or other nodes confirm it.

    system clock   12:00  12:01  next year  next year  12:04          12:00  13:01  …  13:10  13:11
    this clock     12:00  12:01  12:02      12:03      12:04          12:00  12:01  …  12:10  13:11

Promise:    a forward jump of more than `JUMP_S` changes no reading until it has lasted as long as it is large, or
            `WAIT_MAX_S`, or most nodes have the same time.
Not given:  that a node without other nodes notices a clock that was wrong at its start; that readings never fall
            (`ropewalk.runtime.clocks.monotonic_clock` adds that).
Checked by: tests/runtime/clocks/test_guarded_clock.py
"""

from collections.abc import Callable, Sequence
from typing import Final

from ropewalk.host import system

JUMP_S: Final = 2
"""The largest clock step that is followed at once, and the tolerance between nodes' clocks.

A leap second is smaller.
"""

WAIT_MAX_S: Final = 600
"""The longest time that a forward jump is ignored.

NTP or an operator has this long to correct the clock. A single node also keeps the old time this long after a forward
correction.
"""

_NANOSECONDS: Final = 1_000_000_000
_JUMP_NS: Final = JUMP_S * _NANOSECONDS


class GuardedClock:
    """A callable clock, in nanoseconds since 1970, that ignores unconfirmed forward jumps.

    Internally, an offset is a time minus the uptime.
    """

    def __init__(
        self,
        system_ns: Callable[[], int] = system.now_ns,
        *,
        uptime_ns: Callable[[], int] = system.uptime_ns,
        wait_max_s: int = WAIT_MAX_S,
    ) -> None:
        self.system_ns = system_ns
        self.wait_max_s = wait_max_s
        self._uptime_ns = uptime_ns
        self._system_offset_ns = self._trusted_offset_ns = self._read()[1]
        self._waits_since_ns = 0
        # A clock that was set back by mistake may return to where it was, for a while.
        self._former_offset_ns = self._former_until_ns = 0
        self.ignored_ns = 0
        """How far the system clock was ahead of this one at the last reading."""

    def __call__(self) -> int:
        """Return the time."""
        time_ns = self.system_ns()
        offset_ns = time_ns - self._uptime_ns()
        if not self.ignored_ns and abs(offset_ns - self._trusted_offset_ns) <= _JUMP_NS:
            self._system_offset_ns = self._trusted_offset_ns = offset_ns
            return time_ns
        return self._after_step()

    def compare(self, leads_ns: Sequence[int], *, is_starting: bool = False) -> None:
        """Adjust this clock to the majority of nodes.

        `leads_ns` says how far the system clock is ahead of each other node's. Two nodes that differ have no
        majority: a node that `is_starting` then takes the other's time, as if its own clock had just jumped.
        """
        if not leads_ns:
            return
        self()
        majority_lead_ns = sorted(leads_ns)[(len(leads_ns) - 1) // 2]
        if majority_lead_ns <= _JUMP_NS:
            self._trusted_offset_ns, self.ignored_ns = self._system_offset_ns, 0
        elif is_starting or len(leads_ns) > 1:
            # The others may be wrong too, but time that is behind can catch up later.
            self._waits_since_ns = self._uptime_ns()
            if majority_lead_ns > self.ignored_ns + _JUMP_NS:
                self._trusted_offset_ns = self._system_offset_ns - majority_lead_ns
                self._former_until_ns, self.ignored_ns = 0, majority_lead_ns

    def _after_step(self) -> int:
        uptime_ns, offset_ns = self._read()
        wait_max_ns = self.wait_max_s * _NANOSECONDS
        if abs(offset_ns - self._system_offset_ns) > _JUMP_NS:
            self._waits_since_ns = uptime_ns
        self._system_offset_ns = offset_ns
        jump_ns = offset_ns - self._trusted_offset_ns
        has_former = uptime_ns < self._former_until_ns
        if jump_ns < -_JUMP_NS and not has_former:
            self._former_offset_ns, self._former_until_ns = self._trusted_offset_ns, uptime_ns + wait_max_ns
        has_returned = has_former and offset_ns <= self._former_offset_ns + _JUMP_NS
        has_lasted = uptime_ns - self._waits_since_ns >= min(jump_ns, wait_max_ns)
        if jump_ns <= _JUMP_NS or has_returned or has_lasted:
            self._trusted_offset_ns = offset_ns
        self.ignored_ns = offset_ns - self._trusted_offset_ns
        return uptime_ns + self._trusted_offset_ns

    def _read(self) -> tuple[int, int]:
        """Return the uptime and the system clock's offset, retrying if the process froze in between."""
        while True:
            before_ns, time_ns, uptime_ns = self._uptime_ns(), self.system_ns(), self._uptime_ns()
            if uptime_ns - before_ns < _JUMP_NS // 2:
                return uptime_ns, time_ns - uptime_ns


def guarded(clock_ns: Callable[[], int], *, shared: Callable[[], int] | None = None) -> Callable[[], int]:
    """Return a `GuardedClock` if `clock_ns` is the system clock, or else `clock_ns` (a test's clock).

    A `shared` guard is reused, since a node's guard consults other nodes.
    """
    if clock_ns is not system.now_ns:
        return clock_ns
    return shared if isinstance(shared, GuardedClock) else GuardedClock()
