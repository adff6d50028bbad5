"""Cross-origin resource sharing (CORS) for operations that name the origins whose pages may call them.

A page of such an origin may read and write, with the user's cookies. So origins are named one by one.

Checked by: tests/systems/clinical/test_cors.py, tests/access/test_apps.py
"""

import re
from collections.abc import Container, Iterable
from http import HTTPStatus
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Scope

from ropewalk.errors import Rejected
from ropewalk.http.requests import header
from ropewalk.runtime.service.extensions import ExtensionKey

ORIGINS: Final = ExtensionKey[frozenset[str]]("ropewalk.origins", default=frozenset())
"""The origins whose pages may call a service's own operations and read its events."""

_ORIGIN: Final = re.compile(r"(https?)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(?::([0-9]{1,5}))?/?")
_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}

_PREFLIGHT_CACHED_S: Final = 600
"""How long a browser may go on sending requests after their origin was removed."""


def parse_origin(text: str) -> str:
    """Return an origin as browsers send it in `Origin`. Raises Rejected for any other text."""
    found = _ORIGIN.fullmatch(text.lower())
    if found is None:
        raise Rejected(
            f"Invalid origin {text!r}. Use http:// or https://, a host and at most a port, as in "
            "https://app.example.org. Name each origin: there are no wildcards."
        )
    scheme, host, port = found.groups("")
    return f"{scheme}://{host}" if port in ("", _DEFAULT_PORTS[scheme]) else f"{scheme}://{host}:{port}"


def is_allowed(scope: Scope, origins: Container[str]) -> bool:
    """Return whether a request comes from a page of one of these origins."""
    for name, value in scope["headers"]:
        if name == b"origin":
            return value.decode("latin-1") in origins
    return False


def preflight_response(request: Request) -> Response | None:
    """Return the response that permits what a preflight request asks for, or None for any other request."""
    method = header(request, b"access-control-request-method")
    if request.method != "OPTIONS" or method is None:
        return None
    headers = {"access-control-allow-methods": method, "access-control-max-age": str(_PREFLIGHT_CACHED_S)}
    if names := header(request, b"access-control-request-headers"):
        headers["access-control-allow-headers"] = names
    return Response(status_code=HTTPStatus.NO_CONTENT, headers=headers)


def add_cors_headers(response: Response, request: Request, origins: Container[str]) -> None:
    """Let the page that sent a request read the response with all its headers, if its origin is allowed."""
    origin = next((value for name, value in request.scope["headers"] if name == b"origin"), None)
    response.raw_headers = [*response.raw_headers, *cors_headers(origin, origins, dict(response.raw_headers))]


def cors_headers(origin: bytes | None, origins: Container[str], names: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the headers that `add_cors_headers` adds to a response whose others have these `names`."""
    if origin is None or origin.decode("latin-1") not in origins:
        return [(b"vary", b"Origin")]
    return [
        (b"vary", b"Origin"),
        (b"access-control-allow-origin", origin),
        (b"access-control-allow-credentials", b"true"),
        (b"access-control-expose-headers", b", ".join(names)),
    ]
