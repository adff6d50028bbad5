"""A deterministic event loop with virtual time and seeded scheduling.

It never sleeps: when all tasks are waiting, the clock jumps to the next timer. Tasks that are ready together run in
an order that the seed decides, since asyncio's first-come-first-served order would hide most races.

Promise:    the same seed gives the same run, in any process.
Not given:  sockets, threads, other processes: what needs them is proved in real time.
Checked by: tests/testing/test_virtual_time.py
"""

import asyncio
import os
import random
import selectors
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from itertools import count
from random import Random
from typing import Any, TypeVar, TypeVarTuple

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_EPOCH_NS = 1_700_000_000_000_000_000
_TURNS_MAX = 200_000
"""The most turns of the loop per virtual second. The busiest simulations take a twentieth of that."""


class Deadlock(RuntimeError):
    """All tasks are waiting, and no timer is set."""


class Livelock(RuntimeError):
    """Tasks keep running while virtual time hardly advances."""


class _NoWait(selectors.SelectSelector):
    """A selector that advances the loop's virtual time instead of waiting."""

    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__()
        self._loop = loop
        self._second = 0
        self._turns = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise Deadlock("every task waits, and no timer is set")
        self._loop.now_s += max(0.0, timeout)
        if self._second != int(self._loop.now_s):
            self._second, self._turns = int(self._loop.now_s), 0
        self._turns += 1
        if self._turns > _TURNS_MAX:
            self._turns = 0  # The loop runs again to cancel its tasks.
            raise Livelock(f"{_TURNS_MAX} turns of the event loop within one second: a task never waits")
        return []


class _NumberedTask(asyncio.Task[T]):
    """A task that hashes by its number, since asyncio cancels a group's tasks in set order."""

    def __init__(self, coroutine: Coroutine[Any, Any, T], *, number: int, loop: VirtualLoop, **options: Any) -> None:
        self._number = number
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop with virtual time from 0. With `shuffle`, ready callbacks run in random order."""

    def __init__(self, shuffle: Random | None = None) -> None:
        self.now_s = 0.0
        self.simulated_load = 0.0
        """The load that `ropewalk.host.linger` sees. At 20, even two calls linger."""
        self._shuffle = shuffle
        self._tasks = count()
        super().__init__(_NoWait(self))
        self.set_task_factory(self._new_task)

    def time(self) -> float:
        """Return the virtual seconds since the loop began."""
        return self.now_s

    def now_ns(self) -> int:
        """Return the virtual time in nanoseconds since 1970."""
        return _EPOCH_NS + int(self.now_s * 1e9)

    def leap(self, seconds: float) -> None:
        """Advance the clock by `seconds` without running anything."""
        self.now_s += seconds

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback: as usual, or with `shuffle` at a random moment of the next microsecond."""
        if self._shuffle is None:
            return super().call_soon(callback, *args, context=context)
        return self.call_at(self.now_s + self._shuffle.random() * 1e-6, callback, *args, context=context)

    def _new_task(self, _: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        return _NumberedTask(coroutine, number=next(self._tasks), loop=self, **options)


def run_virtual[T](main: Coroutine[Any, Any, T], *, shuffle: Random | None = None) -> T:
    """Run a coroutine to its end in virtual time."""
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(shuffle)) as runner:
        return runner.run(main)


def virtual_loop() -> VirtualLoop:
    """Return the running virtual-time loop. Raises TypeError outside a simulation."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, VirtualLoop):
        raise TypeError("A simulation needs virtual time. Start it with run_virtual.")
    return loop


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Make `uuid4`, `random` and `secrets` repeatable in the block."""
    sources, state = (os.urandom, vars(random)["_urandom"]), random.getstate()
    vars(os)["urandom"] = vars(random)["_urandom"] = Random(seed).randbytes
    random.seed(seed)
    try:
        yield
    finally:
        vars(os)["urandom"], vars(random)["_urandom"] = sources
        random.setstate(state)
