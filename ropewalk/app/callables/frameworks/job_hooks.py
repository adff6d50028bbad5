"""The context of each attempt of a job or workflow step: Django's connections, and the hooks of `App.around_job`.

Promise:    a plain hook runs in the thread of the job's function; no hook can hide the function's exception.
Checked by: tests/app/callables/frameworks/test_job_hooks.py
"""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

from ropewalk.app.callables.frameworks.django_connections import task_connections, thread_connections
from ropewalk.app.errors import AppUsageError
from ropewalk.core.signatures import signature_of

T = TypeVar("T")


class JobHooks:
    """An app's hooks. The async ones enclose the plain ones, and earlier ones enclose later ones."""

    def __init__(self) -> None:
        self.plain: list[Callable[[], Any]] = []
        self.asynchronous: list[Callable[[], Any]] = []

    def add(self, hook: Callable[[], Any]) -> None:
        """Add a generator function, or a function that returns a context manager."""
        try:
            signature_of(hook).bind()
        except TypeError:
            raise _invalid(hook) from None
        if inspect.iscoroutinefunction(hook):
            raise _invalid(hook)
        if inspect.isasyncgenfunction(inspect.unwrap(hook)):
            self.asynchronous.append(asynccontextmanager(hook) if inspect.isasyncgenfunction(hook) else hook)
        else:
            self.plain.append(contextmanager(hook) if inspect.isgeneratorfunction(hook) else hook)

    async def run_blocking(
        self, name: str, work: Callable[[], object], waiting: Callable[[], AbstractContextManager[None]] = nullcontext
    ) -> object:
        """Call a plain function in a new thread, inside the hooks. `waiting` encloses the wait for that thread."""

        async def in_thread() -> object:
            with waiting():
                return await _in_thread(name, partial(self.run_in_thread, work))

        result = await self.run_in_task(in_thread, with_plain=False)
        # A decorator may have hidden that the function is async.
        return await self.run_in_task(lambda: result) if inspect.isawaitable(result) else result

    def run_in_thread(self, work: Callable[[], T]) -> T:
        """Call a plain function inside the plain hooks, in a thread that ends afterwards."""
        with thread_connections(), ExitStack() as stack:
            self._enter_plain(stack)
            try:
                return work()
            except BaseException as error:
                hidden = error
                raise
        raise hidden

    async def run_in_task(self, work: Callable[[], Awaitable[T]], *, with_plain: bool = True) -> T:
        """Await a function inside the hooks."""
        with task_connections():
            if not (self.plain or self.asynchronous):
                return await work()
            async with AsyncExitStack() as stack:
                for hook in self.asynchronous:
                    await stack.enter_async_context(hook())
                if with_plain:
                    self._enter_plain(stack)
                try:
                    return await work()
                except BaseException as error:
                    hidden = error
                    raise
        raise hidden

    def _enter_plain(self, stack: ExitStack | AsyncExitStack) -> None:
        for hook in self.plain:
            if not isinstance(manager := hook(), AbstractContextManager):
                raise _invalid(hook)
            stack.enter_context(manager)


async def _in_thread(name: str, work: Callable[[], object]) -> object:
    """Run a function in a daemon thread, so that one that hangs blocks neither a pool nor the process's exit."""
    ended: Future[tuple[object, BaseException | None]] = Future()
    ended.set_running_or_notify_cancel()

    def run() -> None:
        try:
            ended.set_result((work(), None))
        except BaseException as error:  # noqa: BLE001 - raised in the task that waits
            ended.set_result((None, error))

    threading.Thread(target=copy_context().run, args=[run], name=f"ropewalk job {name}", daemon=True).start()
    result, error = await asyncio.wrap_future(ended)
    if error is not None:
        raise error
    return result


def _invalid(hook: object) -> AppUsageError:
    return AppUsageError(
        f"{getattr(hook, '__name__', type(hook).__name__)} can't run around jobs. Pass a function without parameters "
        "that yields once, or that returns a context manager."
    )
