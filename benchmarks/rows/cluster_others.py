"""Replicated writes in PostgreSQL 15 with one synchronous standby, and in etcd with three members, to compare with.

Both on the disk that is measured, and both sync every write on a second server before they answer. The transfers are
those of the row without a standby. etcd gets single values.
"""

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
import psycopg

from benchmarks.measures import Measure, Result, Setting, latencies
from benchmarks.rows.http import Done, latencies_of
from benchmarks.rows.locks import wait_until_ready
from benchmarks.rows.postgresql import PROGRAMS, address, fill, send_batches, send_single, server
from benchmarks.servers.debian import program
from ropewalk.host.system import free_ports

POSTGRESQL_SINGLE: Final = "PostgreSQL 15 with a synchronous standby: single transfers, 16 clients"
POSTGRESQL_BATCH: Final = "PostgreSQL 15 with a synchronous standby: batches of 8,190 as one set"
ETCD: Final = "etcd 3.4, three members: single values over HTTP, 256 clients"

_SCRIPT = Path(__file__).parents[1] / "payments/values.lua"
_CLIENTS = 256
_MEMBERS = 3


def run_postgresql(setting: Setting) -> Result:
    """Measure single transfers and batches; raises FileNotFoundError where PostgreSQL can't be had."""
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    with server(setting.folder, programs), _standby(setting.folder, programs):
        fill(setting.folder)
        single = [send_single(setting, programs) for _ in range(setting.scale.rounds)]
        batches = send_batches(setting)
    return Result(
        [
            Measure(
                POSTGRESQL_SINGLE,
                "transfers/s",
                median(each.per_second for each in single),
                details=latencies(single),
            ),
            Measure(
                POSTGRESQL_BATCH,
                "transfers/s",
                median(each.per_second for each in batches),
                details=latencies(batches),
            ),
        ]
    )


@contextmanager
def _standby(primary: Path, programs: Path) -> Iterator[None]:
    """Run a copy that the primary waits for."""
    folder = primary / "standby"
    folder.mkdir()
    with server(folder, programs, copy_of=primary), psycopg.connect(address(primary), autocommit=True) as connection:
        connection.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        connection.execute("SELECT pg_reload_conf()")
        while connection.execute("SELECT sync_state FROM pg_stat_replication").fetchall() != [("sync",)]:
            pass
        yield
        # A client's process drops its temporary tables when it ends, and would wait for the standby for ever.
        connection.execute("ALTER SYSTEM RESET synchronous_standby_names")
        connection.execute("SELECT pg_reload_conf()")


def run_etcd(setting: Setting) -> Result:
    """Measure single values; raises FileNotFoundError where etcd or wrk can't be had."""
    etcd, wrk = program("etcd", package="etcd-server"), program("wrk", package="wrk")
    seconds = max(1, round(setting.scale.seconds))
    with _members(etcd, setting.folder) as url:
        command = [wrk, "-t1", f"-c{_CLIENTS}", f"-d{seconds}s", "-s", _SCRIPT, url]
        rounds = []
        for _ in range(setting.scale.rounds + 1):
            said = subprocess.run(command, capture_output=True, text=True, check=True)
            rounds.append(msgspec.json.decode(said.stdout.splitlines()[-1], type=Done))
            if rounds[-1].failed:
                raise AssertionError(said.stdout)
    rate = median(each.per_second for each in rounds[1:])
    return Result([Measure(ETCD, "values/s", rate, details=latencies_of(rounds[1:]))])


@contextmanager
def _members(etcd: Path, folder: Path) -> Iterator[str]:
    """Run three members; yields the URL of the one that leads."""
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(2 * _MEMBERS)]
    clients, peers = urls[:_MEMBERS], urls[_MEMBERS:]
    everybody = ",".join(f"member-{number}={peer}" for number, peer in enumerate(peers))
    with ExitStack() as stack:
        started = []
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
            command = [etcd, "--name", f"member-{number}", "--data-dir", folder / f"etcd-{number}"]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            command += ["--initial-cluster", everybody]
            log = stack.enter_context((folder / f"etcd-{number}.log").open("wb"))
            member = stack.enter_context(subprocess.Popen(command, stderr=log, stdout=log))
            stack.callback(member.terminate)
            started.append(member)
        for number, (client, member) in enumerate(zip(clients, started, strict=True)):
            wait_until_ready(client, member, folder / f"etcd-{number}.log")
        yield next(client for client in clients if _leads(client))


def _leads(client: str) -> bool:
    """Return True if a member says that it leads."""
    asked = urllib.request.Request(f"{client}/v3/maintenance/status", b"{}")
    with urllib.request.urlopen(asked) as answer:
        told = json.load(answer)
    return bool(told["leader"] == told["header"]["member_id"])
