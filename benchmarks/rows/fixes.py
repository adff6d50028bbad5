"""Logistics with all its stages and a hundred geofences: fixes over HTTP, in uploads and one by one.

Every fix is on the disk before it is answered. Each second of processor time is that of the service alone.
"""

import json
import os
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import msgspec

from benchmarks.harness.environment import processor_s
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.http import Done, Server, server
from benchmarks.servers.debian import program

UPLOAD: Final = 500
"""Fixes in one upload."""

_ROOT: Final = Path(__file__).parents[2]
_SCRIPT: Final = _ROOT / "benchmarks" / "logistics/fixes.lua"
_CONNECTIONS: Final = 8
_GEOFENCES: Final = 100
_ENDLESS: Final = 1_000_000_000


class Sent(NamedTuple):
    """One round: what wrk found, and the processor time of the service."""

    done: Done
    processor_s: float


def run_uploads(setting: Setting) -> Result:
    """Measure fixes a second in uploads: new ones, and the same once more."""
    with server(setting.folder, "logistics") as service:
        add_geofences(service.url)
        new, again = [], []
        for number in range(setting.scale.rounds + 1):
            new.append(send(service, setting, number, fixes=UPLOAD, connections=_CONNECTIONS))
            # Without the last ones, which may have been on their way when wrk stopped.
            uploads = max(1, new[-1].done.requests - 8 * _CONNECTIONS)
            again.append(send(service, setting, number, fixes=UPLOAD, connections=_CONNECTIONS, again=uploads))
    name = f"fixes in uploads of {UPLOAD}, all stages up"
    return Result(
        [
            _measure(name, new[1:], UPLOAD, must=30_000, aim=60_000),
            _measure(f"{name}, sent again", again[1:], UPLOAD, must=30_000, aim=60_000),
        ]
    )


def run_single(setting: Setting) -> Result:
    """Measure requests a second with one fix each."""
    with server(setting.folder, "logistics") as service:
        add_geofences(service.url)
        rounds = [
            send(service, setting, number, fixes=1, connections=64) for number in range(setting.scale.rounds + 1)
        ]
    name = "fixes, one a request, all stages up, 64 connections"
    return Result([_measure(name, rounds[1:], 1, must=3_000, aim=6_000)])


def add_geofences(url: str) -> None:
    """Add circles of some kilometres, which vehicles cross now and then."""
    for number in range(_GEOFENCES):
        place = [5 + number % 10, 45 + number // 10]
        shape = {"type": "Point", "coordinates": place, "metres": 5_000}
        headers = {"Content-Type": "application/json"}
        asked = urllib.request.Request(f"{url}/geofences/{number}", json.dumps(shape).encode(), headers, method="PUT")
        with urllib.request.urlopen(asked) as answer:
            answer.read()


def send(
    service: Server, setting: Setting, number: int, *, fixes: int, connections: int, again: int | None = None
) -> Sent:
    """Have wrk send fixes for one round; with `again`, only so many first uploads of it, which were sent before.

    Raises AssertionError if an answer is wrong.
    """
    command = [str(program("wrk", package="wrk")), "-t1", f"-c{connections}"]
    command += [f"-d{max(1, round(setting.scale.seconds))}s", "-s", str(_SCRIPT), service.url]
    environment = {
        **os.environ,
        "BENCH_FIXES": str(fixes),
        "BENCH_ROUND": str(number),
        "BENCH_UPLOADS": str(again or _ENDLESS),
        "BENCH_ANSWER": f'{{"new":{fixes},' if again is None else f'{{"new":0,"repeated":{fixes},',
    }
    began_s = processor_s(service.pid)
    said = subprocess.run(command, capture_output=True, text=True, check=True, env=environment)
    took_s = processor_s(service.pid) - began_s
    done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
    assert not done.failed, said.stdout
    setting.tell(f"{done.per_second * fixes:,.0f}/s")
    return Sent(done, took_s)


def a_processor_second(rounds: Sequence[Sent], fixes: int) -> float:
    """Return how many fixes the service takes in each second that it uses a processor."""
    return median(each.done.requests * fixes / each.processor_s for each in rounds)


def _measure(name: str, rounds: Sequence[Sent], fixes: int, *, must: float, aim: float) -> Measure:
    details = {
        "fixes a second of processor time": a_processor_second(rounds, fixes),
        "p50_ms": median(each.done.p50_us for each in rounds) / 1e3,
        "p99_ms": median(each.done.p99_us for each in rounds) / 1e3,
    }
    rate = median(each.done.per_second * fixes for each in rounds)
    return Measure(name, "fixes/s", rate, must=must, aim=aim, details=details)
