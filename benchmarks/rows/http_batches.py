"""Transfers as rows over HTTP: `ropewalk up payments` in one process, and three callers in another."""

import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median

import msgspec

from benchmarks.measures import Measure, Result, Round, Setting, latencies
from benchmarks.payments.batch_client import BATCH
from benchmarks.payments.books import TRANSFER_BYTES
from benchmarks.rows.disk import LARGE
from benchmarks.rows.http import open_accounts, service
from benchmarks.rows.postgresql import BATCH as POSTGRESQL_BATCH

CALLERS = 3

_ROOT = Path(__file__).parents[2]
_CALLS = 200


def run(setting: Setting) -> Result:
    """Measure transfers a second, and how long a batch takes."""
    with service(setting.folder, "payments") as url:
        open_accounts(url)
        rounds = send_batches([url], setting)
    name = f"ledger over HTTP: batches of {BATCH:,} as rows, {CALLERS} callers in another process"
    return Result(list(measures(name, rounds, rate=(350_000, 550_000), p50_ms=(60, 25), yardstick=POSTGRESQL_BATCH)))


def send_batches(urls: Sequence[str], setting: Setting, *, callers: int = CALLERS) -> list[Round]:
    """Send rounds of batches to these nodes."""
    calls = setting.scale.count(_CALLS)
    command = [
        sys.executable,
        "-m",
        "benchmarks.payments.batch_client",
        str(callers),
        str(calls),
        str(setting.scale.rounds),
    ]
    said = subprocess.run([*command, *urls], stdout=subprocess.PIPE, check=True, cwd=_ROOT)
    return [msgspec.json.decode(line, type=Round) for line in said.stdout.splitlines()]


def measures(
    name: str, rounds: list[Round], *, rate: tuple[int, int], p50_ms: tuple[int, int], yardstick: str
) -> Iterator[Measure]:
    """Return the rate, and the median of how long a batch took, each with what it must and should be."""
    found, took = median(each.per_second for each in rounds), latencies(rounds)
    against: Mapping[str, float] = {yardstick: found, LARGE: found * TRANSFER_BYTES / 1e6}
    yield Measure(name, "transfers/s", found, must=rate[0], aim=rate[1], against=against, details=took)
    yield Measure(f"{name}, p50", "ms", took["p50_ms"], more_is_better=False, must=p50_ms[0], aim=p50_ms[1])
