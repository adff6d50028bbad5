"""One end of an RPC connection between two processes, over TCP or a Unix socket.

The messages of one turn of the event loop leave in one write, whichever partitions they are for. A request needs no
task, future or timer: its response goes to a callback, and one timer watches the earliest deadline.

A peer that stops reading, such as a frozen process, fills the write buffer. Further requests then wait outside it,
and are dropped unsent at their deadlines. Responses need no limit of their own: a frozen peer asks for no more.

Promise:    each request's callback runs once: with the response, at its deadline, or as soon as the connection ends.
Checked by: tests/net/test_rpc_connection.py, tests/storage/nats/test_direct_rpc.py
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from itertools import count
from math import inf
from typing import Any, Final, cast

from ropewalk.errors import OutcomeUnknown
from ropewalk.host.io_timeouts import IoTimer
from ropewalk.observability.rpc_metrics import RPC_COUNTS

LOG = logging.getLogger("ropewalk")

_EXPIRY_STEP_S: Final = 0.05
"""Overdue requests whose deadlines are this close expire together. Later ones get their own `IoTimer` extensions."""

BUFFER_BYTES_MAX: Final = 8 * 1_048_576
"""The size from which the write buffer is full. The messages of one turn may exceed it."""

_STALL_S: Final = 1.0
"""How long a buffer stays full before that counts as a stall, and not as a burst."""

RpcOutcome = bytes | OutcomeUnknown | None
"""A response, the reason why none came, or None if the peer does not serve the name."""


class RpcConnection(asyncio.Protocol):
    """The buffers and pending requests of a connection. A subclass adds the wire format.

    It `is_open` while it accepts requests, and `has_ended` is set once it is lost. While it `is_stalled`, the peer
    is not reading, and callers should refuse new work.
    """

    def __init__(self) -> None:
        self.is_open = self.is_stalled = False
        self.has_ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._unread = bytearray()
        self._unwritten: list[bytes] = []
        self._backlog: OrderedDict[int, tuple[str, bytes]] = OrderedDict()
        self._stall_timer: IoTimer | None = None
        """Present while the write buffer is full."""
        self._numbers = count()
        self._pending: dict[int, tuple[float, Callable[[RpcOutcome], object]]] = {}
        self._timer: IoTimer | None = None
        self._due_s = inf

    def write_request(self, number: int, name: str, request: bytes) -> None:
        """Encode a request, and `write` it."""
        raise NotImplementedError

    def parse(self, data: bytearray) -> int:
        """Handle the complete messages at the start of `data`, and return their length."""
        raise NotImplementedError

    def note_timeout(self) -> None:
        """React to a request that is about to expire."""

    def call(self, name: str, request: bytes, deadline_s: float, on_outcome: Callable[[RpcOutcome], object]) -> int:
        """Send a request, and return its number. `on_outcome` runs in a later turn of the event loop."""
        number, ends_s = next(self._numbers), self._loop.time() + deadline_s
        self._pending[number] = ends_s, on_outcome
        if self._transport.is_closing():
            self.is_open = False
            self._loop.call_soon(self._fail_pending)
        elif ends_s < self._due_s:
            self._set_timer(ends_s)
        RPC_COUNTS.requests += 1
        if self._stall_timer is None and not self._backlog:
            self.write_request(number, name, request)
        else:
            self._backlog[number] = name, request
        return number

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes | None:
        """Send a request and return the response, or None if the peer does not serve the name.

        Raises OutcomeUnknown on a timeout or a lost connection.
        """
        future: asyncio.Future[RpcOutcome] = self._loop.create_future()
        number = self.call(name, request, deadline_s, partial(resolve, future))
        try:
            outcome = await future
        finally:
            self.settle(number, None)
        if isinstance(outcome, OutcomeUnknown):
            raise outcome
        return outcome

    def settle(self, number: int, outcome: RpcOutcome) -> None:
        """End a request, unless it has ended."""
        if (pending := self._pending.pop(number, None)) is not None:
            self._backlog.pop(number, None)
            pending[1](outcome)
            if not (self.is_open or self._pending):
                self.close()

    def write(self, *parts: bytes) -> None:
        """Add a message to the write of this turn."""
        if not self._unwritten:
            self._loop.call_soon(self._flush)
        self._unwritten += parts

    def close(self) -> None:
        """Close the connection once its messages are sent."""
        self.is_open = False
        self._flush()
        self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport, and limit its buffer."""
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(BUFFER_BYTES_MAX, BUFFER_BYTES_MAX // 2)

    def pause_writing(self) -> None:
        """Hold back further requests."""
        self._stall_timer = self._stall_timer or IoTimer(_STALL_S, self._note_stall)

    def resume_writing(self) -> None:
        """Send the requests that were held back."""
        self._end_stall()
        self._loop.call_soon(self._write_backlog)

    def data_received(self, data: bytes) -> None:
        """Handle the messages that are now complete."""
        self._unread += data
        del self._unread[: self.parse(self._unread)]

    def connection_lost(self, error: Exception | None) -> None:
        """Fail all pending requests."""
        del error
        self.is_open = False
        self.has_ended.set()
        self._set_timer(inf)
        self._end_stall()
        self._fail_pending()

    def _note_stall(self) -> None:
        self.is_stalled = True

    def _end_stall(self) -> None:
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        self._stall_timer, self.is_stalled = None, False

    def _write_backlog(self) -> None:
        while self._backlog and self._stall_timer is None:
            number, (name, request) = self._backlog.popitem(last=False)
            self.write_request(number, name, request)
            self._flush()

    def _fail_pending(self) -> None:
        for number in [*self._pending]:
            self.settle(number, OutcomeUnknown("The connection to the other process was lost before it answered."))

    def _flush(self) -> None:
        parts, self._unwritten = self._unwritten, []
        if parts and not self._transport.is_closing():
            RPC_COUNTS.writes += 1
            self._transport.write(b"".join(parts))

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due_s = due_s
        self._timer = None if due_s == inf else IoTimer(due_s - self._loop.time(), self._expire)

    def _expire(self) -> None:
        until_s = min(max(self._loop.time(), self._due_s), self._due_s + _EXPIRY_STEP_S)
        self._set_timer(min([ends_s for ends_s, _ in self._pending.values() if ends_s > until_s], default=inf))
        for number in [number for number, (ends_s, _) in self._pending.items() if ends_s <= until_s]:
            self.note_timeout()
            self.settle(number, OutcomeUnknown("The other process did not answer in time."))


def resolve(future: asyncio.Future[Any], result: object) -> None:
    """Set a future's result, unless its waiter has given up."""
    if not future.done():
        future.set_result(result)


def begin_answer(
    name: str,
    handler: Callable[[bytes], Awaitable[bytes]],
    start_task: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    request: bytes,
    respond: Callable[[bytes], None],
) -> None:
    """Pass a request to its handler, and later `respond`. A handler that returns a future gets no task.

    A handler's error is logged, and costs only its own caller a timeout.
    """
    try:
        response = handler(request)
    except Exception:
        LOG.exception("Could not answer a question to %s", name)
        return
    if isinstance(response, asyncio.Future):
        if response.done():
            respond(response.result())
        else:
            response.add_done_callback(lambda done: respond(done.result()))
        return
    task = start_task(_respond_later(name, response, respond))
    if asyncio.iscoroutine(response):
        # The task may be cancelled before it awaits the coroutine.
        task.add_done_callback(lambda _: response.close())


async def _respond_later(name: str, response: Awaitable[bytes], respond: Callable[[bytes], None]) -> None:
    try:
        respond(await response)
    except Exception:
        LOG.exception("Could not answer a question to %s", name)
