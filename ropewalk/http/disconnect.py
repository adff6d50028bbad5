"""Cancellation of a request handler when its client disconnects.

Checked by: tests/http/test_reverse_proxy.py, test_blob_response.py
"""

import asyncio
from collections.abc import Coroutine

from starlette.types import Receive

from ropewalk.host.tasks import open_tasks


async def unless_disconnected[T](answering: Coroutine[object, object, T], receive: Receive) -> T | None:
    """Await a response, but cancel it and return None if the client disconnects: it may hold a slot or lease."""
    async with open_tasks() as tasks:
        answered = tasks.create_task(answering)
        leaving = tasks.create_task(_left(receive))
        leaving.add_done_callback(lambda _: answered.cancel())
        await asyncio.wait([answered])
        leaving.cancel()
    return None if answered.cancelled() else answered.result()


async def _left(receive: Receive) -> None:
    """Return when the caller has closed the connection."""
    while (await receive())["type"] != "http.disconnect":
        pass
