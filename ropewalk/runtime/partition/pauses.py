"""A leader's pause between two records, which allows a consistent cut of several partitions.

    pause = leader.pause(for_s=2.0)
    there = await pause.began()         nothing is written now; callers wait
    …
    await pause.end()                   returns if no other process has led in the meantime

Promise:    a pause expires after `for_s` seconds. If `end` returns, the state that `began` reported was the
            partition's newest for the whole pause.
Checked by: tests/runtime/partition/test_pauses.py
"""

import asyncio
from collections.abc import Awaitable, Callable

from ropewalk.core.chain import Position
from ropewalk.core.consistent_cut import Reached
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.tasks import fail_future, is_set_within, shielded


class Pause:
    """A pause of a leader, from `Leader.pause`.

    `confirm` writes a record to prove that no other process has led.
    """

    def __init__(self, *, for_s: float, log_name: str, confirm: Callable[[], Awaitable[Position]]) -> None:
        self._for_s = for_s
        self._log_name = log_name
        self._confirm = confirm
        self._began: asyncio.Future[Reached] = asyncio.get_running_loop().create_future()
        self._ended = asyncio.Event()
        self._was_cut_short = False

    async def began(self) -> Reached:
        """Wait until writing has stopped, and return the partition's progress."""
        return await shielded(self._began)

    async def end(self) -> None:
        """Resume the leader. Raises NotAccepted if it has already resumed, or another process leads."""
        is_late = self._was_cut_short or not self._began.done()
        self._ended.set()
        if is_late:
            raise NotAccepted(f"{self._log_name} could not pause for long enough.")
        await self._confirm()

    # What the leader does.

    async def make(self, reached: Reached) -> None:
        """Report the partition's progress, and wait until the pause is over."""
        if self._ended.is_set():
            self.cut_short()
            return
        self._began.set_result(reached)
        if not await is_set_within(self._ended, self._for_s):
            self.cut_short()

    def cut_short(self, because: RopewalkError | None = None) -> None:
        """End the pause early, which makes `end` fail."""
        self._was_cut_short = True
        self._ended.set()
        fail_future(self._began, because or NotAccepted(f"{self._log_name} is shutting down.", retry_after_s=1.0))
