"""One blocking caller, as a Django view is: through `app.connect`, and with psycopg straight to PostgreSQL.

A read fetches one customer. A command moves credits under an idempotency key, and is synced. psycopg uses prepared
statements over a Unix socket, builds the same Pydantic row, and calls the function of `credits.sql`. It also reads
over TCP, as `app.connect` does. A plain HTTP client makes the same calls to `ropewalk serve`, and to FastAPI.
"""

import json
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from decimal import Decimal
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final
from unittest.mock import patch

import psycopg
from psycopg.rows import class_row

from benchmarks.app_calls import credits
from benchmarks.app_calls.credits_client import CUSTOMERS
from benchmarks.measures import PROCESSOR, Measure, Result, Round, Setting, costs
from benchmarks.rows import postgresql
from benchmarks.rows.apps import UVICORN
from benchmarks.servers.debian import program
from benchmarks.servers.serving import ROOT, served
from benchmarks.workflows import short_workflows
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.host.system import free_ports

_AMOUNT = Decimal("1.50")
_APP: Final = "benchmarks.app_calls.credits:app"
_FASTAPI: Final = "FastAPI with PostgreSQL"

_TURNS: Final = 10
"""The turns of each call in a round. The machine's speed changes within seconds, and must be the same for all."""

_HOSTS = "local all all trust\nhost postgres reader 127.0.0.1/32 trust\n"
"""Any user of this machine can reach the TCP port, so it admits only a role that reads the customers."""

_Call = Callable[[str, str], object]
"""A call that gets two random customers."""


def run(setting: Setting) -> Result:
    """Measure the median latency of each call, in turn. The first round only warms up."""
    serve = ["ropewalk", "serve", _APP, "--engine", f"sqlite:{setting.folder / 'data'}"]
    variables = {"BENCH_HOST": str(setting.folder / "pg"), "BENCH_USER": USER}
    with (
        served(serve) as server,
        credits.app.connect(server.url),
        _database(setting.folder) as database,
        psycopg.connect("host=127.0.0.1 user=reader dbname=postgres", autocommit=True) as over_tcp,
        served(
            [*UVICORN, "benchmarks.app_calls.credits_postgresql:api", "--timeout-keep-alive", 600], env=variables
        ) as peer,
        closing(HTTPConnection(server.url.removeprefix("http://"))) as to_ours,
        closing(HTTPConnection(peer.url.removeprefix("http://"))) as to_peer,
    ):
        for first in range(0, CUSTOMERS, 50):
            credits.register.call_sync(first, 50)
        near, far = (each.cursor(row_factory=class_row(credits.Customer)) for each in (database, over_tcp))

        def read(customers: psycopg.Cursor[credits.Customer], id: str, _: str) -> object:
            return customers.execute("SELECT * FROM customers WHERE id = %s", [id], prepare=True).fetchone()

        def move(source: str, target: str) -> object:
            digest = sha256(f"{source} {target} {_AMOUNT}".encode()).digest()
            arguments = os.urandom(16).hex(), digest, source, target, _AMOUNT
            return database.execute("SELECT move(%s, %s, %s, %s, %s)", arguments, prepare=True).fetchone()

        if read(near, "c7", "") != credits.customer.call_sync("c7"):
            raise AssertionError("the two sides return different customers")
        calls: dict[str, _Call] = {
            "a lone read through app.connect": lambda id, _: credits.customer.call_sync(id),
            "a lone read with psycopg": partial(read, near),
            "a lone read with psycopg over TCP": partial(read, far),
            "a lone command through app.connect": lambda one, other: credits.move.call_sync(one, other, _AMOUNT),
            "a lone command with psycopg": move,
            "a lone read over HTTP": partial(_get, to_ours),
            f"a lone read with {_FASTAPI}": partial(_get, to_peer),
            "a lone command over HTTP": partial(_post, to_ours),
            f"a lone command with {_FASTAPI}": partial(_post, to_peer),
        }
        rounds: dict[str, list[Round]] = {name: [] for name in calls}
        for number in range((setting.scale.rounds + 1) * _TURNS):
            setting.tell(f"round {number // _TURNS}")
            for name, call in calls.items():
                rounds[name].append(_round(call, setting.scale.seconds / len(calls) / _TURNS, Random(number)))
    waits = {name: _measure(name, each[_TURNS:]) for name, each in rounds.items()}

    def against(what: str, peer: str, *, must: float | None, aim: float) -> Measure:
        way = "over HTTP" if peer == _FASTAPI else "through app.connect"
        ratio = waits[f"a lone {what} {way}"].value / waits[f"a lone {what} with {peer}"].value
        return Measure(f"a lone {what}, against {peer}", "times as long", ratio, False, must, aim)

    return Result(
        [
            *waits.values(),
            against("read", "psycopg", must=None, aim=1),
            against("read", "psycopg over TCP", must=2, aim=1.2),
            against("command", "psycopg", must=2.9, aim=1.5),
            against("read", _FASTAPI, must=1, aim=0.5),
            against("command", _FASTAPI, must=1, aim=0.5),
        ]
    )


def run_few(setting: Setting) -> Result:
    """Measure commands and workflows of few callers on a loop of Ropewalk's own, as for `--against`."""
    measures = []

    def add(name: str, unit: str, rate_of: Callable[[], float]) -> None:
        setting.tell(name)
        rates = [rate_of() for _ in range(setting.scale.rounds + 1)]
        measures.append(Measure(name, unit, median(rates[1:])))

    with served(["ropewalk", "serve", _APP, "--engine", f"sqlite:{setting.folder / 'commands'}"]) as server:

        def commands_a_second(callers: int) -> float:
            return server.load(
                "app_calls/credits.lua", setting.scale.seconds, {"customers": CUSTOMERS}, callers
            ).per_second

        for first in range(0, CUSTOMERS, 500):
            server.post("/commands/register", {"first": first, "count": 500})
        for callers in 4, 8, 64:
            add(f"commands with {callers} callers", "commands/s", partial(commands_a_second, callers))
    with short_workflows.app.open(f"sqlite:{setting.folder / 'workflows'}"):
        for callers in 4, 8, 64:
            add(
                f"workflows with {callers} callers",
                "runs/s",
                partial(_runs_a_second, setting.scale.count(512), callers),
            )
    return Result(measures)


def _runs_a_second(runs: int, callers: int) -> float:
    began_s = time.perf_counter()
    with ThreadPoolExecutor(callers) as threads:
        if {*threads.map(short_workflows.add.call_sync, [3] * runs)} != {sum(range(3))}:
            raise AssertionError("a run has a wrong result")
    return runs / (time.perf_counter() - began_s)


def _get(connection: HTTPConnection, id: str, _: str) -> object:
    connection.request("GET", f"/queries/customer?id={id}")
    return _json_from(connection)


def _post(connection: HTTPConnection, source: str, target: str) -> object:
    body = json.dumps({"source": source, "target": target, "amount": str(_AMOUNT)}).encode()
    headers = {"Content-Type": "application/json", "Idempotency-Key": f'"{os.urandom(16).hex()}"'}
    connection.request("POST", "/commands/move", body, headers)
    return _json_from(connection)


def _json_from(connection: HTTPConnection) -> object:
    response = connection.getresponse()
    if response.status != HTTPStatus.OK:
        raise AssertionError(response.read())
    return json.load(response)


@contextmanager
def _database(folder: Path) -> Iterator[psycopg.Connection[Any]]:
    (folder / "pg").mkdir()
    folder.chmod(0o755)
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    (hosts := folder / "pg_hba.conf").write_text(_HOSTS)
    hosts.chmod(0o644)
    with (
        # The port also names the Unix socket, so the server and all of its clients must know it.
        patch.dict(os.environ, PGPORT=str(free_ports(1)[0])),
        postgresql.server(folder / "pg", programs, {"listen_addresses": "127.0.0.1", "hba_file": str(hosts)}),
        psycopg.connect(address(folder / "pg"), autocommit=True) as own,
    ):
        own.execute((ROOT / "benchmarks" / "app_calls/credits.sql").read_text())
        rows = "SELECT 'c' || n, 'c' || n || '@example.org', 1e9 FROM generate_series(0, %s) n"
        own.execute(f"INSERT INTO customers {rows}", (CUSTOMERS - 1,))
        own.execute("VACUUM ANALYZE customers")
        own.execute("CREATE ROLE reader LOGIN; GRANT SELECT ON customers TO reader")
        yield own


def _round(call: _Call, seconds: float, random: Random) -> Round:
    took: list[float] = []
    began_s, used_s = time.perf_counter(), time.process_time()
    while not took or time.perf_counter() < began_s + seconds:
        ids = f"c{random.randrange(CUSTOMERS)}", f"c{random.randrange(CUSTOMERS)}"
        start_s = time.perf_counter()
        call(*ids)
        took.append(time.perf_counter() - start_s)
    return Round(len(took), time.perf_counter() - began_s, took, time.process_time() - used_s)


def _measure(name: str, rounds: list[Round]) -> Measure:
    figures = costs(rounds)
    details = {"p99_ms": figures["p99_ms"], "client_processor_us": figures[PROCESSOR]}
    return Measure(name, "ms", figures["p50_ms"], more_is_better=False, details=details)
