"""A busy leader's wait for more calls and messages before a record, or for more batches of Strong queries.

On a fast disk, few calls arrive during an append, and the fixed cost of small records takes much of a core. So a
leader lingers until half of the work that it lately had in progress is waiting. Callers that each wait for a reply
always bring that much, so they form two groups, of which one runs while the other is written.

Promise:    a wait lasts no longer than `ropewalk.host.linger` allows; a caller that has been alone for one record
            never waits.
Checked by: tests/runtime/partition/test_group_commit.py
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ropewalk.host.linger import Linger

_TARGET_SHARE: Final = 0.5

_PEAK_DECAY: Final = 0.99
"""The factor by which the peak falls with each record."""

_MISS_WEIGHT: Final = 0.2
"""How far the target moves towards the size that a whole wait has reached."""

PEAK_MAX: Final = 64
"""A record costs as much as about four small commands, so waiting for more than 32 loses more than it saves."""


class GroupCommit:
    """The size at which a leader's next record is worth writing.

    `waiting` counts the calls and messages for that record. `is_urgent` ends a wait. `arrived` is set when either
    may have changed. No record waits for more than half of `peak_max`.
    """

    def __init__(
        self,
        arrived: asyncio.Event,
        *,
        waiting: Callable[[], int],
        is_urgent: Callable[[], bool],
        peak_max: Callable[[], int] = lambda: PEAK_MAX,
    ) -> None:
        self._arrived, self._waiting, self._is_urgent, self._peak_max = arrived, waiting, is_urgent, peak_max
        self._loop, self._linger = asyncio.get_running_loop(), Linger()
        self._peak, self._last = 0.0, 0
        self._is_over = False

    def note_record(self, size: int) -> None:
        """Note a committed record of `size` calls and messages, before it is answered."""
        self._last = size + self._waiting()
        self._peak = max(min(self._last, self._peak_max()), self._peak * _PEAK_DECAY)

    def delay_s(self) -> float:
        """Return the longest time for which the next record should wait, or 0 to write it now."""
        if self._last <= 1 or not self._is_short():
            return 0.0
        return self._linger.seconds(int(self._peak))

    async def gather(self, delay_s: float) -> float:
        """Wait up to `delay_s` for the record to fill, and return how much of that time was used."""
        began_s, self._is_over = self._loop.time(), False
        timer = self._loop.call_later(delay_s, self._time_out, self._waiting())
        try:
            while not self._is_over and self._is_short():
                self._arrived.clear()
                await self._arrived.wait()
        finally:
            timer.cancel()
        return min(delay_s, self._loop.time() - began_s)

    def _is_short(self) -> bool:
        return 0 < self._waiting() < int(self._peak * _TARGET_SHARE) and not self._is_urgent()

    def _time_out(self, waiting_before: int) -> None:
        self._is_over, waiting = True, self._waiting()
        # If nothing came, the other work may depend on this record, as in a queue for one lock.
        weight = _MISS_WEIGHT if waiting > waiting_before else 1.0
        self._peak -= weight * max(0.0, self._peak - waiting / _TARGET_SHARE)
        self._arrived.set()
