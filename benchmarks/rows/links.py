"""The link to PostgreSQL: its latency, its rate, the cost of its trigger, its copies, and migrations."""

import asyncio
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from random import Random
from statistics import median
from typing import Any

import numpy as np
import psycopg

from benchmarks.events.linked import app, rent
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.postgresql import PROGRAMS, server
from benchmarks.servers.debian import program
from benchmarks.servers.serving import Served, served
from ropewalk.advice.measurement.postgresql import USER
from ropewalk.app.data_tools.link.administration import install

_CUSTOMERS = 100
_SAMPLES = 200
_WRITES = 20_000
_ROWS = 1_000_000
_OUTBOX = "ropewalk_link_linked.outbox"
_FILL = "INSERT INTO {} SELECT n, n || '@example.org', n / 100.0 FROM generate_series({}, {}) n"
_ENQUEUE = f"""\\set id random(1, {_CUSTOMERS})
INSERT INTO {_OUTBOX} (data)
VALUES (json_build_object('name', 'rent', 'arguments', json_build_object('customer', CAST(:id AS integer))));"""
_UPDATE = f"\\set id random(1, {_CUSTOMERS})\nUPDATE {{}} SET balance = balance + 1 WHERE id = :id;"

Connection = psycopg.Connection[Any]


def run(setting: Setting) -> Result:
    """Measure the latency when idle, the rate at which a backlog drains, and the trigger."""
    with _database(setting, _CUSTOMERS) as database:
        with _node(setting) as node:
            _wait_for(node, "copied", _CUSTOMERS)
            measures = [_latency(setting, database, node), _drain(setting, database, node)]
        return Result([*measures, _trigger_cost(setting, database)])


def run_memory(setting: Setting) -> Result:
    """Compare the node's peak memory halfway through a first copy and at its end. Its cache is small."""
    count = setting.scale.count(_ROWS)
    with _database(setting, count), _node(setting, ROPEWALK_CACHE_MB="16") as node:
        began_s, peaks_mb = time.perf_counter(), []
        for rows in count // 10, count // 2, count:
            _wait_for(node, "copied", rows, pause_s=0.2)
            peaks_mb.append(node.peak_mb())
        rate = count / (time.perf_counter() - began_s)
    tenth_mb, half_mb, end_mb = peaks_mb
    name = f"link: memory of a first copy, {count:,} rows against {count // 2:,}"
    details = {"tenth_mb": tenth_mb, "half_mb": half_mb, "end_mb": end_mb, "rows_per_s": rate}
    return Result([Measure(name, "times", end_mb / half_mb, False, must=1.3, details=details)])


def run_migrations(setting: Setting) -> Result:
    """Compare calls after harmless migrations with others, and a copy that finds no change with the first."""
    count, random, calls = setting.scale.count(_ROWS), Random(1), 0

    def call_s(pause_s: float) -> float:
        nonlocal calls
        began_s, calls = time.perf_counter(), calls + 1
        rent.enqueue_in(database, 1)
        _wait_for(node, "rentals", calls, pause_s)
        return time.perf_counter() - began_s

    with _database(setting, count) as database, _node(setting) as node:
        first_s, usual_s, migrated_s = call_s(0.2), list[float](), list[float]()
        for digits in range(13, 53):
            for column, samples in ("", usual_s), ("balance", migrated_s):
                time.sleep(0.05 + random.uniform(0, 0.025))
                if column:
                    database.execute(f"ALTER TABLE customer ALTER {column} TYPE numeric({digits}, 2)")
                samples.append(call_s(0.001))
        database.execute("ALTER TABLE customer ALTER email TYPE text USING email || ''")
        second_s = call_s(0.2)
    usual_ms, migrated_ms = median(usual_s) * 1e3, median(migrated_s) * 1e3
    call = f"link: a call after a harmless migration of {count:,} rows, against another"
    copy = f"link: a repeated copy of {count:,} unchanged rows, against the first"
    return Result(
        [
            Measure(call, "times", migrated_ms / usual_ms, False, must=2, details={"usual_ms": usual_ms}),
            Measure(copy, "times", second_s / first_s, False, must=1, details={"first_s": first_s}),
        ]
    )


def _latency(setting: Setting, database: Connection, node: Served) -> Measure:
    """Time calls from before their commit until a query shows their effect."""
    random, took_ms = Random(1), []
    for number in range(setting.scale.count(_SAMPLES)):
        time.sleep(random.uniform(0, 0.025))
        began_s = time.perf_counter()
        rent.enqueue_in(database, 1)
        _wait_for(node, "rentals", number + 1, pause_s=0.001)
        took_ms.append((time.perf_counter() - began_s) * 1e3)
    p99, details = float(np.percentile(took_ms, 99, method="higher")), {"p50_ms": median(took_ms)}
    return Measure("link: from commit to effect when idle, p99", "ms", p99, False, must=100, details=details)


def _drain(setting: Setting, database: Connection, node: Served) -> Measure:
    """Time a backlog until all its commands have run. The node is stopped while 16 clients commit it."""
    before = node.post("/queries/rentals", {})["answer"]
    while database.execute(f"SELECT FROM {_OUTBOX}").rowcount:
        time.sleep(0.01)
    node.process.send_signal(signal.SIGSTOP)
    try:
        commits = _pgbench(setting, _ENQUEUE, clients=16, seconds=setting.scale.seconds)
        [[count]] = database.execute(f"SELECT count(*) FROM {_OUTBOX}")
    finally:
        node.process.send_signal(signal.SIGCONT)
    began_s = time.perf_counter()
    if (ran := _wait_for(node, "rentals", before + count) - before) != count:
        raise AssertionError(f"{count} calls were committed, but {ran} ran.")
    rate = count / (time.perf_counter() - began_s)
    http = node.load("events/linked.lua", setting.scale.seconds, {"customers": _CUSTOMERS}).per_second
    details = {"calls_per_s": rate, "commits_per_s": commits, "http_per_s": http}
    name = "link: draining calls, against 16 committing clients or half the HTTP rate"
    return Measure(name, "times", rate / min(commits, http / 2), must=1, details=details)


def _trigger_cost(setting: Setting, database: Connection) -> Measure:
    """Compare writes to the followed table and to an equal one: in bulk, and as single commits."""
    count, details = setting.scale.count(_WRITES), {}
    for name, table in ("plain", "plain"), ("followed", "customer"):
        details[f"{name}_commit_us"] = 1e6 / _pgbench(setting, _UPDATE.format(table), clients=1, seconds=1)
        for kind, statement in [
            ("insert", _FILL.format(table, -count, -1)),
            ("update", f"UPDATE {table} SET balance = 1 WHERE id < 0"),
        ]:
            began_s = time.perf_counter()
            database.execute(statement)
            details[f"{name}_{kind}_us"] = (time.perf_counter() - began_s) / count * 1e6
    added_us = details["followed_update_us"] - details["plain_update_us"]
    return Measure("link: time that the trigger adds to each updated row", "µs", added_us, False, details=details)


@contextmanager
def _database(setting: Setting, customers: int) -> Iterator[Connection]:
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    with server(setting.folder, programs), psycopg.connect(_url(setting), autocommit=True) as database:
        for table, count in ("customer", customers), ("plain", _CUSTOMERS):
            database.execute(f"CREATE TABLE {table} (id integer PRIMARY KEY, email text, balance numeric(12, 2))")
            database.execute(_FILL.format(table, 1, count))
        asyncio.run(install(_url(setting), app.name, app.code))
        yield database


def _url(setting: Setting) -> str:
    return f"postgresql://{USER}@/postgres?host={setting.folder}"


def _node(setting: Setting, **variables: str) -> AbstractContextManager[Served]:
    options = ["--engine", f"sqlite:{setting.folder / 'app'}", "--link", _url(setting)]
    return served(["ropewalk", "serve", "benchmarks.events.linked:app", *options], env=variables)


def _wait_for(node: Served, query: str, least: int, pause_s: float = 0.05) -> int:
    while (answer := int(node.post(f"/queries/{query}", {})["answer"])) < least:
        time.sleep(pause_s)
    return answer


def _pgbench(setting: Setting, script: str, *, clients: int, seconds: float) -> float:
    """Return a script's transactions per second."""
    command = [str(program("pgbench", package="postgresql-15", folder=PROGRAMS)), "-n", "-Mprepared", "-f-", "-j2"]
    command += [f"-c{clients}", f"-T{max(1, round(seconds))}", _url(setting)]
    output = subprocess.check_output(command, input=script, text=True)
    return float(re.findall(r"^tps = ([\d.]+)", output, re.MULTILINE)[0])
