"""An event loop in a background thread, which holds one async resource for code without asyncio.

Promise:    any thread may use it; a forked process never touches its parent's loop, and opens its own resource.
Checked by: tests/http/test_blocking_client.py, tests/app/embedding/test_running.py
"""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, TypeVar
from weakref import WeakSet

from ropewalk.host.greenlets import has_green_threads, isolated_loop

A = TypeVar("A")


class _Run[T]:
    """One thread, from opening the resource until closing it."""

    loop: asyncio.AbstractEventLoop
    stop: asyncio.Event
    opened: T

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[T]], name: str) -> None:
        self.resource: Future[T] = Future()
        self.error: BaseException | None = None
        self.thread = threading.Thread(target=self._run, args=[opening], name=name, daemon=True)
        self.thread.start()

    def _run(self, opening: Callable[[], AbstractAsyncContextManager[T]]) -> None:
        async def main() -> None:
            self.loop, self.stop = asyncio.get_running_loop(), asyncio.Event()
            async with opening() as self.opened:
                self.resource.set_result(self.opened)
                await self.stop.wait()

        try:
            # uvloop, which a program may have made the default, would never yield to gevent.
            factory = asyncio.SelectorEventLoop if has_green_threads() else None
            with isolated_loop(), asyncio.Runner(loop_factory=factory) as runner:
                runner.run(main())
        except BaseException as error:  # noqa: BLE001 - raised in the thread that opens or closes
            if self.resource.done():
                self.error = error
            else:
                self.resource.set_exception(error)


class BackgroundLoop[T]:
    """A thread named `name` that enters `opening()` at the first use, and leaves it at `close`."""

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[T]], *, name: str) -> None:
        self._opening, self._name = opening, name
        self._locks: dict[bool, threading.RLock] = {}
        self._run: _Run[T] | None = None
        _LOOPS.add(self)

    @property
    def _lock(self) -> threading.RLock:
        # gunicorn applies gevent's patches after the fork. An earlier lock would not keep greenlets apart.
        is_green = has_green_threads()
        return self._locks.get(is_green) or self._locks.setdefault(is_green, threading.RLock())

    def resource(self) -> T:
        """Return the resource, after opening it if necessary. Raises what opening raises."""
        return (self._run or self._running()).opened

    def submit(self, work: Callable[[T], Coroutine[Any, Any, A]]) -> Future[A]:
        """Start `work(resource)` on the loop. The future is cancelled if the loop is closed first."""
        # Under the lock, since work for a loop that has just been closed would never end.
        with self._lock:
            run = self._running()
            return asyncio.run_coroutine_threadsafe(work(run.resource.result()), run.loop)

    def close(self) -> None:
        """Close the resource and end the thread. Raises the error that the resource ended with, if any."""
        with self._lock:
            run, self._run = self._run, None
        if run is not None:
            # The loop is closed already if the resource has failed.
            with suppress(RuntimeError):
                run.loop.call_soon_threadsafe(run.stop.set)
            run.thread.join()
            if run.error is not None:
                raise run.error

    def _running(self) -> _Run[T]:
        with self._lock:
            if self._run is None:
                run = _Run(self._opening, self._name)
                run.resource.result()
                self._run = run
            return self._run


def thread_safe_clock() -> Callable[[], float]:
    """Return a clock for state that the running loop shares with threads. uvloop's own stops while it sleeps."""
    loop = asyncio.get_running_loop()
    is_virtual = isinstance(loop, asyncio.BaseEventLoop) and type(loop).time is not asyncio.BaseEventLoop.time
    return loop.time if is_virtual else time.monotonic


_LOOPS: WeakSet[BackgroundLoop[Any]] = WeakSet()
_INHERITED: list[object] = []
"""A parent's loops. Collecting them in a child would unregister sockets from the selector that both share."""


def _after_fork() -> None:
    for each in _LOOPS:
        _INHERITED.append(each._run)
        each._locks, each._run = {}, None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
