"""Workflows: ours on SQLite, and DBOS on SQLite and on PostgreSQL, in turn. Each result is synced.

DBOS gets an environment of its own. Its SQLite database has a write-ahead log as ours has, and syncs each commit, as
SQLite does unless it is told otherwise (`synchronous=FULL`).
"""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from benchmarks.harness.environment import resident_mb
from benchmarks.jobs.producers import in_tasks
from benchmarks.loads.data_copies import clone_folder
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.postgresql import PROGRAMS, server
from benchmarks.servers.debian import program
from benchmarks.servers.peers import DBOS, install
from benchmarks.servers.serving import ROOT, served
from benchmarks.services.bank import BANK
from benchmarks.workflows import short_workflows
from benchmarks.workflows.waiting_runs import number, wait
from ropewalk import Flow, open_engine, open_node, with_workflows
from ropewalk.advice.measurement.postgresql import USER
from ropewalk.coordination.workflows.client import start, wait_workflow
from ropewalk.errors import NotAccepted
from ropewalk.runtime.node.node import Node

_CLIENT: Final = Path(__file__).parents[1] / "workflows/dbos_client.py"
_WAITING: Final = 5_000
_WAITING_MAX_KIB: Final = 20
_DEADLINE_S: Final = 120.0
_WAITING_AT_START: Final = 100_000
_SHORT_STEPS: Final = 3
_SHORT_RUNS: Final = 128
_SHORT_CALLERS: Final = (1, 4, 16, 64)


class Load(NamedTuple):
    """So many runs at once, of so many steps each, and how many times as fast as DBOS they must be."""

    runs: int
    steps: int
    times: float

    @property
    def name(self) -> str:
        """Return what it is called in the table."""
        return f"{self.runs} run{'s' if self.runs > 1 else ''} at once, {self.steps} steps each"


_LOADS: Final = (Load(1, 300, 1.5), Load(64, 30, 10.0))


async def add(flow: Flow, steps: int) -> int:
    """Do some steps, one after the other."""
    return sum([await flow.do(number, each, key=str(each)) for each in range(steps)])


def run(setting: Setting) -> Result:
    """Measure steps a second of all, and the memory of a waiting run of ours."""
    with ExitStack() as stack:
        others: dict[str, subprocess.Popen[str]] = {}
        why = ""
        try:
            for name, client in _others(setting, stack):
                others[name] = client
        except (OSError, subprocess.CalledProcessError, NotAccepted) as error:
            why = f"not compared with all of DBOS: {error}"
        rates = asyncio.run(_rates(setting, others))
    measures = []
    for load in _LOADS:
        theirs = {f"{name}: {load.name}": median(rates[name, load]) for name in others}
        ours = median(rates["", load])
        measures += [Measure(name, "steps/s", rate) for name, rate in theirs.items()]
        must = load.times * max(theirs.values()) if theirs else None
        against = dict.fromkeys(theirs, ours)
        measures.append(Measure(f"workflows: {load.name}", "steps/s", ours, must=must, against=against, note=why))
    memory = asyncio.run(_memory_kib(setting))
    name = "workflows: memory of a run that waits"
    measures.append(Measure(name, "KiB", memory, more_is_better=False, must=_WAITING_MAX_KIB))
    return Result(measures)


async def _rates(
    setting: Setting, others: Mapping[str, subprocess.Popen[str]]
) -> dict[tuple[str, Load], list[float]]:
    """Return the steps a second of each, in rounds that take turns. The first round warms up."""
    rates: dict[tuple[str, Load], list[float]] = {}
    ids = count()
    async with open_node(with_workflows(BANK, add), open_engine(f"sqlite:{setting.folder}/ours")) as node:
        for round_ in range(setting.scale.rounds + 1):
            for load in _LOADS:
                for name in ("", *others):
                    took_s = (
                        await _ours(node, load, ids) if not name else _theirs(others[name], load.runs, load.steps)
                    )
                    rate = load.runs * load.steps / took_s
                    setting.tell(f"{name or 'ours'}: {rate:,.0f} steps/s")
                    if round_:
                        rates.setdefault((name, load), []).append(rate)
    return rates


async def _ours(node: Node, load: Load, ids: Iterator[int]) -> float:
    """Return how long the runs of a load take."""

    async def one(id_: str) -> Any:
        await start(node, "add", load.steps, id_=id_)
        return (await wait_workflow(node, id_, deadline_s=_DEADLINE_S)).result

    began = time.perf_counter()
    totals = await asyncio.gather(*[one(f"r{next(ids)}") for _ in range(load.runs)])
    if totals != [sum(range(load.steps))] * load.runs:
        raise AssertionError(totals)
    return time.perf_counter() - began


def run_short(setting: Setting) -> Result:
    """Measure an app's workflows of three steps. Each side has its best number of callers, and then a single one."""
    with ExitStack() as stack:
        others = dict(_others(setting, stack))
        rates = asyncio.run(_short_rates(setting, others))
        blocking = _blocking_runs(setting, others)
    measures = []
    for what, counts in {"three steps": _SHORT_CALLERS, "three steps, one run at a time": (1,)}.items():
        ours = max(rates["", callers] for callers in counts)
        theirs, name, threads = max((rate, name, n) for (name, n), rate in rates.items() if name and n in counts)
        details = {"runs/s": ours, "peer's runs/s": theirs, "peer's threads": threads}
        title = f"workflows: {what}, against DBOS at its best"
        must, aim = (1.1, 2) if counts == (1,) else (None, None)
        measures.append(Measure(title, "times", ours / theirs, must=must, aim=aim, details=details, note=name))
    return Result([*measures, blocking])


def _blocking_runs(setting: Setting, others: Mapping[str, subprocess.Popen[str]]) -> Measure:
    """Measure one run at a time on a loop of Ropewalk's own. The first round warms up."""
    runs, rates = setting.scale.count(_SHORT_RUNS), defaultdict[str, list[float]](list)
    with short_workflows.app.open(f"sqlite:{setting.folder}/blocking"):
        for round_ in range(setting.scale.rounds + 1):
            setting.tell(f"round {round_}, a blocking caller")
            began_s = time.perf_counter()
            if {short_workflows.add.call_sync(_SHORT_STEPS) for _ in range(runs)} != {sum(range(_SHORT_STEPS))}:
                raise AssertionError("a run has a wrong result")
            rates[""].append(runs / (time.perf_counter() - began_s))
            for name, client in others.items():
                rates[name].append(runs / _theirs(client, runs, _SHORT_STEPS, 1))
    ours, (theirs, name) = median(rates[""][1:]), max((median(rates[name][1:]), name) for name in others)
    title = "workflows: three steps, one run at a time with a blocking app.open, against DBOS at its best"
    details = {"runs/s": ours, "peer's runs/s": theirs}
    return Measure(title, "times", ours / theirs, must=1.25, aim=2, details=details, note=name)


async def _short_rates(setting: Setting, others: Mapping[str, subprocess.Popen[str]]) -> dict[tuple[str, int], float]:
    """Return the median runs a second by side and number of callers. A short first round warms up."""
    rates = defaultdict[tuple[str, int], list[float]](list)
    async with short_workflows.app.open(f"sqlite:{setting.folder}/ours"):
        for round_ in range(setting.scale.rounds + 1):
            runs = setting.scale.count(_SHORT_RUNS if round_ else _SHORT_RUNS // 4)
            for callers in _SHORT_CALLERS:
                setting.tell(f"round {round_}, {callers} callers")
                began_s = time.perf_counter()
                await in_tasks(_short_run, runs, callers)
                rates["", callers].append(runs / (time.perf_counter() - began_s))
                for name, client in others.items():
                    took_s = await asyncio.to_thread(_theirs, client, runs, _SHORT_STEPS, callers)
                    rates[name, callers].append(runs / took_s)
    return {key: median(each[1:]) for key, each in rates.items()}


async def _short_run() -> None:
    total = await short_workflows.add.call(_SHORT_STEPS)
    if total != sum(range(_SHORT_STEPS)):
        raise AssertionError(total)


def _theirs(client: subprocess.Popen[str], *numbers: int) -> float:
    """Return how long DBOS takes for a line of `dbos_client.py`."""
    if client.stdin is None or client.stdout is None:
        raise AssertionError("the client has pipes")
    print(*numbers, file=client.stdin, flush=True)
    return float(client.stdout.readline())


def _others(setting: Setting, stack: ExitStack) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    """Install DBOS, and start it on both databases."""
    setting.tell("installing DBOS")
    python = install(setting.folder / "dbos", DBOS)
    with sqlite3.connect(setting.folder / "dbos.sqlite") as database:
        database.execute("PRAGMA journal_mode=WAL")
    yield "DBOS on SQLite", stack.enter_context(_client(python, f"sqlite:///{setting.folder}/dbos.sqlite"))
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    folder = setting.folder / "postgresql"
    folder.mkdir(mode=0o755)
    stack.enter_context(server(folder, programs))
    url = f"postgresql://{USER}@/postgres?host={folder}"
    yield "DBOS on PostgreSQL", stack.enter_context(_client(python, url))


@contextmanager
def _client(python: Path, url: str) -> Iterator[subprocess.Popen[str]]:
    command = [python, _CLIENT, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        try:
            yield client
        finally:
            client.terminate()


async def _memory_kib(setting: Setting) -> float:
    """Return how much memory each of many waiting runs needs."""
    runs = setting.scale.count(_WAITING)
    async with open_node(with_workflows(BANK, wait), open_engine(f"sqlite:{setting.folder}/waiting")) as node:
        before = resident_mb()["anonymous_mb"]
        for number_ in range(runs):
            await start(node, "wait", None, id_=f"r{number_}")
        return (resident_mb()["anonymous_mb"] - before) * 1e6 / 1024 / runs


def run_start(setting: Setting) -> Result:
    """Measure `ropewalk serve` after `kill -9`, from its launch until a waiting run has got its answer and ended.

    The other folder has only that run. The process that has started the runs was killed, so its last checkpoint is
    wherever it fell. Each round takes a copy of its folder, since a start may write a checkpoint.
    """
    counts = setting.scale.count(_WAITING_AT_START), 1
    for runs in counts:
        setting.tell(f"starting {runs:,} runs")
        command = [
            sys.executable,
            "-m",
            "benchmarks.workflows.waiting_runs",
            str(setting.folder / str(runs)),
            str(runs),
        ]
        if subprocess.run(command, check=False, cwd=ROOT).returncode != -signal.SIGKILL:
            raise RuntimeError("The runs could not be started.")
    took_s: dict[int, list[float]] = {runs: [] for runs in counts}
    for round_ in range(setting.scale.rounds):
        for runs in counts:
            folder = clone_folder(setting.folder / str(runs), setting.folder / f"{runs}-{round_}")
            took_s[runs].append(_start_s(folder))
    full_s, empty_s = (median(took_s[runs]) for runs in counts)
    name = f"workflows: start after kill -9 with {counts[0]:,} waiting runs, against none"
    details = {"s": full_s, "s with none": empty_s}
    return Result([Measure(name, "times as long", full_s / empty_s, False, must=2, aim=1.2, details=details)])


def _start_s(folder: Path) -> float:
    os.sync()
    began = time.perf_counter()
    with served(
        ["ropewalk", "serve", "benchmarks.workflows.waiting_runs:SERVICE", "--engine", f"sqlite:{folder}"]
    ) as node:
        node.post("/workflows/r0/answer", {"name": "answer", "value": 1})
        while node.get("/workflows/r0")["summary"]["state"] != "completed":
            time.sleep(0.005)
        took_s = time.perf_counter() - began
        node.process.kill()
    return took_s
