"""A `PlainClient` whose open connection any thread can borrow, to send a request without httpx's objects.

Promise:    `send` writes the request that `request` would, apart from the order of its headers.
Checked by: tests/app/test_first_attempts.py, tests/http/test_plain_client.py
"""

import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import httpx

from ropewalk.http.clients.httpx_clients import ClientCredentials
from ropewalk.http.clients.plain_client import AGENT, Params, PlainClient, joined_url
from ropewalk.net.http_client.portable_connection import PortableConnection

_TLS_HEADERS: Final = (("User-Agent", AGENT), ("Accept-Encoding", "gzip, deflate"))
"""As in httpx. A server behind TLS may be far away, and have a proxy that compresses."""


class PortableClient(PlainClient):
    """A client on a `PortableConnection`. One thread uses it at a time."""

    connection: PortableConnection
    """The connection that was opened last."""

    def __init__(
        self, url: str, *, connect_s: float, credentials: ClientCredentials, tls: ssl.SSLContext | None = None
    ) -> None:
        super().__init__(url, connect_s=connect_s, auth=credentials.auth(url), tls=tls)
        self._authorization = credentials.authorization(url)
        if self._tls is not None:
            self._default_headers = _TLS_HEADERS

    def check_reusable(self) -> bool:
        """Return `is_reusable`, after asking the socket."""
        return self.is_reusable and self.connection.check_open()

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
        await self.connection.wait()
        request = httpx.Request(method, joined_url(self._url, path), params=params or None)
        return self._received(request, self.connection.response, self.connection.error)

    def mark_answered(self) -> None:
        """Begin the connection's idle time, and let go of its response, which may be large."""
        super().mark_answered()
        self.connection.response = None
        if not self.connection.is_idle:
            self.connection.close()

    async def _open(self, host: str, port: int) -> PortableConnection:
        self.connection = await PortableConnection.open(host, port, self._tls)
        return self.connection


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
