"""The story's port: it serves the story's pages, and forwards all other requests to the shop.

So one port has the story, the shop's API and its console, which is convenient through an SSH tunnel.

Checked by: tests/systems/test_story.py
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import httpx
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ropewalk.console import serving_demo
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.http import async_http_client, body_of
from ropewalk.runtime import Operation
from ropewalk.systems.story_page.journal import Journal
from ropewalk.systems.story_page.pages import render

_CONSOLES: Final = {
    "shop": ("Shop", "/console/systems/commerce"),
    "bank": ("Bank", "/console"),
    "warehouse": ("Warehouse", "/console/jobs"),
    "carrier": ("Carrier", "/map#device=van-1"),
}
_NOT_FORWARDED: Final = (b"connection", b"date", b"expect", b"keep-alive", b"transfer-encoding")
_ANSWER_S: Final = 120.0
_BODY_BYTES_MAX: Final = 64 * 2**20


@asynccontextmanager
async def serving_story(journal: Journal, *, port: int) -> AsyncIterator[str]:
    """Serve a journal's pages until the block ends, and yield their URL."""

    def links() -> dict[str, str]:
        return {
            label: path if name == "shop" else journal.urls[name] + path
            for name, (label, path) in _CONSOLES.items()
            if name in journal.urls
        }

    style = Path(__file__).with_name("page.css").read_text(encoding="utf-8")
    async with async_http_client(timeout=_ANSWER_S) as http:
        shop = [
            Operation(
                method=method, path="/{path:path}", summary="The shop", handler=partial(_forward, journal, http)
            )
            for method in ("GET", "POST", "PUT", "PATCH", "DELETE")
        ]
        pages = partial(render, journal)
        async with serving_demo("The story", pages, port=port, style=style, links=links, more=shop) as url:
            yield url


async def _forward(journal: Journal, http: httpx.AsyncClient, _: object, request: Request) -> Response:
    """Forward a request with its own Host and Origin headers, which the shop checks."""
    if "shop" not in journal.urls:
        raise NotAccepted("The shop is starting. Retry in a moment.")
    path, query = request.scope["raw_path"].partition(b"?")[0], request.scope["query_string"]
    url = httpx.URL(journal.urls["shop"], raw_path=path + b"?" + query if query else path)
    headers = [each for each in request.headers.raw if each[0] not in _NOT_FORWARDED]
    body = await body_of(request, bytes_max=_BODY_BYTES_MAX)
    try:
        upstream = await http.send(httpx.Request(request.method, url, headers=headers, content=body), stream=True)
    except httpx.TransportError as error:
        raise OutcomeUnknown("The shop does not answer. The request may have taken effect.") from error

    async def chunks() -> AsyncIterator[bytes]:
        try:
            with suppress(httpx.TransportError):
                async for chunk in upstream.aiter_raw():
                    yield chunk
        finally:
            await upstream.aclose()

    response = StreamingResponse(chunks(), upstream.status_code)
    response.raw_headers = [each for each in upstream.headers.raw if each[0].lower() not in _NOT_FORWARDED]
    return response
