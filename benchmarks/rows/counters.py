"""A counter over HTTP, beside the same on FastAPI, asyncpg and PostgreSQL, and as a Restate virtual object in Python.

wrk adds to 1,000 counters over 64 connections, each request with an Idempotency-Key. Every server deduplicates by it,
and syncs before it answers. All run at once, and are loaded in turn. FastAPI runs with one worker and with two, and
the faster counts.
"""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from statistics import median

import psycopg

from benchmarks.counters import restate_server
from benchmarks.counters.counters_postgresql import SCHEMA
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.serving import Served, served
from ropewalk.advice.measurement.postgresql import USER, address

_NAME = "a counter over HTTP with ids, 64 connections"
_FASTAPI = ("uvicorn", "--log-level", "warning", "--no-access-log", "benchmarks.counters.counters_postgresql:api")


def run(setting: Setting) -> Result:
    """Measure commands a second, against both peers."""
    folder, note = setting.folder, ""
    for name in ("pg", "restate"):
        (folder / name).mkdir()
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with postgresql.server(folder / "pg", programs), ExitStack() as stack:
        with psycopg.connect(address(folder / "pg"), autocommit=True) as connection:
            connection.execute(SCHEMA)
        database = {"BENCH_HOST": str(folder / "pg"), "BENCH_USER": USER}
        engine = f"sqlite:{folder / 'data'}"
        starts = {
            "ropewalk": served(["ropewalk", "serve", "benchmarks.rows.access:counters", "--engine", engine]),
            "one worker": served(_FASTAPI, env=database),
            "two workers": served([*_FASTAPI, "--workers", 2], env=database),
        }
        loads: dict[str, Callable[[float], float]] = {}
        for name, start in starts.items():
            server = stack.enter_context(start)
            server.check_deduplicates("/commands/Add", {"counter": name, "amount": 1})
            loads[name] = partial(_rate, server)
        setting.tell("installing Restate")
        try:
            loads["restate"] = stack.enter_context(restate_server.isolated(folder / "restate"))
        except restate_server.Unavailable as error:
            note = f"Restate was not started: {error}"
        rounds: dict[str, list[float]] = {name: [] for name in loads}
        for number in range(setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            for name, load in loads.items():
                rounds[name].append(load(setting.scale.seconds))
    rates = {name: median(each[1:]) for name, each in rounds.items()}

    def against(peer: str, peer_rate: float, must: float, aim: float) -> Measure:
        ratio, details = rates["ropewalk"] / peer_rate, {"peer's commands/s": peer_rate}
        return Measure(f"{_NAME}, against {peer}", "times", ratio, must=must, aim=aim, details=details)

    measures = [
        Measure(_NAME, "commands/s", rates["ropewalk"], note=note),
        against("FastAPI, asyncpg and PostgreSQL 15", max(rates["one worker"], rates["two workers"]), 4.5, 8),
    ]
    if "restate" in rates:
        measures.append(
            against(f"a Restate {restate_server.VERSION} virtual object in Python", rates["restate"], 8, 15)
        )
    return Result(measures)


def _rate(server: Served, seconds: float) -> float:
    return server.load("counters/counters.lua", seconds, {}).per_second
