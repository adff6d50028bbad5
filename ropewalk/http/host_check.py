"""Protection of a loopback listener without access control against DNS rebinding.

A web page can point its own domain at 127.0.0.1, and is then of the same origin as a server there. Its requests still
name that domain and the server's port in `Host`. A name without a dot can't be registered, and so is no page's.

A proxy passes on any name, and is known by its forwarding headers. A page can send those too, so they don't excuse a
`Host` with the listener's own port.

Checked by: tests/http/test_host_check.py
"""

from collections.abc import Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from ropewalk.http.problems import Problem
from ropewalk.http.public_urls import PROXY_HEADERS
from ropewalk.net.urls import is_address

_CACHED_MAX: Final = 64


class HostCheck:
    """The names by which a listener may be called. Its owner sets `port` once it is known."""

    def __init__(self, public_url: str) -> None:
        self.port = 0
        self._public_name = urlsplit(public_url).hostname
        self.accepted: set[bytes] = set()
        """Values of `Host` that have been checked, and pass with any other headers."""

    def problem(self, headers: Iterable[tuple[bytes, bytes]]) -> Problem | None:
        """Return a 403 problem for a request that names a foreign host, else None. It may read `headers` twice."""
        for name, host in headers:
            if name == b"host":
                return None if host in self.accepted else self._problem(host, headers)
        return None

    def _problem(self, host: bytes, headers: Iterable[tuple[bytes, bytes]]) -> Problem | None:
        name, port = host.decode("latin-1"), self.port
        with suppress(ValueError):
            parts = urlsplit(f"//{name}")
            name, port = parts.hostname or "", parts.port or 80
        if "." not in name or name.endswith(".localhost") or name == self._public_name or is_address(name):
            if len(self.accepted) < _CACHED_MAX:
                self.accepted.add(host)
            return None
        if port != self.port and any(each in PROXY_HEADERS for each, _ in headers):
            return None
        detail = f"This node is not {name[:100]!r}. Use its address, or start it with that name in --public-url."
        return Problem(HTTPStatus.FORBIDDEN, "foreign_host", detail)
