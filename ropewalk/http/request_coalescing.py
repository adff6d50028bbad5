"""Coalesces a client's concurrent calls into one request while another request is in flight.

    first caller ───► request ────────────────► response
    later callers ──► gathered ──► one request, when that response comes ──► each gets its part

A request's overhead usually costs a service more than its content. An endpoint's `CoalescingRule` says which bodies
may be merged: one caller's request must not affect the outcome of another's.

Promise:    each caller gets its part of the response, or the refusal of its own request. A call that is cancelled
            before it is sent has no effect. No caller waits for others longer than `GATHER_S`.
Not given:  independent outcomes: if a response is lost, every caller in that request gets OutcomeUnknown.
Checked by: tests/http/test_request_coalescing.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

import msgspec

from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.host.tasks import Tasks
from ropewalk.net.request_batcher import Batcher

A = TypeVar("A")
B = TypeVar("B")

GATHER_S: Final = 0.01
"""How long calls wait for the request in flight before they are sent anyway."""

DEADLINE_LEAST_S: Final = 10 * GATHER_S
"""Calls with a shorter deadline are not coalesced."""

Send = Callable[[B, float], Awaitable[A]]
"""A function that sends one body, with a deadline in seconds."""


class CoalescingRule[B, A](msgspec.Struct, frozen=True):
    """How to merge requests for an endpoint, and how to split the response.

    Requests of the same `kind` may be merged; a kind of None is sent alone. `count` returns the rows in a body, and
    `rows_max` rows fit one request. `split` divides a response by the bodies' counts.
    """

    kind: Callable[[B], Hashable]
    count: Callable[[B], int]
    join: Callable[[Sequence[B]], B]
    split: Callable[[A, Sequence[int]], Sequence[A]]
    rows_max: int


class RequestCoalescer:
    """Coalesces the requests of one client."""

    def __init__(self) -> None:
        self._batchers: WeakValueDictionary[Hashable, Batcher[_Waiting[Any, Any]]] = WeakValueDictionary()
        """A batcher lives as long as its tasks do, so the kinds that are no longer in use leave nothing behind."""
        self._unanswered: set[asyncio.Future[Any]] = set()
        self._tasks: Tasks | None = None

    async def ask(
        self, kind: Hashable, joins: CoalescingRule[B, A], body: B, send: Send[B, A], *, deadline_s: float
    ) -> A:
        """Send a request, possibly merged with others of the same `kind`, and return its response."""
        if deadline_s < DEADLINE_LEAST_S:
            return await send(body, deadline_s)
        if self._tasks is None:
            # Entered by hand, since it ends with `close`. Its tasks raise nothing.
            self._tasks = await Tasks().__aenter__()
        batcher = self._batchers.get(kind)
        if batcher is None:
            batcher = self._batchers[kind] = Batcher(
                partial(_send_together, joins, send, self._tasks),
                start=self._tasks.create_task,
                size_max=joins.rows_max,
                gather_s=GATHER_S,
            )
        loop, count = asyncio.get_running_loop(), joins.count(body)
        answer: asyncio.Future[A] = loop.create_future()
        batcher.add(_Waiting(body, count, loop.time() + deadline_s, answer), count)
        self._unanswered.add(answer)
        answer.add_done_callback(self._unanswered.discard)
        return await answer

    async def close(self) -> None:
        """Cancel all requests in flight or queued. Callers that are still waiting get OutcomeUnknown."""
        _fail(self._unanswered, OutcomeUnknown("The client was closed before the answer came."))
        self._batchers.clear()
        if self._tasks is not None:
            tasks, self._tasks = self._tasks, None
            for task in tasks.running:
                task.cancel()
            await tasks.__aexit__(None, None, None)


class _Waiting[B, A](msgspec.Struct):
    """A queued request, with its row count and deadline."""

    body: B
    count: int
    until_s: float
    answer: asyncio.Future[A]


async def _send_together[B, A](
    joins: CoalescingRule[B, A], send: Send[B, A], tasks: Tasks, batch: Sequence[_Waiting[B, A]]
) -> None:
    """Send calls as one request, and give each call its part of the response."""
    batch = [each for each in batch if not each.answer.done()]
    if not batch:
        return
    left_s = min([each.until_s for each in batch]) - asyncio.get_running_loop().time()
    try:
        if len(batch) == 1:
            answers: Sequence[A] = [await send(batch[0].body, left_s)]
        else:
            joined = await send(joins.join([each.body for each in batch]), left_s)
            answers = joins.split(joined, [each.count for each in batch])
        for each, answer in zip(batch, answers, strict=True):
            if not each.answer.done():
                each.answer.set_result(answer)
    except Exception as error:  # noqa: BLE001 - it is the answer to all calls in the request
        if isinstance(error, Rejected) and len(batch) > 1:
            # Nothing happened, and perhaps only one of them is to blame.
            half = len(batch) // 2
            tasks.create_task(_send_together(joins, send, tasks, batch[:half]))
            tasks.create_task(_send_together(joins, send, tasks, batch[half:]))
        else:
            _fail([each.answer for each in batch], error)


def _fail(answers: Iterable[asyncio.Future[Any]], error: Exception) -> None:
    for answer in answers:
        if not answer.done():
            answer.set_exception(error)
