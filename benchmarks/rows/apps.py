"""An app with Pydantic rows, beside the same application on FastAPI, asyncpg and PostgreSQL.

wrk sends `move` and `hold` in turn over 64 connections, each with an Idempotency-Key, and every write is synced. All
servers run at once, and are loaded in turn. The peer runs with one worker and with two, and the faster counts.
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from statistics import median
from typing import Any

import msgspec
import psycopg
from ropewalk.app.schema import SCHEMA

from benchmarks import credits
from benchmarks.debian import program
from benchmarks.filling import filling
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.serving import ROOT, Served, served
from ropewalk.advice.measurement.postgresql import USER, address

_CUSTOMERS = 10_000
_UVICORN = ("uvicorn", "--log-level", "warning", "--no-access-log")
_PEER = "FastAPI, asyncpg and PostgreSQL 15"
_LARGE, _SMALL, _PAGE = 10_000_000, 10_000, 20


def run(setting: Setting) -> Result:
    """Measure commands a second, spread over all customers and for one."""
    with _servers(setting) as servers:
        runs = [*((name, {}) for name in servers), *((name, {"hot": 1}) for name in ("serve", "peer", "peers"))]
        rates: dict[tuple[str, bool], list[float]] = {}
        for number in range(setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            for name, hot in runs:
                done = servers[name].load("credits.lua", setting.scale.seconds, {"customers": _CUSTOMERS, **hot})
                rates.setdefault((name, bool(hot)), []).append(done.per_second)

    def against(name: str, what: str, must: float, aim: float, *, hot: bool = False) -> Measure:
        rate, *peers = (median(rates[each, hot][1:]) for each in (name, "peer", "peers"))
        details = {"commands/s": rate, "peer's commands/s": max(peers)}
        return Measure(
            f"app: {what}, against {_PEER}", "times", rate / max(peers), must=must, aim=aim, details=details
        )

    return Result(
        [
            against("serve", "ropewalk serve", 2.8, 4),
            against("serve", "ropewalk serve, all callers on one customer", 4, 6, hot=True),
            against("inside", "inside FastAPI", 1.3, 2),
            Measure("app: one test with app.test, from set-up to end", "ms", _test_ms(), False, must=20, aim=5),
        ]
    )


def run_reads(setting: Setting) -> Result:
    """Measure strong queries of one customer by GET: alone, and with one command for every nine."""
    measures, seconds = [], setting.scale.seconds * 2 / 3
    with _servers(setting) as servers:
        for mix, writes in {"reads of one row": {}, "nine reads to one write": {"writes": 1}}.items():
            rates: dict[str, list[float]] = {name: [] for name in ("serve", "peer", "peers")}
            for number in range(setting.scale.rounds + 1):
                setting.tell(f"{mix}, round {number}")
                for name, rounds in rates.items():
                    done = servers[name].load("credits_reads.lua", seconds, {"customers": _CUSTOMERS, **writes})
                    rounds.append(done.per_second)
            rate, *peers = (median(rounds[1:]) for rounds in rates.values())
            details = {"calls/s": rate, "peer's calls/s": max(peers)}
            measures.append(Measure(f"app: {mix}, against {_PEER}", "times", rate / max(peers), details=details))
    return Result(measures)


@contextmanager
def _servers(setting: Setting) -> Iterator[dict[str, Served]]:
    """Run the app and its peer, each in two ways and with all customers."""
    folder = setting.folder
    (folder / "pg").mkdir()
    folder.chmod(0o755)
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with postgresql.server(folder / "pg", programs), ExitStack() as stack:
        with psycopg.connect(address(folder / "pg"), autocommit=True) as connection:
            connection.execute((ROOT / "benchmarks" / "credits.sql").read_text())
            rows = "SELECT 'c' || n, 'c' || n || '@example.org', 1e9 FROM generate_series(0, %s) n"
            connection.execute(f"INSERT INTO customers {rows}", (_CUSTOMERS - 1,))
            connection.execute("VACUUM ANALYZE customers")
        database = {"BENCH_HOST": str(folder / "pg"), "BENCH_USER": USER}
        starts = {
            "serve": served(
                ["ropewalk", "serve", "benchmarks.credits:app", "--engine", f"sqlite:{folder / 'serve'}"]
            ),
            "inside": served(
                [*_UVICORN, "--factory", "benchmarks.credits:api"],
                env={"BENCH_ENGINE": f"sqlite:{folder / 'inside'}"},
            ),
            "peer": served([*_UVICORN, "benchmarks.credits_postgresql:api"], env=database),
            "peers": served([*_UVICORN, "benchmarks.credits_postgresql:api", "--workers", 2], env=database),
        }
        servers = {name: stack.enter_context(start) for name, start in starts.items()}
        for first in range(0, _CUSTOMERS, 500):
            for name in ("serve", "inside"):
                servers[name].post("/commands/register", {"first": first, "count": 500})
        yield servers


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
        serve = ["ropewalk", "serve", "benchmarks.credits:app", "--engine"]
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
