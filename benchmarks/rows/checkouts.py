"""Whole checkouts over HTTP: begun, paid and sold, each step durable.

A real shop's payments go to a worker in another process. Simulated ones are transfers in the node's own ledger.
"""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple
from unittest.mock import patch

import msgspec

from benchmarks.commerce.checkout_client import SIMULATED
from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.rows.http import Done, server
from benchmarks.servers.processes import children_of, processor_s, running

_ROOT: Final = Path(__file__).parents[2]
_CONNECTIONS: Final = 64
_WORKERS: Final = 4
_BANK: Final = "bank"
_POST: Final = {"id": "post", "country": "default", "service_level": "standard", "price": 500, "title": "Post"}
_GOODS: Final = b"Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,100000000\n"


class _Round(NamedTuple):
    """The buyers' figures, and a checkout's processor time in the node's busiest process and the payment worker."""

    done: Done
    node_us: float
    worker_us: float


def run(setting: Setting) -> Result:
    """Measure checkouts with a payment worker and with a simulated payment, in turn."""
    with _shop(setting, workers=1, buyers=_CONNECTIONS) as buy:
        pairs = [(buy(_BANK), buy(SIMULATED)) for _ in range(setting.scale.rounds + 1)][1:]
    real, simulated = zip(*pairs, strict=True)
    ratio = median((paid.node_us + paid.worker_us) / mocked.node_us for paid, mocked in pairs)
    name = "a checkout's processor time, node and payment worker together, against a simulated payment"
    return Result(
        [
            _rate("checkouts completed with a payment worker", real),
            _rate("checkouts completed with a simulated payment", simulated),
            Measure(name, "times", ratio, more_is_better=False, must=1.8, aim=1.2),
        ]
    )


def run_workers(setting: Setting) -> Result:
    """Measure one process's time for a checkout, against that of the busiest of four workers."""
    shop = partial(_shop, setting, buyers=_WORKERS * _CONNECTIONS)
    with shop(workers=1) as alone, shop(workers=_WORKERS) as shared:
        bounds = [alone(_BANK).node_us / shared(_BANK).node_us for _ in range(setting.scale.rounds + 1)][1:]
    return Result([Measure(f"checkouts: upper bound of {_WORKERS} workers against one", "times", median(bounds))])


@contextmanager
def _shop(setting: Setting, *, workers: int, buyers: int) -> Iterator[Callable[[str], _Round]]:
    """Run a shop and its payment worker. Yield a function that runs a round of buyers with a payment handler."""
    with (
        patch.dict(os.environ, SIMULATION_SECRET="bench", ROPEWALK_PAYMENT_HANDLER=_BANK),
        server(setting.folder / str(workers), "commerce", "--workers", str(workers)) as shop,
    ):
        _send("PUT", f"{shop.url}/shop", json.dumps({"shipping_rates": [_POST]}).encode())
        _send("POST", f"{shop.url}/catalogue", _GOODS)
        command = [sys.executable, "-m", "benchmarks.commerce.payment_worker", shop.url, str(buyers)]
        with running(command, stdout=subprocess.DEVNULL) as worker:
            node_pids = children_of(shop.pid) if workers > 1 else [shop.pid]
            yield partial(_round, setting, shop.url, buyers, [worker.pid, *node_pids])


def _rate(name: str, rounds: Sequence[_Round]) -> Measure:
    details = {
        "p50_ms": median(each.done.p50_us for each in rounds) / 1e3,
        "p99_ms": median(each.done.p99_us for each in rounds) / 1e3,
        PROCESSOR: median(each.node_us for each in rounds),
        "worker_us": median(each.worker_us for each in rounds),
    }
    rate = median(each.done.per_second for each in rounds)
    return Measure(f"{name}, {_CONNECTIONS} connections", "checkouts/s", rate, must=400, aim=1_500, details=details)


def _send(method: str, url: str, body: bytes) -> None:
    with urllib.request.urlopen(urllib.request.Request(url, body, method=method)) as answer:
        answer.read()


def _round(setting: Setting, url: str, buyers: int, pids: Sequence[int], handler: str) -> _Round:
    """Run the buyers once. The first of `pids` is the payment worker, and the others are the node."""
    seconds = max(1, round(setting.scale.seconds))
    client = [sys.executable, "-m", "benchmarks.commerce.checkout_client", url, str(seconds), str(buyers), handler]
    before_s = {pid: processor_s(pid) for pid in pids}
    said = subprocess.run(client, capture_output=True, text=True, check=True, cwd=_ROOT)
    done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
    if done.failed:
        raise AssertionError(f"{done.failed} of {done.requests} checkouts failed: {said.stdout}")
    setting.tell(f"{handler}: {done.per_second:,.0f}/s")
    worker_us, *node_us = (1e6 * (processor_s(pid) - before_s[pid]) / done.requests for pid in pids)
    return _Round(done, max(node_us), worker_us)
