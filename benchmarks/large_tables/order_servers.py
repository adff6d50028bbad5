"""The servers of the rows on many orders: `benchmarks.large_tables.orders` in any of its releases, and PostgreSQL."""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any
from unittest.mock import patch

import msgspec
import psycopg

from benchmarks.large_tables.order_callers import INSERT
from benchmarks.loads.filling import filling
from benchmarks.measures import Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.serving import Served, served
from ropewalk.advice.measurement.postgresql import address
from ropewalk.app.database.store.schema import SCHEMA

PATIENT = {"Ropewalk-Deadline": "60"}

SETTLE_S = 1.0
"""A deploy has ended if no pass has run for this long. Partitions begin theirs after the start."""

_CONVERSION = 4
"""The release whose check of all rows is only sampled."""

_BATCH_ROWS = 500

_TABLE = """
CREATE TYPE state AS ENUM ('open', 'paid');
CREATE TABLE orders (
    id bigint PRIMARY KEY, number text UNIQUE, customer bigint, state state, lines jsonb, euros numeric(14, 2)
);
CREATE INDEX ON orders (customer);
"""


def imported(release: int, index: str = "") -> dict[str, Any]:
    """Import a release anew, and return its names."""
    with patch.dict(os.environ, BENCH_RELEASE=str(release), BENCH_INDEX=index):
        sys.modules.pop("benchmarks.large_tables.orders", None)
        return vars(import_module("benchmarks.large_tables.orders"))


def fill_app(setting: Setting, rows: int, *, release: int = 0, partitions: int = 1, index: str = "") -> None:
    """Store the orders. A single partition gets the bytes that commands would write, straight into its store."""
    if partitions > 1:
        with started(setting, release, partitions=partitions, index=index) as server:
            for ids in _batches(setting, rows):
                server.post("/commands/place", {"start": ids.start, "stop": ids.stop}, PATIENT)
        return
    code = imported(release, index)
    with filling(code["app"].service(), setting.folder / "app") as filled:
        machine: Any = filled.partition.machine
        schema, tables = machine.deployment.layout()
        table, store = tables[code["orders"].definition], machine.store
        store.put_all([SCHEMA, msgspec.msgpack.encode(schema), table.count_key, b"%d" % rows])
        for ids in _batches(setting, rows):
            writes = []
            for order in map(code["new_order"], ids):
                key = table.key_of(order)
                writes += table.prefix + key, table.generation + table.codec.dump_valid(order)
                for entry in table.entries_of(order, key):
                    writes += entry, key
            store.put_all(writes)
            filled.checkpoint_if_due()


def _batches(setting: Setting, rows: int) -> Iterator[range]:
    for first in range(0, rows, _BATCH_ROWS):
        if first % 50_000 == 0:
            setting.tell(f"{first:,} of {rows:,} rows written")
        yield range(first, min(rows, first + _BATCH_ROWS))


@contextmanager
def started(setting: Setting, release: int, *, partitions: int = 1, index: str = "") -> Iterator[Served]:
    """Serve a release. Its start ends with its first answer."""
    words = [
        "ropewalk",
        "serve",
        "benchmarks.large_tables.orders:app",
        "--engine",
        f"sqlite:{setting.folder / 'app'}",
    ]
    words += ["--partitions", str(partitions)]
    if release == _CONVERSION:
        words += ["--check-rows", "sample"]
    began_s = time.monotonic()
    with served(words, env={"BENCH_RELEASE": str(release), "BENCH_INDEX": index}) as server:
        server.post("/commands/place", {"start": 0, "stop": 0}, PATIENT)
        yield server._replace(start_s=time.monotonic() - began_s)


def wait_for_pass(server: Served) -> float:
    """Return the time until the background pass was last seen."""
    began_s = seen_s = time.monotonic()
    while True:
        if server.post("/queries/is_migrating", {}, PATIENT)["answer"]:
            seen_s = time.monotonic()
        elif time.monotonic() > seen_s + SETTLE_S:
            return seen_s - began_s
        time.sleep(0.1)


@contextmanager
def filled_postgresql(setting: Setting, rows: int) -> Iterator[psycopg.Connection[Any]]:
    """Run PostgreSQL with the orders, and yield a connection."""
    setting.tell("PostgreSQL")
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with (
        postgresql.server(setting.folder, programs),
        psycopg.connect(address(setting.folder), autocommit=True) as database,
    ):
        database.execute(_TABLE)
        database.execute(INSERT, [0, rows])
        database.execute("VACUUM ANALYZE")
        yield database
