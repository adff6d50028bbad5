"""Task groups that end with a block of code and raise a single error instead of an exception group.

    async with background_tasks(follow(node)):      cancelled when the block ends
        ...

    async with open_tasks() as tasks:               awaited when the block ends
        tasks.create_task(serve())

`asyncio.TaskGroup` wraps the block's errors, but the block's author knows nothing of the tasks and catches
`NotAccepted`, not a group. So the error that stopped the other tasks is raised unwrapped.

Promise:    an error of the block or of a task is raised unchanged, with its cause, once all tasks have ended; later
            errors are in its notes. A cancellation that arrives meanwhile is not lost.
Checked by: tests/host/test_tasks.py
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any, cast


@asynccontextmanager
async def open_tasks() -> AsyncIterator[Tasks]:
    """Open a task group that is awaited when the block ends. An error cancels all its tasks."""
    own = cast("asyncio.Task[object]", asyncio.current_task())
    cancellations = own.cancelling()
    try:
        async with Tasks() as tasks:
            try:
                yield tasks
            except Exception:
                # The block has answered the cancellations so far with this error.
                cancellations = own.cancelling()
                raise
            # In the block: for an error in here, a group takes back what it cancels its own task with.
            await tasks.wait_ended()
    except BaseExceptionGroup as group:
        first, *others = group.exceptions
    else:
        return
    for other in others:
        first.add_note(f"and then: {other!r}")
    if own.cancelling() > cancellations:
        # The group has cancelled this task again. Left pending, that would interrupt the caller's cleanup.
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        raise asyncio.CancelledError from first
    # Raised out here: within the handler it would lose its own cause, or get the group as its context.
    raise first


class Tasks(asyncio.TaskGroup):
    """A task group that tracks its running tasks."""

    def __init__(self) -> None:
        super().__init__()
        self.running: set[asyncio.Task[Any]] = set()

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(coro, **options)
        self.running.add(task)
        task.add_done_callback(self.running.discard)
        return task

    async def wait_ended(self) -> None:
        """Wait until all tasks have ended."""
        while self.running:
            await asyncio.wait(self.running)


@asynccontextmanager
async def background_tasks(*running: Coroutine[object, object, object]) -> AsyncIterator[None]:
    """Run coroutines in the background, and cancel them when the block ends."""
    async with open_tasks() as tasks:
        started = [tasks.create_task(each) for each in running]
        yield
        for task in started:
            task.cancel()


async def is_set_within(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait for an event, and return False if the timeout passes first."""
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False


def fail_future(future: asyncio.Future[Any] | None, error: Exception) -> None:
    """Fail a future if it is pending. Nothing is logged if nobody awaits it any more."""
    if future is not None and not future.done():
        future.set_exception(error)
        future.exception()


def shielded[T](shared: asyncio.Future[T]) -> asyncio.Future[T]:
    """Return a cancellable view of a future. `asyncio.shield` may log a later error (CPython 156321)."""
    if shared.done():
        return shared
    view: asyncio.Future[T] = shared.get_loop().create_future()

    def forward(_: object) -> None:
        error = None if shared.cancelled() else shared.exception()
        if shared.cancelled() or view.done():
            view.cancel()
        elif error is not None:
            view.set_exception(error)
        else:
            view.set_result(shared.result())

    shared.add_done_callback(forward)
    view.add_done_callback(lambda _: shared.remove_done_callback(forward))
    return view
