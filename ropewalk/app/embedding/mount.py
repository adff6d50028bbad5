"""The ASGI application of `App.asgi`: a node's console, health, metrics and other operators' routes, under a prefix.

It removes the prefix from the path, notes it in the scope for links, and passes the request to the app's backend.

Promise:    no command, query or job can be called through it, unless `imports` is set, and only a verified operator
            can start a workflow; all but the status of `/health` needs the local key, unless `allow` or the app's
            access folder admits the caller.
Checked by: tests/app/embedding/test_web.py
"""

import inspect
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, unquote

from starlette.requests import Request
from starlette.responses import RedirectResponse
from starlette.types import Receive, Scope, Send

from ropewalk.app.callables.calls.functions import Backend
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.errors import RopewalkError
from ropewalk.http.authorization import ALLOWED
from ropewalk.http.problems import Problem, no_such_path, problem_response
from ropewalk.http.public_urls import MOUNTED, is_forwarded, service_link

Allow = Callable[[Request], bool | Awaitable[bool]]

_HIDDEN: Final = frozenset({"commands", "imports", "queries", "job-runs", "workflow-runs", "docs", "openapi.json"})
_MONITORING: Final = ("/health", "/metrics")

_TEST_CLIENTS: Final = (("testclient", 50_000), ("127.0.0.1", 123))
"""The addresses that Starlette's `TestClient` and httpx's `ASGITransport` give themselves. No proxy has either."""


class Mount:
    """An ASGI application for whatever `backend` returns at each request. `allow` guards every path."""

    def __init__(self, backend: Callable[[], Backend], allow: Allow | None, *, imports: bool = False) -> None:
        self._imports = imports
        self._backend = backend
        self._allow = allow

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] != "http":
            if scope["type"] == "websocket":
                await send({"type": "websocket.close"})
            return
        inner = _below_prefix(scope)
        first = inner["path"].split("/")[1]
        try:
            backend = self._backend()
            await self._check_allowed(Request(scope), inner, backend)
            if inner["path"] == "/":
                await RedirectResponse(service_link(inner, "/console"))(scope, receive, send)
                return
            if first in _HIDDEN and not (self._imports and inner["path"] in ("/commands", "/imports")):
                if inner["path"] == "/commands":
                    detail = (
                        "To import into this program, use `app.asgi(imports=True)`, or that option with "
                        "`app.wsgi` or `port=`."
                    )
                    raise Problem(HTTPStatus.NOT_FOUND, "not_found", detail)
                raise no_such_path(scope["path"], "Commands and queries are served by `app.router`.")
            if (scope["method"], inner["path"]) == ("POST", "/workflows") and not _is_guarded(backend):
                # This route starts any workflow, and only a guard would check who may.
                raise no_such_path(scope["path"], "Start workflows from a command, or open the app with `access=`.")
            await backend.serve_http(inner, receive, send)
        except RopewalkError as error:
            await problem_response(error)(scope, receive, send)

    async def _check_allowed(self, request: Request, inner: Scope, backend: Backend) -> None:
        """Mark a request that needs no local key. The node, which may be another process, checks the others."""
        if self._allow is not None:
            answer = self._allow(request)
            if not (await answer if inspect.isawaitable(answer) else answer):
                raise Problem(HTTPStatus.FORBIDDEN, "forbidden", "This path is for operators.")
            inner[ALLOWED] = True
        elif not _is_guarded(backend) and inner["path"] in _MONITORING and _is_from_test(request):
            inner[ALLOWED] = True


def _is_from_test(request: Request) -> bool:
    # A server may take the client's address from a forwarding header.
    return request.client in _TEST_CLIENTS and not is_forwarded(request.scope)


def _is_guarded(backend: Backend) -> bool:
    return isinstance(backend, EmbeddedBackend) and backend.is_guarded


def _below_prefix(scope: Scope) -> Scope:
    """Return the scope that a server without a prefix would have made."""
    prefix, path = scope.get("root_path", "").rstrip("/"), scope["path"]
    if f"{path}/".startswith(f"{prefix}/"):
        path = path.removeprefix(prefix)
    path = f"/{path.removeprefix('/')}"
    # The raw path tells an escaped slash from a real one.
    raw = (scope.get("raw_path") or b"").decode("latin-1").partition("?")[0]
    tails = (raw[at:] for at, character in enumerate(raw[: 3 * len(prefix.encode()) + 1]) if character == "/")
    raw = next((tail for tail in tails if unquote(tail) == path), None) or quote(path)
    return {**scope, "path": path, "raw_path": raw.encode("latin-1"), "root_path": "", MOUNTED: quote(prefix)}
