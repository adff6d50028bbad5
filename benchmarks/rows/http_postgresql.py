"""Single transfers over HTTP: `ropewalk up payments`, beside the SQL of the row `postgresql` behind FastAPI.

wrk loads them in turn over 64 connections. The peer runs with one worker and with two, and the faster counts.
"""

from contextlib import ExitStack
from statistics import median

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.rows.http import open_accounts
from benchmarks.servers.debian import program
from benchmarks.servers.serving import served
from ropewalk.advice.measurement.postgresql import USER

_ACCOUNTS = 10_000
_PEER = ("uvicorn", "benchmarks.payments.transfers_postgresql:api", "--log-level", "warning", "--no-access-log")


def run(setting: Setting) -> Result:
    """Measure transfers a second on both sides."""
    folder = setting.folder / "pg"
    folder.mkdir()
    setting.folder.chmod(0o755)
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with postgresql.server(folder, programs), ExitStack() as stack:
        postgresql.fill(folder)
        database = {"BENCH_HOST": str(folder), "BENCH_USER": USER}
        peers = [stack.enter_context(served([*_PEER, "--workers", count], env=database)) for count in (1, 2)]
        ours = stack.enter_context(
            served(["ropewalk", "up", "payments", "--engine", f"sqlite:{setting.folder / 'data'}"])
        )
        open_accounts(ours.url)
        rounds = []
        for number in range(setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            loads = [
                each.load("payments/transfers.lua", setting.scale.seconds, {"accounts": _ACCOUNTS})
                for each in (ours, *peers)
            ]
            rounds.append([each.per_second for each in loads])
    rate, *peer_rates = map(median, zip(*rounds[1:], strict=True))
    name = "single transfers over HTTP, against FastAPI, asyncpg and PostgreSQL 15"
    details = {"transfers/s": rate, "peer's transfers/s": max(peer_rates)}
    return Result([Measure(name, "times", rate / max(peer_rates), details=details)])
