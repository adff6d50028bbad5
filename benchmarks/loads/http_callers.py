"""Callers over HTTP in a process of their own: one connection each, and one request at a time on it.

A client of a benchmark says what a caller does once; `call_for` repeats it and prints what `counting.lua` prints.
"""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from urllib.parse import urlsplit

import numpy as np

_CHUNK_BYTES = 65_536


class Connection:
    """A connection to the service."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def post(self, path: str, body: bytes, *, key: str = "") -> tuple[int, bytes]:
        """Send JSON, with an Idempotency-Key if one is given; return the status and the body of the answer."""
        named = f"Idempotency-Key: {key}\r\n" if key else ""
        head = f"POST {path} HTTP/1.1\r\nHost: bench\r\nContent-Type: application/json\r\n{named}"
        return await self._answer(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)

    async def get(self, path: str) -> tuple[int, bytes]:
        """Return the status and the body of what is at a path."""
        return await self._answer(f"GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())

    async def download(self, path: str) -> int:
        """Read a large body without keeping it, and return its size."""
        _, size = await self._status_and_size(f"GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())
        for start in range(0, size, _CHUNK_BYTES):
            await self._reader.readexactly(min(_CHUNK_BYTES, size - start))
        return size

    async def _answer(self, request: bytes) -> tuple[int, bytes]:
        status, size = await self._status_and_size(request)
        return status, await self._reader.readexactly(size)

    async def _status_and_size(self, request: bytes) -> tuple[int, int]:
        self._writer.write(request)
        answer = await self._reader.readuntil(b"\r\n\r\n")
        size = next(line for line in answer.lower().splitlines() if line.startswith(b"content-length:"))
        return int(answer.split(b" ", 2)[1]), int(size.split(b":")[1])


async def call_for(
    seconds: float, url: str, *, connections: int, call: Callable[[Connection], Awaitable[bool]]
) -> None:
    """Let each connection repeat a call, which returns whether it was answered as it should be; print how it went."""
    address = urlsplit(url)
    took: list[float] = []
    wrong = 0
    began = time.perf_counter()

    async def caller() -> None:
        nonlocal wrong
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        connection = Connection(reader, writer)
        while time.perf_counter() < began + seconds:
            sent = time.perf_counter()
            is_right = await call(connection)
            took.append(time.perf_counter() - sent)
            wrong += not is_right
        writer.close()

    async with asyncio.TaskGroup() as tasks:
        for _ in range(connections):
            tasks.create_task(caller())
    print_result(took, ran_s=time.perf_counter() - began, failed=wrong)


def print_result(took: Sequence[float], *, ran_s: float, failed: int) -> None:
    """Print what `counting.lua` prints: how many requests there were, and how many seconds each `took`."""
    p50, p99 = (round(float(np.percentile(took, percent)) * 1e6) for percent in (50, 99))
    found = {"requests": len(took), "microseconds": round(ran_s * 1e6), "failed": failed}
    print(json.dumps({**found, "p50_us": p50, "p99_us": p99}))
