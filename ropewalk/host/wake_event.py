"""An event that can end another wait early, without a task for each of the two waits.

Checked by: tests/host/test_wake_event.py
"""

import asyncio
from collections.abc import Awaitable, Callable


class WakeEvent(asyncio.Event):
    """An event that also interrupts `wait_or`. Only one task at a time may call that."""

    def __init__(self) -> None:
        super().__init__()
        self._interruption: asyncio.Timeout | None = None

    def set(self) -> None:
        """Set the event, and interrupt `wait_or`."""
        super().set()
        if self._interruption is not None:
            self._interruption.reschedule(asyncio.get_running_loop().time())
            self._interruption = None

    async def wait_or(self, other: Callable[[], Awaitable[None]]) -> None:
        """Wait until the event is set or `other` returns. It always yields to the event loop."""
        await asyncio.sleep(0)
        if self.is_set():
            return
        interruption = asyncio.timeout(None)
        try:
            async with interruption:
                self._interruption = interruption
                await other()
        except TimeoutError:
            if not interruption.expired():
                raise
        finally:
            self._interruption = None
