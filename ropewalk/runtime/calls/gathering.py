"""A busy leader's wait for further Strong queries, so that those of several senders share a confirming record.

Each of many senders has only a few queries for one leader, and a record of a shared log costs more than those do.
Group commit can't wait for them, since only the senders know how many callers there are.

Promise:    only a busy process waits, as `ropewalk.host.linger` says; the queries of a sender that has few callers
            never wait; work runs in the order of its arrival.
Checked by: tests/runtime/calls/test_gathering.py
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ropewalk.host.linger import Linger

_SHARE: Final = 0.3
"""A wait ends at this share of a sender's callers. Senders gather most others, so more would stall both."""

_LINGERS: Final = 3
"""The longest wait, in multiples of a record's. Senders gather their calls for as long."""


class Gathering:
    """The work that waits in one process, for all of its partitions."""

    def __init__(self) -> None:
        self._loop, self._linger = asyncio.get_running_loop(), Linger()
        self._work: list[Callable[[], None]] = []
        self._calls = 0
        self._timer: asyncio.TimerHandle | None = None

    def add(self, work: Callable[[], None], *, calls: int, callers: int) -> None:
        """Run the work for some calls now or soon. Their sender has so many `callers` in progress."""
        self._work.append(work)
        self._calls += calls
        if self._calls >= callers * _SHARE:
            self.flush()
        elif self._timer is None:
            if wait_s := self._linger.seconds(callers):
                self._timer = self._loop.call_later(wait_s * _LINGERS, self.flush)
            else:
                self.flush()

    def flush(self) -> None:
        """Run the work that waits."""
        if self._timer is not None:
            self._timer.cancel()
        waiting, self._work, self._calls, self._timer = self._work, [], 0, None
        for work in waiting:
            work()
