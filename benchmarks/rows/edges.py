"""Reads of the catalogue at one edge node, with its answers in the process or in Redis: wrk with 64 connections.

Several things run at once on the machine that measures: the shop, the edge node, wrk, and Redis. So the value is what
one processor does for the edge node alone: reads for each second of its processor time.
"""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.http import Done
from benchmarks.servers.debian import program
from benchmarks.servers.processes import processor_s, running
from ropewalk.host.system import free_ports

_ROOT = Path(__file__).parents[2]
_SCRIPT = _ROOT / "benchmarks" / "commerce/reads.lua"
_VARIANTS = 1_000
_CONNECTIONS = 64


class _Round(NamedTuple):
    """A round, and the processor time of the edge node."""

    done: Done
    processor_s: float


def run(setting: Setting, *, in_redis: bool = False) -> Result:
    """Measure reads for each second of processor time, and how long one takes."""
    with ExitStack() as stack:
        cache = stack.enter_context(_redis()) if in_redis else "memory:"
        shop, _ = stack.enter_context(_node("--engine", f"sqlite:{setting.folder / 'data'}"))
        _import(shop)
        edge, pid = stack.enter_context(_node("--join", shop, "--cache", cache))
        rounds = [_round(edge, pid, setting) for _ in range(setting.scale.rounds + 1)][1:]
    rates = [each.done.requests / each.processor_s for each in rounds]
    return Result(
        [
            Measure(
                f"catalogue reads at one edge node, {'hits in Redis' if in_redis else 'in-process hits'}",
                "reads/s",
                median(rates),
                must=2_000 if in_redis else 6_000,
                aim=5_000 if in_redis else 12_000,
                details={
                    "p50_ms": median(each.done.p50_us for each in rounds) / 1e3,
                    "p99_ms": median(each.done.p99_us for each in rounds) / 1e3,
                    "measured_per_s": median(each.done.requests / each.done.microseconds * 1e6 for each in rounds),
                },
                note=f"for each second of the edge node's processor time, {_CONNECTIONS} connections",
            )
        ]
    )


@contextmanager
def _node(*words: str) -> Iterator[tuple[str, int]]:
    """Run `ropewalk up commerce` in a process of its own; yield its URL and its process."""
    command = [sys.executable, "-m", "ropewalk", "up", "commerce", "--port", "0", "--json", *words]
    with running(command, stdout=subprocess.PIPE) as node:
        yield json.loads(node.stdout.readline() if node.stdout else b"")["url"], node.pid


@contextmanager
def _redis() -> Iterator[str]:
    port = free_ports(1)[0]
    command = [str(program("redis-server", package="redis-server")), "--port", str(port), "--save", "", "--dir", "/"]
    with running(command, stdout=subprocess.DEVNULL):
        yield f"redis://127.0.0.1:{port}"


def _import(shop: str) -> None:
    rows = [f"rose-{number},Rose {number},sku-{number},{number}.50" for number in range(1, _VARIANTS + 1)]
    file = "\n".join(["Handle,Title,Variant SKU,Variant Price", *rows]).encode()
    asked = urllib.request.Request(f"{shop}/catalogue", file, {"Content-Type": "text/csv"})
    with urllib.request.urlopen(asked) as answer:
        imported = json.loads(answer.read())
    if imported["variants"] != _VARIANTS:
        raise AssertionError(f"not all variants were imported: {imported}")


def _round(edge: str, pid: int, setting: Setting) -> _Round:
    wrk = str(program("wrk", package="wrk"))
    seconds = max(1, round(setting.scale.seconds))
    command = [wrk, "-t1", f"-c{_CONNECTIONS}", f"-d{seconds}s", "-s", str(_SCRIPT), edge]
    environment = {**os.environ, "BENCH_VARIANTS": str(_VARIANTS)}
    before_s = processor_s(pid)
    said = subprocess.run(command, capture_output=True, text=True, check=True, env=environment)
    done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
    if done.failed:
        raise AssertionError(f"{done.failed} of {done.requests} requests failed: {said.stdout}")
    found = _Round(done, processor_s(pid) - before_s)
    setting.tell(f"{done.requests / found.processor_s:,.0f}/s")
    return found
