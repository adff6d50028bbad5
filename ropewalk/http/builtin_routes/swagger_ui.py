"""An index page and the Swagger UI API documentation, served from local files.

Checked by: tests/http/test_edge.py
"""

import html
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import FileResponse, RedirectResponse, Response

from ropewalk.http.openapi import Document
from ropewalk.http.public_urls import proxied_url_of, service_url
from ropewalk.http.requests import json_response
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import JSON, Operation

_FILES: Final = ("swagger-ui.css", "swagger-ui-bundle.js", "favicon-32x32.png")
_HTML: Final = "text/html"

_DOCS: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>{name}</title>
<link rel="icon" href="docs/favicon-32x32.png">
<link rel="stylesheet" href="docs/swagger-ui.css">
<div id="swagger-ui"></div>
<script src="docs/swagger-ui-bundle.js"></script>
<script>SwaggerUIBundle({{url: "openapi.json", dom_id: "#swagger-ui"}})</script>
"""

_INDEX: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>{name}</title>
<h1>{name}</h1>
<ul>
<li><a href="docs">docs</a>: what can be asked here, to read and to try</li>
<li><a href="openapi.json">openapi.json</a>: the same for programs</li>
<li><a href="health">health</a>: how each partition is</li>
<li><a href="metrics">metrics</a>: for Prometheus</li>
</ul>
"""


_OVERVIEW: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>{names}</title>
<h1>Services of this node</h1>
<ul>
{services}</ul>
<ul>
<li><a href="health">health</a>: how each service is</li>
<li><a href="metrics">metrics</a>: for Prometheus</li>
</ul>
"""

_SERVICE: Final = '<li><a href="{name}/docs">{name}</a>: what can be asked at <code>/{name}</code></li>\n'


def overview(names: Sequence[str]) -> Iterator[Operation]:
    """Yield the index pages that link to each service's documentation, for a node with several services."""
    services = "".join(_SERVICE.format(name=html.escape(name)) for name in names)
    page = _OVERVIEW.format(names=html.escape(", ".join(names)), services=services).encode()
    yield _page("/", page, media=_HTML)
    yield _page("/docs", page, media=_HTML)


def folder(name: str) -> Operation:
    """Return the operation that redirects `/name` to `/name/`, which the page's relative links need."""

    async def handle(_: object, __: Request) -> Response:
        return RedirectResponse(f"{name}/")

    return Operation(method="GET", path=f"/{name}", summary="", handler=handle, needs="public")


def documentation(name: str, document: Callable[[], Document]) -> Iterator[Operation]:
    """Yield the operations that serve a service's API documentation. They are not listed in it.

    The document is built on first use, so that a node starts sooner.
    """
    escaped = html.escape(name)
    yield _page("/", _INDEX.format(name=escaped).encode(), media=_HTML)
    yield _page("/docs", _DOCS.format(name=escaped).encode(), media=_HTML)
    made = cache(document)
    encoded = cache(lambda: msgspec.json.encode(made()))

    async def handle(_: ServiceHandle, request: Request) -> Response:
        if proxied_url_of(request.scope) is None:
            return Response(encoded(), media_type=JSON)
        return json_response({**made(), "servers": [{"url": service_url(request.scope)}]})

    yield Operation(method="GET", path="/openapi.json", summary="", handler=handle, needs="public")
    for file in _FILES:
        yield _file(file)


def _page(path: str, content: bytes, *, media: str) -> Operation:
    async def handle(_: ServiceHandle, __: Request) -> Response:
        return Response(content, media_type=media)

    return Operation(method="GET", path=path, summary="", handler=handle, needs="public")


@cache
def _files_folder() -> Path:
    """Return the build's copy of Swagger UI (tools/build_hook.py), or in an uninstalled tree its original."""
    if (copy := Path(__file__).parents[1] / "swagger-ui").is_dir():
        return copy
    from swagger_ui_bundle import swagger_ui_path

    return Path(swagger_ui_path)


def _file(name: str) -> Operation:
    async def handle(_: ServiceHandle, __: Request) -> Response:
        return FileResponse(_files_folder() / name)

    return Operation(method="GET", path=f"/docs/{name}", summary="", handler=handle, needs="public")
