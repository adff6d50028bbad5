"""Passes work from any thread to one event loop, and outcomes back, with one wake-up for many items.

`asyncio.run_coroutine_threadsafe` costs a task, two futures and two wake-ups for each.

Promise:    each caller that still waits gets one outcome, also if the handoff is closed.
Checked by: tests/app/node/client/test_call_batches.py, tests/host/test_handoff.py
"""

import asyncio
import threading
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import suppress
from contextvars import Context, copy_context
from typing import Any

import msgspec


class Handed[T](msgspec.Struct, eq=False):
    """An item of work, with its caller's future, loop and context. A `task` is cancelled if the caller leaves."""

    work: T
    future: asyncio.Future[Any] | Future[Any]
    loop: asyncio.AbstractEventLoop | None
    context: Context
    task: asyncio.Task[None] | None = None


class Handoff[T, A]:
    """A queue to the running loop, on which `receive` gets the items. `closed` makes the error for `close`."""

    def __init__(self, receive: Callable[[Sequence[Handed[T]]], None], closed: Callable[[], Exception]) -> None:
        self._receive, self._closed, self._loop = receive, closed, asyncio.get_running_loop()
        self._turns: dict[asyncio.AbstractEventLoop, list[Handed[T]]] = {}
        self._lock = threading.Lock()
        self._arrived: list[Handed[T]] = []
        self._unsettled: set[Handed[T]] = set()
        self._is_closed = False

    async def ask(self, work: T, if_alone: Callable[[T], Awaitable[A | None]] | None = None) -> A:
        """Hand work over together with the rest of this turn of the caller's loop, and return its outcome.

        The only work of a turn goes to `if_alone` first, and is handed over only if that returns None.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[A] = asyncio.Future(loop=loop)
        item = Handed(work, future, loop, copy_context())
        try:
            if (turn := self._turns.get(loop)) is not None:
                turn.append(item)
            elif not await self._hand_over_with_others(item, loop):
                if if_alone is not None and (outcome := await if_alone(work)) is not None:
                    return outcome
                self._hand_over([item])
            return await future
        except asyncio.CancelledError:
            self._withdraw(item)
            raise

    def ask_sync(self, work: T) -> A:
        """Hand work over, and block until it has an outcome."""
        future: Future[A] = Future()
        item = Handed(work, future, None, copy_context())
        try:
            self._hand_over([item])
            return future.result()
        finally:
            if future.cancel():
                self._withdraw(item)

    def settle(self, outcomes: Iterable[tuple[Handed[T], A | Exception]]) -> None:
        """Give callers their results or errors."""
        by_loop = defaultdict(list)
        for item, outcome in outcomes:
            self._unsettled.discard(item)
            by_loop[item.loop].append((item.future, outcome))
        for loop, own in by_loop.items():
            if loop is None:
                _resolve(own)
            else:
                _call_unless_closed(loop, _resolve, own)

    def close(self) -> None:
        """Fail all callers that wait, and later ones."""
        with self._lock:
            self._is_closed, waiting, self._arrived = True, [*self._arrived, *self._unsettled], []
        self.settle((item, self._closed()) for item in waiting)

    async def _hand_over_with_others(self, first: Handed[T], loop: asyncio.AbstractEventLoop) -> bool:
        """Collect the items of this turn, and hand them over. Return False instead if `first` stays alone."""
        turn = [first]
        try:
            self._turns[loop] = turn
            await asyncio.sleep(0)
        except asyncio.CancelledError:
            first.future.cancel()
            raise
        finally:
            del self._turns[loop]
            if len(turn) > 1:
                self._hand_over(turn)
        return len(turn) > 1

    def _hand_over(self, items: list[Handed[T]]) -> None:
        with self._lock:
            if self._is_closed:
                _resolve([(item.future, self._closed()) for item in items])
                return
            is_first = not self._arrived
            self._arrived += items
        if is_first:
            _call_unless_closed(self._loop, self._take)

    def _take(self) -> None:
        with self._lock:
            arrived, self._arrived = self._arrived, []
        wanted = [item for item in arrived if not item.future.done()]
        self._unsettled.update(wanted)
        self._receive(wanted)

    def _withdraw(self, item: Handed[T]) -> None:
        def forget() -> None:
            self._unsettled.discard(item)
            if item.task is not None:
                item.task.cancel()

        _call_unless_closed(self._loop, forget)


def run_blocking[A](work: Coroutine[Any, Any, A], loop: asyncio.AbstractEventLoop) -> A:
    """Do as `asyncio.run_coroutine_threadsafe(work, loop).result()` does, with a lock in place of a second future."""
    running = threading.Lock()
    ended: list[asyncio.Task[A]] = []

    def end(task: asyncio.Task[A]) -> None:
        if not task.cancelled():
            # Else the error of an interrupted caller would be logged.
            task.exception()
        ended.append(task)
        running.release()

    running.acquire()
    loop.call_soon_threadsafe(lambda: loop.create_task(work).add_done_callback(end))
    running.acquire()
    if ended[0].cancelled():
        raise CancelledError
    return ended.pop().result()


def _call_unless_closed(loop: asyncio.AbstractEventLoop, callback: Callable[..., None], *arguments: object) -> None:
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *arguments)


def _resolve(outcomes: Iterable[tuple[asyncio.Future[Any] | Future[Any], object]]) -> None:
    for future, outcome in outcomes:
        try:
            if isinstance(outcome, Exception):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)
        except InvalidStateError, asyncio.InvalidStateError:
            # Its caller has left.
            continue
