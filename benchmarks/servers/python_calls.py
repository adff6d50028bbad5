"""The Python calls that a server makes for each request: a cost that doesn't depend on the machine's load.

Run as a module, this is the `ropewalk` command with a counter in a shared file. It counts each entry into a Python
function, generator or coroutine, in all threads. Requests arrive in waves of 64 while the server is stopped, so
batches have the same size in every run. The median wave leaves out periodic work, such as checkpoints. The console is
off, because it samples traces by the clock.
"""

import mmap
import os
import runpy
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from statistics import median
from uuid import uuid4

_WAVE = 64
_WAVES = 16
_WARM_UP_WAVES = 5


def calls_per_request(url: str, pid: int, counter: Path, requests: Iterator[tuple[str, str, bytes | None]]) -> float:
    """Send requests (method, path, JSON) to a server that counts in `counter`, and return its calls for each."""
    counts = []
    with ExitStack() as stack:
        connections = [stack.enter_context(closing(HTTPConnection(url.partition("//")[2]))) for _ in range(_WAVE)]
        for _ in range(_WARM_UP_WAVES + _WAVES):
            os.kill(pid, signal.SIGSTOP)
            try:
                os.waitid(os.P_PID, pid, os.WSTOPPED)
                counts.append(int.from_bytes(counter.read_bytes(), sys.byteorder))
                for connection in connections:
                    headers = {"Content-Type": "application/json", "Idempotency-Key": f'"{uuid4().hex}"'}
                    connection.request(*next(requests), headers)
            finally:
                os.kill(pid, signal.SIGCONT)
            for connection in connections:
                response = connection.getresponse()
                body = response.read()
                if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                    raise AssertionError(f"A request failed with {response.status}: {body!r}")
    return median(after - before for before, after in pairwise(counts[_WARM_UP_WAVES:])) / _WAVE


def _count_calls(counter: Path) -> None:
    counter.write_bytes(bytes(8))
    with counter.open("r+b") as file:
        total = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def count(*_: object) -> None:
        # A trace function that returns None hears only of calls.
        total[0] += 1

    threading.settrace(count)
    sys.settrace(count)


if __name__ == "__main__":
    os.environ["ROPEWALK_CONSOLE"] = "off"
    _count_calls(Path(sys.argv.pop(1)))
    runpy.run_module("ropewalk", run_name="__main__")
