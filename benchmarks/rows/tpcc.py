"""`examples.wholesale`, derived from TPC-C, beside the same application on FastAPI, asyncpg and PostgreSQL.

Both have the same two warehouses at the specification's size: 1.1 million rows. wrk sends the mix over 64 connections
without think times, to each server in turn. The specification has ten terminals for each warehouse, so rows are more
contended here, which costs only the peer. Every write is synced. The faster of one and two workers counts.

Releases 0.4.0 and 0.5.0 each load the rows once, and their servers get copies. The checkout gets those of 0.5.0, so
both begin with the same files. Caches are warmed.
"""

import os
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import islice, product
from pathlib import Path
from random import Random
from statistics import fmean, median
from typing import NamedTuple

import msgspec
import psycopg

from benchmarks.harness.commits import BASELINE, CHECKOUT, Installation, baseline_tree, compile_tree, installed
from benchmarks.loads.data_copies import clone_folder
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.rows.app_partitions import in_turn
from benchmarks.servers.debian import program
from benchmarks.servers.serving import ROOT, Served, served
from examples.wholesale import population, tables
from examples.wholesale.workload import Size, random_call
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.app import Table

_SIZE = Size(warehouses=2)
_PEER = ("uvicorn", "--log-level", "warning", "--no-access-log", "benchmarks.tpcc.wholesale_postgresql:api")
_MODULE = "benchmarks.tpcc.warmed_wholesale"
_CACHE_MB = "1024"
_PREWARM = (
    "SELECT pg_prewarm(oid) FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')"
)
_CALLS_PER_SECOND = 5_000
"""Calls that are generated for each second of a round. A faster server gets them again, under new keys."""

_TABLE_NAMES = {table.definition: name for name, table in vars(tables).items() if isinstance(table, Table)}


class _Variant(NamedTuple):
    """A way to run our server."""

    env: dict[str, str]
    commit: str = ""


_OURS, _UNCOMPILED, _DEFAULT = "two warehouses", "uncompiled", "with the default cache"
_BASELINE, _AS_RELEASED = "release 0.4.0", "release 0.4.0 with its own small cache"
_PREVIOUS, _PREVIOUS_COMMIT = "release 0.5.0", "efd6c58d"
_POSTGRESQL = "FastAPI, asyncpg and PostgreSQL 15"
_VARIANTS = {
    _BASELINE: _Variant({"BENCH_BASELINE_CACHE_MB": _CACHE_MB}, BASELINE),
    _AS_RELEASED: _Variant({}, BASELINE),
    _UNCOMPILED: _Variant({"ROPEWALK_COMPILED": "0", "ROPEWALK_CACHE_MB": _CACHE_MB}),
    _DEFAULT: _Variant({"ROPEWALK_COMPILED": "1"}),
    _PREVIOUS: _Variant({"ROPEWALK_COMPILED": "1", "ROPEWALK_CACHE_MB": _CACHE_MB}, _PREVIOUS_COMMIT),
    _OURS: _Variant({"ROPEWALK_COMPILED": "1", "ROPEWALK_CACHE_MB": _CACHE_MB}),
}
_RATIOS = (
    (_OURS, _POSTGRESQL, 1, 2),
    (_DEFAULT, _POSTGRESQL, None, None),
    (_OURS, _PREVIOUS, 1.15, 1.4),
    (_OURS, _BASELINE, 2.5, 4),
    (_UNCOMPILED, _BASELINE, 1.6, 2),
    (_OURS, _AS_RELEASED, 2.5, 4),
    (_UNCOMPILED, _AS_RELEASED, 1.6, 2),
    (_DEFAULT, _AS_RELEASED, None, None),
)
"""The two sides of each figure, its must and its aim."""


def run(setting: Setting) -> Result:
    """Measure transactions a second, and then check the consistency conditions on both sides."""
    scale, calls, random = setting.scale, setting.folder / "calls", Random(1)
    size = Size(_SIZE.warehouses, scale.count(_SIZE.customers), scale.count(_SIZE.items))
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    compile_tree(ROOT)
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        releases = {
            # Since Python 3.14 this release can't store a union, so these ratios include the gains of Python.
            BASELINE: Installation(baseline_tree(BASELINE), installed(BASELINE).python),
            _PREVIOUS_COMMIT: Installation(baseline_tree(_PREVIOUS_COMMIT), CHECKOUT.python),
        }
        old_server, new_server = (serving(setting.folder / commit, each) for commit, each in releases.items())
        with old_server as old, new_server as new:
            loading = pool.map(partial(populate, size=size), [old, new])
            peers, database = stack.enter_context(populated_peers(setting, size, programs, workers=(1, 2)))
            list(loading)
        setting.tell("copying and warming")
        servers, warming = {}, []
        for number, (name, variant) in enumerate(_VARIANTS.items()):
            loaded = setting.folder / (variant.commit or _PREVIOUS_COMMIT)
            copy = clone_folder(loaded, setting.folder / str(number))
            servers[name] = stack.enter_context(serving(copy, releases.get(variant.commit, CHECKOUT), variant.env))
            # The first round fills a small cache.
            if name != _AS_RELEASED:
                warming.append(pool.submit(_warm, servers[name], size))
        for each in warming:
            each.result()
        os.sync()
        rounds, everyone = [], [*servers.values(), *peers]
        for number, seconds in enumerate([scale.seconds, *[2 * scale.seconds] * scale.rounds]):
            setting.tell(f"round {number}")
            _write_calls(calls, random, size, seconds)
            rounds.append(
                [server.load("tpcc/wholesale.lua", seconds, {"calls": calls}).per_second for server in everyone]
            )
        peaks_mb = {name: server.peak_mb() for name, server in servers.items()}
        setting.tell("checking the consistency conditions")
        audit = pool.submit(servers[_OURS].post, "/queries/audit", {})
        if broken := database.execute("TABLE broken_conditions").fetchall():
            raise AssertionError(f"The peer breaks the conditions {broken}.")
        audit.result()
    # A median could leave out the round with a flush.
    by_server = [*zip(*rounds[1:], strict=True)]
    averages = [*map(fmean, by_server)], [*map(median, by_server)]
    rates, medians = (
        dict(zip(servers, each, strict=False)) | {_POSTGRESQL: max(each[len(servers) :])} for each in averages
    )
    measures, note = [], f"{size.items:,} items, {size.customers:,} customers a district"
    for ours, other, must, aim in _RATIOS:
        name, ratio = f"app derived from TPC-C, {ours}, against {other}", rates[ours] / rates[other]
        details = {"transactions/s": rates[ours], "peer's transactions/s": rates[other], "peak MB": peaks_mb[ours]}
        details["ratio of medians"] = medians[ours] / medians[other]
        measures.append(Measure(name, "times", ratio, must=must, aim=aim, details=details, note=note))
    return Result(measures)


def run_partitions(setting: Setting) -> Result:
    """Measure the processor time of a transaction with four warehouses, on four partitions against one."""
    scale, calls, random = setting.scale, setting.folder / "calls", Random(1)
    size = Size(4, scale.count(_SIZE.customers), scale.count(_SIZE.items))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        serve = ["ropewalk", "serve", "examples.wholesale:app", "--partitions"]
        commands = [[*serve, count, "--engine", f"sqlite:{setting.folder / str(count)}"] for count in (1, 4)]
        servers = [stack.enter_context(served(command)) for command in commands]
        setting.tell("loading")
        list(pool.map(partial(populate, size=size), servers))
        prepare = partial(_write_calls, calls, random, size, scale.seconds)
        (one_rate, one_us), (four_rate, four_us) = in_turn(setting, [(each, calls) for each in servers], prepare)
        setting.tell("checking the consistency conditions")
        servers[1].post("/queries/audit", {})
    name = "app derived from TPC-C, four warehouses: processor time on four partitions, against one"
    details = {"one_us": one_us, "four_us": four_us, "transactions/s on one": one_rate, "on four": four_rate}
    note = f"{size.items:,} items, {size.customers:,} customers a district"
    return Result([Measure(name, "times", four_us / one_us, False, must=1.6, aim=1.2, details=details, note=note)])


def _write_calls(path: Path, random: Random, size: Size, seconds: float) -> None:
    mix = (random_call(random, size) for _ in range(round(seconds * _CALLS_PER_SECOND)))
    path.write_text("".join(f"{path_of(name)} {msgspec.json.encode(body).decode()}\n" for name, body in mix))


def path_of(name: str) -> str:
    """Return the route of a transaction."""
    return f"/queries/{name}" if name in ("order_status", "stock_level") else f"/commands/{name}"


def serving(
    folder: Path, release: Installation = CHECKOUT, env: Mapping[str, str] = {}
) -> AbstractContextManager[Served]:
    """Run our server with a release of Ropewalk."""
    command = ["ropewalk", "serve", f"{_MODULE}:app", "--engine", f"sqlite:{folder}"]
    return served(command, cwd=release.tree, python=release.python, env=env)


def populate(server: Served, size: Size) -> None:
    """Store the initial rows in our server."""
    for part in range(len(population.parts(size))):
        server.post("/commands/populate", {"size": size, "part": part})


def _warm(server: Served, size: Size) -> None:
    """Read the tables in which transactions look up random rows."""
    houses, items, buyers = (range(1, count + 1) for count in (size.warehouses, size.items, size.customers))
    keys: dict[str, Iterator[object]] = {
        "customers": product(houses, tables.DISTRICTS, buyers),
        "stocks": product(houses, items),
        "items": iter(items),
    }
    for table, left in keys.items():
        while some := list(islice(left, 500)):
            if server.post("/queries/warm", {"table": table, "keys": some})["answer"] != len(some):
                raise AssertionError(f"The table {table} lacks rows.")


@contextmanager
def populated_peers(
    setting: Setting, size: Size, programs: Path, *, workers: tuple[int, ...]
) -> Iterator[tuple[list[Served], psycopg.Connection]]:
    """Run a peer for each number of workers. Yield them with their database, which is warm."""
    folder = setting.folder / "pg"
    folder.mkdir()
    setting.folder.chmod(0o755)
    with ExitStack() as stack:
        # Else PostgreSQL plans the statements that have arrays or ranges again at each call.
        settings = {"plan_cache_mode": "force_generic_plan", "jit": "off", "shared_buffers": f"{_CACHE_MB}MB"}
        stack.enter_context(postgresql.server(folder, programs, settings))
        database = stack.enter_context(psycopg.connect(address(folder), autocommit=True))
        database.execute((ROOT / "benchmarks" / "tpcc/wholesale.sql").read_text())
        env = {"BENCH_HOST": str(folder), "BENCH_USER": USER}
        commands = [[*_PEER, "--workers", count] for count in workers]
        servers = [stack.enter_context(served(command, env=env)) for command in commands]
        for part in range(count := len(population.parts(size))):
            if part % 200 == 0:
                setting.tell(f"loading part {part:,} of {count:,}")
            _copy(database, population.rows_of(size, part))
        database.execute("VACUUM ANALYZE " + ", ".join(_TABLE_NAMES.values()))
        database.execute("CREATE EXTENSION pg_prewarm")
        database.execute(_PREWARM)
        database.execute("CHECKPOINT")
        yield servers, database


def _copy(database: psycopg.Connection, rows: population.Rows) -> None:
    by_table = defaultdict(list)
    for table, row in rows:
        by_table[_TABLE_NAMES[table.definition]].append(msgspec.structs.astuple(row))
    for name, records in by_table.items():
        with database.cursor() as cursor, cursor.copy(f"COPY {name} FROM STDIN") as copy:
            for record in records:
                copy.write_row(record)
