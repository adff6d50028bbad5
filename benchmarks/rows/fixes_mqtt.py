"""Logistics with all its stages: fixes of phones that report to Mosquitto, until the last one can be asked for."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.harness.environment import processor_s
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.fixes import add_geofences
from benchmarks.rows.http import Server, server
from benchmarks.servers.mosquitto import mosquitto

_ROOT: Final = Path(__file__).parents[2]
_MESSAGES: Final = 40_000
_LOOK_EVERY_S: Final = 0.02
_FIRST_S: Final = 1_600_000_000
_ROUND_S: Final = 1_000_000


def run(setting: Setting) -> Result:
    """Measure messages a second."""
    count = setting.scale.count(_MESSAGES)
    with mosquitto(setting.folder) as broker, server(setting.folder, "logistics", "--mqtt", broker.url) as service:
        add_geofences(service.url)
        while _newest(service) is None:
            # Until logistics has subscribed, nobody keeps messages for it.
            _publish(broker.port, 1, _FIRST_S)
        rounds = [
            _round(service, broker.port, count, _FIRST_S + number * _ROUND_S, setting)
            for number in range(1, setting.scale.rounds + 2)
        ]
    rates, processor_rates = zip(*rounds[1:], strict=True)
    return Result(
        [
            Measure(
                "fixes over MQTT, through Mosquitto, all stages up",
                "fixes/s",
                median(rates),
                must=8_000,
                aim=25_000,
                details={"fixes a second of processor time": median(processor_rates)},
            )
        ]
    )


def _round(service: Server, port: int, count: int, first_s: int, setting: Setting) -> tuple[float, float]:
    """Return messages a second, and a second of the service's processor time."""
    used_s, began = processor_s(service.pid), time.perf_counter()
    _publish(port, count, first_s)
    # One more of the first phone: it comes behind all others.
    _publish(port, 1, first_s + _ROUND_S // 2)
    while _newest(service) != first_s + _ROUND_S // 2:
        time.sleep(_LOOK_EVERY_S)
    rate = count / (time.perf_counter() - began)
    setting.tell(f"{rate:,.0f}/s")
    return rate, count / (processor_s(service.pid) - used_s)


def _publish(port: int, count: int, first_s: int) -> None:
    command = [sys.executable, "-m", "benchmarks.logistics.mqtt_client", str(port), str(count), str(first_s)]
    subprocess.run(command, check=True, cwd=_ROOT)


def _newest(service: Server) -> int | None:
    """Return the time of the newest fix of the first phone, in seconds."""
    try:
        with urllib.request.urlopen(f"{service.url}/position?device=owntracks/bench/0") as answer:
            return round(datetime.fromisoformat(json.load(answer)["time"]).timestamp())
    except urllib.error.HTTPError:
        return None
