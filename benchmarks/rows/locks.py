"""Locks over HTTP, acquired and released by 64 clients whom nobody contends with: ours, and etcd's on the same disk.

Both serve one node that syncs each write to its disk, both are asked by the same client over HTTP and JSON, and each
client has one session (a lease) of its own. etcd has a log of its own and compares keys to find who is first.
"""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.disk import SMALL
from benchmarks.rows.http import Done, latencies_of, service
from benchmarks.servers.debian import program
from ropewalk.host.system import free_ports

ETCD = "etcd 3.4: locks over HTTP, 64 clients"

_ROOT = Path(__file__).parents[2]
_CALLERS = 64
_START_S = 30.0


def run(setting: Setting) -> Result:
    """Measure both, one after the other; raises FileNotFoundError where etcd can't be had."""
    etcd = program("etcd", package="etcd-server")
    with _etcd(etcd, setting.folder) as url:
        theirs = _rounds("etcd", url, setting)
    with service(setting.folder, "coordination") as url:
        ours = _rounds("ropewalk", url, setting)
    rate = median(each.per_second for each in ours)
    return Result(
        [
            Measure(ETCD, "locks/s", median(each.per_second for each in theirs), details=latencies_of(theirs)),
            Measure(
                f"lock acquired and released over HTTP, uncontended, {_CALLERS} clients",
                "locks/s",
                rate,
                must=3_000,
                aim=10_000,
                against={ETCD: rate, SMALL: 2 * rate},
                details=latencies_of(ours),
                note="two requests a lock",
            ),
        ]
    )


def _rounds(service: str, url: str, setting: Setting) -> list[Done]:
    """The rounds behind a first one that warms up."""
    rounds = []
    for number in range(setting.scale.rounds + 1):
        command = [sys.executable, "-m", "benchmarks.services.lock_client", service, url]
        command += [str(setting.scale.seconds), str(_CALLERS)]
        said = subprocess.run(command, stdout=subprocess.PIPE, check=True, cwd=_ROOT)
        rounds.append(msgspec.json.decode(said.stdout, type=Done))
        setting.tell(f"{service}, round {number}: {rounds[-1].per_second:,.0f}/s")
    return rounds[1:]


@contextmanager
def _etcd(etcd: Path, folder: Path) -> Iterator[str]:
    """One node of etcd with its usual settings; yields its URL."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    command = [etcd, "--data-dir", folder / "etcd", "--listen-client-urls", client, "--advertise-client-urls", client]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    command += ["--initial-cluster", f"default={peer}"]
    with (folder / "etcd.log").open("wb") as log, subprocess.Popen(command, stderr=log, stdout=log) as server:
        try:
            wait_until_ready(client, server, folder / "etcd.log")
            yield client
        finally:
            server.terminate()


def wait_until_ready(url: str, server: subprocess.Popen[bytes], log: Path) -> None:
    """Return when a member of etcd is healthy."""
    until = time.monotonic() + _START_S
    while not _is_healthy(url):
        if server.poll() is not None or time.monotonic() > until:
            raise RuntimeError(f"etcd did not start: {log.read_text()}")
        time.sleep(0.05)


def _is_healthy(url: str) -> bool:
    try:
        with urllib.request.urlopen(f"{url}/health", timeout=1.0) as answer:
            return bool(json.load(answer)["health"] == "true")
    except urllib.error.URLError, ConnectionError, TimeoutError:
        return False
