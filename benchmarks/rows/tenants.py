"""Tenants' own limits and lists of runs: ours on SQLite, and DBOS's on PostgreSQL, whose processes count too.

Each server is a FastAPI program. The cost of a job is compared with the last release, which had no such limits.
"""

import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.harness import commits
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.peers import DBOS, install
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import ROOT, Served, served
from ropewalk.advice.measurement.postgresql import USER

_JOBS: Final = 2_000
_LIMITS: Final = 10_000
_PEERS_LIMITS: Final = 200
_TENANTS: Final = 30
_RUNS: Final = 100
_LONG_STEPS: Final = 200
_TURNS: Final = 7
_LISTS: Final = 20
_UVICORN: Final = ("uvicorn", "--log-level", "error", "--timeout-graceful-shutdown", 1)


def run(setting: Setting) -> Result:
    """Measure jobs, idle servers and lists."""
    measures = _job_costs(setting)
    setting.tell("DBOS")
    with _ours(setting, "all") as ours, _peer(setting) as (peer, peers_processes):
        measures += _list_times(setting, ours, peer)
        setting.tell("idle")
        limits, peers_limits = setting.scale.count(_LIMITS), setting.scale.count(_PEERS_LIMITS)
        ours.post(f"/limits?count={limits}")
        idle = _idle_percent(setting, lambda: [ours.process.pid])
        theirs = {"DBOS and PostgreSQL without limits, %": _idle_percent(setting, peers_processes)}
        peer.post(f"/limits?count={peers_limits}")
        theirs[f"with {peers_limits} limits, %"] = _idle_percent(setting, peers_processes)
    name = f"tenants: an idle node with {limits:,} limits"
    return Result([*measures, Measure(name, "% of a core", idle, False, must=1, details=theirs)])


def _job_costs(setting: Setting) -> list[Measure]:
    count = max(200, setting.scale.count(_JOBS))

    def job_us(server: Served, tenant: str) -> float:
        before_s = processor_s(server.process.pid)
        server.post(f"/jobs?tenant={tenant}&count={count}")
        return (processor_s(server.process.pid) - before_s) / count * 1e6

    last_tree = commits.tree_of(commits.resolve(commits.LAST_RELEASE))
    with _ours(setting, "last", last_tree) as last, _ours(setting, "jobs") as ours:
        ours.post("/limits?count=1")
        sides = [partial(job_us, *each) for each in ((last, "usual"), (ours, "usual"), (ours, "tenant-0"))]
        last_us, *own_us = _in_turns(setting, sides)
    return [
        Measure(
            f"tenants: processor time for a job {kind}, against the last release",
            "%",
            100 * us / last_us,
            False,
            must=105,
            details={"µs": us, "the last release, µs": last_us},
        )
        for kind, us in zip(("without its own limit", "with its own limit"), own_us, strict=True)
    ]


def _list_times(setting: Setting, ours: Served, peer: Served) -> list[Measure]:
    def start_runs(server: Served, tenant: str, steps: int = 0) -> None:
        server.post(f"/runs?tenant={tenant}&count={_RUNS}&steps={steps}")
        while dict(server.get(f"/runs?tenant={tenant}")) != {f"{tenant}:{each}": True for each in range(_RUNS)}:
            time.sleep(0.05)

    def list_ms(server: Served, tenant: str) -> float:
        began_s = time.perf_counter()
        for _ in range(_LISTS):
            server.read(f"/runs?tenant={tenant}")
        return (time.perf_counter() - began_s) / _LISTS * 1e3

    setting.tell("runs")
    tenants = max(2, setting.scale.count(_TENANTS))
    with _ours(setting, "alone") as alone:
        start_runs(alone, "t0")
        start_runs(ours, "long", setting.scale.count(_LONG_STEPS))
        for number in range(tenants):
            start_runs(ours, f"t{number}")
            start_runs(peer, f"t{number}")
        sides = (ours, "t0"), (peer, "t0"), (alone, "t0"), (ours, "long")
        ours_ms, theirs_ms, alone_ms, long_ms = _in_turns(setting, [partial(list_ms, *each) for each in sides])
    name = f"tenants: time to list {_RUNS} of {tenants * _RUNS:,} runs"
    details = {"ms": ours_ms, "DBOS, ms": theirs_ms}
    return [
        Measure(f"{name}, against DBOS", "%", 100 * ours_ms / theirs_ms, False, must=50, details=details),
        Measure(f"{name}, against a node without the others", "%", 100 * ours_ms / alone_ms, False, must=120),
        Measure(f"{name} with long journals, against short ones", "%", 100 * long_ms / ours_ms, False, must=120),
    ]


def _in_turns(setting: Setting, sides: Sequence[Callable[[], float]]) -> list[float]:
    """Return each side's median. The first turn warms up."""
    turns = [[side() for side in sides] for _ in range(1 + _TURNS * setting.scale.rounds)]
    return [median(figures) for figures in zip(*turns[1:], strict=True)]


def _idle_percent(setting: Setting, processes: Callable[[], list[int]]) -> float:
    def used_s() -> dict[int, float]:
        by_process = {}
        for pid in processes():
            with suppress(OSError):
                by_process[pid] = processor_s(pid)
        return by_process

    # New queues begin to poll, and a snapshot is written.
    time.sleep(setting.scale.seconds)
    before, idle_s = used_s(), setting.scale.rounds * setting.scale.seconds
    time.sleep(idle_s)
    return 100 * sum(each - before.get(pid, 0) for pid, each in used_s().items()) / idle_s


@contextmanager
def _ours(setting: Setting, name: str, tree: Path = ROOT) -> Iterator[Served]:
    (folder := setting.folder / name).mkdir()
    shutil.copy(ROOT / "benchmarks/tenants/claims_ropewalk.py", folder)
    with served([*_UVICORN, "claims_ropewalk:api"], cwd=folder, env={"PYTHONPATH": str(tree)}) as server:
        yield server


@contextmanager
def _peer(setting: Setting) -> Iterator[tuple[Served, Callable[[], list[int]]]]:
    python = install(setting.folder / "peers", DBOS, "fastapi", "uvicorn[standard]")
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    store = {"BENCH_STORE": f"postgresql://{USER}@/postgres?host={setting.folder}"}
    with ExitStack() as stack:
        stack.enter_context(postgresql.server(setting.folder, programs))
        database = int(next(setting.folder.rglob("postmaster.pid")).read_text().split()[0])
        peer = stack.enter_context(
            served([*_UVICORN, "benchmarks.tenants.claims_dbos:api"], python=python, env=store)
        )
        # Its waiting runs would keep it from ending.
        stack.callback(peer.process.kill)
        yield peer, lambda: [peer.process.pid, database, *children_of(database)]
