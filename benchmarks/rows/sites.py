"""Three sites of a service on this machine: how soon a change is seen at another, catching up, and writing.

What is seen is read at another site with the token of the write: the answer comes when the change is there.
"""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from random import Random
from statistics import median
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx
import numpy as np

from benchmarks.loads.http_callers import Connection
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.processes import processor_s, running

_KEYS = 10_000
_CHANGES_A_SECOND = 50
_MISSED = 50_000
_BATCH = 1_000
_CONNECTIONS = 64
_WAIT_S = 60.0


def run_seen(setting: Setting) -> Result:
    """Measure how long after a write its change can be read at another site."""
    with _sites(setting) as sites, httpx.Client(timeout=_WAIT_S) as http:
        urls = [site.url for site in sites]
        _write(http, urls[0], range(1))
        took = [_seen_after_s(http, urls, number) for number in range(setting.scale.count(1_000))]
    return Result(
        [
            Measure(
                "a change readable at a second site, p99",
                "ms",
                float(np.percentile(took, 99, method="higher")) * 1e3,
                more_is_better=False,
                must=150,
                aim=40,
                details={"p50_ms": median(took) * 1e3},
                note=f"three sites, {_CHANGES_A_SECOND} changes a second",
            )
        ]
    )


def run_catching_up(setting: Setting) -> Result:
    """Measure how fast a site gets what was written while it was cut off."""
    rates = []
    with _sites(setting) as sites, httpx.Client(timeout=_WAIT_S) as http:
        urls = [site.url for site in sites]
        _write(http, urls[0], range(1))
        for _ in range(setting.scale.rounds):
            for site in ("site1", "site2"):
                _switch(http, urls[2], site, is_open=False)
            missed = setting.scale.count(_MISSED)
            token = _write(http, urls[0], range(missed))
            began = time.perf_counter()
            for site in ("site1", "site2"):
                _switch(http, urls[2], site, is_open=True)
            _read(http, urls[2], token)
            rates.append(missed / (time.perf_counter() - began))
            setting.tell(f"{rates[-1]:,.0f}/s")
    return Result([Measure("catching up after a cut", "changes/s", median(rates), must=5_000, aim=20_000)])


def run_writes(setting: Setting) -> Result:
    """Measure what a site does for each second of its processor time, against the same service without sites."""
    with _sites(setting) as [site, *_], _plain(setting) as plain:
        rates = [(_writes_for(site, setting), _writes_for(plain, setting)) for _ in range(setting.scale.rounds)]
    share = median(ours / theirs for ours, theirs in rates)
    details = {"changes_per_processor_s": median(ours for ours, _ in rates)}
    name = "writes at one of three sites, against the same service without sites"
    return Result([Measure(name, "%", share * 100, must=80, aim=95, details=details)])


class _Server(NamedTuple):
    url: str
    pid: int


@contextmanager
def _sites(setting: Setting) -> Iterator[list[_Server]]:
    """Run three sites."""
    command = [
        sys.executable,
        "-m",
        "ropewalk",
        "serve",
        "benchmarks.services.notes:NOTES",
        "--sites",
        "3",
        "--port",
        "0",
    ]
    command += ["--engine", f"sqlite:{setting.folder / 'sites'}", "--json"]
    with running(command, stdout=subprocess.PIPE) as process:
        started = json.loads(process.stdout.readline() if process.stdout else b"")
        yield [_Server(site["url"], site["pid"]) for site in started["sites"]]


@contextmanager
def _plain(setting: Setting) -> Iterator[_Server]:
    """Run the same service without sites."""
    command = [sys.executable, "-m", "ropewalk", "serve", "benchmarks.services.notes:PLAIN", "--port", "0", "--json"]
    with running([*command, "--engine", f"sqlite:{setting.folder / 'plain'}"], stdout=subprocess.PIPE) as process:
        yield _Server(json.loads(process.stdout.readline() if process.stdout else b"")["url"], process.pid)


def _seen_after_s(http: httpx.Client, urls: Sequence[str], number: int) -> float:
    time.sleep(1 / _CHANGES_A_SECOND)
    token = _write(http, urls[0], [number])
    began = time.perf_counter()
    _read(http, urls[1], token)
    return time.perf_counter() - began


def _write(http: httpx.Client, url: str, numbers: Sequence[int]) -> str:
    """Write notes in batches; return the token of the last."""
    token = ""
    for start in range(0, len(numbers), _BATCH):
        notes = [_note(number) for number in numbers[start : start + _BATCH]]
        token = http.post(f"{url}/commands", json=notes).raise_for_status().json()["token"]
    return token


def _note(number: int) -> dict[str, object]:
    return {"type": "Put", "key": f"note-{number % _KEYS}", "text": f"{number:0100}"}


def _read(http: httpx.Client, url: str, token: str) -> None:
    headers = {"Ropewalk-Token": token, "Ropewalk-Deadline": str(_WAIT_S)}
    http.get(f"{url}/state/note-0", headers=headers).raise_for_status()


def _switch(http: httpx.Client, url: str, site: str, *, is_open: bool) -> None:
    http.put(f"{url}/exchange/{site}", json={"open": is_open}).raise_for_status()


def _writes_for(server: _Server, setting: Setting) -> float:
    """Return how many notes a service writes for each second of its processor time."""
    before_s = processor_s(server.pid)
    written = asyncio.run(_write_for(server.url, max(0.2, setting.scale.seconds)))
    rate = written / max(processor_s(server.pid) - before_s, 0.01)
    setting.tell(f"{rate:,.0f}/s")
    return rate


async def _write_for(url: str, seconds: float) -> int:
    address, numbers, random = urlsplit(url), count(), Random(0)
    until_s = time.perf_counter() + seconds
    written = 0

    async def caller() -> None:
        nonlocal written
        connection = Connection(*await asyncio.open_connection(address.hostname, address.port))
        while time.perf_counter() < until_s:
            note = {"key": f"note-{random.randrange(_KEYS)}", "text": f"{next(numbers):0100}"}
            status, answer = await connection.post("/commands/Put", json.dumps(note).encode())
            if status != httpx.codes.OK:
                raise AssertionError(f"a note was answered with {status}: {answer!r}")
            written += 1

    async with asyncio.TaskGroup() as tasks:
        for _ in range(_CONNECTIONS):
            tasks.create_task(caller())
    return written
