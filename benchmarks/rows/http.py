"""Single transfers over HTTP: `ropewalk up payments` in a process of its own, and wrk with 64 connections at it."""

import json
import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.payments.books import Load, Mix
from benchmarks.rows.disk import SMALL
from benchmarks.rows.postgresql import SINGLE as POSTGRESQL_SINGLE
from benchmarks.servers.debian import program

_ROOT = Path(__file__).parents[2]
_SCRIPT = _ROOT / "benchmarks" / "payments/transfers.lua"
_ACCOUNTS = 10_000
_CONNECTIONS = 64
_AGAIN_S = 0.05


class Done(msgspec.Struct, frozen=True):
    """The result of one round of wrk, as the script prints it."""

    requests: int
    microseconds: int
    failed: int
    p50_us: int
    p99_us: int

    @property
    def per_second(self) -> float:
        return self.requests / self.microseconds * 1e6


def run(setting: Setting) -> Result:
    """Measure transfers a second, and how long one takes."""
    with service(setting.folder, "payments") as url:
        open_accounts(url)
        client, rounds = send_transfers(url, setting, connections=_CONNECTIONS)
    rate = median(each.per_second for each in rounds)
    return Result(
        [
            Measure(
                f"single transfers over HTTP, {_CONNECTIONS} connections",
                "transfers/s",
                rate,
                must=3_000,
                aim=8_000,
                against={POSTGRESQL_SINGLE: rate, SMALL: rate},
                details=latencies_of(rounds),
                note=f"requests sent by {client}",
            )
        ]
    )


class Server(NamedTuple):
    """A system that answers requests, and its process."""

    url: str
    pid: int


@contextmanager
def service(folder: Path, system: str) -> Iterator[str]:
    """One of our systems in a process of its own; yields its URL."""
    with server(folder, system) as started:
        yield started.url


@contextmanager
def server(folder: Path, system: str, *options: str) -> Iterator[Server]:
    """The same with further options; yields its process too."""
    command = [sys.executable, "-m", "ropewalk", "up", system, "--port", "0", "--json"]
    command += ["--engine", f"sqlite:{folder / 'data'}", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=_ROOT) as process:
        try:
            yield Server(json.loads(process.stdout.readline() if process.stdout else b"")["url"], process.pid)
        finally:
            process.terminate()


def send_transfers(url: str, setting: Setting, *, connections: int) -> tuple[str, list[Done]]:
    """Send single transfers in rounds, behind one that warms up; return the name of the client too."""
    client = _client(url, max(1, round(setting.scale.seconds)), connections)
    rounds = []
    for number in range(1, setting.scale.rounds + 2):
        rounds.append(_round(client, setting, number))
        _wait_answered(url)
    return Path(client[0]).name, rounds[1:]


def send_together(url: str, setting: Setting, *, callers: int) -> list[Done]:
    """Have one Python client send the transfers of so many callers, in rounds behind one that warms up."""
    client = [
        sys.executable,
        "-m",
        "benchmarks.payments.together_client",
        url,
        str(setting.scale.seconds),
        str(callers),
    ]
    # Transfers have other ids than those of `send_transfers`.
    return [_round(client, setting, 100 + number) for number in range(setting.scale.rounds + 1)][1:]


def latencies_of(rounds: list[Done]) -> dict[str, float]:
    """Return the medians, over the rounds, of the usual percentiles."""
    return {
        "p50_ms": median(each.p50_us for each in rounds) / 1e3,
        "p99_ms": median(each.p99_us for each in rounds) / 1e3,
    }


def _wait_answered(url: str) -> None:
    """Return when the requests are answered that the client left behind when its time was over.

    They count as load until then: with the next round's there would be twice as many as are to be measured.
    """
    while True:
        try:
            # A command is answered after those that came before it. This one changes nothing: the account exists.
            _open(url, next(iter(Load(1, Mix()).accounts())).tobytes())
            return
        except urllib.error.HTTPError as refusal:
            if refusal.code != HTTPStatus.SERVICE_UNAVAILABLE:
                raise
            time.sleep(_AGAIN_S)


def open_accounts(url: str) -> None:
    """Open the accounts that take part."""
    for rows in Load(_ACCOUNTS, Mix()).accounts():
        _open(url, rows.tobytes())


def _open(url: str, rows: bytes) -> None:
    asked = urllib.request.Request(f"{url}/ledger/accounts", rows, {"Content-Type": "application/octet-stream"})
    with urllib.request.urlopen(asked) as answer:
        answer.read()


def _client(url: str, seconds: int, connections: int) -> list[str]:
    """The command that sends transfers: wrk, or what stands in for it."""
    try:
        wrk = program("wrk", package="wrk")
    except FileNotFoundError:
        return [sys.executable, "-m", "benchmarks.payments.http_client", url, str(seconds), str(connections)]
    return [str(wrk), "-t1", f"-c{connections}", f"-d{seconds}s", "-s", str(_SCRIPT), url]


def _round(client: list[str], setting: Setting, number: int) -> Done:
    environment = {**os.environ, "BENCH_ACCOUNTS": str(_ACCOUNTS), "BENCH_ROUND": str(number)}
    said = subprocess.run(client, capture_output=True, text=True, check=True, env=environment, cwd=_ROOT)
    done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
    if done.failed:
        raise AssertionError(f"{done.failed} of {done.requests} requests failed or were refused: {said.stdout}")
    setting.tell(f"{done.per_second:,.0f}/s")
    return done
