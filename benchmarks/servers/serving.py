"""A server in a process of its own, and wrk's load on it."""

import itertools
import os
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from benchmarks.rows.http import Done
from benchmarks.servers.debian import program
from ropewalk.access import create_access_folders
from ropewalk.host.system import free_ports

ROOT = Path(__file__).parents[2]
CONNECTIONS = 64

_rounds = itertools.count(1)


class Served(NamedTuple):
    """A server that answers, and how long it took to start."""

    url: str
    process: subprocess.Popen[bytes]
    start_s: float
    headers: Mapping[str, str] = {}
    tls: ssl.SSLContext | None = None

    def read(self, path: str, body: bytes | None = None, headers: Mapping[str, str] = {}) -> bytes:
        """Send a GET, or a POST of `body`, and return the response's body."""
        request = urllib.request.Request(self.url + path, body, {**self.headers, **headers})
        with urllib.request.urlopen(request, context=self.tls) as response:
            return bytes(response.read())

    def post(self, path: str, body: object = None, headers: Mapping[str, str] = {}) -> Any:
        """Send JSON, and return the response's JSON."""
        headers = {"Content-Type": "application/json", **headers}
        return msgspec.json.decode(self.read(path, msgspec.json.encode(body), headers))

    def check_deduplicates(self, path: str, body: object) -> None:
        """Raise AssertionError unless a repeated Idempotency-Key gets the first reply, and a new one doesn't."""
        answers = [self.post(path, body, {"Idempotency-Key": f'"{self.process.pid}{key}"'}) for key in "aab"]
        first, repeated, other = (each["reply"] if isinstance(each, dict) else each for each in answers)
        if not first == repeated != other:
            raise AssertionError(f"{self.url}{path} does not deduplicate: {answers}")

    def get(self, path: str) -> Any:
        """Return a path's JSON."""
        return msgspec.json.decode(self.read(path))

    def peak_mb(self) -> float:
        """Return the most memory that the process has had."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1_000

    def load(
        self, script: str, seconds: float, settings: Mapping[str, object], connections: int = CONNECTIONS
    ) -> Done:
        """Run one round of a wrk script, which gets `settings` as variables named BENCH_…."""
        wrk = [
            program("wrk", package="wrk"),
            "-t1",
            f"-c{connections}",
            f"-d{max(1, round(seconds))}s",
            "--timeout=30s",
        ]
        variables = {
            f"BENCH_{name.upper()}": str(value) for name, value in {**settings, "round": next(_rounds)}.items()
        }
        command = [*wrk, "-s", ROOT / "benchmarks" / script, self.url]
        said = subprocess.run(command, capture_output=True, text=True, check=True, env=os.environ | variables)
        done = msgspec.json.decode(said.stdout.splitlines()[-1], type=Done)
        if done.failed:
            raise AssertionError(f"{done.failed} of {done.requests} requests failed or were refused: {said.stdout}")
        # The requests that wrk has left behind would count as load on the next round.
        time.sleep(0.2)
        return done


@contextmanager
def served(
    arguments: Sequence[object],
    *,
    cwd: Path = ROOT,
    python: Path = Path(sys.executable),
    env: Mapping[str, str] = {},
    poll_s: float = 0.01,
    access: Path | None = None,
    port: int = 0,
) -> Iterator[Served]:
    """Run `python -m ARGUMENTS --port FREE` until the block ends, which begins when /health answers.

    `access` names an access folder, which is created if it is missing. Requests then use TLS and the admin's key.
    """
    port = port or free_ports(1)[0]
    url, began = f"http://127.0.0.1:{port}", time.perf_counter()
    command = [str(python), "-m", *map(str, arguments), "--port", str(port)]
    headers, tls = {}, None
    if access:
        if not access.exists():
            create_access_folders(access, ["127.0.0.1", "localhost"])
        command += ["--access", str(access / "node")]
        headers = {"Authorization": f"Bearer {(access / 'admin.key').read_text().strip()}"}
        url, tls = f"https://127.0.0.1:{port}", ssl.create_default_context(cafile=access / "ca.pem")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=cwd, env={**os.environ, **env}) as process:
        try:
            while not _answers(f"{url}/health", tls):
                if process.poll() is not None:
                    raise RuntimeError(f"{' '.join(command)} ended with {process.returncode}")
                time.sleep(poll_s)
            yield Served(url, process, time.perf_counter() - began, headers, tls)
        finally:
            process.terminate()


def _answers(url: str, tls: ssl.SSLContext | None) -> bool:
    try:
        with urllib.request.urlopen(url, context=tls):
            return True
    except urllib.error.URLError, ConnectionError:
        return False
