"""A live query as server-sent events (HTML Living Standard, 9.2).

    data: {"answer": …, "token": …}       the result, at first and after each change
    event: problem                        a refusal or an error (RFC 9457), which ends the stream
    :                                     a comment, which keeps an idle connection open

A stream that just ends asks its client to connect again. Events have no id, since each stream begins with the newest
result.

Checked by: tests/app/node/live/test_live_http.py
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, suppress
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk.app.database.limits import LIVE_KEEP_ALIVE_S
from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.tasks import open_tasks
from ropewalk.http.authorization import UNCOUNTED, VERIFIED
from ropewalk.http.budgets import CLAIM
from ropewalk.http.disconnect import unless_disconnected
from ropewalk.http.long_polls import LONG_POLLS, LongPolls
from ropewalk.http.problems import problem_response
from ropewalk.http.requests import header

EVENT_STREAM: Final = "text/event-stream"

Ending = Callable[[], Coroutine[Any, Any, None]]
"""A function that returns when a stream must end."""

_RECONNECT: Final = b"retry: 500\n"
_LAST_WRITE_S: Final = 0.1
_REVIEW_S: Final = 2.0


def wants_stream(request: Request) -> bool:
    """Return True if a request asks for server-sent events."""
    return request.method == "GET" and EVENT_STREAM in (header(request, b"accept") or "").lower()


async def stream_response(
    request: Request, bodies: AsyncGenerator[bytes], *endings: Ending, are_events: bool = False
) -> Response:
    """Wait for the first body, and return the response that streams them all. Raises what the first raises.

    Each is the JSON of one event, unless they `are_events` already.
    """
    try:
        if (first := await anext(bodies, None)) is None:
            raise NotAccepted("The app is shutting down. Retry, or use another node.", retry_after_s=1.0)
        _hold(request.scope, first)
    except RopewalkError as error:
        first = None  # Or it stays in memory while the subscription ends.
        await bodies.aclose()
        if not isinstance(error, NotAccepted) or header(request, b"accept") != EVENT_STREAM:
            raise
        # An `EventSource` gives up for good at any status but 200, and tries again after an empty stream.
        return Response(b"retry: 1000\n\n", media_type=EVENT_STREAM, headers={"cache-control": "no-store"})
    return _EventStream(first, bodies, endings, bytes if are_events else event_data)


async def until_revoked(identify: Callable[[Scope], Awaitable[Caller | None]], scope: Scope) -> None:
    """Return when a request's credential no longer yields its caller."""
    with suppress(RopewalkError):
        while True:
            await asyncio.sleep(_REVIEW_S)
            if await identify({**scope, UNCOUNTED: True}) != scope.get(VERIFIED):
                return


class _EventStream(Response):
    media_type = EVENT_STREAM

    def __init__(
        self,
        first: bytes,
        bodies: AsyncGenerator[bytes],
        endings: tuple[Ending, ...],
        encode: Callable[[bytes], bytes],
    ) -> None:
        self._encode = encode
        self._first, self._bodies, self._endings = [first], bodies, endings
        self.status_code, self.background = 200, None
        # nginx buffers a response unless it has this header.
        self.init_headers({"cache-control": "no-store", "x-accel-buffering": "no"})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with aclosing(self._bodies):
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            with suppress(NotAccepted, OSError), scope.get(LONG_POLLS, LongPolls()).one(changes=False):
                await unless_disconnected(self._stream(scope, send), receive)
        # A client that has stopped reading is not waited for.
        with suppress(OSError):
            async with asyncio.timeout(_LAST_WRITE_S):
                await send({"type": "http.response.body", "body": b""})
        if self.background is not None:
            await self.background()

    async def _stream(self, scope: Scope, send: Send) -> None:
        writing = asyncio.Lock()

        async def write(piece: bytes) -> None:
            async with writing:
                await send({"type": "http.response.body", "body": piece, "more_body": True})

        async def results() -> None:
            try:
                await write(_RECONNECT + self._encode(self._first.pop()))
                async for body in self._bodies:
                    try:
                        _hold(scope, body)
                    except RopewalkError:
                        return  # The client connects again, and then learns why.
                    event = self._encode(body)
                    # An idle stream must not keep copies of its result.
                    del body
                    await write(event)
                    del event
            except RopewalkError as error:
                if not isinstance(error, NotAccepted):
                    await write(b"event: problem\n" + event_data(bytes(problem_response(error).body)))

        async def keep_alive() -> None:
            while True:
                # Streams wake together on whole seconds, which costs less than a turn of the loop for each.
                await asyncio.sleep(LIVE_KEEP_ALIVE_S - asyncio.get_running_loop().time() % 1)
                await write(b":\n\n")

        async with open_tasks() as tasks:
            running = [tasks.create_task(each()) for each in (results, keep_alive, *self._endings)]
            await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            for task in running:
                task.cancel()


def _hold(scope: Scope, body: bytes) -> None:
    """Count the shared result, and this stream's copy of it until that is sent."""
    if (claim := scope.get(CLAIM)) is not None:
        claim.hold_result((scope["path"], scope["query_string"]), len(body))
        claim.reserve(len(body))


def event_data(json: bytes) -> bytes:
    """Return the end of an event that has this JSON."""
    # In JSON a line break can only be white space.
    return b"data: %b\n\n" % json.translate(None, b"\r\n")
