"""`ropewalk serve --workers N --optimistic` against one process, for an app with one partition on SQLite.

wrk sends single commands over 64 connections for each worker. All servers run at once, and are loaded in turn.
The leader has all accounts in its cache: it reads a row from a file as slowly as a single process does.

A bound is one process's processor time for a command, divided by that of the busiest of eight workers. It is the most
that eight cores and a separate client could gain. Only `run_by_clock` measures a gain, on this machine's cores.
"""

import itertools
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from operator import truediv
from pathlib import Path
from random import Random
from statistics import median
from typing import IO, NamedTuple, cast

import msgspec
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from benchmarks.harness.commits import baseline_tree
from benchmarks.measures import Measure, Result, Setting
from benchmarks.scale_out.transfers_app import OPENING_CENTS
from benchmarks.servers.debian import program
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import CONNECTIONS, ROOT, Served, served
from examples.wholesale import population
from examples.wholesale.workload import Size, random_call

_RELEASE = "d38e3ce4"
_ACCOUNTS = 100_000
_OPENED_AT_ONCE = 500
_WORKERS = 8
_ROUNDS = itertools.count()

_Calls = Iterator[tuple[str, object]]


class _Load(NamedTuple):
    """A command of `benchmarks.scale_out.transfers_app`, the calls of a round, and its limits.

    If it `is_hot`, all calls have one target.
    """

    command: str
    count: int
    must: float
    aim: float
    is_hot: bool = False


_LOADS = {
    "two random rows": _Load("transfer", 16_000, 2.5, 4),
    "1.2 ms of code": _Load("screen", 4_000, 4.5, 6.5),
    "a range and an insert": _Load("note", 12_000, 2, 3.5),
    "two rows, a range and an insert, with app.now()": _Load("pay", 12_000, 1.3, 3),
    "one hot row": _Load("transfer", 8_000, 0.8, 1, is_hot=True),
}
_WARM_UP = _Load("transfer", 6_000, 0, 0)


class _Round(NamedTuple):
    """One server's rate, its processor time for a command, and the share of commands with a valid attempt."""

    per_second: float
    busiest_us: float
    total_us: float
    valid_share: float
    answered: int


def run(setting: Setting) -> Result:
    """Measure the bound for each load."""
    measures, accounts = [], setting.scale.count(_ACCOUNTS)
    with _banks(setting, [1, _WORKERS], accounts) as servers:
        # The workers get their copies, and the caches fill.
        warming = _rounds(setting, servers, "warm-up", _transfers(_WARM_UP, accounts), _WARM_UP.count)
        transfers = {workers: sum(each.answered for each in own) for workers, own in warming.items()}
        for name, load in _LOADS.items():
            rounds = _rounds(setting, servers, name, _transfers(load, accounts), load.count)
            measures.append(_bound(name, rounds, load.must, load.aim))
            for workers in servers if load.command != "note" else ():
                transfers[workers] += sum(each.answered for each in rounds[workers])
        for workers, server in servers.items():
            _check_books(server, accounts, transfers[workers])
    return Result(measures)


def run_kept(setting: Setting) -> Result:
    """Measure the busiest of eight workers against that of release 0.10.0, for each load."""
    measures, accounts = [], setting.scale.count(_ACCOUNTS)
    with ExitStack() as stack:
        sides = []
        for name, tree in {"old": baseline_tree(_RELEASE), "new": ROOT}.items():
            own = replace(setting, folder=setting.folder / name, scale=replace(setting.scale, rounds=1))
            own.folder.mkdir()
            sides.append((own, stack.enter_context(_banks(own, [_WORKERS], accounts, tree))))
        for own, servers in sides:
            _rounds(own, servers, "warm-up", _transfers(_WARM_UP, accounts), _WARM_UP.count)
        for name, load in _LOADS.items():
            calls, used_us = _transfers(load, accounts), list[float]()
            for own, servers in sides * setting.scale.rounds:
                used_us.append(_rounds(own, servers, name, calls, load.count)[_WORKERS][0].busiest_us)
            before, after = used_us[::2], used_us[1::2]
            details = {"µs in the busiest": median(after), "release's µs": median(before)}
            title = f"eight optimistic workers against those of release 0.10.0, a bound: {name}"
            measures.append(Measure(title, "times", median(map(truediv, before, after)), must=0.95, details=details))
    return Result(measures)


def run_by_clock(setting: Setting) -> Result:
    """Measure the rate of slow commands with two to four workers, and report the best."""
    accounts = setting.scale.count(_ACCOUNTS // 5)
    with _banks(setting, [1, 2, 3, 4], accounts) as servers:
        load = _LOADS["1.2 ms of code"]
        rounds = _rounds(setting, servers, "by the clock", _transfers(load, accounts), load.count)
        for workers, server in servers.items():
            _check_books(server, accounts, sum(each.answered for each in rounds[workers]))
    rates = {workers: median(each.per_second for each in own) for workers, own in rounds.items()}
    details = {f"commands/s with {workers}": rate for workers, rate in rates.items()}
    gain = max(rate for workers, rate in rates.items() if workers > 1) / rates[1]
    name = "optimistic workers against one, by the clock: 1.2 ms of code"
    return Result([Measure(name, "times", gain, must=1.5, aim=1.8, details=details)])


def run_new_order(setting: Setting) -> Result:
    """Measure the bound for the largest transaction of TPC-C, with small warehouses."""
    size, random = Size(warehouses=max(1, setting.scale.count(16)), customers=12, items=1_000), Random(0)
    mix = (random_call(random, size) for _ in itertools.count())

    def populate(server: Served) -> None:
        for part in range(len(population.parts(size))):
            server.post("/commands/populate", {"size": size, "part": part})

    with _servers(setting, "examples.wholesale:app", [1, _WORKERS], populate) as servers:
        orders = (call for call in mix if call[0] == "new_order")
        rounds = _rounds(setting, servers, "new-order", orders, 3_000)
    return Result([_bound("TPC-C's new-order", rounds, 0.8, 1)])


@contextmanager
def _servers(
    setting: Setting, app: str, counts: list[int], fill: Callable[[Served], None], tree: Path = ROOT
) -> Iterator[dict[int, Served]]:
    """Run and fill a server for each number of workers.

    Each is restarted after the fill. Or a checkpoint would write all rows to files in the middle of some round.
    """
    with ExitStack() as stack:
        servers = {}
        for count in counts:
            options = ["--engine", f"sqlite:{setting.folder / str(count)}", "--workers", count]
            options += ["--optimistic"] if count > 1 else []
            with served(["ropewalk", "serve", app, *options[:2]], cwd=tree) as loading:
                fill(loading)
            servers[count] = stack.enter_context(served(["ropewalk", "serve", app, *options], cwd=tree))
        yield servers


@contextmanager
def _banks(setting: Setting, counts: list[int], accounts: int, tree: Path = ROOT) -> Iterator[dict[int, Served]]:
    def for_all(path: str, server: Served) -> None:
        for first in range(0, accounts, _OPENED_AT_ONCE):
            server.post(path, {"first": first, "count": min(_OPENED_AT_ONCE, accounts - first)})

    open_accounts = partial(for_all, "/commands/open_accounts")
    with _servers(setting, "benchmarks.scale_out.transfers_app:app", counts, open_accounts, tree) as servers:
        for server in servers.values():
            for_all("/queries/warm", server)
        yield servers


def _transfers(load: _Load, accounts: int) -> _Calls:
    random = Random(repr(load))
    while True:
        source, target = random.sample(range(1, accounts), 2)
        yield load.command, {"source": source, "target": 0 if load.is_hot else target, "cents": random.randint(1, 99)}


def _rounds(
    setting: Setting, servers: Mapping[int, Served], name: str, calls: _Calls, count: int
) -> dict[int, list[_Round]]:
    """Send each server in turn the same calls, of which `count` are measured in a round."""
    rounds: dict[int, list[_Round]] = {workers: [] for workers in servers}
    path, count = setting.folder / "calls", setting.scale.count(count)
    lead_in = max(count // 4, 2 * CONNECTIONS * max(servers))
    for number in range(setting.scale.rounds):
        setting.tell(f"{name}, round {number}")
        chosen = itertools.islice(calls, lead_in + count)
        lines = [f"/commands/{command} {msgspec.json.encode(body).decode()}\n" for command, body in chosen]
        path.write_text("".join(lines))
        for workers, server in servers.items():
            rounds[workers].append(_round(server, path, lead_in, count, CONNECTIONS * workers))
    return rounds


def _round(server: Served, calls: Path, lead_in: int, count: int, connections: int) -> _Round:
    """Send all `calls`. The clocks start after the `lead_in`, which opens the connections."""
    pids, before = [server.process.pid, *children_of(server.process.pid)], _attempts(server)
    wrk = [program("wrk", package="wrk"), "-t1", f"-c{connections}", "-d300s", "--timeout=60s"]
    script = ["-s", ROOT / "benchmarks" / "scale_out/optimistic.lua", server.url, "--", calls, lead_in, next(_ROUNDS)]
    clocks = []
    with subprocess.Popen([*wrk, *map(str, script)], stdout=subprocess.PIPE, text=True) as client:
        lines = []
        for line in cast(IO[str], client.stdout):
            lines.append(line)
            if line.startswith("clock"):
                clocks.append([time.monotonic(), *map(processor_s, pids)])
    if len(clocks) != 2:
        raise AssertionError(f"wrk has not had all answers: {''.join(lines)}")
    seconds, *used_s = (after - each for each, after in zip(*clocks, strict=True))
    valid, commands = (after - each for after, each in zip(_attempts(server), before, strict=True))
    busiest_us, total_us = max(used_s) / count * 1e6, sum(used_s) / count * 1e6
    return _Round(count / seconds, busiest_us, total_us, valid / max(commands, 1), lead_in + count)


def _attempts(server: Served) -> tuple[float, float]:
    """Return how many calls have had a valid attempt, and how many the leader has run or taken."""
    families = text_string_to_metric_families(server.read("/metrics").decode())
    samples = [each for family in families if family.name == "ropewalk_optimistic_calls" for each in family.samples]
    valid = sum(each.value for each in samples if each.labels["outcome"] == "valid")
    return valid, sum(each.value for each in samples if each.labels["outcome"] != "unused")


def _bound(load: str, rounds: Mapping[int, list[_Round]], must: float, aim: float) -> Measure:
    one, many = rounds[1], rounds[_WORKERS]
    bound = median(alone.busiest_us / each.busiest_us for alone, each in zip(one, many, strict=True))
    details = {
        "processor µs with one": median(each.busiest_us for each in one),
        "µs in the busiest": median(each.busiest_us for each in many),
        "µs in all": median(each.total_us for each in many),
        "% valid attempts": 100 * median(each.valid_share for each in many),
    }
    name = f"eight optimistic workers against one, a bound: {load}"
    return Measure(name, "times", bound, must=must, aim=aim, details=details)


def _check_books(server: Served, accounts: int, answered: int) -> None:
    cents, transfers, _ = server.post("/queries/audit", {})["answer"]
    if cents != accounts * OPENING_CENTS or transfers != answered:
        raise AssertionError(f"After {answered} answers, there are {transfers} transfers and {cents} cents.")
