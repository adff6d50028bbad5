"""Callers over HTTP, each with one connection and one call at a time. They are cheap, since they share cores."""

import asyncio
import itertools
import re
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import cast
from urllib.parse import urlsplit

from benchmarks.capacity.loads import Load
from benchmarks.servers.serving import Served

_RETRY_S = 0.02
_REPEATED = (b"429", b"503", b"504")
_LENGTH = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)

_TENANTS = 17
"""A prime, so that each tenant has callers on each node."""

_keys = itertools.count()


class Callers:
    """The callers of one deployment. They repeat a refused call with the same key, so each counts once."""

    def __init__(self, rows: int) -> None:
        self.rows = rows
        self.sent = self.answered = self.refusals = 0
        self.retry_s, self.longest_s = _RETRY_S, 0.0
        self.failure: str | None = None
        self._idle = deque[_Caller]()
        self._all: list[_Caller] = []
        self._load = Load("", "")
        self._may_send: Callable[[], bool] = lambda: False

    async def connect(self, servers: Sequence[Served], count: int) -> None:
        """Open connections to the servers in turn."""
        loop = asyncio.get_running_loop()
        tenants = itertools.cycle(_tenants_of(servers[0]))
        for server in itertools.islice(itertools.cycle(servers), count):
            url = urlsplit(server.url)
            caller = _Caller(self, "".join(f"{name}: {value}\r\n" for name, value in server.headers.items()))
            caller.tenant = next(tenants, None)
            await loop.create_connection(lambda each=caller: each, url.hostname or "", url.port or 0, ssl=server.tls)  # type: ignore[misc]
            self._all.append(caller)
        self._idle.extend(self._all)

    def start(self, load: Load, may_send: Callable[[], bool], *, clock_factor: int = 1) -> None:
        """Send calls whenever `may_send` allows it. After it has refused, `resume` asks again."""
        self._load, self._may_send, self.retry_s = load, may_send, _RETRY_S * clock_factor
        self.resume()

    def resume(self) -> None:
        """Let idle callers send. Raises AssertionError if a call has failed."""
        if self.failure is not None:
            raise AssertionError(self.failure)
        self._send()

    def stop(self) -> None:
        """Begin no further call."""
        self._may_send = lambda: False

    def close(self) -> None:
        """Close the connections."""
        for caller in self._all:
            caller.transport.abort()

    def note_answer(self, caller: _Caller) -> None:
        """Count a successful call, and send the next."""
        self.answered += 1
        self.longest_s = max(self.longest_s, time.monotonic() - caller.began_s)
        self._idle.append(caller)
        self._send()

    def _send(self) -> None:
        while self._idle and self._may_send():
            self.sent += 1
            self._idle.popleft().call(self._load, self._load.arguments(self.rows))


def _tenants_of(server: Served) -> list[tuple[bytes, bytes]]:
    """Create keys if a server has access control. Return each tenant's headers, and the start of its arguments."""
    tenants = []
    for name in map("league-{}".format, range(_TENANTS if server.headers else 0)):
        key = server.post("/access/keys", {"name": name, "roles": ["client"], "only": {"league": name}})["key"]
        headers = f"Host: localhost\r\nAuthorization: Bearer {key}\r\n"
        tenants.append((headers.encode(), b'{"league":"%b",' % name.encode()))
    return tenants


class _Caller(asyncio.Protocol):
    transport: asyncio.Transport
    tenant: tuple[bytes, bytes] | None
    began_s: float

    def __init__(self, callers: Callers, headers: str) -> None:
        self._callers = callers
        self._headers = f"Host: localhost\r\n{headers}".encode()
        self._request = self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._callers.failure = self._callers.failure or f"A server has closed a connection: {exc}"

    def call(self, load: Load, arguments: bytes) -> None:
        path, headers, self.began_s = load.path.encode(), self._headers, time.monotonic()
        if load.is_limited and self.tenant is not None:
            headers, arguments = self.tenant[0], self.tenant[1] + arguments[1:]
        if load.method == "GET":
            self._request = b"GET %b?%b HTTP/1.1\r\n%b\r\n" % (path, arguments, headers)
        else:
            if path.startswith(b"/commands"):
                headers += b'Idempotency-Key: "%d"\r\n' % next(_keys)
            shape = b"POST %b HTTP/1.1\r\n%bContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
            self._request = shape % (path, headers, len(arguments), arguments)
        self.transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, separator, body = self._received.partition(b"\r\n\r\n")
        if not separator or len(body) < int(cast(re.Match[bytes], _LENGTH.search(head))[1]):
            return
        self._received, status = b"", head[9:12]
        if status == b"200":
            self._callers.note_answer(self)
        elif status in _REPEATED:
            self._callers.refusals += 1
            asyncio.get_running_loop().call_later(self._callers.retry_s, self.transport.write, self._request)
        else:
            self._callers.failure = f"{self._request!r} has failed with {status!r}: {body!r}"
