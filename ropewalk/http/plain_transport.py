"""An httpx transport for one plain HTTP/1.1 connection, on the parser of `net.http_client.connection`.

httpx's own transport takes more processor time for a request than a node takes to answer it. It is still used for TLS
and proxies.

Promise:    it raises the errors of httpx's transport; a connection is reused only after a complete response.
Not given:  concurrent requests; streamed bodies; HEAD.
Checked by: tests/http/test_plain_transport.py, test_transport.py, test_silence.py
"""

import asyncio
import re
import sys
from typing import Final
from urllib.request import getproxies

import httpx

from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.net.http_client.connection import HttpConnection
from ropewalk.net.proxies import NO_PROXY_MOUNTS

_KEEP_ALIVE_S: Final = 5.0
"""How long an idle connection is reused, as in httpx."""

_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_FORBIDDEN_IN_VALUE: Final = re.compile(rb"[\0\r\n]")


def is_plain(url: str) -> bool:
    """Return True if requests to this URL use neither TLS nor a proxy."""
    parsed = httpx.URL(url)
    host = f"[{parsed.host}]" if ":" in parsed.host else parsed.host
    return parsed.scheme == "http" and (f"all://{host}" in NO_PROXY_MOUNTS or not getproxies().keys() - {"no"})


class PlainTransport(httpx.AsyncBaseTransport):
    """A connection to one server, which is opened on demand. Of a request's timeouts, only `connect` applies."""

    def __init__(self) -> None:
        self._connection: HttpConnection | None = None
        self._kept_until_s = 0.0

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request, and return its whole response."""
        encoded, now_s = _encoded(request), asyncio.get_running_loop().time
        if self._connection is None or not self._connection.is_idle or now_s() > self._kept_until_s:
            await self.aclose()
            self._connection = await _connect(request)
        response = await self._connection.ask(encoded)
        if response is None or response.why:
            await self.aclose()
            why = "Server disconnected without sending a response." if response is None else response.why
            raise httpx.RemoteProtocolError(why)
        self._kept_until_s = now_s() + _KEEP_ALIVE_S
        return httpx.Response(response.status, headers=response.headers, stream=httpx.ByteStream(response.body))

    async def aclose(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


async def _connect(request: httpx.Request) -> HttpConnection:
    host, port = request.url.raw_host.decode(), request.url.port or 80
    try:
        async with asyncio.timeout(request.extensions["timeout"]["connect"]):
            return await open_connection(lambda: HttpConnection(sys.maxsize), host, port)
    except TimeoutError as error:
        raise httpx.ConnectTimeout(str(error)) from error
    except (OSError, UnicodeError) as error:
        raise httpx.ConnectError(str(error)) from error


def _encoded(request: httpx.Request) -> bytes:
    lines = [b"%b %b HTTP/1.1" % (request.method.encode(), request.url.raw_path)]
    for name, value in request.headers.raw:
        if not _NAME.fullmatch(name) or _FORBIDDEN_IN_VALUE.search(value):
            raise httpx.LocalProtocolError(f"The header {name.decode('latin-1')!r} has an invalid character.")
        lines.append(b"%b: %b" % (name, value))
    return b"\r\n".join([*lines, b"", request.content])
