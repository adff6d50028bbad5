"""A client for one direct HTTP/1.1 connection, with httpx's types and the parser of `net.http_client.connection`.

httpx's own client takes several times as much processor time for a request as a node takes to answer it. It is still
used for proxies, and for TLS except by `app.connect`. Any thread can borrow the open connection of a portable client,
and `send` a request without httpx's objects.

Promise:    it sends to the URLs and raises the errors that httpx would. `send` writes the request that `request`
            would, apart from the order of its headers.
Not given:  concurrent requests, streamed bodies, HEAD, cookies without TLS.
Checked by: tests/http/test_plain_client.py, test_transport.py, test_silence.py,
            tests/app/node/client/test_first_attempts.py
"""

import asyncio
import re
import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, cast

import httpx

from ropewalk.host.background_loop import thread_safe_clock
from ropewalk.http.clients.httpx_clients import ClientCredentials
from ropewalk.http.clients.worker_identity import WORKER, WorkerId, worker_in
from ropewalk.net.happy_eyeballs import connect, resolve
from ropewalk.net.http_client.connection import HttpConnection, Response
from ropewalk.net.httpx_factory import uses_proxy

Params = Mapping[str, str | int | float | bool]

_KEEP_ALIVE_S: Final = 5.0
"""How long an idle connection is reused, as in httpx."""

_WORKER_KEEP_ALIVE_S: Final = 60.0
"""The same for a known worker, which is costly to find again, and keeps the connection for longer than this."""

_WORKER: Final = WORKER.encode()
_HEADERS: Final = (("User-Agent", f"python-httpx/{httpx.__version__}"),)
_TLS_HEADERS: Final = (*_HEADERS, ("Accept-Encoding", "gzip, deflate"))
"""As in httpx. A server behind TLS may be far away, and have a proxy that compresses."""

_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_FORBIDDEN_IN_VALUE: Final = re.compile(rb"[\0\r\n]")


def is_plain(url: str) -> bool:
    """Return True if requests to this URL use neither TLS, nor a proxy, nor a login in the URL."""
    return httpx.URL(url).scheme == "http" and is_direct(url)


def is_direct(url: str) -> bool:
    """Return True if requests to this URL use neither a proxy nor a login in the URL."""
    parsed = httpx.URL(url)
    return not parsed.userinfo and not uses_proxy(parsed)


class PlainClient:
    """A connection to the service at `url`, which is opened on demand. One thread uses it at a time.

    `tls` is for an https:// URL. `worker` is the one that has named itself on the open connection. `cookies` exist
    once a server has set one over TLS, as a load balancer does for sticky sessions. See `HttpConnection` for
    `is_portable`.
    """

    def __init__(
        self,
        url: str,
        *,
        connect_s: float,
        credentials: ClientCredentials,
        tls: ssl.SSLContext | None = None,
        is_portable: bool = False,
    ) -> None:
        self._url, self._connect_s = url, connect_s
        self._auth, self._authorization = credentials.auth(url), credentials.authorization(url)
        self._tls = (tls or ssl.create_default_context()) if url.lower().startswith("https:") else None
        self.is_portable = is_portable
        self._connection: HttpConnection | None = None
        self._default_headers: tuple[tuple[str, str], ...] = _HEADERS if self._tls is None else _TLS_HEADERS
        self._now_s, self._kept_until_s = thread_safe_clock(), 0.0
        self.worker: WorkerId | None = None
        self.has_changed_worker = False
        self.cookies: httpx.Cookies | None = None

    @property
    def connection(self) -> HttpConnection:
        """The open connection."""
        return cast(HttpConnection, self._connection)

    @property
    def is_reusable(self) -> bool:
        """True if the next request needs no new connection."""
        return self._connection is not None and self._connection.is_idle and self._now_s() <= self._kept_until_s

    def check_reusable(self) -> bool:
        """Return `is_reusable`, after asking a socket that no loop watches. Only the client's user may call this."""
        return self.is_reusable and (not self.is_portable or self.connection.check_open())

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

    def head_of(self, method: str, path: str, params: Params, headers: Mapping[str, str]) -> bytes:
        """Return the request line and headers for `send`, with the credential. They must be valid, and in ASCII."""
        head, has_authorization = _template(
            self._url, method, path, tuple(params.items()), tuple(headers), self._default_headers
        )
        head %= tuple(headers.values())
        if self._authorization is not None and not has_authorization:
            head += f"authorization: {self._authorization()}\r\n"
        return head.encode("ascii")

    def send(self, head: bytes, content: bytes) -> None:
        """Send a request on the open connection without waiting."""
        self.connection.send(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(content), content))

    async def resume(self, method: str, path: str, params: Params) -> httpx.Response:
        """Wait for the response to `send`, and return or raise as `request` does."""
        connection = self.connection
        await connection.wait()
        request = httpx.Request(method, joined_url(self._url, path), params=params or None)
        return self._received(request, connection.response, connection.error)

    def sets_cookie(self, response: Response) -> bool:
        """Return True if a response has a cookie that this client must keep."""
        return self._tls is not None and bool(response.header(b"set-cookie"))

    def mark_answered(self) -> None:
        """Begin the connection's idle time, and let go of its response, which may be large."""
        self._kept_until_s = self._now_s() + (_WORKER_KEEP_ALIVE_S if self.worker else _KEEP_ALIVE_S)
        if (connection := self._connection) is not None:
            connection.response = None
            if not connection.is_idle:
                connection.close()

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

    async def _connect(self, host: str, port: int) -> HttpConnection:
        try:
            async with asyncio.timeout(self._connect_s):
                connected = await connect(await resolve(host, port))
                return await HttpConnection.open(
                    connected, tls=self._tls, tls_name=host, is_portable=self.is_portable
                )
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


@lru_cache(maxsize=1_024)
def _template(
    url: str,
    method: str,
    path: str,
    params: tuple[tuple[str, str | int | float | bool], ...],
    names: tuple[str, ...],
    defaults: tuple[tuple[str, str], ...],
) -> tuple[str, bool]:
    """Return a request's head with places for the headers' values, and whether it has a credential."""
    target = joined_url(url, path)
    if params:
        target = target.copy_with(params=params)
    given = {name.lower() for name in names}
    head = f"{method} {target.raw_path.decode()} HTTP/1.1\r\n"
    for name, value in (("Host", target.netloc.decode()), *defaults):
        if name.lower() not in given:
            head += f"{name}: {value}\r\n"
    places = "".join(f"{name.replace('%', '%%')}: %s\r\n" for name in names)
    return head.replace("%", "%%") + places, "authorization" in given
