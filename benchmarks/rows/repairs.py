"""`ropewalk repair --select` against `ropewalk import` of the same rows, while a caller keeps writing."""

import os
import subprocess
import sys
import time
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served, served

_ROWS = 100_000
_SELECT = "select id, amount + 1 as amount from Invoice where id >= 0"


class _Run(NamedTuple):
    seconds: float
    peak_mb: float
    longest_wait_ms: float


def run(setting: Setting) -> Result:
    """Time both commands whole. The repair's time includes the first copy for its query, and its preview."""
    count, file, measures = setting.scale.count(_ROWS), setting.folder / "invoices.csv", []
    with file.open("w") as lines:
        lines.write("id,customer,amount\n")
        lines.writelines(f"{number},c{number % 10_000},{number % 1_000}.25\n" for number in range(count))
    for partitions in 1, 4:
        folder = setting.folder / str(partitions)
        options = ["--engine", f"sqlite:{folder / 'data'}", "--partitions", str(partitions)]
        with served(["ropewalk", "serve", "benchmarks.large_tables.invoices:app", *options], poll_s=0.1) as server:
            imported, before = _timed(server, folder, "import", "put", str(file)), _total(server)
            repaired = _timed(server, folder, "repair", "Invoice", "--select", _SELECT, "--reason", "a fee", "--yes")
            if (added := _total(server) - before) != count:
                raise AssertionError(f"The repair has added {added}, not {count}")
        name = f"repair: {count:,} rows in {partitions} partition{'s' * (partitions > 1)}, against their import"
        details = {
            "import_s": imported.seconds,
            "repair_s": repaired.seconds,
            "repair_mb": repaired.peak_mb,
            "longest_wait_ms": repaired.longest_wait_ms,
        }
        measures.append(Measure(name, "times as fast", imported.seconds / repaired.seconds, must=1, details=details))
    return Result(measures)


def _timed(server: Served, folder: Path, *words: str) -> _Run:
    command = [sys.executable, "-m", "ropewalk", *words, "--url", server.url]
    environment, began_s = os.environ | {"XDG_CACHE_HOME": str(folder / "cache")}, time.monotonic()
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.DEVNULL) as process:
        longest_s = 0.0
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            sent_s = time.monotonic()
            server.post("/commands/put", {"id": -1, "customer": str(sent_s), "amount": "0"})
            longest_s = max(longest_s, time.monotonic() - sent_s)
            time.sleep(0.05)
    if ended[1]:
        raise RuntimeError(f"`ropewalk {words[0]}` ended with {os.waitstatus_to_exitcode(ended[1])}")
    return _Run(time.monotonic() - began_s, ended[2].ru_maxrss / 1_024, longest_s * 1e3)


def _total(server: Served) -> Decimal:
    return Decimal(str(server.post("/queries/total", {}, {"Ropewalk-Deadline": "60"})["answer"]))
