"""An executor that runs non-blocking steps in one shared task.

A step that blocks keeps the task, and a new task continues with the rest. Creating and ending a task costs more than
a short step.

Promise:    a step has its own context, and no other step uses its task while it waits.
Checked by: tests/coordination/workflows/test_step_executor.py
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import copy_context
from types import coroutine
from typing import Any, Final, TypeVar, cast

from ropewalk.host.tasks import Tasks

T = TypeVar("T")

Step = Coroutine[Any, Any, object]

_TOGETHER_MAX: Final = 100
"""Steps that one task runs before it yields to the event loop."""


class StepExecutor:
    """Runs steps concurrently in a task group."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._waiting: deque[Callable[[], Step]] = deque()
        self._number = 0
        self._is_due = False
        self._is_closed = False

    def start(self, running: Step) -> bool:
        """Run a coroutine in its own task. Drop it and return False if the group is shutting down."""
        if not self._is_closed:
            # A group that shuts down takes no more.
            with suppress(RuntimeError):
                self._tasks.create_task(running)
                return True
        running.close()
        return False

    def close(self) -> None:
        """Cancel the running steps, and start no more."""
        self._is_closed = True
        for task in self._tasks.running:
            task.cancel()

    def add(self, begin: Callable[[], Step]) -> None:
        """Queue a step. `begin` creates its coroutine when its turn comes."""
        self._waiting.append(begin)
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._go_on)

    async def call(self, function: Callable[..., Awaitable[T]], *args: object) -> T:
        """Await a function, and uncancel the current task if the function cancelled it.

        Some libraries cancel their task on a timeout and never uncancel it.
        """
        own = cast("asyncio.Task[object]", asyncio.current_task())
        try:
            return await function(*args)
        finally:
            # The group cancels its tasks only when it takes no more.
            if own.cancelling() and self.start(asyncio.sleep(0)):
                while own.uncancel():
                    pass
                await _settled(own)

    def _go_on(self) -> None:
        """Start a task for the queued steps, and schedule another check in case one of them blocks it."""
        self._number += 1
        self._is_due = bool(self._waiting) and self.start(self._work(self._number))
        if self._is_due:
            asyncio.get_running_loop().call_soon(self._go_on)
        else:
            self._waiting.clear()

    async def _work(self, number: int) -> None:
        own = cast("asyncio.Task[object]", asyncio.current_task())
        for _ in range(_TOGETHER_MAX):
            # A step that has cancelled its own task must not take the next one with it.
            if not self._waiting or number != self._number or own.cancelling():
                return
            await _apart(self._waiting.popleft()())


async def _settled(own: "asyncio.Task[object]") -> None:
    """Absorb a withdrawn cancellation, which Python before 3.13 still delivers. Re-raise a newer one."""
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        if own.cancelling():
            raise


@coroutine
def _apart(step: Step) -> Generator[Any, Any, None]:
    """Await a step in its own `contextvars` context, as if it had its own task."""
    run = copy_context().run
    go_on: Callable[[Any], Any] = step.send
    told: Any = None
    while True:
        try:
            waits_for = run(go_on, told)
        except StopIteration:
            return
        try:
            go_on, told = step.send, (yield waits_for)
        except BaseException as error:  # noqa: BLE001 - whatever the task is told, the step is
            go_on, told = step.throw, error
