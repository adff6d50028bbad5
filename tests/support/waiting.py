"""The one way in which tests poll for what a server, a timer or another process changes.

    await until(lambda: replica.leads)

    wait = Wait()                                  where the condition awaits, or the loop does more
    while (await node.get("a")).value != 3:
        await wait.pause()

Each wait has a limit in real time, and fails with the source of its condition. It pauses between two looks, or it
would take a core from what it waits for. A pause of 0 only yields, so it misses no state and moves no virtual clock.

Checked by: tests/support/test_waiting.py
"""

import asyncio
import inspect
import linecache
import sys
import time
from random import random

PAUSE_S = 0.005
LIMIT_S = 180


class Wait:
    """A bounded wait. A failure names `what`, by default the code where the wait began."""

    def __init__(self, what="", *, limit_s=LIMIT_S, frame=None):
        frame = frame or sys._getframe(1)
        self._what, self._file, self._line = what, frame.f_code.co_filename, frame.f_lineno
        self._limit_s, self._ends_s = limit_s, time.monotonic() + limit_s

    async def pause(self, seconds=PAUSE_S):
        """Pause a coroutine, or fail at the limit."""
        self._check()
        await asyncio.sleep(seconds)

    def pause_sync(self, seconds=PAUSE_S):
        """Pause a thread, or fail at the limit."""
        self._check()
        time.sleep(seconds)

    def _check(self):
        if time.monotonic() >= self._ends_s:
            source = " ".join(linecache.getline(self._file, self._line + each).strip() for each in range(2))
            raise AssertionError(f"Waited {self._limit_s} s at {self._file}:{self._line} for: {self._what or source}")


async def until(condition, *, every_s=PAUSE_S, **options):
    """Return the first true result of a plain or asynchronous function."""
    wait = Wait(**options, frame=sys._getframe(1))
    while not (result := await each if inspect.isawaitable(each := condition()) else each):
        await wait.pause(every_s)
    return result


def until_sync(condition, *arguments, every_s=PAUSE_S, **options):
    """Return the first true result of a function."""
    wait = Wait(**options, frame=sys._getframe(1))
    while not (result := condition(*arguments)):
        wait.pause_sync(every_s)
    return result


async def pause() -> None:
    """Pause a load between two calls."""
    await asyncio.sleep(PAUSE_S)


async def pause_up_to(seconds: float) -> None:
    """Wait for a random time between two calls of a load. Nothing may depend on how long it is."""
    await asyncio.sleep(random() * seconds)


def pause_thread() -> None:
    """Pause a load's thread between two calls."""
    time.sleep(PAUSE_S)
