"""Helpers that call a system and subscribe to its events."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

import httpx

from ropewalk.net import new_httpx_client

Say = Callable[[str, str], None]
"""Reports an event and its subject: `say("packed", "order_1")`. What is bought is named by its trace."""

Trace = Mapping[str, str]
"""Headers that say to which trace a request belongs. The console shows together what has the same trace."""

NO_TRACE: Trace = {}
TLS = httpx.create_ssl_context()
BUSY = (httpx.codes.TOO_MANY_REQUESTS, httpx.codes.SERVICE_UNAVAILABLE, httpx.codes.GATEWAY_TIMEOUT)


class System:
    """A system that many ask at once."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self._http = http

    async def ask(self, method: str, path: str, body: object = None, *, trace: Trace = NO_TRACE) -> httpx.Response:
        """Return the answer, though the system may be busy, or be started again meanwhile.

        A request that got no answer is sent again under the same key. So it takes effect once.
        """
        headers = {"Idempotency-Key": str(uuid4()), **trace}
        content = {"content": body} if isinstance(body, str) else {"json": body}
        while True:
            try:
                answer = await self._http.request(method, path, headers=headers, **content)
                if answer.status_code not in BUSY:
                    return answer
            except httpx.TransportError:
                pass
            await asyncio.sleep(0.2)

    async def do(self, method: str, path: str, body: object = None, *, trace: Trace = NO_TRACE) -> Any:
        """Return the answer to a request that is not refused."""
        answer = await self.ask(method, path, body, trace=trace)
        if not answer.is_success:
            raise RuntimeError(f"{method} {path}: {answer.text}")
        return answer.json()

    async def events(self, path: str) -> AsyncIterator[Any]:
        """Yield all events of a service, and wait for more."""
        after = 0
        while True:
            page = await self.do("GET", f"{path}?after={after}&wait_s=5")
            for event in page["events"]:
                after = event["number"]
                yield event


@asynccontextmanager
async def opened(url: str) -> AsyncIterator[System]:
    """Yield the system at a URL."""
    limits = httpx.Limits(max_connections=None)
    async with new_httpx_client(httpx.AsyncClient, base_url=url, timeout=30, limits=limits, tls=TLS) as http:
        yield System(http)
