"""Passes an ASGI request to another process over a Unix socket: the scope, and then the messages both ways.

Unlike an HTTP proxy it keeps the caller's address and headers as they are, so access rules decide alike on both ends.

Checked by: tests/app/embedding/test_workers.py, tests/http/test_asgi_tunnel.py
"""

from contextlib import suppress
from typing import Final, cast

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import background_tasks
from ropewalk.http.authorization import ALLOWED, UNCOUNTED
from ropewalk.http.public_urls import MOUNTED
from ropewalk.net.unix_sockets import FrameStream

_SCOPE: Final = (
    *("type", "http_version", "method", "scheme", "path", "raw_path", "root_path", "query_string"),
    *("headers", "client", "server", MOUNTED, UNCOUNTED, ALLOWED),
)


async def forward_request(stream: FrameStream, scope: Scope, receive: Receive, send: Send) -> None:
    """Have the other end of a new connection answer a request, and close the connection.

    If that process ends before its response begins, raises NotAccepted for a read and OutcomeUnknown for a write.
    Later it raises ConnectionError, so that the server doesn't end a partial response as if it were whole.
    """
    has_started = has_left = False

    async def forward_body() -> None:
        nonlocal has_left
        with suppress(ConnectionError):
            while (message := await receive())["type"] == "http.request":
                await stream.send(message)
            has_left = True
            stream.close()

    try:
        await send_scope(stream, scope)
        async with background_tasks(forward_body()):
            while True:
                message = await stream.receive()
                has_started = True
                await send(message)
                if message["type"] == "http.response.body" and not message.get("more_body"):
                    return
    except ConnectionError as error:
        if has_left:
            return
        if has_started:
            raise
        ended = "The leading process ended before it answered."
        if scope["method"] in ("GET", "HEAD"):
            raise NotAccepted(f"{ended} Retry.") from error
        raise OutcomeUnknown(f"{ended} The request may have taken effect.") from error
    finally:
        stream.close()


async def answer_request(application: ASGIApp, stream: FrameStream) -> None:
    """Answer the request that `forward_request` sends over a connection."""

    async def receive() -> Message:
        try:
            return cast(Message, await stream.receive())
        except ConnectionError:
            return {"type": "http.disconnect"}

    await application(await receive_scope(stream), receive, stream.send)
    await stream.linger()


async def send_scope(stream: FrameStream, scope: Scope) -> None:
    """Send the parts of a scope that describe its request."""
    await stream.send({key: scope[key] for key in _SCOPE if key in scope})


async def receive_scope(stream: FrameStream) -> Scope:
    """Return the scope that `send_scope` has sent."""
    scope: Scope = await stream.receive()
    scope["headers"] = [tuple(header) for header in scope["headers"]]
    return scope
