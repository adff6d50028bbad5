"""The choice of a proxy for an outgoing request, by HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY.

The sender of webhooks and all httpx clients choose here. Only the chosen proxy's URL is parsed, so a variable that is
meant for other programs does no harm to requests that don't need it.

Promise:    messages name a proxy by its variable. They show no part of its URL, which may have a password.
Checked by: tests/net/test_proxies.py, tests/net/test_httpx_factory.py, tests/net/http_client/test_egress.py
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, urlsplit


@dataclass(frozen=True)
class Proxy:
    """A proxy's URL, which may be invalid, and the variable or argument that it comes from."""

    source: str
    url: str = field(repr=False)

    def split(self, schemes: Sequence[str]) -> SplitResult:
        """Parse the URL. Raises ValueError if it is invalid, or has none of these schemes. The default is http."""
        # The errors of `urlsplit` may quote a part of the password, which it took for a port.
        with suppress(ValueError):
            url = self.url.strip()
            parts = urlsplit(url if "://" in url else f"http://{url}")
            is_login_cut = "@" in parts.path + parts.query + parts.fragment
            if parts.scheme in schemes and parts.hostname and parts.port != 0 and not is_login_cut:
                return parts
        raise self.invalid(schemes)

    def invalid(self, schemes: Sequence[str]) -> ValueError:
        """Return the error for a URL that a client with these schemes can't use."""
        others = f" Other schemes are {', '.join(schemes[1:])}." if schemes[1:] else ""
        return ValueError(
            f"Invalid proxy in {self.source}. Use {schemes[0]}://[USER:PASSWORD@]HOST:PORT, and escape / ? # in the "
            f"password.{others}"
        )

    def failure(self, host: str, reason: str) -> str:
        """Return the message for a request to `host` that this proxy has not passed on."""
        return (
            f"Can't reach {host} through the proxy in {self.source} ({reason.rstrip('.')}). Check the proxy and its "
            f"URL, or add {host} to {_variable_of('no') or 'NO_PROXY'}."
        )


class Proxies:
    """The proxy of each scheme, and the servers that need none.

    `settings` is what `urllib.request.getproxies` returns. An `override` replaces the proxies in it.
    """

    def __init__(self, settings: Mapping[str, str], *, override: Proxy | None = None) -> None:
        self._no_proxy = settings.get("no", "")
        self._by_scheme = {} if override else {scheme: _proxy_in(settings, scheme) for scheme in ("http", "https")}
        self._for_all = override or _proxy_in(settings, "all")

    def choose(self, scheme: str, host: str, port: int | None) -> Proxy | None:
        """Return the proxy for a server, or None if it is reached directly."""
        proxy = self._by_scheme.get(scheme) or self._for_all
        if proxy is None or needs_no_proxy(scheme, host, port or (443 if scheme == "https" else 80), self._no_proxy):
            return None
        return proxy


def _proxy_in(settings: Mapping[str, str], key: str) -> Proxy | None:
    if not settings.get(key):
        return None
    # On macOS and Windows, `getproxies` falls back on the system's settings.
    return Proxy(_variable_of(key) or "the system's network settings", settings[key])


def _variable_of(key: str) -> str | None:
    """Return the name of the variable that sets a key of `getproxies`. As there, lower case wins."""
    return next((name for name in (f"{key}_proxy", f"{key}_proxy".upper()) if name in os.environ), None)


def needs_no_proxy(scheme: str, host: str, port: int, no_proxy: str) -> bool:
    """Return whether NO_PROXY matches a server, by host name, domain, address, network or `*`.

    An entry may begin with a scheme, and end with a port.
    """
    for entry in no_proxy.lower().split(","):
        entry_scheme, _, servers = entry.strip().rpartition("://")
        if entry_scheme in ("", "all", scheme) and _matches(servers.rstrip("/"), host.lower(), port):
            return True
    return False


def _matches(entry: str, host: str, port: int) -> bool:
    with suppress(ValueError):
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    name, colon, number = entry.rpartition(":")
    if colon and number.isdecimal():
        return int(number) == port and _matches(name, host, port)
    domain = entry.removeprefix("*").removeprefix(".")
    return entry == "*" or (bool(domain) and (host == domain or host.endswith(f".{domain}")))
