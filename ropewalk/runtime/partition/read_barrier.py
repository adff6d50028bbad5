"""A leader's short wait between two records, while readers take snapshots of several partitions at one moment.

Unlike a backup's pause it is shared, so readers that hold partitions in different orders can't deadlock.

Promise:    the leader goes on after the longest `for_s` of its holders, however many join. If `release` returns, the
            applied state was the partition's newest since `hold` returned.
Checked by: tests/app/state_machine/spanning_commands/test_queries.py
"""

import asyncio
import os
from collections.abc import Awaitable, Callable

from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import is_set_within


class ReadBarrier:
    """One leader's barrier. `confirm` proves that no other process has led. `holds` has each holder's limit."""

    def __init__(self, log_name: str, *, arrived: asyncio.Event, confirm: Callable[[], Awaitable[object]]) -> None:
        self._log_name, self._arrived, self._confirm = log_name, arrived, confirm
        self.holds: dict[bytes, float] = {}
        self._reached, self._changed = asyncio.Event(), asyncio.Event()

    async def hold(self, for_s: float) -> bytes:
        """Wait until the leader has applied all that it has written, and return the id for `release`."""
        self.holds[id_ := os.urandom(8)] = for_s
        self._arrived.set()
        try:
            if not await is_set_within(self._reached, for_s):
                raise NotAccepted(f"{self._log_name} did not finish its record within {for_s:.3g} s.")
        except NotAccepted, asyncio.CancelledError:
            self._remove(id_)
            raise
        return id_

    async def release(self, id_: bytes) -> None:
        """End a hold. Raises NotAccepted if it has expired, or another process leads."""
        if not self._remove(id_):
            raise NotAccepted(f"{self._log_name} could not wait for long enough.")
        await self._confirm()

    async def wait(self) -> None:
        """Keep the leader's loop here while there are holds."""
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        self._reached.set()
        try:
            while self.holds and (left_s := began_s + max(self.holds.values()) - now_s()) > 1e-6:
                self._changed.clear()
                await is_set_within(self._changed, left_s)
        finally:
            self._reached.clear()
            self.holds.clear()

    def _remove(self, id_: bytes) -> bool:
        self._changed.set()
        return self.holds.pop(id_, None) is not None
