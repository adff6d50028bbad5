"""`ropewalk mirror` to SQLite: its lag under load, and the memory of its first copy."""

import itertools
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from statistics import median

import numpy as np

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served, served

_CUSTOMERS = 10_000
_ROWS = 1_000_000
_ROWS_A_COMMAND = 1_000


def run_lag(setting: Setting) -> Result:
    """Time rows from their acknowledgement until a reader sees them, at half the rate without a mirror."""
    file, seconds = setting.folder / "mirror.db", setting.scale.rounds * setting.scale.seconds
    with _server(setting, "app_calls.credits") as server:
        for first in range(0, _CUSTOMERS, 50):
            server.post("/commands/register", {"first": first, "count": 50})
        full = server.load("app_calls/credits.lua", seconds, {"customers": _CUSTOMERS}).per_second
        with running_mirror(server, file), ThreadPoolExecutor() as pool, closing(sqlite3.connect(file)) as database:
            options = {"customers": _CUSTOMERS, "rate": full / 2}
            load = pool.submit(server.load, "app_calls/credits_on_schedule.lua", 3 * seconds, options)
            numbers, waiting, lags = itertools.count(_CUSTOMERS), dict[int, float](), []
            while waiting or not load.done():
                if not load.done():
                    server.post("/commands/register", {"first": (number := next(numbers)), "count": 1})
                    waiting[number] = time.monotonic()
                time.sleep(0.01)
                for number in list(waiting):
                    if not database.execute("SELECT 1 FROM Customer WHERE id = ?", [f"c{number}"]).fetchall():
                        break
                    lags.append(time.monotonic() - waiting.pop(number))
    details = {"p50_ms": median(lags) * 1e3, "commands_per_s": load.result().per_second, "full_rate_per_s": full}
    p99 = float(np.percentile(lags, 99, method="higher"))
    return Result([Measure("mirror: lag at half the full rate, p99", "s", p99, False, 1, 0.2, details=details)])


def run_memory(setting: Setting) -> Result:
    """Compare the peak memory of two first copies."""
    small, copies = setting.scale.count(_ROWS), []
    with _server(setting, "large_tables.invoices") as server:
        for start, stop in (0, small), (small, 10 * small):
            fill_invoices(setting, server, start, stop)
            with running_mirror(server, setting.folder / f"{stop}.db") as mirror:
                copies.append((mirror.peak_mb(), mirror.start_s))
    (small_mb, _), (large_mb, large_s) = copies
    name = f"mirror: memory of a first copy, {10 * small:,} rows against {small:,}"
    details = {"small_mb": small_mb, "large_mb": large_mb, "rows_per_s": 10 * small / large_s}
    return Result([Measure(name, "times", large_mb / small_mb, False, must=1.3, details=details)])


def _server(setting: Setting, app: str) -> AbstractContextManager[Served]:
    engine = f"sqlite:{setting.folder / 'data'}"
    return served(["ropewalk", "serve", f"benchmarks.{app}:app", "--engine", engine], poll_s=0.1)


@contextmanager
def running_mirror(server: Served, file: Path) -> Iterator[Served]:
    """Run a mirror until the block ends, which begins when it is current."""
    command = [sys.executable, "-m", "ropewalk", "mirror", "--url", server.url, "--to", f"sqlite:{file}"]
    began_s = time.monotonic()
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        try:
            if process.stdout is None or not process.stdout.readline():
                raise RuntimeError(f"The mirror ended with {process.wait()}")
            yield Served(server.url, process, time.monotonic() - began_s)
        finally:
            process.terminate()


def fill_invoices(setting: Setting, server: Served, start: int, stop: int) -> None:
    for first in range(start, stop, _ROWS_A_COMMAND):
        server.post("/commands/bill", {"start": first, "stop": min(stop, first + _ROWS_A_COMMAND)})
    setting.tell(f"{stop:,} rows")
