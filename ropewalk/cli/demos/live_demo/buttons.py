"""The server behind a demonstration's buttons: `POST /kill/NODE`, `POST /restart/NODE`, and its own actions.

It has its own random port on 127.0.0.1. Some proxies add no header, so their requests look local. But a proxy or a
tunnel that publishes the page does not publish this port.

Promise:    only the demonstration's own page, opened on this machine, can make a browser press a button. A request
            names a node, never a process id or a command.
Not given:  protection from other programs on this machine, which can also reach the nodes themselves.
Checked by: tests/cli/test_live_demo.py
"""

from collections.abc import Callable
from http import HTTPStatus

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from ropewalk.errors import Rejected
from ropewalk.http.public_urls import is_forwarded
from ropewalk.net.urls import is_local_host


class Buttons:
    """An ASGI application that calls `press(action, node)`, which may raise Rejected."""

    def __init__(self, press: Callable[[str, str], None]) -> None:
        self._press = press
        self._origins: tuple[str, ...] = ()

    def allow(self, page_url: str) -> None:
        """Accept requests from the page at this URL."""
        origin = page_url.removesuffix(":80")
        self._origins = (origin, origin.replace("127.0.0.1", "localhost"))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        await self._respond(Request(scope))(scope, receive, send)

    def close(self) -> None:
        """Do nothing: no request waits."""

    def _respond(self, request: Request) -> Response:
        if request.method != "POST":
            return Response(status_code=HTTPStatus.METHOD_NOT_ALLOWED, headers={"allow": "POST"})
        is_from_here = is_local_host(request.url.hostname or "") and not is_forwarded(request.scope)
        # The exact origin rules out other sites, rebound DNS names, and pages on other local ports.
        if not is_from_here or request.headers.get("origin") not in self._origins:
            refusal = "The buttons work only on the demonstration's machine, at the link that it has printed."
            return PlainTextResponse(refusal, HTTPStatus.FORBIDDEN)
        action, _, node = request.scope["path"].removeprefix("/").partition("/")
        try:
            self._press(action, node)
        except Rejected as error:
            return PlainTextResponse(str(error), HTTPStatus.CONFLICT)
        return Response(status_code=HTTPStatus.NO_CONTENT)
