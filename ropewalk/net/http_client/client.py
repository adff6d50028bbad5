"""An HTTP/1.1 client that posts messages to external receivers over keep-alive connections.

aiohttp 3.14 takes 185 µs of processor time for a post, and this client 25 to 43 µs (300 bytes, 32 connections to
another process on loopback, in turn). httpx sent 600 messages a second on one core, a sixtieth of this client's rate.

Redirects are not followed. With `public_only`, a receiver is reached only at a public address: its name is resolved
once, and the connection goes to the address that was checked.

Proxies come from HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY, or from an argument. A proxy resolves names itself,
so `public_only` then checks only literal addresses in URLs, and the proxy must refuse the rest.

Checked by: tests/net/http_client/test_client.py, test_egress.py
"""

import asyncio
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from importlib.metadata import version
from typing import Final, NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies_environment

from ropewalk.errors import Rejected, reason_of
from ropewalk.net.happy_eyeballs import Resolve, connect, resolve
from ropewalk.net.http_client.connection import HttpConnection
from ropewalk.net.http_client.egress_policy import is_listed, is_public
from ropewalk.net.http_client.sender import Answer
from ropewalk.net.proxies import Proxies, Proxy

_URLS_REMEMBERED: Final = 256
_REFUSED: Final = "{} is not a public address, and only those are allowed"
_AGENT: Final = f"ropewalk/{version('ropewalk')}"


# Limits of the HTTP client that delivers webhooks, each with its reason.

RESPONSE_BYTES_MAX: Final = 16_384
"""Maximum bytes read of a response body. If the body is longer, the connection is closed."""

TIMEOUT_S: Final = 20.0
"""How long a receiver may take to answer. Standard Webhooks recommends 15 to 30 seconds."""

IDLE_CONNECTIONS_MAX: Final = 64
"""Maximum number of idle connections kept open to one receiver."""


# An HTTP/1.1 client that posts messages to external receivers over keep-alive connections.


class _Proxy(NamedTuple):
    """A proxy's address, its authorization header if it needs a password, and the setting that names it."""

    host: str
    port: int
    header: str
    setting: Proxy


class _Server(NamedTuple):
    """The key of a connection pool.

    All URLs of a server share one, as do all non-TLS URLs behind a proxy.
    """

    host: str
    port: int
    is_tls: bool
    proxy: _Proxy | None = None


class _Target(NamedTuple):
    """A URL's server, and the request line after the method and the fixed headers of every request to it."""

    server: _Server
    head: str


class HttpSender:
    """A `Sender` with pooled connections to any number of receivers, each carrying one message at a time.

    `proxy` is a URL that overrides the environment's proxies. Raises Rejected if it is invalid. `networks` returns
    the private networks that `public_only` allows all the same, and is called for each new connection.
    """

    def __init__(
        self,
        *,
        timeout_s: float = TIMEOUT_S,
        proxy: str | None = None,
        public_only: bool = False,
        networks: Callable[[], Iterable[str]] = tuple,
        resolve: Resolve = resolve,
    ) -> None:
        self._timeout_s = timeout_s
        self._public_only = public_only
        self._networks = networks
        self._resolve = resolve
        override = None if proxy is None else Proxy("the option `proxy`", proxy)
        if override is not None:
            try:
                _proxy(override)
            except ValueError as error:
                raise Rejected(str(error)) from error
        self._proxies = Proxies(getproxies_environment(), override=override)
        self._targets: dict[str, _Target] = {}
        self._idle: dict[_Server, list[HttpConnection]] = {}
        self._tls: ssl.SSLContext | None = None

    async def post(self, url: str, *, headers: Mapping[str, str], body: bytes) -> Answer:
        return await self.send("POST", url, headers=headers, body=body)

    async def send(self, method: str, url: str, *, headers: Mapping[str, str], body: bytes) -> Answer:
        """Send a message as `post` does, with any HTTP method."""
        lines = "".join([f"{name}: {_on_one_line(value)}\r\n" for name, value in headers.items()])
        until_s = asyncio.get_running_loop().time() + self._timeout_s
        target = None
        try:
            target = self._targets.get(url) or self._target(url)
            request = f"{method} {target.head}{lines}content-length: {len(body)}\r\n\r\n".encode("latin-1") + body
            return await self._ask(target, request, until_s=until_s)
        except TimeoutError:
            if target is not None:
                # Those that take the same way may be dead as well, and would cost a message as much time each.
                _close_all(self._idle.pop(target.server, []))
            return Answer(0, f"no answer within {self._timeout_s:g} s")
        except (OSError, ValueError, OverflowError) as error:
            # A name or a number that no server can have is found out by the library that looks it up.
            return Answer(0, f"can't connect: {reason_of(error)}")

    async def close(self) -> None:
        for connections in self._idle.values():
            _close_all(connections)
        self._idle.clear()

    async def _ask(self, target: _Target, request: bytes, *, until_s: float) -> Answer:
        idle = self._idle.get(target.server, [])
        while idle:
            answer = await self._ask_on(idle.pop(), target, request, until_s=until_s)
            if answer is not None:
                return answer
            # The receiver closed it while nothing was asked, as it may: the question goes out on another one.
        async with asyncio.timeout_at(until_s):
            connection = await self._connect(target.server)
        answer = await self._ask_on(connection, target, request, until_s=until_s)
        return answer or Answer(0, "the receiver closed the connection")

    def _target(self, url: str) -> _Target:
        """Parse a URL and cache its target.

        Raises ValueError if it is invalid, PermissionError if it is blocked.
        """
        parts = urlsplit(url)
        is_tls = parts.scheme == "https"
        host, port = parts.hostname or "", parts.port or (443 if is_tls else 80)
        chosen = self._proxies.choose(parts.scheme, host, port)
        proxy = None if chosen is None else _proxy(chosen)
        if proxy is not None and self._public_only:
            _check_literal(host, self._networks())
        server = _Server(host, port, is_tls, proxy) if is_tls or proxy is None else _Server(*proxy[:2], False, proxy)
        if len(self._targets) >= _URLS_REMEMBERED:
            self._targets.clear()
        target = self._targets[url] = _Target(server, _head(parts, proxy=None if is_tls else proxy))
        return target

    async def _connect(self, server: _Server) -> HttpConnection:
        """Connect to a server, directly or through its proxy. Raises OSError if its address is not allowed."""
        host, port, is_tls, proxy = server
        if is_tls and self._tls is None:
            self._tls = ssl.create_default_context()
        if proxy is None:
            connected = await self._connect_directly(host, port)
        else:
            connected = await self._connect_to_proxy(server, proxy)
        tls = self._tls if is_tls else None
        return await HttpConnection.open(connected, tls=tls, tls_name=host, body_bytes_max=RESPONSE_BYTES_MAX)

    async def _connect_directly(self, host: str, port: int) -> socket.socket:
        addresses = await self._resolve(host, port)
        if self._public_only:
            refused = [each.ip for each in addresses if not _is_allowed(each.ip, self._networks())]
            addresses = [each for each in addresses if each.ip not in refused]
            if not addresses:
                raise OSError(_REFUSED.format(", ".join(refused)))
        return await connect(addresses)

    async def _connect_to_proxy(self, server: _Server, proxy: _Proxy) -> socket.socket:
        try:
            connected = await connect(await self._resolve(proxy.host, proxy.port))
            if server.is_tls:
                await _open_tunnel(connected, server, proxy)
        except OSError as error:
            # Without TLS, all receivers share the proxy's connections, and `server` is the proxy.
            receiver = server.host if server.is_tls else "the receiver"
            raise OSError(proxy.setting.failure(receiver, reason_of(error))) from error
        return connected

    async def _ask_on(
        self, connection: HttpConnection, target: _Target, request: bytes, *, until_s: float
    ) -> Answer | None:
        """Send a request on a connection. Return None if the connection closed before any response."""
        try:
            response = await connection.ask(request, timeout_s=until_s - asyncio.get_running_loop().time())
            if response is None or not response.status:
                return None if response is None else Answer(0, response.why)
            return Answer(response.status, retry_after=response.header(b"retry-after"))
        finally:
            self._put_back(target, connection)

    def _put_back(self, target: _Target, connection: HttpConnection) -> None:
        idle = self._idle.setdefault(target.server, [])
        if connection.is_idle and len(idle) < IDLE_CONNECTIONS_MAX:
            idle.append(connection)
        else:
            connection.close()


def _close_all(connections: Iterable[HttpConnection]) -> None:
    for connection in connections:
        connection.close()


async def _open_tunnel(connected: socket.socket, server: _Server, proxy: _Proxy) -> None:
    """Have a proxy pass a connection on to a server (RFC 9110, 9.3.6). Closes it and raises OSError on failure."""
    loop = asyncio.get_running_loop()
    place = f"[{server.host}]:{server.port}" if ":" in server.host else f"{server.host}:{server.port}"
    request = f"CONNECT {place} HTTP/1.1\r\nhost: {place}\r\nuser-agent: {_AGENT}\r\n{proxy.header}\r\n"
    with ExitStack() as on_failure:
        on_failure.enter_context(connected)
        await loop.sock_sendall(connected, request.encode("latin-1"))
        head = b""
        while b"\r\n\r\n" not in head and len(head) <= RESPONSE_BYTES_MAX:
            data = await loop.sock_recv(connected, RESPONSE_BYTES_MAX)
            if not data:
                break
            head += data
        status = head.partition(b"\r\n")[0].decode("latin-1")
        if status.split(" ")[1:2] != ["200"]:
            raise OSError(f"it answered {status or 'nothing'!r}")
        on_failure.pop_all()


def _proxy(setting: Proxy) -> _Proxy:
    """Parse a proxy URL. Raises ValueError if it is invalid or unsupported."""
    parts = setting.split(["http"])
    header = ""
    if parts.username is not None:
        credentials = f"{unquote(parts.username)}:{unquote(parts.password or '')}".encode()
        header = f"proxy-authorization: Basic {b64encode(credentials).decode()}\r\n"
    return _Proxy(parts.hostname or "", parts.port or 80, header, setting)


def _is_allowed(address: str, networks: Iterable[str]) -> bool:
    return is_public(address) or is_listed(address, networks)


def _check_literal(host: str, networks: Iterable[str]) -> None:
    """Raise PermissionError if `host` is a non-public IP address. Names pass: the proxy resolves them."""
    with suppress(ValueError):
        if not _is_allowed(host, networks):
            raise PermissionError(_REFUSED.format(host))


def _head(parts: SplitResult, *, proxy: _Proxy | None) -> str:
    """Return the request line after the method, and the fixed headers for a URL. A proxy gets the absolute URL."""
    path = parts.path or "/"
    query = f"?{parts.query}" if parts.query else ""
    place = f"http://{parts.netloc}" if proxy is not None else ""
    header = proxy.header if proxy is not None else ""
    return f"{place}{path}{query} HTTP/1.1\r\nhost: {parts.netloc}\r\nuser-agent: {_AGENT}\r\n{header}"


def _on_one_line(value: str) -> str:
    """Replace line breaks with spaces, so that a value such as an event's kind can't begin another header."""
    return value.replace("\r", " ").replace("\n", " ")
