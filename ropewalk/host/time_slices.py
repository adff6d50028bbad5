"""Time slices for long functions that share an event loop with other work: generators, or those in `run_suspendable`.

    slice ── pause ── slice ── pause ── …

A pause is two turns of an idle loop, and at least as long as a short slice on a busy one. All functions of a loop
take turns, so a pause follows each slice however many run. If it leaves no work, the next slice is longer.

Checked by: tests/host/test_time_slices.py, tests/app/state_machine/test_long_queries.py,
            tests/app/node/preflight/test_sliced_checks.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import closing
from functools import partial
from itertools import count
from time import monotonic, thread_time
from typing import Final, cast
from weakref import WeakValueDictionary

from ropewalk.host.suspendable import wait_on_loop

SLICE_S: Final = 0.001
"""A call takes several turns of the loop and of a writer's thread, and may wait for one slice before each."""

_CALM_SLICE_S: Final = 0.004
"""The slice after a pause in which the loop ran out of work. Switching threads costs a third of a short slice."""

_CONSIDERATE_SLICE_S: Final = 0.002
"""The same for a considerate function, while there are calls. A command waits for about three slices."""

_SLICE_MAX_S: Final = 0.008
"""Slices grow with the pauses up to this length, so that a saturated loop doesn't starve the functions."""

_IDLE_TURNS: Final = 2
"""The first turn polls the sockets, and the second runs the tasks that they have woken."""

_IDLE_TURNS_S: Final = 0.000_2
"""If those turns take more processor time, the loop counts as busy for `_BUSY_S`."""

_BUSY_S: Final = 0.02

_CALM_SHARE: Final = 0.75
"""A busy loop has run out of work if it has used less than this share of the pause that follows those turns."""

_LATE_S: Final = 0.003
"""If that pause takes longer, the loop's thread may have used little only because it got no processor."""

_FIRST_SLICE_S: Final = 0.02
"""The first slice in `run_in_slices`. Most of its functions end within that, and never pause."""

_VIRTUAL_STEP_S: Final = 0.000_1
"""In virtual time each reading of the clock takes this long, so that a simulation repeats exactly."""


class TimeSlices:
    """The turns of one event loop's long functions. `clock` measures their slices."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.is_virtual = hasattr(loop, "simulated_load")
        self.clock: Callable[[], float] = count(0.0, _VIRTUAL_STEP_S).__next__ if self.is_virtual else monotonic
        self._turn = asyncio.Lock()
        self._busy_until_s = 0.0

    def give_way(self, *, is_considerate: bool = False) -> float:
        """Suspend the calling function until its next slice, and return the `clock` at which that ends."""
        slice_s = wait_on_loop(partial(self.pause, is_considerate=is_considerate))
        return self.clock() + slice_s

    async def pause(self, *, is_considerate: bool = False) -> float:
        """Let other work run, and return the length of the next slice."""
        async with self._turn:
            began_s = self._loop.time()
            used_s = thread_time()
            for _ in range(_IDLE_TURNS):
                await asyncio.sleep(0)
            if self.is_virtual or thread_time() - used_s > _IDLE_TURNS_S:
                self._busy_until_s = began_s + _BUSY_S
            slice_s = _CALM_SLICE_S
            if began_s < self._busy_until_s:
                if not await self._rest():
                    slice_s = SLICE_S
                elif is_considerate:
                    slice_s = _CONSIDERATE_SLICE_S
            paused_s = self._loop.time() - began_s
        return min(max(slice_s, paused_s / 2), _SLICE_MAX_S)

    async def _rest(self) -> bool:
        """Sleep for a short slice, and return True if the loop has run out of work meanwhile."""
        began_s, used_s = self._loop.time(), thread_time()
        await asyncio.sleep(SLICE_S)
        is_late = self._loop.time() - began_s > _LATE_S
        return not (self.is_virtual or is_late) and thread_time() - used_s < SLICE_S * _CALM_SHARE


_BY_LOOP: Final = WeakValueDictionary[int, TimeSlices]()


def time_slices() -> TimeSlices:
    """Return the running loop's time slices."""
    loop = asyncio.get_running_loop()
    return _BY_LOOP.setdefault(id(loop), TimeSlices(loop))


async def run_in_slices[T](work: Generator[None, None, T], *, after_pause: Callable[[], None] = lambda: None) -> T:
    """Return the result of a generator, which yields where it may pause. `after_pause` may raise to end it.

    It stays in the loop's thread, so it may use objects that are bound to that thread.
    """
    slices = time_slices()
    ends_s = slices.clock() + _FIRST_SLICE_S
    with closing(work):
        while True:
            try:
                next(work)
            except StopIteration as end:
                return cast(T, end.value)
            if slices.clock() >= ends_s:
                slice_s = await slices.pause()
                after_pause()
                ends_s = slices.clock() + slice_s


async def paced[T](pieces: Iterator[T]) -> AsyncIterator[T]:
    """Yield the results of background work that nobody waits for, and pause after each short slice of it.

    Mere turns of the loop would keep its thread busy, and a writer's thread waiting for the interpreter's lock.
    """
    slices = time_slices()
    ends_s = slices.clock() + SLICE_S
    for piece in pieces:
        yield piece
        if slices.is_virtual:
            await asyncio.sleep(0)
        elif slices.clock() >= ends_s:
            await slices.pause()
            ends_s = slices.clock() + SLICE_S
