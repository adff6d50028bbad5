"""The readers that wait until a partition has applied its log up to a position.

Checked by: tests/runtime/partition/test_reads.py
"""

import asyncio

from ropewalk.core.chain import Position
from ropewalk.errors import RopewalkError


class ReadWaiters:
    """The waiting readers of one partition. `arrived` wakes the loop that releases them."""

    def __init__(self, *, arrived: asyncio.Event) -> None:
        self._arrived = arrived
        self._waiting: list[tuple[Position, asyncio.Future[None]]] = []
        self._failure: RopewalkError | None = None

    @property
    def waiting(self) -> int:
        """The number of waiting readers."""
        return len(self._waiting)

    async def wait_until(self, position: Position) -> None:
        """Wait until the log is applied up to `position`."""
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        reached: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((position, reached))
        self._arrived.set()
        await reached

    def release(self, *, through: Position) -> None:
        """Release the readers whose position is reached, and drop the cancelled ones."""
        waiting = []
        for position, reached in self._waiting:
            if reached.done():
                continue
            if position <= through:
                reached.set_result(None)
            else:
                waiting.append((position, reached))
        self._waiting = waiting

    def fail(self, error: RopewalkError) -> None:
        """Fail all current and future readers with `error`."""
        self._failure = error
        for _, reached in self._waiting:
            if not reached.done():
                reached.set_exception(error)
        self._waiting.clear()
