"""Sends 10,000 fixes a second, and receives the webhooks about vehicles that cross a geofence.

    python -m benchmarks.logistics.notices_client URL SECONDS

Every hundredth vehicle is in a geofence and out of it in turn. It prints how long webhooks took from the time of the
fix, and how many did not come.
"""

import asyncio
import json
import sys
import time
from datetime import datetime
from itertools import count
from typing import Final
from urllib.parse import urlsplit

from benchmarks.loads.http_callers import Connection, print_result
from ropewalk.http import async_http_client

_VEHICLES: Final = 10_000
"""Each reports once a second."""

_UPLOAD: Final = 500
_CROSSES: Final = 100
_INSIDE, _OUTSIDE = 45.0449, 45.046
"""Latitudes on both sides of a geofence's border, near enough to each other not to be a jump."""

_WAIT_S: Final = 30.0


class _Receiver:
    """A receiver of webhooks that notes how long each took."""

    def __init__(self) -> None:
        self.took: list[float] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer the messages on one connection."""
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                size = next(line for line in head.lower().splitlines() if line.startswith(b"content-length:"))
                told = json.loads(await reader.readexactly(int(size.split(b":")[1])))
                self.took.append(time.time() - datetime.fromisoformat(told["data"]["time"]).timestamp())
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        except asyncio.IncompleteReadError:
            writer.close()


async def main(url: str, seconds: float) -> None:
    """Send fixes for so long, wait until all is told, and print how it went."""
    receiver = _Receiver()
    server = await asyncio.start_server(receiver.serve, "127.0.0.1", 0)
    address = urlsplit(url)
    connection = Connection(*await asyncio.open_connection(address.hostname, address.port))
    # At first all are outside.
    for first in range(0, _VEHICLES, _UPLOAD):
        await connection.post("/fixes", _upload(first, is_inside=False))
    endpoint = {"url": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", "kinds": ["geofence.entered"]}
    async with async_http_client(url, timeout=30, is_operator=True) as operator:
        (await operator.post("/webhooks", json=endpoint)).raise_for_status()
    expected, began = 0, time.perf_counter()
    for number in count():
        due_s = number * _UPLOAD / _VEHICLES
        if due_s >= seconds:
            break
        await asyncio.sleep(began + due_s - time.perf_counter())
        second, first = divmod(number * _UPLOAD, _VEHICLES)
        is_inside = second % 2 == 0
        await connection.post("/fixes", _upload(first, is_inside=is_inside))
        expected += _UPLOAD // _CROSSES * is_inside
    until = time.perf_counter() + _WAIT_S
    while len(receiver.took) < expected and time.perf_counter() < until:
        await asyncio.sleep(0.05)
    print_result(receiver.took, ran_s=time.perf_counter() - began, failed=expected - len(receiver.took))


def _upload(first: int, *, is_inside: bool) -> bytes:
    """Return the fixes of some vehicles, which are from now."""
    now_ms = round(time.time() * 1_000)
    lines = []
    for vehicle in range(first, first + _UPLOAD):
        lat = _INSIDE if is_inside and vehicle % _CROSSES == 0 else _OUTSIDE
        lines.append(f'{{"device":"bus-{vehicle}","time":{now_ms},"lat":{lat},"lon":5.0,"speed":8.5}}\n')
    return "".join(lines).encode()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], float(sys.argv[2])))
