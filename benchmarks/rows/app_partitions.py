"""Transfers between 10,000 random customers of `benchmarks.partitions.accounts`: within a partition, and across two.

wrk sends them over 64 connections, with ids, and every write is synced. A failed call ends the row. The sum of all
balances is checked afterwards. Of the peer with one and with two workers, the faster counts.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from pathlib import Path
from random import Random
from statistics import median

import psycopg

from benchmarks.harness.environment import processor_s
from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.partitions import accounts
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.serving import ROOT, Served, served
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.app.database.store.keys import encode_key
from ropewalk.core.partitioning import partition_of

_BALANCE = 1_000_000
_CALLS = 50_000
_PEER = ("uvicorn", "--log-level", "warning", "--no-access-log", "benchmarks.partitions.accounts_postgresql:api")
_IDS = [f"c{number}" for number in range(10_000)]
_PARTITIONS = {id_: partition_of(encode_key(id_).hex(), accounts.app.partitions) for id_ in _IDS}


def run_local(setting: Setting) -> Result:
    """Measure the transfers that stay in one partition, for `--against`."""
    with _ours(setting) as server:
        [(rate, used_us)] = in_turn(setting, [(server, _calls(setting, "local", _is_local))])
    name = "app on four partitions, transfers within one"
    return Result([Measure(name, "commands/s", rate, details={PROCESSOR: used_us})])


def run(setting: Setting) -> Result:
    """Measure transfers across partitions beside local ones, and beside two-phase commit on PostgreSQL."""
    local, across = _calls(setting, "local", _is_local), _calls(setting, "across", _spans_both)
    hot = _calls(setting, "hot", str.__ne__, payees=1)
    with _ours(setting) as ours, _peers(setting) as peers:
        loads = [(ours, local), (ours, across), (ours, hot), *((peer, across) for peer in peers)]
        (_, local_us), (rate, across_us), (hot_rate, _), *others = in_turn(setting, loads)
    name, peer_rate = "app on four partitions, transfers across two", max(others)[0]
    times, rates = (
        {"across_us": across_us, "local_us": local_us},
        {"transfers/s": rate, "peer's transfers/s": peer_rate},
    )
    return Result(
        [
            Measure(
                f"{name}: processor time, against local ones", "times", across_us / local_us, False, 5, 3, {}, times
            ),
            Measure(f"{name}, against two PostgreSQL 15 servers", "times", rate / peer_rate, True, 1.5, 3, {}, rates),
            Measure("app on four partitions, all pay one customer", "commands/s", hot_rate, note="no call failed"),
        ]
    )


def in_turn(
    setting: Setting, loads: list[tuple[Served, Path]], before_round: Callable[[], None] = lambda: None
) -> list[tuple[float, float]]:
    """Send each file of calls to its server in turn. Return the median rates, and processor time for a call in µs."""
    rounds: list[list[tuple[float, float]]] = [[] for _ in loads]
    for number in range(setting.scale.rounds + 1):
        setting.tell(f"round {number}")
        before_round()
        for (server, calls), results in zip(loads, rounds, strict=True):
            before_s = processor_s(server.process.pid)
            done = server.load("tpcc/wholesale.lua", setting.scale.seconds, {"calls": calls})
            results.append((done.per_second, (processor_s(server.process.pid) - before_s) / done.requests * 1e6))
    return [(median(rate for rate, _ in each[1:]), median(used for _, used in each[1:])) for each in rounds]


def _is_local(source: str, target: str) -> bool:
    return source != target and _PARTITIONS[source] == _PARTITIONS[target]


def _spans_both(source: str, target: str) -> bool:
    """Return True if two customers are in different partitions, and on different servers of the peer."""
    return _PARTITIONS[source] != _PARTITIONS[target] and int(source[-1]) % 2 != int(target[-1]) % 2


def _calls(setting: Setting, name: str, fits: Callable[[str, str], bool], *, payees: int = len(_IDS)) -> Path:
    random, lines = Random(1), list[str]()
    while len(lines) < _CALLS:
        if fits(source := random.choice(_IDS), target := _IDS[random.randrange(payees)]):
            lines.append(f'/commands/move {{"source":"{source}","target":"{target}","amount":"1.50"}}\n')
    (path := setting.folder / name).write_text("".join(lines))
    return path


@contextmanager
def _ours(setting: Setting) -> Iterator[Served]:
    groups = [[id_ for id_ in _IDS if _PARTITIONS[id_] == number] for number in range(accounts.app.partitions)]
    bodies = [{"neighbour": ids[0], "ids": ids} for ids in groups]
    with served(
        ["ropewalk", "serve", "benchmarks.partitions.accounts:app", "--engine", f"sqlite:{setting.folder / 'app'}"]
    ) as ours:
        for body in bodies:
            ours.post("/commands/register", {**body, "balance": _BALANCE})
        yield ours
        _check_total(sum(Decimal(ours.post("/queries/total", body)["answer"]) for body in bodies))


@contextmanager
def _peers(setting: Setting) -> Iterator[list[Served]]:
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    folders, databases = [setting.folder / f"pg{number}" for number in range(2)], []
    setting.folder.chmod(0o755)
    with ExitStack() as stack:
        for number, folder in enumerate(folders):
            folder.mkdir()
            stack.enter_context(postgresql.server(folder, programs, {"max_prepared_transactions": "100"}))
            databases.append(database := stack.enter_context(psycopg.connect(address(folder), autocommit=True)))
            database.execute((ROOT / "benchmarks" / "app_calls/credits.sql").read_text())
            rows = "INSERT INTO customers SELECT id, id, %s FROM unnest(%s::text[]) id"
            database.execute(rows, (_BALANCE, _IDS[number::2]))
        env = {"BENCH_HOSTS": ",".join(map(str, folders)), "BENCH_USER": USER}
        with served([*_PEER, "--workers", 1], env=env) as one, served([*_PEER, "--workers", 2], env=env) as two:
            yield [one, two]
        _check_total(
            sum(total for each in databases for (total,) in each.execute("SELECT sum(balance) FROM customers"))
        )


def _check_total(total: Decimal | int) -> None:
    if total != _BALANCE * len(_IDS):
        raise AssertionError(f"The balances add up to {total}, not to {_BALANCE * len(_IDS)}.")
