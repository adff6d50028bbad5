"""A synchronous function that waits for its event loop in the middle, as a greenlet would.

It has a thread of its own for its stack, but takes turns with the loop's thread. So it may use the loop's state.

Promise:    the function and the loop never run at once, and the thread ends with the call, even a cancelled one.
Checked by: tests/host/test_suspendable.py
"""

import queue
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from typing import Any, Final

from ropewalk.host.watchdog import unwatched

_Requests = queue.SimpleQueue[tuple[Callable[[], Awaitable[Any]], Future[Any]] | None]
_REQUESTS: Final[ContextVar[_Requests]] = ContextVar("ropewalk_suspendable")


async def run_suspendable[T](work: Callable[[], T]) -> T:
    """Return the result of a function that may call `wait_on_loop`."""
    # gevent may have replaced the class after this module was imported.
    requests: _Requests = queue.SimpleQueue()
    outcome = Future[T]()

    def run() -> None:
        _REQUESTS.set(requests)
        try:
            outcome.set_result(work())
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            outcome.set_exception(error)
        finally:
            requests.put(None)

    thread = threading.Thread(target=copy_context().run, args=[run], name="ropewalk suspendable", daemon=True)
    thread.start()
    cancellation: BaseException | None = None
    while (request := requests.get()) is not None:
        begin, reply = request
        if cancellation is not None:
            reply.set_exception(cancellation)
            continue
        try:
            reply.set_result(await begin())
        except BaseException as error:  # noqa: BLE001 - the function raises it, and so unwinds
            cancellation = None if isinstance(error, Exception) else error
            reply.set_exception(error)
    thread.join()
    if cancellation is not None:
        raise cancellation
    return outcome.result()


def wait_on_loop[T](begin: Callable[[], Awaitable[T]]) -> T:
    """Let the loop run until it has awaited `begin()`, and return the result. No time limit counts the wait."""
    reply = Future[T]()
    with unwatched():
        _REQUESTS.get().put((begin, reply))
        return reply.result()
