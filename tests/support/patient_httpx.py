"""httpx for the clients of tests, which must not time out on a busy machine.

    from tests.support import patient_httpx as httpx

httpx itself is left as it is, so a timeout that the product forgets is 5 seconds in tests too.

The clients are operators: they send the local key to the console, and to whatever asks for it. With `auth=None`, a
client or a request is a visitor's.
"""

from collections.abc import Generator
from functools import cache, partial
from typing import Any

import httpx

from tests.support.local_key import AS_OPERATOR

TIMEOUT_S = 60.0

# Each client would read all certificates, which takes 20 ms.
_trusted = cache(httpx.create_ssl_context)


class _Operator(httpx.Auth):
    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        if request.url.userinfo:
            request = next(httpx.BasicAuth(request.url.username, request.url.password).auth_flow(request))
        if "/console" not in request.url.path:
            response = yield request
            if response.headers.get("www-authenticate") != "Ropewalk-Local-Key":
                return
        request.headers.update(AS_OPERATOR)
        yield request


class Client(httpx.Client):
    def __init__(self, **options: Any) -> None:
        super().__init__(**_with_defaults(options))


class AsyncClient(httpx.AsyncClient):
    def __init__(self, **options: Any) -> None:
        super().__init__(**_with_defaults(options))


def __getattr__(name: str) -> Any:
    """Return any other name of httpx. Its functions that send a request get the same defaults."""
    found = getattr(httpx, name)
    sends = name in ("request", "stream", "get", "options", "head", "post", "put", "patch", "delete")
    return partial(found, **_with_defaults({})) if sends else found


def _with_defaults(options: dict[str, Any]) -> dict[str, Any]:
    return {"timeout": TIMEOUT_S, "verify": _trusted(), "auth": _Operator(), **options}
