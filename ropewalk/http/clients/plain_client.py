"""A client for one direct HTTP/1.1 connection, with httpx's types and the parser of `net.http_client.connection`.

httpx's own client takes several times as much processor time for a request as a node takes to answer it. It is still
used for proxies, and for TLS except by `app.connect` (`ropewalk.http.clients.portable_client`).

Promise:    it sends to the URLs and raises the errors that httpx would.
Not given:  concurrent requests, streamed bodies, HEAD, cookies without TLS.
Checked by: tests/http/test_plain_client.py, test_transport.py, test_silence.py
"""

import asyncio
import re
import ssl
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final
from urllib.request import getproxies

import httpx

from ropewalk.host.background_loop import thread_safe_clock
from ropewalk.http.clients.worker_identity import WORKER, WorkerId, worker_in
from ropewalk.net.happy_eyeballs import open_connection
from ropewalk.net.http_client.connection import HttpConnection, Response
from ropewalk.net.http_client.portable_connection import PortableConnection
from ropewalk.net.proxies import NO_PROXY_MOUNTS

Params = Mapping[str, str | int | float | bool]

_KEEP_ALIVE_S: Final = 5.0
"""How long an idle connection is reused, as in httpx."""

_WORKER_KEEP_ALIVE_S: Final = 60.0
"""The same for a known worker, which is costly to find again, and keeps the connection for longer than this."""

_WORKER: Final = WORKER.encode()
AGENT: Final = f"python-httpx/{httpx.__version__}"
_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_FORBIDDEN_IN_VALUE: Final = re.compile(rb"[\0\r\n]")


def is_plain(url: str) -> bool:
    """Return True if requests to this URL use neither TLS, nor a proxy, nor a login in the URL."""
    return httpx.URL(url).scheme == "http" and is_direct(url)


def is_direct(url: str) -> bool:
    """Return True if requests to this URL use neither a proxy nor a login in the URL."""
    parsed = httpx.URL(url)
    host = f"[{parsed.host}]" if ":" in parsed.host else parsed.host
    return not parsed.userinfo and (f"all://{host}" in NO_PROXY_MOUNTS or not getproxies().keys() - {"no"})


class PlainClient:
    """A connection to the service at `url`, which is opened on demand. `auth` is `ClientCredentials.auth`'s.

    `tls` is for an https:// URL. `worker` is the one that has named itself on the open connection. `cookies` exist
    once a server has set one over TLS, as a load balancer does for sticky sessions.
    """

    def __init__(
        self,
        url: str,
        *,
        connect_s: float,
        auth: Callable[[httpx.Request], httpx.Request] | None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._url, self._connect_s, self._auth = url, connect_s, auth
        self._tls = (tls or ssl.create_default_context()) if url.lower().startswith("https:") else None
        self._connection: HttpConnection | PortableConnection | None = None
        self._default_headers: tuple[tuple[str, str], ...] = (("User-Agent", AGENT),)
        self._now_s, self._kept_until_s = thread_safe_clock(), 0.0
        self.worker: WorkerId | None = None
        self.has_changed_worker = False
        self.cookies: httpx.Cookies | None = None

    @property
    def is_reusable(self) -> bool:
        """True if the next request needs no new connection."""
        return self._connection is not None and self._connection.is_idle and self._now_s() <= self._kept_until_s

    def check_reusable(self) -> bool:
        """Return `is_reusable`, which the event loop keeps current. Only the client's user may call this."""
        return self.is_reusable

    async def request(
        self,
        method: str,
        url: str,
        *,
        params: Params,
        content: bytes | None,
        headers: Mapping[str, str],
    ) -> httpx.Response:
        """Do as `httpx.AsyncClient.request` does for a path below its base URL."""
        target = joined_url(self._url, url)
        request = httpx.Request(method, target, params=params or None, content=content, headers=headers)
        if self.cookies is not None:
            self.cookies.set_cookie_header(request)
        for name, value in self._default_headers:
            request.headers.setdefault(name, value)
        encoded = _encoded(self._auth(request) if self._auth else request)
        if (connection := self._connection) is None or not self.check_reusable():
            await self.aclose()
            port = target.port or (443 if self._tls else 80)
            connection = self._connection = await self._connect(target.raw_host.decode(), port)
        response = await connection.ask(encoded)
        return self._received(request, response, connection.error)

    def sets_cookie(self, response: Response) -> bool:
        """Return True if a response has a cookie that this client must keep."""
        return self._tls is not None and bool(response.header(b"set-cookie"))

    def mark_answered(self) -> None:
        """Begin the connection's idle time."""
        self._kept_until_s = self._now_s() + (_WORKER_KEEP_ALIVE_S if self.worker else _KEEP_ALIVE_S)

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = self.worker = None

    async def aclose(self) -> None:
        """Close the connection, under httpx's name."""
        self.close()

    def _received(self, request: httpx.Request, response: Response | None, error: Exception | None) -> httpx.Response:
        if response is None or response.why:
            self.close()
            why = "Server disconnected without sending a response." if response is None else response.why
            raise httpx.RemoteProtocolError(why) from error
        if worker := worker_in(response.header(_WORKER)):
            self.has_changed_worker, self.worker = self.worker not in (None, worker), worker
        self.mark_answered()
        received = httpx.Response(response.status, headers=response.headers, content=response.body, request=request)
        if self.sets_cookie(response):
            self.cookies = self.cookies or httpx.Cookies()
            self.cookies.extract_cookies(received)
        return received

    async def _open(self, host: str, port: int) -> HttpConnection | PortableConnection:
        return await open_connection(lambda: HttpConnection(sys.maxsize), host, port, tls=self._tls)

    async def _connect(self, host: str, port: int) -> HttpConnection | PortableConnection:
        try:
            async with asyncio.timeout(self._connect_s):
                return await self._open(host, port)
        except TimeoutError as error:
            raise httpx.ConnectTimeout(str(error)) from error
        except (OSError, UnicodeError) as error:
            raise httpx.ConnectError(str(error)) from error


@lru_cache(maxsize=256)
def joined_url(url: str, path: str) -> httpx.URL:
    """Return the URL of a path below a base URL."""
    base = httpx.URL(url)
    return base.copy_with(raw_path=base.raw_path.rstrip(b"/") + b"/" + httpx.URL(path).raw_path.lstrip(b"/"))


def _encoded(request: httpx.Request) -> bytes:
    lines = [b"%b %b HTTP/1.1" % (request.method.encode(), request.url.raw_path)]
    for name, value in request.headers.raw:
        if not _NAME.fullmatch(name) or _FORBIDDEN_IN_VALUE.search(value):
            raise httpx.LocalProtocolError(f"The header {name.decode('latin-1')!r} has an invalid character.")
        lines.append(b"%b: %b" % (name, value))
    return b"\r\n".join([*lines, b"", request.content])
