"""Empty jobs: ours on SQLite, Celery on Redis with `appendfsync always`, and a DBOS queue on PostgreSQL.

Each system syncs every enqueue and every result, and has one worker process. Producers enqueue one job at a time. The
programs and their settings are in `benchmarks.jobs`. There are two arrangements:

    three processes     producers, the store's server, and the worker: `ropewalk serve --no-work` and `ropewalk work`
    one process         producers and worker together: `app.open`, and DBOS as a library. Celery has no such mode

One system runs at a time, since an idle DBOS polls. Each figure is compared with the best peer in either arrangement.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import IO, Final, NamedTuple, cast

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.peers import DBOS, install, synced_redis
from benchmarks.servers.serving import ROOT, served
from ropewalk.advice.measurement.postgresql import USER

_CELERY: Final = "celery[redis]==5.7.0", "hiredis==3.5.0"
_APP: Final = "benchmarks.jobs.on_ropewalk:app"
_PRODUCERS: Final = 64
_PEER_PRODUCERS: Final = 4, _PRODUCERS
"""The peers' producers are threads, of which fewer may be faster. The better number counts."""

_WARM_UP_JOBS: Final = 500
_IDLE_JOBS: Final = 100
_BACKLOG: Final = 1_000_000
_BACKLOG_ROUND: Final = 20_000

Ask = Callable[..., list[float]]
"""A function that sends a line to a producer process, and returns its numbers."""


class Figures(NamedTuple):
    """One system's jobs a second, and its median time from enqueue to start when idle."""

    rate: float
    delay_ms: float


def run(setting: Setting) -> Result:
    """Measure the rate and the delay of each system."""
    setting.tell("installing Celery and DBOS")
    python = install(setting.folder / "peers", DBOS, *_CELERY)
    peers = {
        "Celery on Redis": partial(_celery, python),
        "DBOS on PostgreSQL, three processes": partial(_dbos, python, is_one_process=False),
        "DBOS on PostgreSQL, one process": partial(_dbos, python, is_one_process=True),
    }
    ours = {"three processes": _ours_apart, "one process": _ours_together}
    theirs = {name: _figures(setting, name, start, _PEER_PRODUCERS) for name, start in peers.items()}
    best = Figures(max(each.rate for each in theirs.values()), min(each.delay_ms for each in theirs.values()))
    measures = []
    for name, start in ours.items():
        rate, delay_ms = _figures(setting, name, start, (_PRODUCERS,))
        measures += [
            Measure(
                f"jobs: from enqueue to recorded result, {name}, against the faster of Celery and DBOS",
                "times",
                rate / best.rate,
                must=3,
                aim=10,
                details={"jobs/s": rate, **{f"{peer}, jobs/s": each.rate for peer, each in theirs.items()}},
                note=f"empty jobs, {_PRODUCERS} producers, one worker process, every write synced",
            ),
            Measure(
                f"jobs: from enqueue to start when idle, {name}, against the faster of Celery and DBOS",
                "times as long",
                delay_ms / best.delay_ms,
                more_is_better=False,
                must=2,
                aim=1,
                details={"ms": delay_ms, **{f"{peer}, ms": each.delay_ms for peer, each in theirs.items()}},
                note="the median of single jobs, from before the call to the job's first line",
            ),
        ]
    return Result(measures)


def _figures(
    setting: Setting, name: str, start: Callable[[Path], AbstractContextManager[Ask]], producers: tuple[int, ...]
) -> Figures:
    setting.tell(name)
    scale, folder = setting.scale, setting.folder / str(len(list(setting.folder.iterdir())))
    folder.mkdir(mode=0o755)
    with start(folder) as ask:

        def rate(jobs: float, count: int) -> float:
            jobs = max(count, round(jobs))
            return jobs / ask("rate", jobs, count)[0]

        # The delay first: DBOS polls more slowly in a table with many rows.
        ask("idle", 5)
        delay_s = median(ask("idle", max(5, scale.count(_IDLE_JOBS))))
        rate(0, producers[-1])
        rates = []
        for count in producers:
            jobs = rate(scale.count(_WARM_UP_JOBS), count) * scale.seconds * 2 / 3
            rates.append(median(rate(jobs, count) for _ in range(scale.rounds)))
        return Figures(max(rates), delay_s * 1e3)


def run_backlog(setting: Setting) -> Result:
    """Measure our rate in one process with a million jobs in the queue, and with none, in turn.

    A round enqueues jobs while the queue is paused, and then runs as many from its head, so both do the same work.
    """
    waiting, jobs = setting.scale.count(_BACKLOG), setting.scale.count(_BACKLOG_ROUND)
    with _ours_together(setting.folder / "full") as full, _ours_together(setting.folder / "empty") as empty:
        setting.tell(f"enqueuing {waiting:,} jobs")
        full("fill", waiting)
        empty("fill", 0)
        sizes = _WARM_UP_JOBS, *[jobs] * setting.scale.rounds
        rounds = [[ask("backlog", size, _PRODUCERS)[0] for ask in (full, empty)] for size in sizes]
    # Not the median: checkpoints and compactions fall into only some rounds, and must count.
    full_rate, empty_rate = (jobs * len(took_s) / sum(took_s) for took_s in zip(*rounds[1:], strict=True))
    name = f"jobs: the rate with {waiting:,} jobs waiting, against none"
    details = {"jobs/s": full_rate, "jobs/s with none": empty_rate}
    return Result([Measure(name, "%", 100 * full_rate / empty_rate, must=80, aim=95, details=details)])


@contextmanager
def _ours_apart(folder: Path) -> Iterator[Ask]:
    with (
        served(["ropewalk", "serve", _APP, "--no-work", "--engine", f"sqlite:{folder}"]) as server,
        _process(sys.executable, "ropewalk", "work", _APP, "--url", server.url),
        _producer(sys.executable, "on_ropewalk", "producer", server.url) as ask,
    ):
        yield ask


def _ours_together(folder: Path) -> AbstractContextManager[Ask]:
    return _producer(sys.executable, "on_ropewalk", "both", f"sqlite:{folder}")


@contextmanager
def _celery(python: Path, folder: Path) -> Iterator[Ask]:
    with (
        synced_redis(program("redis-server", package="redis-server"), folder) as socket,
        _process(python, "benchmarks.jobs.on_celery", "worker", store=str(socket)),
        _producer(python, "on_celery", "producer", str(socket)) as ask,
    ):
        yield ask


@contextmanager
def _dbos(python: Path, folder: Path, *, is_one_process: bool) -> Iterator[Ask]:
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    url = f"postgresql://{USER}@/postgres?host={folder}"
    with postgresql.server(folder, programs), ExitStack() as stack:
        if not is_one_process:
            worker = stack.enter_context(_process(python, "benchmarks.jobs.on_dbos", "worker", store=url))
            # It prints a line once it has created the tables.
            cast(IO[str], worker.stdout).readline()
        yield stack.enter_context(_producer(python, "on_dbos", "both" if is_one_process else "producer", url))


@contextmanager
def _producer(python: Path | str, module: str, role: str, store: str) -> Iterator[Ask]:
    with _process(python, f"benchmarks.jobs.{module}", role, store=store) as process:

        def ask(*words: object) -> list[float]:
            print(*words, file=process.stdin, flush=True)
            if not (line := cast(IO[str], process.stdout).readline()):
                raise RuntimeError(f"The producer {module} has ended.")
            return [float(each) for each in line.split()]

        yield ask


@contextmanager
def _process(python: Path | str, *arguments: str, store: str = "") -> Iterator[subprocess.Popen[str]]:
    env = {**os.environ, "BENCH_STORE": store, "PYTHONWARNINGS": "ignore"}
    with subprocess.Popen(
        [python, "-m", *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=env
    ) as process:
        try:
            yield process
        finally:
            process.kill()
