"""Deployments of `benchmarks.scale_out.players`: workers or nodes on the real clock, with wrk or Python clients."""

import asyncio
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp

from benchmarks.measures import Setting
from benchmarks.rows.scaling import running_cluster
from benchmarks.scale_out import players
from benchmarks.scale_out.timed_calls import Deployment
from benchmarks.servers.serving import CONNECTIONS, ROOT, Served, served
from ropewalk.host.open_files import raise_open_files

APP = "benchmarks.scale_out.players:app"
_PLAYERS = 10_000
_LEARNING_CALLS = 2_500
"""A new client finds the leaders within so many calls."""


class Deployments:
    """A starter of deployments, in which each worker or node has one partition and 64 callers."""

    def __init__(self, setting: Setting, stack: ExitStack, tree: Path) -> None:
        self._setting, self._stack, self._tree = setting, stack, tree

    def workers(self, count: int, *, routers: int = 0, rows: int = _PLAYERS) -> Deployment:
        """Start one node on SQLite."""
        folder = Path(mkdtemp(dir=self._setting.folder))
        options = ["--engine", f"sqlite:{folder / 'data'}", "--workers", count, "--partitions", count]
        command = ["ropewalk", "serve", APP, *options, *(["--routers", routers] if routers else [])]
        server = self._stack.enter_context(served(command, cwd=self._tree, poll_s=0.1))
        return deployment_of([server], self._setting.scale.count(rows))._replace(connections=CONNECTIONS * count)

    def cluster(self, count: int, *, partitions: int) -> Deployment:
        """Start so many nodes on three NATS servers."""
        runner, stack = self._stack.enter_context(asyncio.Runner()), AsyncExitStack()
        self._stack.callback(lambda: runner.run(stack.aclose()))
        options = ["--partitions", partitions]
        running = running_cluster(self._setting, count, APP, players.app.name, options, tree=self._tree)
        cluster = runner.run(stack.enter_async_context(running))
        return deployment_of(cluster.nodes, self._setting.scale.count(_PLAYERS))

    def connected(self, deployment: Deployment, processes: int) -> Deployment:
        """Divide a deployment's callers among processes that use `app.connect`."""
        command = [sys.executable, "-m", "benchmarks.scale_out.players_client", str(deployment.rows)]
        command += [each.url for each in deployment.servers]
        clients = (
            subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1, cwd=self._tree
            )
            for _ in range(processes)
        )
        connected = deployment._replace(clients=[self._stack.enter_context(each) for each in clients])
        connected.seconds_a_call("one_row", self._setting.scale.count(_LEARNING_CALLS * processes))
        return connected


@contextmanager
def deploying(setting: Setting, tree: Path = ROOT) -> Iterator[Deployments]:
    """Yield a starter of deployments, which run the source in `tree` until the block ends."""
    raise_open_files()
    with ExitStack() as stack:
        yield Deployments(setting, stack, tree)


def deployment_of(servers: Sequence[Served], rows: int) -> Deployment:
    """Add the players to a node or a cluster, and return it as a deployment."""
    deployment = Deployment(servers, CONNECTIONS * len(servers), rows, Counter())
    deployment.register()
    return deployment
