"""An app with Pydantic rows, beside the same application on FastAPI, asyncpg and PostgreSQL.

wrk sends `move` and `hold` in turn over 64 connections, each with an Idempotency-Key, and every write is synced. All
servers run at once, and are loaded in turn. The peer and the app inside FastAPI run with one worker and with two,
and the faster counts. The peer with an ORM is bound by Python, so it has two.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

import msgspec
import numpy as np
import psycopg

from benchmarks.app_calls import credits
from benchmarks.app_calls.credits_client import commands
from benchmarks.app_calls.open_loop import post, send_at_rate
from benchmarks.loads.filling import filling
from benchmarks.measures import FULL, PROCESSOR, Measure, Result, Round, Setting, joined
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import ROOT, Served, served
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.app.database.store.schema import SCHEMA

_CUSTOMERS = 10_000
UVICORN = ("uvicorn", "--log-level", "warning", "--no-access-log")
PEER = "FastAPI, asyncpg and PostgreSQL 15"
_ORM_PEER = "FastAPI, SQLAlchemy's ORM and PostgreSQL 15"
_INSIDE, _PEERS = ("inside", "inside twice"), ("peer", "peers")
"""The servers with one worker and with two."""

_LARGE, _SMALL, _PAGE = 10_000_000, 10_000, 20


def run(setting: Setting) -> Result:
    """Measure commands a second, spread over all customers and for one."""
    with _servers(setting, "serve", *_INSIDE, *_PEERS, "orm") as servers:
        rates_of = partial(_rates, setting, servers, "app_calls/credits.lua", setting.scale.seconds)
        spread = rates_of(list(servers))
        hot = rates_of(["serve", *_PEERS], hot=1)
        guarded = rates_of([*_INSIDE, *_PEERS], login=1)
    against = partial(_against, "commands/s")
    return Result(
        [
            against("ropewalk serve", spread, ["serve"], must=2.8, aim=4),
            against("ropewalk serve, all callers on one customer", hot, ["serve"], must=4, aim=6),
            against("inside FastAPI", spread, _INSIDE, must=1.5, aim=2),
            against("inside FastAPI, behind Depends", guarded, _INSIDE),
            against("ropewalk serve", spread, ["serve"], with_orm=True),
            against("inside FastAPI", spread, _INSIDE, with_orm=True),
            Measure("app: one test with app.test, from set-up to end", "ms", _test_ms(), False, must=20, aim=5),
        ]
    )


def run_reads(setting: Setting) -> Result:
    """Measure strong queries of one customer by GET: alone, and with one command for every nine."""
    with _servers(setting, "serve", *_INSIDE, *_PEERS) as servers:
        rates_of = partial(_rates, setting, servers, "app_calls/credits_reads.lua", setting.scale.seconds * 2 / 3)
        reads = rates_of(list(servers))
        guarded = rates_of([*_INSIDE, *_PEERS], login=1)
        mixed = rates_of(["serve", *_PEERS], writes=1)
    against = partial(_against, "calls/s")
    return Result(
        [
            against("reads of one row", reads, ["serve"]),
            against("reads of one row inside FastAPI", reads, _INSIDE, must=1.7, aim=2.5),
            against("reads of one row inside FastAPI, behind Depends", guarded, _INSIDE),
            against("nine reads to one write", mixed, ["serve"]),
        ]
    )


def _rates(
    setting: Setting, servers: Mapping[str, Served], script: str, seconds: float, names: Sequence[str], **options: int
) -> dict[str, float]:
    """Load the named servers in turn, and return their median rates. The first round warms them up."""
    rates: dict[str, list[float]] = {name: [] for name in names}
    for number in range(setting.scale.rounds + 1):
        setting.tell(", ".join([*options, f"round {number}"]))
        for name, rounds in rates.items():
            rounds.append(servers[name].load(script, seconds, {"customers": _CUSTOMERS, **options}).per_second)
    return {name: median(rounds[1:]) for name, rounds in rates.items()}


def _against(
    unit: str,
    what: str,
    rates: Mapping[str, float],
    ours: Sequence[str],
    *,
    with_orm: bool = False,
    must: float | None = None,
    aim: float | None = None,
) -> Measure:
    """Compare the fastest of `ours` with the fastest peer."""
    rate = max(rates[name] for name in ours)
    peer_rate = rates["orm"] if with_orm else max(rates[name] for name in _PEERS)
    name, details = (
        f"app: {what}, against {_ORM_PEER if with_orm else PEER}",
        {unit: rate, f"peer's {unit}": peer_rate},
    )
    return Measure(name, "times", rate / peer_rate, must=must, aim=aim, details=details)


def run_inside(setting: Setting, *, workers: int) -> Result:
    """Measure the app inside FastAPI without a peer, as for a comparison with another commit."""
    loads = {
        "reads through app.router": ("app_calls/credits_reads.lua", {}),
        "reads in a route of its own": ("app_calls/credits_reads.lua", {"path": "/customer"}),
        "commands through app.router": ("app_calls/credits.lua", {}),
    }
    measures = []
    with _inside(setting, workers) as server:
        _register(server)
        pids = [server.process.pid, *children_of(server.process.pid)]
        for what, (script, variables) in loads.items():
            rates, costs_us = [], []
            for number in range(setting.scale.rounds + 1):
                setting.tell(f"{what}, round {number}")
                before_s = sum(map(processor_s, pids))
                done = server.load(script, setting.scale.seconds, {"customers": _CUSTOMERS, **variables})
                rates.append(done.per_second)
                costs_us.append((sum(map(processor_s, pids)) - before_s) / done.requests * 1e6)
            name = f"app inside FastAPI with --workers {workers}: {what}"
            measures.append(Measure(name, "calls/s", median(rates[1:]), details={PROCESSOR: median(costs_us[1:])}))
    return Result(measures)


def run_latency(setting: Setting) -> Result:
    """Measure the latency of commands that arrive at half the peer's capacity. Percentiles are of all rounds."""
    with _servers(setting, "timed", "peer", "peers") as servers:
        capacities, seconds = {}, min(setting.scale.seconds, FULL.seconds)
        for name, server in servers.items():
            setting.tell(f"warming up {name}")
            server.load("app_calls/credits.lua", 1, {"customers": _CUSTOMERS})
            capacities[name] = server.load("app_calls/credits.lua", seconds, {"customers": _CUSTOMERS}).per_second
        peer = max("peer", "peers", key=capacities.__getitem__)
        per_second = capacities[peer] / 2
        rounds: dict[str, list[Round]] = {"timed": [], peer: []}
        for number in range(setting.scale.rounds):
            setting.tell(f"round {number}, {per_second:,.0f}/s")
            requests = _requests(number, count=1 + round(2 * setting.scale.seconds * per_second))
            for name, done in rounds.items():
                done.append(send_at_rate(servers[name].url, requests, per_second=per_second, seed=number))
    ours, theirs = map(joined, rounds.values())
    measures = [Measure("app at a fixed rate: the rate, half of the peer's capacity", "commands/s", per_second)]
    for percent in 50, 99, 99.9:
        yardstick = f"{PEER} at that rate: p{percent}"
        took_ms = ours.percentile_ms(percent)
        measures += [
            Measure(f"app at a fixed rate: p{percent}", "ms", took_ms, False, against={yardstick: took_ms}),
            Measure(yardstick, "ms", theirs.percentile_ms(percent), False, details={"commands": theirs.work}),
        ]
    return Result([*measures, *_by_checkpoints(rounds["timed"], setting.folder / "checkpoints")])


def _by_checkpoints(rounds: list[Round], file: Path) -> Iterator[Measure]:
    """Compare the commands that have overlapped a checkpoint with the others."""
    due_s = np.concatenate([each.due_s for each in rounds])
    took_s = np.concatenate([each.call_seconds for each in rounds])
    is_inside, lengths_s = np.zeros(len(due_s), bool), []
    for line in file.read_text().splitlines() if file.exists() else ():
        began_s, ended_s = map(float, line.split())
        if (overlaps := (due_s < ended_s) & (due_s + took_s > began_s)).any():
            is_inside |= overlaps
            lengths_s.append(ended_s - began_s)
    name = "app at a fixed rate"
    details = {"checkpoints": len(lengths_s), "median_length_ms": median(lengths_s or [0]) * 1e3}
    yield Measure(f"{name}: commands during checkpoints", "%", 100 * float(is_inside.mean()), False, details=details)
    is_slow = took_s >= np.percentile(took_s, 99, method="higher")
    share = 100 * float(is_inside[is_slow].mean())
    yield Measure(f"{name}: commands during checkpoints, among the slowest hundredth", "%", share, False)
    for when, some_s in ("during", took_s[is_inside]), ("outside", took_s[~is_inside]):
        for percent in (50, 99) if len(some_s) else ():
            took_ms = float(np.percentile(some_s, percent, method="higher")) * 1e3
            yield Measure(f"{name}: p{percent} {when} checkpoints", "ms", took_ms, False)


def _requests(seed: int, *, count: int) -> list[bytes]:
    return [
        post(f"/commands/{name}", msgspec.json.encode(body), key=f"paced-{seed}-{number}")
        for number, (name, body) in enumerate(islice(commands(Random(seed)), count))
    ]


@contextmanager
def credits_database(folder: Path) -> Iterator[dict[str, str]]:
    """Run PostgreSQL with all customers, and yield the variables with which a peer finds it."""
    (folder / "pg").mkdir()
    folder.chmod(0o755)
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with postgresql.server(folder / "pg", programs):
        with psycopg.connect(address(folder / "pg"), autocommit=True) as connection:
            connection.execute((ROOT / "benchmarks" / "app_calls/credits.sql").read_text())
            rows = "SELECT 'c' || n, 'c' || n || '@example.org', 1e9 FROM generate_series(0, %s) n"
            connection.execute(f"INSERT INTO customers {rows}", (_CUSTOMERS - 1,))
            connection.execute("VACUUM ANALYZE customers")
        yield {"BENCH_HOST": str(folder / "pg"), "BENCH_USER": USER}


@contextmanager
def _servers(setting: Setting, *names: str) -> Iterator[dict[str, Served]]:
    """Run the app and its peer in the named ways, each with all customers."""
    folder = setting.folder
    with credits_database(folder) as database, ExitStack() as stack:
        starts = {
            "serve": served(
                ["ropewalk", "serve", "benchmarks.app_calls.credits:app", "--engine", f"sqlite:{folder / 'serve'}"]
            ),
            "timed": served(
                [
                    "ropewalk",
                    "serve",
                    "benchmarks.app_calls.timed_checkpoints:app",
                    "--engine",
                    f"sqlite:{folder / 'timed'}",
                ],
                env={"BENCH_CHECKPOINTS": str(folder / "checkpoints")},
            ),
            "inside": _inside(setting, workers=1),
            "inside twice": _inside(setting, workers=2),
            "peer": served([*UVICORN, "benchmarks.app_calls.credits_postgresql:api"], env=database),
            "peers": served([*UVICORN, "benchmarks.app_calls.credits_postgresql:api", "--workers", 2], env=database),
            "orm": served([*UVICORN, "benchmarks.app_calls.credits_orm:api", "--workers", 2], env=database),
        }
        servers = {name: stack.enter_context(starts[name]) for name in names}
        for name in servers.keys() & {"serve", "timed", *_INSIDE}:
            _register(servers[name])
        yield servers


def _inside(setting: Setting, workers: int) -> AbstractContextManager[Served]:
    command = [*UVICORN, "--factory", "benchmarks.app_calls.credits:api", "--workers", workers]
    return served(command, env={"BENCH_ENGINE": f"sqlite:{setting.folder}/inside-{workers}"})


def _register(server: Served) -> None:
    for first in range(0, _CUSTOMERS, 500):
        server.post("/commands/register", {"first": first, "count": 500})


def _test_ms() -> float:
    took = []
    for _ in range(21):
        began = time.perf_counter()
        with credits.app.test() as test:
            credits.register.call_sync(0, 2)
            credits.move.call_sync("c0", "c1", Decimal(4))
            credits.hold.call_sync("c0", date(2027, 4, 1), "9:00", Decimal(3))
            test.advance(minutes=10)
            if credits.bookings_of.call_sync("c0", 1).items[0].state != "expired":
                raise AssertionError("the hold has not expired")
        took.append(time.perf_counter() - began)
    return median(took) * 1e3


def run_pages(setting: Setting) -> Result:
    """Measure a query over HTTP for a page of 20 bookings of a random customer, among many bookings and among few."""
    counts, random = (setting.scale.count(_LARGE), _SMALL), Random(1)
    took: dict[int, list[float]] = {count: [] for count in counts}
    for count in counts:
        _fill(setting, count)
    with ExitStack() as stack:
        serve = ["ropewalk", "serve", "benchmarks.app_calls.credits:app", "--engine"]
        servers = [stack.enter_context(served([*serve, f"sqlite:{setting.folder / str(count)}"])) for count in counts]
        for _ in range(setting.scale.count(2_000)):
            for count, server in zip(counts, servers, strict=True):
                asked, began = {"customer": f"c{random.randrange(count // 50)}", "limit": _PAGE}, time.perf_counter()
                if len(server.post("/queries/bookings_of", asked)["answer"]["items"]) != _PAGE:
                    raise AssertionError(f"the page of {asked} is not full")
                took[count].append(time.perf_counter() - began)
    large_s, small_s = (median(took[count][len(took[count]) // 2 :]) for count in counts)
    name = f"app: a page of an index among {counts[0]:,} rows, against 10,000"
    return Result([Measure(name, "times as long", large_s / small_s, False, 2, 1.2, details={"ms": large_s * 1e3})])


def _fill(setting: Setting, count: int) -> None:
    """Write bookings with scattered keys, 50 for each customer. They have expired, so only one index has them."""
    booking = credits.Booking(
        id="",
        customer="",
        day=date(2027, 4, 1),
        slot="9:00",
        price=Decimal(2),
        made=datetime.now(UTC),
        state="expired",
    )
    random = Random(count)
    with filling(credits.app.service(), setting.folder / str(count)) as filled:
        machine: Any = filled.partition.machine
        schema, tables = machine.deployment.layout()
        table, store = tables[credits.bookings.definition], machine.store
        store.put(SCHEMA, msgspec.msgpack.encode(schema))
        store.put(table.count_key, b"%d" % count)
        fields = vars(booking)
        for number in range(count):
            fields.update(
                id=random.randbytes(16).hex(),
                customer=f"c{number % (count // 50)}",
                made=booking.made + timedelta(seconds=1),
            )
            key = table.definition.key_of(booking)
            row = table.generation + table.definition.codec.dump(booking)
            store.put_all([table.prefix + key, row, table.indexes[1].entry_of(booking, key), key])
            if number % 1_000 == 0:
                filled.checkpoint_if_due()
            if number % 250_000 == 0:
                setting.tell(f"{number:,} of {count:,} rows")
