"""The WSGI middleware of `App.wsgi`: the routes of `App.asgi` under a prefix, in front of Django or Flask.

Promise:    that of `ropewalk.app.embedding.mount`, through which each of its requests passes.
Checked by: tests/app/callables/frameworks/test_wsgi.py, tests/app/callables/frameworks/test_gunicorn.py
"""

import inspect
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from typing import Final
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from starlette.requests import Request

from ropewalk.app.callables.calls.functions import Backend
from ropewalk.app.embedding.mount import Allow, Mount
from ropewalk.app.errors import AppUsageError
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.wsgi_bridge import WsgiExchange, scope_of

_PREFIX: Final = re.compile(r"(/[A-Za-z0-9._~-]+)+/?")

_LOOP: Final = BackgroundLoop[None](nullcontext, name="ropewalk wsgi")
"""The loop of all mounts. Its thread starts at the first request, and ends with the process."""


class WsgiMount:
    """A WSGI application that answers the paths below `prefix`, and passes all others to `application`."""

    def __init__(
        self,
        application: WSGIApplication,
        prefix: str,
        backend: Callable[[], Backend],
        allow: Allow | None,
        *,
        imports: bool,
    ) -> None:
        if not callable(application):
            raise AppUsageError("Pass your WSGI application, as in `app.wsgi(get_wsgi_application())`.")
        if not isinstance(prefix, str) or not _PREFIX.fullmatch(prefix):
            raise AppUsageError(f'Invalid prefix {prefix!r}. Use a path such as "/ops".')
        self._application = application
        self._prefix = prefix.removesuffix("/")
        self._backend = backend
        self._allow = allow
        self._imports = imports

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        """Answer one request."""
        if f"{environ.get('PATH_INFO', '')}/".startswith(f"{self._prefix}/"):
            return self._answer(environ, start_response)
        return self._application(environ, start_response)

    def _answer(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterator[bytes]:
        exchange = WsgiExchange(environ)
        allow = None if self._allow is None else partial(_is_allowed, self._allow, exchange)
        mount = Mount(self._backend, allow, imports=self._imports)
        scope = scope_of(environ, self._prefix)
        answering = _LOOP.submit(lambda _: mount(scope, exchange.receive, exchange.send))
        yield from exchange.response(answering, start_response)


async def _is_allowed(allow: Allow, exchange: WsgiExchange, request: Request) -> bool:
    """Call `allow` in the server's thread, where it may block and use Django's ORM."""
    answer = await exchange.in_thread(partial(allow, request))
    return await answer if inspect.isawaitable(answer) else answer
