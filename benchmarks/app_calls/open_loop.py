"""An open-loop load: requests arrive at random times, whether or not the earlier ones are answered.

A latency counts from the request's due time, so a stall counts for every request that it delays (no coordinated
omission). It waits with `select`, since the timers of wrk and of event loops round to milliseconds.
"""

import socket
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import accumulate
from random import Random
from select import select
from time import perf_counter
from urllib.parse import urlsplit

from benchmarks.measures import Round

_CONNECTIONS = 256
_ANSWER_S = 30.0


def post(path: str, body: bytes, *, key: str) -> bytes:
    """Return an HTTP request with a JSON body and an Idempotency-Key."""
    head = f'POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nIdempotency-Key: "{key}"'
    return f"{head}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body


def send_at_rate(url: str, requests: Sequence[bytes], *, per_second: float, seed: int) -> Round:
    """Send requests as a Poisson process. Raises AssertionError unless each gets the status 200."""
    random = Random(seed)
    times_s = accumulate(random.expovariate(per_second) for _ in requests)
    unsent = deque(zip(times_s, requests, strict=True))
    latencies_s, dues_s = [], []
    with ExitStack() as stack:
        # Each is used about once a second or more, so no server closes it as idle.
        count = max(1, min(_CONNECTIONS, int(per_second)))
        idle = deque(stack.enter_context(_connect(url)) for _ in range(count))
        busy: dict[socket.socket, tuple[float, bytearray]] = {}
        began_s = perf_counter()
        while unsent or busy:
            wait_s = _ANSWER_S
            if unsent and idle:
                wait_s = began_s + unsent[0][0] - perf_counter()
            if wait_s <= 0:
                due_s, request = unsent.popleft()
                connection = idle.popleft()
                connection.sendall(request)
                busy[connection] = began_s + due_s, bytearray()
                continue
            readable, _, _ = select(busy, (), (), wait_s)
            if not readable and wait_s == _ANSWER_S:
                raise AssertionError(f"{url} has answered none of {len(busy)} requests in {_ANSWER_S:g} s.")
            for connection in readable:
                due_s, response = busy[connection]
                if _receive(connection, response):
                    latencies_s.append(perf_counter() - due_s)
                    dues_s.append(due_s)
                    del busy[connection]
                    idle.append(connection)
        return Round(len(requests), perf_counter() - began_s, latencies_s, due_s=dues_s)


def _connect(url: str) -> socket.socket:
    """Return a connection that the server has accepted."""
    address = urlsplit(url)
    connection = socket.create_connection((address.hostname, address.port or 80), timeout=_ANSWER_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(b"GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
    response = bytearray()
    while not _receive(connection, response):
        pass
    return connection


def _receive(connection: socket.socket, response: bytearray) -> bool:
    """Read more of a response, and return True if it is complete."""
    received = connection.recv(65_536)
    if not received:
        raise AssertionError("The server has closed a connection.")
    response += received
    head, separator, body = response.partition(b"\r\n\r\n")
    if not separator:
        return False
    if not head.startswith(b"HTTP/1.1 200"):
        raise AssertionError(f"A request has failed: {response.decode()}")
    return len(body) == int(head.lower().partition(b"content-length:")[2].split()[0])
