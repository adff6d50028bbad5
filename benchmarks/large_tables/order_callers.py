"""Callers that read, look up and insert orders at a fixed rate, in `large_tables.orders` or in PostgreSQL."""

import http.client
import itertools
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Any

import numpy as np
import psycopg

from benchmarks.large_tables.people import check

_CALLS_PER_S = 300
_CALLERS = 48
_new_ids = itertools.count(10**9)


class Refused(Exception):
    """A response other than 200."""


class AppCaller:
    """A connection to the app."""

    def __init__(self, url: str) -> None:
        self.connection = http.client.HTTPConnection(url.removeprefix("http://"))

    def read(self, id_: int) -> int:
        """Return an order's cents, by its key."""
        return int(self.post("/queries/read", key=id_)["answer"])

    def look_up(self, id_: int) -> int:
        """Return an order's cents, by its number."""
        return int(self.post("/queries/look_up", number=f"R-{id_}")["answer"])

    def insert(self, id_: int) -> None:
        """Add an order."""
        self.post("/commands/place", start=id_, stop=id_ + 1)

    def post(self, path: str, **arguments: object) -> Any:
        """Call a function, and return the response's JSON."""
        self.connection.request("POST", path, json.dumps(arguments).encode(), {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        body = response.read()
        if response.status != 200:
            raise Refused(body)
        return json.loads(body)


INSERT = """
INSERT INTO orders (id, number, customer, state, lines, euros)
SELECT id, 'R-' || id, id / 5, (CASE id %% 2 WHEN 1 THEN 'paid' ELSE 'open' END)::state,
    (SELECT jsonb_agg(jsonb_build_object('sku', 'sku-' || at, 'units', at + 1)) FROM generate_series(0, id %% 4) at),
    id / 100.0
FROM generate_series(%s::bigint, %s::bigint - 1) id
"""


class SqlCaller:
    """A connection to PostgreSQL."""

    def __init__(self, address: str) -> None:
        self.connection = psycopg.connect(address, autocommit=True)

    def read(self, id_: int) -> int:
        """Return an order's cents, by its key."""
        [row] = self.connection.execute("SELECT euros, lines FROM orders WHERE id = %s", [id_])
        return int(row[0] * 100)

    def look_up(self, id_: int) -> int:
        """Return an order's cents, by its number."""
        [row] = self.connection.execute("SELECT euros, lines FROM orders WHERE number = %s", [f"R-{id_}"])
        return int(row[0] * 100)

    def insert(self, id_: int) -> None:
        """Add an order."""
        self.connection.execute(INSERT, [id_, id_ + 1])


@dataclass
class Traffic:
    """The calls so far. A latency counts from the time at which its call was due, so a stall hides no call."""

    latencies_s: list[float] = field(default_factory=list)
    refusals: list[Refused] = field(default_factory=list)

    @property
    def p99_ms(self) -> float:
        """The 99th percentile of all calls."""
        return float(np.percentile(self.latencies_s, 99, method="higher")) * 1e3


@contextmanager
def calling(connect: Callable[[], AppCaller | SqlCaller], rows: int) -> Iterator[Traffic]:
    """Call without retries until the block ends, and check each answer."""
    traffic = Traffic()
    stopped = threading.Event()
    callers = [connect() for _ in range(_CALLERS)]
    began_s = time.monotonic()
    ended_s = float("inf")

    def call_repeatedly(number: int, caller: AppCaller | SqlCaller) -> None:
        random = Random()
        with closing(caller.connection):
            for turn in itertools.count(number, _CALLERS):
                due_s = began_s + turn / _CALLS_PER_S
                stopped.wait(due_s - time.monotonic())
                if due_s > ended_s:
                    return
                try:
                    _call(caller, number % 3, random.randrange(rows))
                except Refused as refusal:
                    traffic.refusals.append(refusal)
                traffic.latencies_s.append(time.monotonic() - due_s)

    with ThreadPoolExecutor(_CALLERS) as pool:
        running = [pool.submit(call_repeatedly, *each) for each in enumerate(callers)]
        try:
            yield traffic
        finally:
            ended_s = time.monotonic()
            stopped.set()
    for each in running:
        each.result()


def _call(caller: AppCaller | SqlCaller, kind: int, id_: int) -> None:
    match kind:
        case 0:
            check(caller.read(id_), id_)
        case 1:
            check(caller.look_up(id_), id_)
        case _:
            caller.insert(next(_new_ids))
