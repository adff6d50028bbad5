"""A stage of logistics that was stopped catches up, and people are told soon though many fixes come."""

import asyncio
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
import uvloop

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.fixes import add_geofences
from benchmarks.rows.http import Done, service
from ropewalk import open_engine, open_node
from ropewalk.events.subscriptions import heard_all
from ropewalk.http.clients.client import connect
from ropewalk.systems.logistics.places.machine import PutGeofence
from ropewalk.systems.logistics.places.shapes import Circle
from ropewalk.systems.logistics.service import logistics_with
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.messages import Fix

_ROOT: Final = Path(__file__).parents[2]
_MISSED: Final = 150_000
"""Fixes that the stage has missed: about as many as tracks keeps events of."""

_UPLOAD: Final = 500
_VEHICLES: Final = 5_000
_GEOFENCES: Final = 100
_FIRST_MS: Final = 1_600_000_000_000


def run_catching_up(setting: Setting) -> Result:
    """Measure how many fixes a second places hears that has missed some."""
    rates = []
    for number in range(setting.scale.rounds):
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            rates.append(runner.run(_caught_up(setting.folder / str(number), setting.scale.count(_MISSED))))
        setting.tell(f"{rates[-1]:,.0f}/s")
    return Result(
        [Measure("fixes that a stopped stage catches up with", "fixes/s", median(rates), must=50_000, aim=150_000)]
    )


async def _caught_up(folder: Path, count: int) -> float:
    """Return how many fixes a second the stage `places` hears once it runs again."""
    async with open_node(logistics_with(stages=("tracks", "places")), open_engine(f"sqlite:{folder}")) as node:
        for number in range(_GEOFENCES):
            circle = Circle((5.0 + number % 10, 45.0 + number // 10), 5_000.0)
            await node.companions["places"].call(PutGeofence(str(number), circle))
    async with open_node(logistics_with(stages=("tracks",)), open_engine(f"sqlite:{folder}")) as node:
        for start in range(0, count, _UPLOAD):
            fixes = [_fix(number) for number in range(start, min(count, start + _UPLOAD))]
            await add_fixes(node.companions["tracks"], fixes)
    async with open_node(logistics_with(stages=("tracks", "places")), open_engine(f"sqlite:{folder}")) as node:
        began = time.perf_counter()
        async with connect(node.companions["tracks"]) as client:
            await heard_all(node.companions["places"], "tracks", client)
        return count / (time.perf_counter() - began)


def _fix(number: int) -> Fix:
    vehicle, second = number % _VEHICLES, number // _VEHICLES
    place = 45 + vehicle % 100 / 10 + second / 1e4, 5 + vehicle / 500
    return Fix(f"van-{vehicle}", _FIRST_MS + second * 1_000, *place, 8.5, 90.0)


def run_notices(setting: Setting) -> Result:
    """Measure how long it takes from a fix that crosses a geofence until a webhook tells it."""
    seconds = str(max(2.0, 2 * setting.scale.seconds))
    rounds = []
    for number in range(setting.scale.rounds):
        # A service for each, since the receiver of one round is gone in the next.
        with service(setting.folder / str(number), "logistics") as url:
            add_geofences(url)
            command = [sys.executable, "-m", "benchmarks.logistics.notices_client", url, seconds]
            said = subprocess.run(command, capture_output=True, text=True, check=True, cwd=_ROOT)
        rounds.append(msgspec.json.decode(said.stdout.splitlines()[-1], type=Done))
        assert not rounds[-1].failed, said.stdout
        setting.tell(f"p99 {rounds[-1].p99_us / 1e6:.2f} s")
    name = "from a fix to its webhook, at 10,000 fixes a second, p99"
    p50, p99 = (median(getattr(each, field) for each in rounds) / 1e6 for field in ("p50_us", "p99_us"))
    details = {"p50 s": p50, "webhooks a second": median(each.per_second for each in rounds)}
    return Result([Measure(name, "s", p99, more_is_better=False, must=1, aim=0.3, details=details)])
