"""The archive in a folder: its cost together with a mirror, its lag under load, and the memory of a restore."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from statistics import median

import numpy as np

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.mirrors import fill_invoices, running_mirror
from benchmarks.servers.processes import processor_s
from benchmarks.servers.serving import Served, served

_CUSTOMERS = 10_000
_ROWS = 1_000_000
_SETTLE_S = 2.0
"""Each round's processor time includes this pause, in which the archive and the mirror fetch the rest."""


def run_cost(setting: Setting) -> Result:
    """Load a node with an archive and a mirror, and one with neither, in turn."""
    with (
        _credits(setting.folder / "plain", archives=False) as plain,
        _credits(setting.folder / "both") as both,
        running_mirror(both, setting.folder / "mirror.db"),
    ):
        rounds = [
            [_per_processor_s(setting, each) for each in (plain, both)] for _ in range(2 * setting.scale.rounds)
        ]
    without, with_both = (median(each[1:]) for each in zip(*rounds, strict=True))
    name = "archive and mirror: commands for each second of the node's processor time, against neither"
    details = {"commands_per_s": with_both, "commands_without_per_s": without}
    return Result([Measure(name, "%", 100 * with_both / without, must=85, aim=95, details=details)])


def run_lag(setting: Setting) -> Result:
    """Sample the age of the newest restorable state, at half the rate without an archive."""
    seconds, lags = setting.scale.rounds * setting.scale.seconds, []
    with _credits(setting.folder / "plain", archives=False) as server:
        full = server.load("app_calls/credits.lua", seconds, {"customers": _CUSTOMERS}).per_second
    with _credits(setting.folder / "archived") as server, ThreadPoolExecutor() as pool:
        options = {"customers": _CUSTOMERS, "rate": full / 2}
        load = pool.submit(server.load, "app_calls/credits_on_schedule.lua", 3 * seconds, options)
        while not load.done():
            lags.append(server.get("/health")["archive_lag_s"])
            time.sleep(0.02)
    details = {"p50_ms": median(lags) * 1e3, "commands_per_s": load.result().per_second, "full_rate_per_s": full}
    p99 = float(np.percentile(lags, 99, method="higher"))
    return Result([Measure("archive: lag at half the full rate, p99", "s", p99, False, 5, 1, details=details)])


def run_memory(setting: Setting) -> Result:
    """Compare the peak memory of two restores."""
    small, restores = setting.scale.count(_ROWS), []
    for start, stop in (0, small), (small, 10 * small):
        with _server(setting.folder, "large_tables.invoices") as server:
            fill_invoices(setting, server, start, stop)
            filled_s = time.monotonic()
            while time.monotonic() - server.get("/health")["archive_lag_s"] < filled_s:
                time.sleep(0.1)
        restores.append(_restore(setting.folder))
    (small_mb, _), (large_mb, large_s) = restores
    name = f"archive: memory of a restore, {10 * small:,} rows against {small:,}"
    details = {"small_mb": small_mb, "large_mb": large_mb, "rows_per_s": 10 * small / large_s}
    return Result([Measure(name, "times", large_mb / small_mb, False, must=1.3, details=details)])


def _server(folder: Path, app: str, *, archives: bool = True) -> AbstractContextManager[Served]:
    options = ["--engine", f"sqlite:{folder}/data", *(["--archive", folder / "archive"] if archives else [])]
    return served(["ropewalk", "serve", f"benchmarks.{app}:app", *options], poll_s=0.1)


@contextmanager
def _credits(folder: Path, *, archives: bool = True) -> Iterator[Served]:
    with _server(folder, "app_calls.credits", archives=archives) as server:
        for first in range(0, _CUSTOMERS, 50):
            server.post("/commands/register", {"first": first, "count": 50})
        yield server


def _per_processor_s(setting: Setting, server: Served) -> float:
    before_s = processor_s(server.process.pid)
    done = server.load("app_calls/credits.lua", setting.scale.seconds, {"customers": _CUSTOMERS})
    time.sleep(_SETTLE_S)
    return done.requests / (processor_s(server.process.pid) - before_s)


def _restore(folder: Path) -> tuple[float, float]:
    """Return a restore's peak memory in MB, and its seconds."""
    command = [sys.executable, "-m", "ropewalk", "restore", f"{folder}/archive", "--engine", f"sqlite:{folder}/new"]
    began_s = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"The restore ended with {os.waitstatus_to_exitcode(status)}")
    seconds = time.monotonic() - began_s
    shutil.rmtree(folder / "new")
    return usage.ru_maxrss / 1_000, seconds
