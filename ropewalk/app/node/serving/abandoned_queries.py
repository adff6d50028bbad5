"""Ends a query of `App.router` whose client has disconnected.

ASGI reports a disconnect only to a task that waits for it, and such a task costs as much as a short query. So the
requests that wait are only listed, and one timer for all of them gives a task to those that have waited for long.

Checked by: tests/app/node/serving/test_abandoned_queries.py, tests/app/reports/test_limits.py
"""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import Context
from typing import Any, Final
from weakref import WeakKeyDictionary

import msgspec
from starlette.types import Receive

from ropewalk.app.node.spanning_queries.long_queries import caller_has_left

_SWEEP_S: Final = 0.5
"""A request is watched from its second sweep on."""


class _Wait(msgspec.Struct, eq=False):
    task: asyncio.Task[Any]
    receive: Receive
    was_swept: bool = False
    watcher: asyncio.Task[None] | None = None
    is_abandoned: bool = False


_WAITS: Final = WeakKeyDictionary[asyncio.AbstractEventLoop, set[_Wait]]()
"""The waiting requests of each loop whose timer is set."""


async def while_client_stays[T](answering: Awaitable[T], receive: Receive) -> T:
    """Await the answer to a request whose body has been read. Raises NotAccepted if its client disconnects."""
    loop = asyncio.get_running_loop()
    if (task := asyncio.current_task(loop)) is None:
        return await answering
    if (waits := _WAITS.get(loop)) is None:
        waits = _WAITS[loop] = set()
        loop.call_later(_SWEEP_S, _sweep, loop, context=Context())
    waits.add(wait := _Wait(task, receive))
    try:
        return await answering
    except asyncio.CancelledError:
        if not wait.is_abandoned or task.cancelling() > 1:
            raise
        raise caller_has_left() from None
    finally:
        waits.remove(wait)
        if wait.watcher is not None:
            wait.watcher.cancel()
        if wait.is_abandoned:
            task.uncancel()


def _sweep(loop: asyncio.AbstractEventLoop) -> None:
    if not (waits := _WAITS[loop]):
        del _WAITS[loop]
        return
    loop.call_later(_SWEEP_S, _sweep, loop)
    for wait in waits:
        if wait.was_swept and wait.watcher is None:
            wait.watcher = loop.create_task(_watch(wait, waits))
        wait.was_swept = True


async def _watch(wait: _Wait, waits: set[_Wait]) -> None:
    # Only once: middleware that has read the body may return it for ever, or fail at a second read.
    with suppress(Exception):
        if (await wait.receive())["type"] == "http.disconnect" and wait in waits:
            wait.is_abandoned = True
            wait.task.cancel()
