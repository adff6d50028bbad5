"""A worker's client for looking up and answering tasks, which coalesces concurrent calls into batches.

A call is sent alone, to its own route, if:

- it is traced, since a request has only one parent span;
- its batch has no result for it;
- a batch has lately been refused, as by a proxy that lists the workers' routes.

Promise:    each call gets the result or the error that it would get alone.
Checked by: tests/coordination/sagas/test_task_batches.py
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from secrets import token_hex
from typing import Any, Final

import msgspec

from ropewalk.coordination.sagas.limits import TASKS_PAGE_MAX
from ropewalk.coordination.sagas.messages import TaskName, TaskView
from ropewalk.coordination.sagas.routes import ANSWER, FIND, Answering
from ropewalk.coordination.sagas.task_batches import ANSWER_ALL, FIND_ALL, TaskAnswer
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.errors import Rejected
from ropewalk.http.clients.client import ServiceClient
from ropewalk.http.endpoints import Endpoint
from ropewalk.http.request_coalescing import CoalescingRule, RequestCoalescer
from ropewalk.observability.traces import has_span

_UNBATCHED_S: Final = 60.0
"""How long calls go alone after a batch was refused."""

_ITEM_BYTES: Final = 8_192
"""An item counts once for each of these that it fills, so that a full batch fits into a request."""

_BATCHES: Final[CoalescingRule[Sequence[Any], Sequence[Any]]] = CoalescingRule(
    kind=type,
    count=lambda items: 1 + len(msgspec.json.encode(items)) // _ITEM_BYTES,
    join=lambda calls: list(chain.from_iterable(calls)),
    split=lambda results, _: [[result] for result in results],
    rows_max=TASKS_PAGE_MAX,
)
"""The rule for calls that have one item each."""


class TaskClient:
    """The client of one worker. Its methods raise as `ServiceClient.ask` does."""

    def __init__(self, client: ServiceClient) -> None:
        self._client = client
        self._coalescer = RequestCoalescer()
        self._now_s: Callable[[], float] = asyncio.get_running_loop().time
        self._unbatched_until_s = self._now_s()

    async def find(self, name: TaskName) -> Sequence[TaskView]:
        """Return a task if it waits for an answer, and otherwise no task."""
        tasks: Sequence[TaskView] | None = await self._in_batch(FIND_ALL, name)
        if tasks is None:
            return (await self._client.ask(FIND, name)).items
        return tasks

    async def answer(self, answer: Answering, *, key: str) -> None:
        """Send a task's answer. Its retries have the same `key`."""
        if not await self._in_batch(ANSWER_ALL, TaskAnswer(**msgspec.structs.asdict(answer))):
            await self._client.ask(ANSWER, answer, key=key)

    async def aclose(self) -> None:
        """Stop waiting for the batches in flight."""
        await self._coalescer.close()

    async def _in_batch(self, endpoint: Endpoint[Any, Any], item: object) -> Any:
        """Return an item's result in a batch, or None if it must be sent alone."""
        if has_span() or self._now_s() < self._unbatched_until_s:
            return None
        send = partial(self._send, endpoint)
        [result] = await self._coalescer.ask(endpoint.path, _BATCHES, [item], send, deadline_s=DEADLINE_DEFAULT_S)
        return result

    async def _send(self, endpoint: Endpoint[Any, Any], items: Sequence[Any], deadline_s: float) -> Sequence[Any]:
        # With a key, the client also tries another connection or node when one is silent.
        key = token_hex(8) if endpoint.changes else ""
        try:
            results: Sequence[Any] = await self._client.ask(
                endpoint, endpoint.body(items), key=key, deadline_s=deadline_s
            )
        except Rejected:
            self._unbatched_until_s = self._now_s() + _UNBATCHED_S
            return [None] * len(items)
        return results
