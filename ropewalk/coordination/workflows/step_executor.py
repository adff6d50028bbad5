"""An executor that runs non-blocking steps in one shared task.

A step that blocks keeps the task, and a new task continues with the rest. Creating and ending a task costs more than
a short step, so one task also stays for the steps to come.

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
    """Runs steps concurrently in a task group. Call `close` before leaving the group."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._waiting: deque[Callable[[], Step]] = deque()
        self._idle: asyncio.Future[None] | None = None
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
        self._wake()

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

    def _wake(self) -> None:
        """Have a task take the queued steps: the idle one, or a new one."""
        if self._is_due:
            return
        idle, self._idle = self._idle, None
        if idle is not None and not idle.done():
            idle.set_result(None)
        elif not self.start(self._work()):
            self._waiting.clear()
            return
        self._is_due = True

    async def _work(self) -> None:
        # A variable for the task would form a reference cycle with the traceback of its cancellation.
        while True:
            self._is_due = False
            for _ in range(_TOGETHER_MAX):
                if not self._waiting:
                    break
                begin = self._waiting.popleft()
                if self._waiting:
                    # In case this step blocks.
                    self._wake()
                # A step that has waited, or has cancelled its own task, must not take the next one with it.
                if await _apart(begin()) or is_cancelling():
                    return
            if self._is_due or self._idle is not None:
                return
            idle = self._idle = asyncio.get_running_loop().create_future()
            try:
                await idle
            except asyncio.CancelledError:
                if not idle.cancelled():
                    # It was woken already, so another task must come in its place.
                    self._is_due = False
                    self._wake()
                raise


def is_cancelling() -> bool:
    """Return True if the current task itself is being cancelled, not just something that it awaits."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


@coroutine
def _apart(step: Step) -> Generator[Any, Any, bool]:
    """Await a step in its own `contextvars` context, as if it had its own task. Return True if it has waited."""
    run = copy_context().run
    go_on: Callable[[Any], Any] = step.send
    told: Any = None
    has_waited = False
    while True:
        try:
            waits_for = run(go_on, told)
        except StopIteration:
            return has_waited
        has_waited = True
        try:
            go_on, told = step.send, (yield waits_for)
        except BaseException as error:  # noqa: BLE001 - whatever the task is told, the step is
            go_on, told = step.throw, error
