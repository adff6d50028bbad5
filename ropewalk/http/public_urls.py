"""A server's public URL, as callers see it through a reverse proxy. All links are built from it.

The first of these that is available is used:

    1. the URL that the server was started with     --public-url https://example.org/shop
    2. the headers of a proxy on this machine       X-Forwarded-Proto, -Host, -Port, -Prefix; Forwarded (RFC 7239)
    3. the request itself                           Host

The proxy strips the prefix from the path. If a header has several values, the first counts, since the proxy nearest
to the caller wrote it. Invalid values are ignored.

Promise:    forwarding headers from other machines affect no link, even if an edge node forwards the request.
Checked by: tests/http/test_public_urls.py
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, NamedTuple

from starlette.types import Scope

from ropewalk.errors import Rejected

CONFIGURED: Final = "ropewalk.public_url"
"""The ASGI scope key for the `PublicUrl` that the server was started with, if any."""

BELOW: Final = "ropewalk.below"
"""The ASGI scope key for the service's path prefix, if several services share the port."""

MOUNTED: Final = "ropewalk.mounted"
"""The ASGI scope key for the escaped path prefix under which another ASGI application has mounted this one."""

FORWARDING_HEADERS: Final = frozenset(
    {b"forwarded", b"x-forwarded-proto", b"x-forwarded-host", b"x-forwarded-port", b"x-forwarded-prefix"}
)
PROXY_HEADERS: Final = FORWARDING_HEADERS | {b"x-forwarded-for", b"x-real-ip", b"via"}

_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}
_PORT: Final = re.compile(r"[0-9]{1,5}")
_HOST: Final = re.compile(rf"([A-Za-z0-9._~-]+|\[[0-9A-Fa-f:.]+\])(?::({_PORT.pattern}))?")
_PREFIX: Final = re.compile(r"(?:/[A-Za-z0-9._~%@:+-]+)*")
"""Matches a path prefix that is safe in HTML, headers and cookies, and has no leading `//` (a host)."""

_URL: Final = re.compile(rf"(?i)(?P<scheme>https?)://(?P<host>{_HOST.pattern})(?P<prefix>{_PREFIX.pattern})/?")
_PEERS_CACHED: Final = 256

Headers = Sequence[tuple[bytes, bytes]]


class PublicUrl(NamedTuple):
    """The root of a server as callers see it. `host` may have a port. `prefix` is empty, or like `/shop`."""

    scheme: str
    host: str
    prefix: str = ""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}{self.prefix}"


def parse_public_url(text: str) -> PublicUrl:
    """Parse a URL with at most a port and a path. Raises Rejected for any other text."""
    url = _URL.fullmatch(text)
    if url is None:
        raise Rejected(
            "Invalid public URL. Use http:// or https://, a host, and at most a port and a path, as in "
            "https://example.org/shop."
        )
    return PublicUrl(url["scheme"].lower(), url["host"], url["prefix"])


def public_url_of(scope: Scope) -> PublicUrl:
    """Return the root of the server as the caller of a request sees it."""
    url = proxied_url_of(scope) or _direct_url(scope)
    if mounted := scope.get(MOUNTED):
        # A server that was told the proxy's prefix (uvicorn --root-path) has made it part of the mount's.
        return url._replace(prefix=mounted if mounted.startswith(f"{url.prefix}/") else url.prefix + mounted)
    return url


def proxied_url_of(scope: Scope) -> PublicUrl | None:
    """Return the public URL if it is configured or a trusted proxy reports it, else None."""
    configured: PublicUrl | None = scope.get(CONFIGURED)
    if configured is not None:
        return configured
    claimed = claimed_url_of(scope)
    return claimed if claimed is not None and _is_from_this_machine(scope) else None


def claimed_url_of(scope: Scope) -> PublicUrl | None:
    """Return the URL in the forwarding headers, trusted or not, or None if there are no such headers."""
    headers = [each for each in scope["headers"] if each[0] in FORWARDING_HEADERS]
    if not headers:
        return None
    first = {name: value.decode("latin-1").partition(",")[0].strip() for name, value in reversed(headers)}
    pairs = (each.partition("=") for each in first.get(b"forwarded", "").split(";"))
    forwarded = {name.strip().lower(): value.strip().strip('"') for name, _, value in pairs}
    direct = _direct_url(scope)
    # Most proxies write the X- headers, and pass on a Forwarded that their caller made up.
    scheme = (first.get(b"x-forwarded-proto") or forwarded.get("proto", "")).lower()
    if scheme not in _DEFAULT_PORTS:
        scheme = direct.scheme
    host = _HOST.fullmatch(first.get(b"x-forwarded-host") or forwarded.get("host", "")) or _HOST.fullmatch(
        direct.host
    )
    name, port = host.groups("") if host else (direct.host, "")
    if _PORT.fullmatch(first.get(b"x-forwarded-port", "")):
        port = first[b"x-forwarded-port"]
    prefix = first.get(b"x-forwarded-prefix", "").rstrip("/")
    authority = name if port in ("", _DEFAULT_PORTS.get(scheme)) else f"{name}:{port}"
    return PublicUrl(scheme, authority, prefix if _PREFIX.fullmatch(prefix) else "")


def is_forwarded(scope: Scope) -> bool:
    """Return True if a request has a header that proxies add. Some proxies add none."""
    return any(name in PROXY_HEADERS for name, _ in scope["headers"])


def service_url(scope: Scope) -> str:
    """Return the absolute base URL of the service that handles a request, without a trailing slash."""
    return f"{public_url_of(scope)}{scope.get(BELOW, '')}"


def service_link(scope: Scope, path: str) -> str:
    """Return a link to `path` in the request's service: an absolute URL behind a proxy, else just a path."""
    root = public_url_of(scope) if proxied_url_of(scope) else scope.get(MOUNTED, "")
    return f"{root}{scope.get(BELOW, '')}{path}"


def headers_to_forward(scope: Scope) -> Headers:
    """Return a request's headers for the upstream node, without untrusted forwarding headers."""
    headers = [each for each in scope["headers"] if each[0] not in FORWARDING_HEADERS]
    has_any = len(headers) < len(scope["headers"]) or CONFIGURED in scope
    if has_any and (url := proxied_url_of(scope)):
        names = (b"x-forwarded-proto", b"x-forwarded-host", b"x-forwarded-prefix")
        headers += [(name, value.encode()) for name, value in zip(names, url, strict=True) if value]
    return headers


def _direct_url(scope: Scope) -> PublicUrl:
    scheme = scope.get("scheme", "http")
    for name, value in scope["headers"]:
        if name == b"host" and _HOST.fullmatch(host := value.decode("latin-1")):
            return PublicUrl(scheme, host)
    address, port = scope.get("server") or ("localhost", None)
    host = f"[{address}]" if ":" in address else address
    return PublicUrl(scheme, f"{host}:{port}" if port else host)


def _is_from_this_machine(scope: Scope) -> bool:
    client, server = scope.get("client"), scope.get("server")
    # A connection to one of the machine's own addresses comes from that address.
    return bool(client and ((server and client[0] == server[0]) or _is_loopback(client[0])))


@lru_cache(_PEERS_CACHED)
def _is_loopback(address: str) -> bool:
    try:
        return ip_address(address).is_loopback
    except ValueError:
        return False
