"""A client for one plain HTTP/1.1 connection, with httpx's types and the parser of `net.http_client.connection`.

httpx's own client takes several times as much processor time for a request as a node takes to answer it. It is still
used for TLS and proxies.

Promise:    it sends to the URLs and raises the errors that httpx would.
Not given:  concurrent requests, streamed bodies, HEAD, cookies.
Checked by: tests/http/test_plain_client.py, test_transport.py, test_silence.py
"""

import asyncio
import re
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final
from urllib.request import getproxies

import httpx

from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.net.http_client.connection import HttpConnection
from ropewalk.net.proxies import NO_PROXY_MOUNTS

_KEEP_ALIVE_S: Final = 5.0
"""How long an idle connection is reused, as in httpx."""

_AGENT: Final = f"python-httpx/{httpx.__version__}"
_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_FORBIDDEN_IN_VALUE: Final = re.compile(rb"[\0\r\n]")


def is_plain(url: str) -> bool:
    """Return True if requests to this URL use neither TLS, nor a proxy, nor a login in the URL."""
    parsed = httpx.URL(url)
    host = f"[{parsed.host}]" if ":" in parsed.host else parsed.host
    is_direct = f"all://{host}" in NO_PROXY_MOUNTS or not getproxies().keys() - {"no"}
    return parsed.scheme == "http" and not parsed.userinfo and is_direct


class PlainClient:
    """A connection to the service at `url`, which is opened on demand. `auth` is `ClientCredentials.auth`'s."""

    def __init__(self, url: str, *, connect_s: float, auth: Callable[[httpx.Request], httpx.Request] | None) -> None:
        self._url, self._connect_s, self._auth = url, connect_s, auth
        self._connection: HttpConnection | None = None
        self._kept_until_s = 0.0

    async def request(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, str | int | float | bool],
        content: bytes | None,
        headers: Mapping[str, str],
    ) -> httpx.Response:
        """Do as `httpx.AsyncClient.request` does for a path below its base URL."""
        target = _joined(self._url, url)
        request = httpx.Request(method, target, params=params or None, content=content, headers=headers)
        request.headers.setdefault("User-Agent", _AGENT)
        encoded, now_s = _encoded(self._auth(request) if self._auth else request), asyncio.get_running_loop().time
        if self._connection is None or not self._connection.is_idle or now_s() > self._kept_until_s:
            await self.aclose()
            self._connection = await self._connect(target.raw_host.decode(), target.port or 80)
        response = await self._connection.ask(encoded)
        if response is None or response.why:
            await self.aclose()
            why = "Server disconnected without sending a response." if response is None else response.why
            raise httpx.RemoteProtocolError(why)
        self._kept_until_s = now_s() + _KEEP_ALIVE_S
        return httpx.Response(response.status, headers=response.headers, content=response.body, request=request)

    async def aclose(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def _connect(self, host: str, port: int) -> HttpConnection:
        try:
            async with asyncio.timeout(self._connect_s):
                return await open_connection(lambda: HttpConnection(sys.maxsize), host, port)
        except TimeoutError as error:
            raise httpx.ConnectTimeout(str(error)) from error
        except (OSError, UnicodeError) as error:
            raise httpx.ConnectError(str(error)) from error


@lru_cache(maxsize=256)
def _joined(url: str, path: str) -> httpx.URL:
    base = httpx.URL(url)
    return base.copy_with(raw_path=base.raw_path.rstrip(b"/") + b"/" + httpx.URL(path).raw_path.lstrip(b"/"))


def _encoded(request: httpx.Request) -> bytes:
    lines = [b"%b %b HTTP/1.1" % (request.method.encode(), request.url.raw_path)]
    for name, value in request.headers.raw:
        if not _NAME.fullmatch(name) or _FORBIDDEN_IN_VALUE.search(value):
            raise httpx.LocalProtocolError(f"The header {name.decode('latin-1')!r} has an invalid character.")
        lines.append(b"%b: %b" % (name, value))
    return b"\r\n".join([*lines, b"", request.content])
