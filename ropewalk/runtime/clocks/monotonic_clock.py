"""A clock that keeps advancing when the system clock is set back.

Timers, sessions and retries take their time from a partition's records, and that time never decreases. A leader's
system clock may be behind it, because it was set back, used to be ahead, or is another machine's. The leader then
continues by the monotonic clock, slightly slowed so that the system clock catches up.

    system clock     12:00  12:01  11:02  11:03  …  03:01  03:02
    this clock       12:00  12:01  12:02  12:03  …  03:01  03:02       one hour is made up in 16 hours

Promise:    until `restart`, a reading is never lower than one before; while time passes, so does this clock's.
Not given:  that a clock that was set forward is noticed: see `ropewalk.runtime.clocks.guarded_clock`.
Checked by: tests/runtime/clocks/test_monotonic_clock.py
"""

from collections.abc import Callable
from typing import Final

_NANOSECONDS: Final = 1_000_000_000

_SLOWER: Final = 16
"""The clock runs slow by 1/16 until the system clock has caught up: a timer of 10 s takes 10.7 s."""


class SteadyClock:
    """A clock, in nanoseconds since 1970, that never goes back.

    If `system_ns` returns 0, time stands still.
    """

    def __init__(self, system_ns: Callable[[], int], *, now_s: Callable[[], float]) -> None:
        self._system_ns = system_ns
        self._now_s = now_s
        # Where it goes on from by the monotonic clock: what it said last, or when it began to be ahead.
        self._from_ns = 0
        self._from_s = now_s()
        self.behind_s = 0.0
        """How far the system clock was behind this clock at the last reading."""

    def now_ns(self, *, least_ns: int = 0) -> int:
        """Return the time, but no earlier than `least_ns`, such as a partition's current time."""
        system_ns, now_s = self._system_ns(), self._now_s()
        if not self.behind_s and system_ns >= max(self._from_ns, least_ns):
            self._from_ns, self._from_s = system_ns, now_s
            return system_ns
        passed_ns = int((now_s - self._from_s) * _NANOSECONDS) if system_ns else 0
        time_ns = self._from_ns + passed_ns - passed_ns // _SLOWER
        if time_ns < max(system_ns, least_ns):
            time_ns = max(system_ns, least_ns)
            self._from_ns, self._from_s = time_ns, now_s
        self.behind_s = (time_ns - system_ns) / _NANOSECONDS if system_ns else 0.0
        return time_ns

    def restart(self, *, from_ns: int) -> None:
        """Forget all earlier readings, and continue from a partition's time."""
        system_ns = self._system_ns()
        self._from_ns, self._from_s = from_ns, self._now_s()
        self.behind_s = max(0, from_ns - system_ns) / _NANOSECONDS if system_ns else 0.0

    def left_s(self, until_ns: int, *, least_ns: int = 0) -> float:
        """Return the seconds until this clock reaches `until_ns`; 0 or less if it has.

        `least_ns` is as in `now_ns`.
        """
        left_s = (until_ns - self.now_ns(least_ns=least_ns)) / _NANOSECONDS
        return left_s * _SLOWER / (_SLOWER - 1) if self.behind_s else left_s
