"""Gathers the requests of concurrent callers into batches, since one message costs nearly as much as fifty.

    ada ──────────► batch ───────────────► answered
    bob, eve, joe ────► gathered ────────────────► one batch, then or after `gather_s` ──► answered

Promise:    no item waits for longer than `linger_s()` and `gather_s` together. Without those, batches begin in the
            order of their items. A caller that is cancelled does not affect the others.
Checked by: tests/net/test_request_batcher.py, tests/runtime/calls/test_remote_partition.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

from ropewalk.errors import OutcomeUnknown
from ropewalk.host.tasks import fail_future, is_set_within
from ropewalk.net.disconnects import CALLER

BATCH_BYTES_MAX: Final = 256 * 1_024
"""The size limit of a batch's requests, and of its responses. NATS accepts messages of 1 MB by default."""

BATCH_REQUESTS_MAX: Final = 512

_REQUEST_BYTES_LEAST: Final = BATCH_BYTES_MAX // BATCH_REQUESTS_MAX
"""A smaller request counts as this size, so the limit on bytes also limits the number of requests."""

SendBatch = Callable[[Sequence[bytes]], Awaitable[Sequence[bytes]]]
"""A function that sends requests together, and returns one response for each."""


def _no_linger() -> float:
    return 0.0


class Batcher[T]:
    """Gathers items, and passes each batch to `send`, in a task that `start` creates.

    A batch takes the items of one turn of the event loop, and those of a further `linger_s()` seconds. If earlier
    batches are in flight, it then stays open for up to `gather_s`, until one of them ends or it is full. Its items'
    sizes add up to at most `size_max`, unless it has only one.
    """

    def __init__(
        self,
        send: Callable[[list[T]], Awaitable[None]],
        *,
        start: Callable[[Coroutine[Any, Any, None]], object],
        size_max: int,
        linger_s: Callable[[], float] = _no_linger,
        gather_s: float = 0.0,
    ) -> None:
        self._send, self._start = send, start
        self._size_max = size_max
        self._linger_s, self._gather_s = linger_s, gather_s
        self._open: list[T] = []
        self._open_size = 0
        self._is_due: asyncio.Event | None = None
        """Ends the open batch's wait for those in flight."""
        self._in_flight = 0

    def add(self, item: T, size: int = 1) -> None:
        """Add an item to the next batch."""
        self._open_size += size
        if not self._open or self._open_size > self._size_max:
            self._end_gathering()
            self._open, self._open_size = [], size
            self._start(self._flush(self._open))
        self._open.append(item)

    async def _flush(self, batch: list[T]) -> None:
        if not batch:
            # An eager task begins before the first item is added.
            await asyncio.sleep(0)
        if linger_s := self._linger_s():
            await asyncio.sleep(linger_s)
        if self._gather_s and self._in_flight and batch is self._open:
            self._is_due = asyncio.Event()
            await is_set_within(self._is_due, self._gather_s)
        if batch is self._open:
            self._open = []
        self._in_flight += 1
        try:
            await self._send(batch)
        finally:
            self._in_flight -= 1
            # The callers that were just answered wake first. If they ask again at once, they go along.
            self._end_gathering()

    def _end_gathering(self) -> None:
        if self._is_due is not None:
            self._is_due.set()
            self._is_due = None


class RequestBatcher:
    """A `Batcher` of requests to one recipient. Each gets its own response, or the error of its whole batch."""

    def __init__(self, send: SendBatch, linger_s: Callable[[], float] = _no_linger, *, gather_s: float = 0.0) -> None:
        self._send = send
        self._sending: set[asyncio.Task[None]] = set()
        self._batcher = Batcher(
            self._answer, start=self._start, size_max=BATCH_BYTES_MAX, linger_s=linger_s, gather_s=gather_s
        )

    def add(self, request: bytes) -> asyncio.Future[bytes]:
        """Add a request to the next batch, and return the future of its response."""
        response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._batcher.add((request, response), max(len(request), _REQUEST_BYTES_LEAST))
        return response

    def _start(self, flush: Coroutine[Any, Any, None]) -> None:
        # It belongs to no single caller, and ends with the timeout of its request.
        task = asyncio.get_running_loop().create_task(flush)
        self._sending.add(task)
        task.add_done_callback(self._sending.discard)

    async def _answer(self, batch: list[tuple[bytes, asyncio.Future[bytes]]]) -> None:
        waiting = [(request, future) for request, future in batch if not future.done()]
        if not waiting:
            return
        # The context is a copy of the first caller's, whose disconnect says nothing about the others.
        CALLER.set(None)
        try:
            responses = await self._send([request for request, _ in waiting])
            for (_, future), response in zip(waiting, responses, strict=True):
                if not future.done():
                    future.set_result(response)
        except Exception as error:  # noqa: BLE001 - it is the response
            for _, future in waiting:
                fail_future(future, error)
        except asyncio.CancelledError:
            for _, future in waiting:
                fail_future(future, OutcomeUnknown("This process stopped waiting for the response."))
            raise
