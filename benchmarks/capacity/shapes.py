"""Deployments of `scale_out.players` on the slow clock: workers, nodes or independent servers, with callers."""

import asyncio
import itertools
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path
from tempfile import mkdtemp
from typing import IO, Literal, NamedTuple, cast

import msgspec

from benchmarks.capacity.callers import Callers
from benchmarks.capacity.loads import Load
from benchmarks.capacity.slow_clock import SlowClock
from benchmarks.measures import Setting
from benchmarks.rows import postgresql
from benchmarks.rows.scaling import running_cluster
from benchmarks.scale_out import players
from benchmarks.servers.debian import program
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import ROOT, Served, served
from ropewalk.advice.measurement.postgresql import USER
from ropewalk.runtime.cluster import Member

_APP = "benchmarks.capacity.served_app:app"
POLL_S = 0.005
_BULK_ROWS = 1_000
_IDLE_S, _IDLE_SAMPLE_S = 0.02, 0.4


class Shape(NamedTuple):
    """So many workers of one node on SQLite, nodes of one cluster, or servers that share nothing."""

    kind: Literal["workers", "nodes", "independent servers"]
    processes: int
    partitions: int | None = None
    """One for each process by default."""
    options: Sequence[object] = ()
    """Further options of `ropewalk serve`."""
    engine: Literal["NATS", "PostgreSQL"] = "NATS"
    """The engine of nodes: three NATS servers, or one PostgreSQL server."""
    routers: int = 0
    clients: int = 0
    """Processes whose callers use `app.connect` in place of plain HTTP."""
    callers: int = 128
    """For each process."""
    rows: int = 10_000
    adds_rows_in_bulk: bool = False
    """True to add many rows with each command. On several partitions, those would need locks."""
    has_access: bool = False
    """True for TLS and API keys."""
    tree: Path = ROOT
    """The source that the processes run."""

    @property
    def has_shards(self) -> bool:
        """True if a load of jobs or runs opens shards. Release 0.10.0 has none."""
        return self.tree == ROOT and self.kind != "independent servers" and 1 not in (self.processes, self.partitions)

    @property
    def control(self) -> Shape:
        """An independent server with the same callers."""
        kept = {name: getattr(self, name) for name in ("callers", "rows", "adds_rows_in_bulk", "has_access", "tree")}
        return Shape("workers", 1, clients=min(self.clients, 1), **kept)


@dataclass
class Deployment:
    """Processes that serve one set of rows. `points` is what the answered calls have added to the scores."""

    servers: Sequence[Served]
    pids: Sequence[int]
    callers: Callers
    router_pids: Sequence[int] = ()
    engine_pids: Sequence[int] = ()
    clients: list[subprocess.Popen[str]] = field(default_factory=list)
    points: int = 0
    connect_later: Callable[[], Awaitable[None]] | None = None
    """Connects callers that add no rows. A server closes a connection whose first request is long in coming."""

    def tell_clients(self, line: str) -> None:
        """Send a line to each process of `benchmarks.capacity.client`."""
        for client in self.clients:
            cast(IO[str], client.stdin).write(f"{line}\n")

    async def clients_ready(self) -> None:
        """Wait until the clients have no call in progress."""
        for client in self.clients:
            if not await asyncio.to_thread(cast(IO[str], client.stdout).readline):
                raise AssertionError("A call through app.connect has failed.")

    def metrics(self) -> Counter[str]:
        """Return the whole part of each metric's sum over its labels and the servers."""
        totals = Counter[str]()
        for server in self.servers:
            for line in server.read("/metrics").decode().splitlines():
                name = line.partition(" ")[0].partition("{")[0]
                if name.endswith(("_total", "_count")):
                    totals[name] += int(float(line.rpartition(" ")[2]))
        return totals

    def leaders_of(self, suffix: str) -> int:
        """Return how many processes lead a partition of one of the app's companions."""
        members = msgspec.convert(self.servers[0].get("/cluster")["members"], list[Member])
        prefix = f"{players.app.name}{suffix}/"
        # The workers of a node are one member, and take its partitions in turn.
        return sum(min(each.workers, sum(log.startswith(prefix) for log in each.leading)) for each in members)

    def check(self) -> None:
        """Raise AssertionError unless the scores show that each answered command took effect once."""
        if (points := self.servers[0].post("/queries/points", {})["answer"]) != self.points:
            raise AssertionError(f"The scores add up to {points}, not to {self.points}.")


async def deploy(stack: AsyncExitStack, setting: Setting, clock: SlowClock, shape: Shape) -> list[Deployment]:
    """Start a shape and add its rows. Each independent server is a deployment."""
    if shape.kind == "independent servers":
        return [(await deploy(stack, setting, clock, shape.control))[0] for _ in range(shape.processes)]
    setting = msgspec.structs.replace(setting, folder=Path(mkdtemp(dir=setting.folder)))
    callers = Callers(setting.scale.count(shape.rows))
    if shape.kind == "workers":
        deployment = _start_workers(stack, setting, clock, shape, callers)
    else:
        deployment = await _start_nodes(stack, setting, clock, shape, callers)
    entrances = deployment.servers
    if shape.kind == "nodes" and shape.routers:
        route = ["ropewalk", "route", *(each.url for each in entrances)]
        entrances = [_serve(stack, clock, shape, route) for _ in range(shape.routers)]
        deployment.router_pids = [each.process.pid for each in entrances]
    stack.callback(callers.close)
    connect = partial(callers.connect, entrances, shape.callers * shape.processes)
    if shape.adds_rows_in_bulk:
        await _add_rows_in_bulk(deployment, clock)
        deployment.connect_later = connect
    else:
        await connect()
        await _add_rows(callers)
    for _ in range(shape.clients):
        command = [sys.executable, "-m", "benchmarks.capacity.client", str(callers.rows)]
        command += [str(shape.callers * shape.processes // shape.clients), *(each.url for each in entrances)]
        pipe, environment = subprocess.PIPE, os.environ | clock.environment
        client = subprocess.Popen(command, 1, stdin=pipe, stdout=pipe, text=True, cwd=shape.tree, env=environment)
        deployment.clients.append(stack.enter_context(client))
        stack.callback(client.kill)
    await deployment.clients_ready()
    return [deployment]


def _start_workers(
    stack: AsyncExitStack, setting: Setting, clock: SlowClock, shape: Shape, callers: Callers
) -> Deployment:
    command = ["ropewalk", "serve", _APP, "--engine", f"sqlite:{setting.folder / 'data'}", *_options(shape)]
    command += ["--workers", shape.processes, *(["--routers", shape.routers] if shape.routers else [])]
    server = _serve(stack, clock, shape, command, setting.folder / "access" if shape.has_access else None)
    # The supervisor forks its routers last.
    children = children_of(server.process.pid) if shape.processes > 1 or shape.routers else [server.process.pid]
    return Deployment([server], children[: shape.processes], callers, children[shape.processes :])


async def _start_nodes(
    stack: AsyncExitStack, setting: Setting, clock: SlowClock, shape: Shape, callers: Callers
) -> Deployment:
    url = None
    if shape.engine == "PostgreSQL":
        programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
        sockets = stack.enter_context(postgresql.server(setting.folder, programs, {"max_connections": "1000"}))
        url = f"postgresql:///postgres?host={sockets}&user={USER}"
    running = running_cluster(
        setting,
        shape.processes,
        _APP,
        players.app.name,
        _options(shape),
        tree=shape.tree,
        env=clock.environment,
        engine_url=url,
        has_access=shape.has_access,
    )
    cluster = await stack.enter_async_context(running)
    nodes, engine_pids = cluster.pids[: shape.processes], cluster.pids[shape.processes :]
    if url is not None:
        engine_pids = [int((setting.folder / "data" / "postmaster.pid").read_text().split()[0])]
    return Deployment(cluster.nodes, nodes, callers, engine_pids=engine_pids)


def _options(shape: Shape) -> list[object]:
    return ["--partitions", shape.partitions or shape.processes, *shape.options]


def _serve(
    stack: AsyncExitStack, clock: SlowClock, shape: Shape, command: Sequence[object], access: Path | None = None
) -> Served:
    return stack.enter_context(served(command, cwd=shape.tree, env=clock.environment, poll_s=0.1, access=access))


async def _add_rows(callers: Callers) -> None:
    numbers = itertools.count(1)
    load = Load("", "/commands/register", lambda _: b'{"name":"p%d"}' % next(numbers))
    # Few at a time: on the real clock, a full load could depose the leaders.
    callers.start(load, lambda: callers.sent < min(callers.rows, callers.answered + 128))
    while callers.answered < callers.rows:
        await asyncio.sleep(POLL_S)
        callers.resume()


async def _add_rows_in_bulk(deployment: Deployment, clock: SlowClock) -> None:
    """Add the rows, and wait until they are in files. That work must not fall into a round."""
    rows = deployment.callers.rows
    for first in range(1, rows + 1, _BULK_ROWS):
        if (last := min(first + _BULK_ROWS - 1, rows)) == rows:
            clock.request_checkpoints()
        await asyncio.to_thread(deployment.servers[0].post, "/commands/register_all", {"first": first, "last": last})
    before_s = -inf
    while (used_s := sum(map(processor_s, deployment.pids))) - before_s > _IDLE_S * len(deployment.pids):
        before_s = used_s
        await asyncio.sleep(_IDLE_SAMPLE_S)
