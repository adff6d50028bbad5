"""The one function that creates httpx clients, and the transport that chooses a proxy for each of their requests.

Left to itself, httpx parses all proxy variables when a client is created. It then fails on an IPv6 network in
NO_PROXY, or on a SOCKS proxy that no request would use. It also takes an IPv4 network for a single address.

Promise:    each request chooses by its own URL, also after a redirect. Requests to this machine use no proxy, since
            a remote one can't reach it. A proxy's password is in no error.
Checked by: tests/net/test_httpx_factory.py, tests/style/test_tidy.py
"""

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final
from urllib.request import getproxies

import httpx

from ropewalk.errors import reason_of
from ropewalk.extras import install_command
from ropewalk.net.proxies import Proxies, Proxy
from ropewalk.net.security.trust_store import tls_error_in
from ropewalk.net.urls import is_local_host

_SCHEMES: Final = ("http", "https", "socks5", "socks5h")
_WANTS_LOGIN: Final = "407 Proxy Authentication Required"

_LIMITS: Final = httpx.Limits(max_connections=100, max_keepalive_connections=20)
"""The defaults of httpx, which it does not export."""


class ProxyFailure(httpx.ConnectError):
    """The failure of a request that its proxy has not passed on. The text names the variable and the remedy."""


def new_httpx_client[C: (httpx.Client, httpx.AsyncClient)](
    kind: type[C],
    *,
    timeout: float | httpx.Timeout | None,
    tls: ssl.SSLContext | None = None,
    limits: httpx.Limits = _LIMITS,
    transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None = None,
    **options: Any,
) -> C:
    """Return an `httpx.Client` or `httpx.AsyncClient` that uses the environment's proxies as they are now.

    Without `tls`, it trusts SSL_CERT_FILE, SSL_CERT_DIR or the default authorities. A `transport` sends all requests
    itself, without a proxy. `options` are httpx's for requests, such as `base_url`, `auth` and `headers`.
    """
    if transport is None:
        routing = _AsyncRouting if issubclass(kind, httpx.AsyncClient) else _Routing
        transport = routing(tls or httpx.create_ssl_context(), limits)
    options |= {"timeout": timeout, "transport": transport, "trust_env": False}
    return kind(**options)


def uses_proxy(url: httpx.URL) -> bool:
    """Return True if a new client would send a request for this URL to a proxy."""
    return _proxy_for(url, Proxies(getproxies())) is not None


def _proxy_for(url: httpx.URL, proxies: Proxies) -> Proxy | None:
    host = url.raw_host.decode("ascii")
    proxy = proxies.choose(url.scheme, host, url.port)
    return None if proxy is None or is_local_host(host) else proxy


class _Pools[T: (httpx.HTTPTransport, httpx.AsyncHTTPTransport)]:
    """A client's connection pools: one for direct requests, and one for each proxy that a request has needed."""

    def __init__(self, kind: Callable[..., T], tls: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._new_pool: Callable[..., T] = partial(kind, verify=tls, limits=limits)
        self._proxies = Proxies(getproxies())
        self.by_proxy: dict[Proxy | None, T] = {None: self._new_pool()}

    @contextmanager
    def route(self, request: httpx.Request) -> Iterator[T]:
        """Yield the pool for a request. If its proxy fails in the block, raise ProxyFailure."""
        proxy = _proxy_for(request.url, self._proxies)
        if proxy is None:
            yield self.by_proxy[None]
            return
        pool = self.by_proxy.get(proxy) or self.by_proxy.setdefault(proxy, self._pool_of(proxy))
        try:
            yield pool
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError) as error:
            if tls_error_in(error) is not None and proxy.split(_SCHEMES).scheme != "https":
                # The proxy has done its part: this handshake was with the server.
                raise
            raise ProxyFailure(proxy.failure(request.url.host, reason_of(error) or "timeout")) from error

    def _pool_of(self, proxy: Proxy) -> T:
        try:
            # The error of httpx may quote a part of the password, so it must not become the context of ours.
            with suppress(ValueError, httpx.InvalidURL):
                return self._new_pool(proxy=proxy.split(_SCHEMES).geturl())
        except ImportError as error:
            raise ProxyFailure(
                f"The SOCKS proxy in {proxy.source} needs the package socksio. Add the server to NO_PROXY, or "
                f"install it with: {install_command('socksio')}"
            ) from error
        raise ProxyFailure(str(proxy.invalid(_SCHEMES)))

    def wants_login(self, request: httpx.Request, response: httpx.Response) -> bool:
        """Return True if a proxy has refused a request without TLS. For a refused tunnel, httpx raises an error."""
        return (
            response.status_code == httpx.codes.PROXY_AUTHENTICATION_REQUIRED
            and request.url.scheme == "http"
            and _proxy_for(request.url, self._proxies) is not None
        )


class _Routing(httpx.BaseTransport):
    def __init__(self, tls: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._pools = _Pools(httpx.HTTPTransport, tls, limits)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        with self._pools.route(request) as pool:
            response = pool.handle_request(request)
            if self._pools.wants_login(request, response):
                response.close()
                raise httpx.ProxyError(_WANTS_LOGIN)
            return response

    def close(self) -> None:
        for pool in list(self._pools.by_proxy.values()):
            pool.close()


class _AsyncRouting(httpx.AsyncBaseTransport):
    def __init__(self, tls: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._pools = _Pools(httpx.AsyncHTTPTransport, tls, limits)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        with self._pools.route(request) as pool:
            response = await pool.handle_async_request(request)
            if self._pools.wants_login(request, response):
                await response.aclose()
                raise httpx.ProxyError(_WANTS_LOGIN)
            return response

    async def aclose(self) -> None:
        for pool in list(self._pools.by_proxy.values()):
            await pool.aclose()
