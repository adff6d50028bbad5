"""The stage `tracks` alone beside PostgreSQL, which copies the same fixes into a table with a key of device and time.

Both get 500 fixes at a time as text from eight callers, and have them on the disk before they answer. What counts is
the processor time of each server, with all its processes.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final

import psycopg

from benchmarks.harness.environment import processor_s
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.fixes import UPLOAD, a_processor_second, send
from benchmarks.rows.http import server
from benchmarks.rows.postgresql import PROGRAMS, address
from benchmarks.rows.postgresql import server as postgresql
from benchmarks.servers.debian import program

COPY: Final = "PostgreSQL 15: COPY of 500 fixes, with a key of device and time"

_CALLERS: Final = 8
_VEHICLES: Final = 5_000
_EACH: Final = 10
_FIRST_MS: Final = 1_600_000_000_000
_TABLE: Final = """
CREATE TABLE fixes (
    device text, time_ms bigint, lat float8, lon float8, speed float8, heading float8, altitude float8,
    accuracy float8, PRIMARY KEY (device, time_ms)
)
"""


def run(setting: Setting) -> Result:
    """Measure fixes a second of processor time, of both."""
    copied = _copied(setting)
    with server(setting.folder, "logistics", "--stages", "tracks") as service:
        rounds = [
            send(service, setting, number, fixes=UPLOAD, connections=_CALLERS)
            for number in range(setting.scale.rounds + 1)
        ]
    rate = a_processor_second(rounds[1:], UPLOAD)
    name, unit = f"tracks alone, uploads of {UPLOAD}", "fixes a second of processor time"
    ours = Measure(name, unit, rate, must=copied, aim=1.5 * copied, against={COPY: rate})
    return Result([Measure(COPY, unit, copied), ours])


def _copied(setting: Setting) -> float:
    """Return how many fixes PostgreSQL copies in each second that it uses a processor."""
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    folder = setting.folder / "postgresql"
    folder.mkdir(mode=0o755)
    with postgresql(folder, programs):
        with psycopg.connect(address(folder), autocommit=True) as connection:
            connection.execute(_TABLE)
        pid = int((folder / "data" / "postmaster.pid").read_text().split()[0])
        numbers = count()
        rates = []
        for _ in range(setting.scale.rounds + 1):
            began_s = processor_s(pid)
            rates.append(_copy_for(setting.scale.seconds, folder, numbers) / (processor_s(pid) - began_s))
            setting.tell(f"PostgreSQL: {rates[-1]:,.0f} a second of processor time")
    return median(rates[1:])


def _copy_for(seconds: float, folder: Path, numbers: Iterator[int]) -> int:
    """Return how many fixes some callers have copied in so many seconds."""
    until = time.monotonic() + seconds

    def caller() -> int:
        copied = 0
        with psycopg.connect(address(folder), autocommit=True) as connection, connection.cursor() as cursor:
            while time.monotonic() < until:
                with cursor.copy("COPY fixes FROM STDIN") as copy:
                    copy.write(_rows(next(numbers)))
                copied += UPLOAD
        return copied

    with ThreadPoolExecutor(_CALLERS) as threads:
        return sum(each.result() for each in [threads.submit(caller) for _ in range(_CALLERS)])


def _rows(upload: int) -> str:
    """Return the fixes of an upload as COPY reads them: those of `fixes.lua`."""
    lines = []
    for number in range(upload * UPLOAD, (upload + 1) * UPLOAD):
        run, place = divmod(number, _EACH)
        vehicle, second = run % _VEHICLES, run // _VEHICLES * _EACH + place
        lat, lon = 45 + vehicle % 100 / 10 + second / 1e4, 5 + vehicle / 500
        time_ms = _FIRST_MS + second * 1_000
        lines.append(f"van-{vehicle}\t{time_ms}\t{lat:.5f}\t{lon:.5f}\t{number % 30}\t{number % 360}\t\\N\t\\N\n")
    return "".join(lines)
