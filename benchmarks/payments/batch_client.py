"""Callers in a process of their own, who send transfers as rows: 8,190 in a request, one request at a time each.

    python -m benchmarks.payments.batch_client CALLERS CALLS ROUNDS URL...

A first round that warms up is not told; each other one prints a line. Every status of every answer is looked at.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from urllib.parse import urlsplit

import msgspec
import numpy as np

from benchmarks.measures import Round
from benchmarks.payments.books import Load, Mix
from ropewalk.systems.payments.ledger.layout import RESULT
from ropewalk.systems.payments.ledger.statuses import TransferStatus

ACCOUNTS = 10_000
BATCH = 8_190
_WARM_UP_CALLS = 20
_HEADERS = {"Content-Type": "application/octet-stream"}


def main(urls: Sequence[str], *, callers: int, calls: int, rounds: int) -> None:
    """Send all rounds, and print what each took. The callers share the URLs."""
    load = Load(ACCOUNTS, Mix())
    with ThreadPoolExecutor(callers) as threads:
        for number in range(rounds + 1):
            bodies = iter([load.rows(BATCH).tobytes() for _ in range(calls if number else _WARM_UP_CALLS)])
            began = time.perf_counter()
            asked = [threads.submit(_send, urls[caller % len(urls)], bodies) for caller in range(callers)]
            took = [seconds for each in asked for seconds in each.result()]
            if number:
                print(msgspec.json.encode(Round(len(took) * BATCH, time.perf_counter() - began, took)).decode())


def _send(url: str, bodies: Iterator[bytes]) -> list[float]:
    """Send bodies until none is left; return how long each took."""
    connection = HTTPConnection(urlsplit(url).netloc)
    took = []
    for body in bodies:
        began = time.perf_counter()
        connection.request("POST", "/ledger/transfers", body, _HEADERS)
        answer = connection.getresponse()
        told = answer.read()
        took.append(time.perf_counter() - began)
        if answer.status != 200 or (np.frombuffer(told, RESULT)["status"] != TransferStatus.CREATED).any():
            raise AssertionError(f"status {answer.status}: {told[:500]!r}")
    return took


if __name__ == "__main__":
    main(sys.argv[4:], callers=int(sys.argv[1]), calls=int(sys.argv[2]), rounds=int(sys.argv[3]))
