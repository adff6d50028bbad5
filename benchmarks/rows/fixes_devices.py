"""Logistics with 300,000 devices: the memory that it needs, and how long it takes to start after `kill -9`."""

import os
import signal
import time
import urllib.request
from typing import Final

from benchmarks.harness.environment import peak_mb
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.fixes import UPLOAD, add_geofences
from benchmarks.rows.http import server

_DEVICES: Final = 300_000
_FIXES_EACH: Final = 3
_TIME_MS: Final = 1_600_000_000_000


def run(setting: Setting) -> Result:
    """Measure both."""
    devices = setting.scale.count(_DEVICES)
    with server(setting.folder, "logistics") as service:
        add_geofences(service.url)
        for number in range(_FIXES_EACH):
            for first in range(0, devices, UPLOAD):
                _upload(service.url, range(first, first + UPLOAD), _TIME_MS + number * 1_000)
            setting.tell(f"{number + 1} of {_FIXES_EACH} fixes each")
        peak = peak_mb(service.pid)
        os.kill(service.pid, signal.SIGKILL)
    began = time.perf_counter()
    with server(setting.folder, "logistics") as service:
        with urllib.request.urlopen(f"{service.url}/position?device=van-{devices - 1}") as answer:
            answer.read()
        took = time.perf_counter() - began
    name = f"logistics with {_DEVICES:,} devices"
    return Result(
        [
            Measure(f"{name}: memory at most", "MB", peak, more_is_better=False, must=600, aim=300),
            Measure(f"{name}: start after kill -9", "s", took, more_is_better=False, must=5, aim=2),
        ]
    )


def _upload(url: str, devices: range, time_ms: int) -> None:
    line = '{{"device":"van-{0}","time":{1},"lat":{2:.5f},"lon":{3:.5f},"speed":8.5}}\n'
    lines = [line.format(each, time_ms, 45 + each % 100 / 10, 5 + each / 30_000) for each in devices]
    with urllib.request.urlopen(f"{url}/fixes", "".join(lines).encode()) as answer:
        answer.read()
