"""Tracking of long polls, so that they end when their server stops or their caller leaves.

    waiting = LongPolls()
    with waiting.one(changes=False):
        await something()                 ends when `waiting.close()` is called

Checked by: tests/http/test_long_polls.py, test_server.py, test_reverse_proxy.py, test_disconnect.py
"""

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Final, cast

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.disconnects import CALLER

_GRACE_S: Final = 1.0
"""A caller that has only stopped sending looks like one that has left. It still gets an answer that is ready."""

LONG_POLLS: Final = "ropewalk.long_polls"
"""The ASGI scope key for the server's `LongPolls`, which a streaming response of an operation that `waits` joins."""


class LongPolls:
    """The long polls in progress on one server."""

    def __init__(self) -> None:
        self.is_closing = False
        self._tasks: set[asyncio.Task[object]] = set()

    def close(self) -> None:
        """Abort all long polls, and refuse new ones. Further calls do nothing."""
        if self.is_closing:
            # A poll would take a second cancellation for its owner's, and end without a response.
            return
        self.is_closing = True
        for task in self._tasks:
            task.cancel()

    @contextmanager
    def one(self, *, changes: bool) -> Iterator[None]:
        """Run a long poll in the block, and abort it if the server shuts down.

        A shutdown raises OutcomeUnknown if it interrupts a request that `changes` something, and otherwise
        NotAccepted.
        """
        if self.is_closing:
            raise _stopping()
        task = cast("asyncio.Task[object]", asyncio.current_task())
        self._tasks.add(task)
        try:
            yield
        except asyncio.CancelledError:
            # Only the first to cancel it may be ours: who else wants its end is obeyed.
            if not self.is_closing or task.uncancel():
                raise
            if not changes:
                raise _stopping() from None
            # Who waits for his turn has his place in the queue, or has it already.
            raise OutcomeUnknown("This node is shutting down. The request may have taken effect.") from None
        finally:
            self._tasks.discard(task)


async def while_caller_waits[T](poll: Awaitable[T]) -> T:
    """Await a long poll that changes nothing. Raises NotAccepted soon after its caller has disconnected."""
    if (caller := CALLER.get()) is None:
        return await poll
    try:
        async with asyncio.timeout(None) as limit:
            caller.waits[limit] = lambda _: limit.reschedule(asyncio.get_running_loop().time() + _GRACE_S)
            try:
                return await poll
            finally:
                caller.waits.pop(limit, None)
    except TimeoutError:
        if not limit.expired():
            raise
    raise NotAccepted("The client has closed its side of the connection. Keep it open during a long poll.")


def _stopping() -> NotAccepted:
    return NotAccepted("This node is shutting down. Retry, or use another node.", retry_after_s=1.0)
