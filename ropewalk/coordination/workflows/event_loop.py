"""A deterministic event loop that runs one workflow function until it blocks on an outside result.

asyncio's tasks, groups and futures only need a loop to run their callbacks. This one runs them immediately, in order,
and stops when none is left. So we know exactly when all branches are blocked, and the same results in the same order
always lead to the same steps. There are no timers and no I/O: using them raises an error that names the alternative.

Promise:    after `run`, every branch waits for a future that can only be set from outside.
Not given:  stopping a function that computes forever without awaiting.
Checked by: tests/coordination/workflows/test_event_loop.py
"""

import asyncio
import inspect
import sys
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from itertools import count
from types import FrameType
from typing import Any, Final, NoReturn, cast

_CALLS_MAX: Final = 1_000_000
"""Maximum callbacks in one `run`. 10,000 branches that start and end at once use a tenth of this."""

MAIN_PLACE: Final = "0"


class UnavailableInWorkflow(Exception):
    """A workflow function tried to use asyncio's timers, I/O or threads."""


class WorkflowTask(asyncio.Task[Any]):
    """A task with a deterministic hash, because `TaskGroup` cancels its tasks in set order.

    Its `place` is "2.1" if it is the first task of the second one that the workflow's function has started. Unlike
    the hash, that doesn't depend on which step ends first. It is None if the task was started in a random order.
    """

    def __init__(
        self, coroutine: Coroutine[Any, Any, Any], *, number: int, place: str | None, **options: Any
    ) -> None:
        self.place, self._children = place, 0
        self._number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number

    def next_place(self) -> str | None:
        """Return the place of the next task that this one starts."""
        self._children += 1
        if self.place is None:
            return None
        return str(self._children) if self.place == MAIN_PLACE else f"{self.place}.{self._children}"


class WorkflowEventLoop:
    """A minimal event loop, with only the methods that asyncio's tasks and futures need."""

    def __init__(self) -> None:
        self._ready: deque[tuple[Callable[..., object], tuple[Any, ...], Context | None]] = deque()
        self._numbers = count()
        self._context = Context()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._main: WorkflowTask | None = None
        self._started_ahead: dict[object, WorkflowTask] = {}

    def run(self) -> None:
        """Run ready callbacks until none is left. Raises UnavailableInWorkflow if they never stop."""
        outer = asyncio._get_running_loop()
        # A thread has one current task, and no other can run until that has left.
        caller = None if outer is None else asyncio.current_task(outer)
        if caller is not None:
            asyncio._leave_task(caller.get_loop(), caller)
        asyncio._set_running_loop(self._loop)
        try:
            for _ in range(_CALLS_MAX):
                if not self._ready:
                    return
                callback, args, context = self._ready.popleft()
                try:
                    if context is None:
                        callback(*args)
                    else:
                        context.run(callback, *args)
                except SystemExit, KeyboardInterrupt:
                    raise
                except BaseException:  # noqa: BLE001 - as any event loop does with what a callback raises
                    continue
        finally:
            asyncio._set_running_loop(outer)
            if caller is not None:
                asyncio._enter_task(caller.get_loop(), caller)
        self._ready.clear()
        raise UnavailableInWorkflow("The function goes on and on without waiting for a step.")

    def close(self) -> None:
        """Cancel all waiting tasks, and run the loop until they have ended."""
        for task in sorted(self._tasks, key=hash):
            task.cancel()
        self.run()
        # It refers to this loop, so only the garbage collector would free both.
        self._main = None

    def has_unstarted_task(self) -> bool:
        """Return True if a task has neither begun nor been cancelled."""
        coroutines = [task.get_coro() for task in sorted(self._tasks, key=hash) if not task.cancelling()]
        return any(
            inspect.iscoroutine(each) and inspect.getcoroutinestate(each) == inspect.CORO_CREATED
            for each in coroutines
        )

    def create_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        """Start a task, which is one concurrent branch of the workflow function."""
        if self._main is None:
            self._main = self._start(coroutine, MAIN_PLACE, {"context": self._context})
            return self._main
        if coroutine in self._started_ahead:
            return self._started_ahead.pop(coroutine)
        parent = cast("WorkflowTask | None", asyncio.current_task(self._loop)) or self._main
        match _argument_of_as_completed():
            case None:
                return self._start(coroutine, parent.next_place(), options)
            case list() | tuple() as awaitables:
                # `as_completed` goes through a set, whose order differs in each replay.
                for each in filter(inspect.iscoroutine, dict.fromkeys(awaitables)):
                    self._started_ahead[each] = self._start(each, parent.next_place(), options)
        return self._started_ahead.pop(coroutine, None) or self._start(coroutine, None, options)

    def _start(self, coroutine: Coroutine[Any, Any, Any], place: str | None, options: dict[str, Any]) -> WorkflowTask:
        task = WorkflowTask(coroutine, number=next(self._numbers), place=place, loop=self._loop, **options)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future bound to this loop."""
        return asyncio.Future(loop=self._loop)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None:
        """Queue a callback for the current or next `run`. Returns no handle, since nothing cancels it."""
        self._ready.append((callback, args, context))

    def is_running(self) -> bool:
        """Return True. A task with `eager_start` asks, and only code that this loop runs can create one."""
        return True

    def get_debug(self) -> bool:
        """Return False. asyncio's tasks require this method."""
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore the error: a branch that is no longer awaited may fail or be abandoned."""

    @property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return cast(asyncio.AbstractEventLoop, self)

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        raise UnavailableInWorkflow(
            f"A workflow's function can't use asyncio's `{name}`. Wait with `flow.sleep`, and do I/O in a step."
        )


def _argument_of_as_completed() -> object:
    """Return the awaitables of `asyncio.as_completed` if that is the caller of `create_task`, else None."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals is vars(asyncio.tasks):
        if frame.f_code is asyncio.as_completed.__code__:
            return frame.f_locals["fs"]
        frame = frame.f_back
    return None
