"""How long work may linger to form a batch, given the load of the event loop's thread.

    linger = Linger()
    if wait_s := linger.seconds(in_progress=len(unanswered)):
        await asyncio.sleep(wait_s)

A record or a frame has a fixed cost, so larger batches raise capacity. By Little's law, a call in a saturated process
takes as long as the work of all calls in progress. Lingering for a part of that time costs little, since the process
has other work meanwhile. If it runs out of work instead, its load falls, and so does the wait.

Promise:    the wait is at most `LINGER_MAX_S`, and zero at low load or with one call in progress.
Checked by: tests/host/test_linger.py
"""

import asyncio
import threading
from math import inf
from time import thread_time
from typing import Final

LINGER_MAX_S: Final = 0.02
"""The longest wait. A process with its own core reaches it with over 300 calls in progress."""

_LINGER_MIN_S: Final = 0.001
"""The resolution of the event loop's timers."""

_PER_CALL_S: Final = 0.000_06
"""The wait for each other call in progress, in a saturated process: about half the CPU time of a small command."""

_BUSY_LOW: Final = 0.3
_BUSY_HIGH: Final = 0.7
"""The wait grows from nothing to its full length between these shares of time in which the thread is runnable."""

_SLOWDOWN_MAX: Final = 6.0
"""The most by which a shared core lengthens the wait."""

_SAMPLE_S: Final = 0.1


class Linger:
    """The batching delay on the running loop. A loop with virtual time states its load as `simulated_load`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def seconds(self, in_progress: int) -> float:
        """Return how long a batch may wait, given the calls that are queued or were sent and are not yet answered."""
        if in_progress <= 1:
            return 0.0
        wait_s = (in_progress - 1) * _PER_CALL_S * self.load()
        return min(wait_s, LINGER_MAX_S) if wait_s >= _LINGER_MIN_S else 0.0

    def load(self) -> float:
        """Return the recent load of the loop's thread, on the scale of `load_of`."""
        simulated: float | None = getattr(self._loop, "simulated_load", None)
        return _THREAD.load(self._loop.time()) if simulated is None else simulated


def current_load() -> float:
    """Return the recent load of the running loop's thread."""
    return Linger().load()


def load_of(*, elapsed_s: float, running_s: float, queued_s: float) -> float:
    """Return 0 for a mostly idle thread, 1 for one that fills a core, and N for one that gets an Nth of a core."""
    runnable_s = running_s + queued_s
    saturation = (runnable_s / elapsed_s - _BUSY_LOW) / (_BUSY_HIGH - _BUSY_LOW)
    if saturation <= 0 or running_s <= 0:
        return 0.0
    return min(saturation, 1.0) * min(runnable_s / running_s, _SLOWDOWN_MAX)


class _ThreadLoad(threading.local):
    """A moving average of the thread's load. It is sampled on demand, so an idle process pays nothing."""

    def __init__(self) -> None:
        self._sampled_s, self._running_s, self._queued_s, self._load = -inf, 0.0, 0.0, 0.0

    def load(self, now_s: float) -> float:
        if (elapsed_s := now_s - self._sampled_s) >= _SAMPLE_S:
            running_s, queued_s = thread_time(), _run_queue_s() or self._queued_s
            latest = load_of(
                elapsed_s=elapsed_s, running_s=running_s - self._running_s, queued_s=queued_s - self._queued_s
            )
            self._load = latest + (self._load - latest) * 0.5 ** (elapsed_s / _SAMPLE_S)
            self._sampled_s, self._running_s, self._queued_s = now_s, running_s, queued_s
        return self._load


_THREAD: Final = _ThreadLoad()


def _run_queue_s() -> float:
    """Return how long this thread has waited for a core, or 0 if the system doesn't tell. Only Linux does."""
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            return int(file.read(64).split()[1]) / 1e9
    except OSError, IndexError, ValueError:
        return 0.0
