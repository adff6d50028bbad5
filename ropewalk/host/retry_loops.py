"""Loops that retry an operation until it succeeds, such as following a log.

    await retry(read, pause_s=(0.1, 0.5, 2.0), within_s=10)         silent; the last pause repeats
    await RetryLoop("View totals: ", pause_s=1.0).run(follow)       logs each new error once

The operation must be safe to repeat. Requests on behalf of a caller use `ropewalk.net.resilience.retries` instead,
which has a retry budget and jitter.

Checked by: tests/host/test_retry_loops.py
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import chain, count, repeat
from typing import TypeVar

from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError

T = TypeVar("T")

LOG = logging.getLogger("ropewalk")

Errors = type[Exception] | tuple[type[Exception], ...]


async def retry[T](
    attempt: Callable[[], Awaitable[T]],
    *,
    pause_s: float | Sequence[float],
    on: Errors = (NotAccepted, OutcomeUnknown),
    within_s: float = math.inf,
    failed: Callable[[Exception, int], None] = lambda _, __: None,
) -> T:
    """Call `attempt` until it raises none of the errors `on`, and return its result.

    An error after `within_s` is raised. Each earlier one is passed to `failed`, with the number of its attempt.
    """
    now_s = asyncio.get_running_loop().time
    ends_s, attempts = now_s() + within_s, count(1)
    pauses_s = schedule(pause_s if isinstance(pause_s, Sequence) else [pause_s])
    while True:
        try:
            return await attempt()
        except on as error:
            if now_s() > ends_s:
                raise
            failed(error, next(attempts))
        await asyncio.sleep(next(pauses_s))


class RetryLoop:
    """A `retry` without a deadline that logs `prefix` and the error, unless that is the current `failure` already.

    With `warns_once` it logs only the first error of an outage. Loops with the same list as `group` don't log each
    other's errors again.
    """

    def __init__(
        self,
        prefix: str,
        *,
        pause_s: float,
        on: Errors = RopewalkError,
        warns_once: bool = False,
        group: list[RetryLoop] | None = None,
    ) -> None:
        self.failure: Exception | None = None
        """The last error. An attempt that runs for ever sets this to None when it makes progress."""
        self._prefix = prefix
        self._pause_s = pause_s
        self._on = on
        self._warns_once = warns_once
        self._group = [] if group is None else group
        self._group.append(self)

    async def run(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Call `attempt` until it returns, and return its result."""
        result = await retry(attempt, pause_s=self._pause_s, on=self._on, failed=lambda error, _: self.report(error))
        self.failure = None
        return result

    def report(self, error: Exception) -> None:
        """Record an error, and log it if it is new. An unexpected one is logged with its traceback."""
        known = [str(loop.failure) for loop in self._group if loop.failure is not None]
        if str(error) not in known and not (known and self._warns_once):
            trace = None if isinstance(error, RopewalkError) else error
            LOG.warning("%s%s (trying every %s s)", self._prefix, error, self._pause_s, exc_info=trace)
        self.failure = error


def schedule(pauses_s: Sequence[float]) -> Iterator[float]:
    """Yield the pauses, and then the last one for ever."""
    return chain(pauses_s, repeat(pauses_s[-1]))
