"""The bounds on a replica's long queries: how many run at once, and that none goes on for a caller who has left.

Checked by: tests/app/state_machine/test_long_queries.py, tests/app/reports/test_limits.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from ropewalk.app.database.limits import REPORTS_MAX
from ropewalk.errors import NotAccepted
from ropewalk.net.disconnects import CALLER

_GRACE_S: Final = 1.0
"""A client may close only its sending side, and still read. So a query that ends this soon is answered."""


class TooManyReports(NotAccepted):
    """A query with SQL is refused, because many others wait for the process for SQL."""


class QueryPlaces:
    """Places for some queries that give way. A report leaves its place, since it mostly waits for another process."""

    def __init__(self, count: int) -> None:
        self._free, self._reports = asyncio.Semaphore(count), 0

    @asynccontextmanager
    async def place(self) -> AsyncIterator[Callable[[], None]]:
        """Wait for a place, and yield the function with which the query becomes a report."""
        is_report = False

        def become_report() -> None:
            nonlocal is_report
            if is_report:
                return
            if self._reports >= REPORTS_MAX:
                raise TooManyReports(f"{REPORTS_MAX} queries already wait for SQL. Retry later.", retry_after_s=1.0)
            is_report = True
            self._reports += 1
            self._free.release()

        await self._free.acquire()
        try:
            yield become_report
        finally:
            if is_report:
                self._reports -= 1
            else:
                self._free.release()


@asynccontextmanager
async def while_caller_stays() -> AsyncIterator[None]:
    """Cancel the block, and raise NotAccepted, if the connection that it runs for closes."""
    if (caller := CALLER.get()) is None:
        yield
        return
    timeout = asyncio.timeout(None)
    try:
        async with timeout:
            caller.waits[timeout] = lambda _: timeout.reschedule(asyncio.get_running_loop().time() + _GRACE_S)
            yield
    except TimeoutError:
        if not timeout.expired():
            raise
        raise caller_has_left() from None
    finally:
        caller.waits.pop(timeout, None)


def caller_has_left() -> NotAccepted:
    """Return the error of a query that was ended with its connection."""
    return NotAccepted("The query was ended, because its caller has closed the connection.")
