"""Restate's server, the counter of `counters.counters_restate` and wrk, in a network that has only loopback.

The server looks for updates when it starts, so it never runs on the machine's own network. A process in a new
namespace starts all three. For each line SECONDS on its standard input, it runs one round and prints the rate.

The server syncs its log before it answers, which is its default. The service runs on Granian with uvloop.
"""

import os
import platform
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.servers import peers
from benchmarks.servers.debian import program
from benchmarks.servers.serving import ROOT, Served
from ropewalk.testing.cluster.hosts import begin_apart

VERSION: Final = "1.8.1"
_SDK: Final = ("restate-sdk==1.5.5", "granian==2.8.10", "uvloop")
_INGRESS, _ADMIN, _SERVICE_PORT = "http://127.0.0.1:8080", "http://127.0.0.1:9070", 9080
_READY_S: Final = 60.0

_SETTINGS: Final = {
    "DO_NOT_TRACK": "true",
    "RESTATE_DISABLE_TELEMETRY": "true",
    "RESTATE_LOG_FILTER": "error",
    # Like the Ropewalk service. On two cores, the default of 24 reaches little more than half the rate.
    "RESTATE_DEFAULT_NUM_PARTITIONS": "1",
}


class Unavailable(Exception):
    """Restate can't be run on this machine, and was not started."""


@contextmanager
def isolated(folder: Path) -> Iterator[Callable[[float], float]]:
    """Run Restate until the block ends. Yield a function that loads it for some seconds, and returns the rate."""
    if sys.platform != "linux":
        raise Unavailable("only Linux has network namespaces")
    try:
        ip = program("ip", package="iproute2")
        subprocess.run([ip, "link", "set", "lo", "up"], check=True, preexec_fn=begin_apart())
    except (OSError, subprocess.SubprocessError) as error:
        raise Unavailable(f"no network namespace can be made ({error})") from error
    try:
        server, python = _install_server(folder), peers.install(folder / "venv", *_SDK)
    except (OSError, subprocess.SubprocessError) as error:
        raise Unavailable(f"it can't be installed ({error})") from error
    command = [sys.executable, "-m", "benchmarks.counters.restate_server", *map(str, (ip, server, python, folder))]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT, preexec_fn=begin_apart()
    ) as process:

        def read() -> str:
            if process.stdout is None or not (line := process.stdout.readline()):
                raise RuntimeError("Restate has ended: its messages are above")
            return str(line)

        def load(seconds: float) -> float:
            print(seconds, file=process.stdin, flush=True)
            return float(read())

        read()
        yield load


def _install_server(folder: Path) -> Path:
    """Install the package with only the binary: the one that wraps it reports each installation."""
    package = f"@restatedev/restate-server-linux-{'arm64' if platform.machine() == 'aarch64' else 'x64'}"
    options = ["--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", "--prefix", str(folder)]
    subprocess.run(["npm", "install", *options, f"{package}@{VERSION}"], check=True, capture_output=True)
    return folder / "node_modules" / package / "bin" / "restate-server"


def _main(ip: str, server: str, python: str, folder: str) -> None:
    subprocess.run([ip, "link", "set", "lo", "up"], check=True)
    # A new namespace may also have tunnel devices, which are down.
    if len(subprocess.check_output([ip, "-o", "link", "show", "up"]).splitlines()) != 1:
        sys.exit(f"Restate runs only where loopback is the only network. This one has {socket.if_nameindex()}.")
    service = [python, "-m", "granian", "--interface", "asginl", "--http", "2", "--loop", "uvloop", "--no-ws"]
    service += ["--log-level", "error", "--port", str(_SERVICE_PORT), "benchmarks.counters.counters_restate:app"]
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with ExitStack() as stack:
        for command in (service, [server, "--base-dir", f"{folder}/data"]):
            process = stack.enter_context(subprocess.Popen(command, stdout=sys.stderr, env=environment | _SETTINGS))
            stack.callback(process.terminate)
        admin, ingress = Served(_ADMIN, process, 0.0), Served(_INGRESS, process, 0.0)
        _when_ready(lambda: admin.post("/deployments", {"uri": f"http://127.0.0.1:{_SERVICE_PORT}"}))
        _when_ready(lambda: ingress.post("/Counter/first/add", 1))
        ingress.check_deduplicates("/Counter/repeated/add", 1)
        print("ready", flush=True)
        for line in sys.stdin:
            print(ingress.load("counters/counters.lua", float(line), {"restate": 1}).per_second, flush=True)


def _when_ready(request: Callable[[], object]) -> None:
    until_s = time.monotonic() + _READY_S
    while True:
        try:
            request()
        except OSError:
            if time.monotonic() > until_s:
                raise
            time.sleep(0.1)
        else:
            return


if __name__ == "__main__":
    _main(*sys.argv[1:])
