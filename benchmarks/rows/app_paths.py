"""The app of `benchmarks.app_calls.credits` without a peer: over HTTP, through `app.connect`, and on three nodes.

64 callers send `move` and `hold` in turn, with ids, and every write is synced. Rounds begin after 60,000 commands,
when the store has begun to flush and write checkpoints. Processor time is the mean of all rounds, with that work.
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from statistics import median

import msgspec

from benchmarks.app_calls import credits
from benchmarks.app_calls.credits_client import CUSTOMERS, commands, send
from benchmarks.harness.commits import ROOT, baseline_tree
from benchmarks.harness.environment import processor_s
from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.rows.http import Done, latencies_of
from benchmarks.rows.scaling import running_cluster
from benchmarks.servers.python_calls import calls_per_request
from benchmarks.servers.serving import CONNECTIONS, Served, served

_APP = "benchmarks.app_calls.credits:app"
_WARM_UP_COMMANDS = 60_000
_LONE_S = 1.0

_Load = Callable[[float, int], Done]
"""Sends commands for so many seconds, from so many callers."""


def run_served(setting: Setting) -> Result:
    """Measure `ropewalk serve` with wrk."""
    with _server(setting, "ropewalk") as server:
        _warm_up(setting, server)
        return _measured(setting, "app over HTTP", _wrk([server]), [server.process.pid])


def run_connected(setting: Setting) -> Result:
    """Measure tasks that share one `app.connect`."""
    with _server(setting, "ropewalk") as server:
        _warm_up(setting, server)

        def load(seconds: float, callers: int) -> Done:
            done = asyncio.run(send(server.url, seconds, callers))
            p50_us, p99_us = (round(done.percentile_ms(percent) * 1e3) for percent in (50, 99))
            return Done(done.work, round(done.seconds * 1e6), 0, p50_us, p99_us)

        return _measured(setting, "app through app.connect", load, [server.process.pid])


def run_baseline(setting: Setting) -> Result:
    """Measure both ways to call against release 0.4.0, in turn. Each server gets the client of its own release."""
    seconds, servers, measures = setting.scale.seconds, dict[Path, Served](), []

    def over_http(tree: Path) -> float:
        return _wrk([servers[tree]])(seconds, CONNECTIONS).per_second

    def connected(tree: Path) -> float:
        client = [sys.executable, "-m", "benchmarks.app_calls.credits_client", servers[tree].url]
        return float(subprocess.check_output([*client, str(seconds), str(CONNECTIONS)], cwd=tree))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        for number, tree in enumerate([baseline_tree(), ROOT]):
            command = ["ropewalk", "serve", _APP, "--engine", f"sqlite:{setting.folder / str(number)}"]
            servers[tree] = stack.enter_context(served(command, cwd=tree))
            _register(servers[tree])
        silent = msgspec.structs.replace(setting, tell=lambda _: None)
        list(pool.map(lambda server: _warm_up(silent, server), servers.values()))
        for way, rate_of in {"over HTTP": over_http, "through app.connect": connected}.items():
            setting.tell(way)
            rounds = [[*map(rate_of, servers)] for _ in range(setting.scale.rounds)]
            old, new = map(median, zip(*rounds, strict=True))
            name, details = f"app {way}, against release 0.4.0", {"commands/s": new, "baseline's commands/s": old}
            measures.append(Measure(name, "times", new / old, must=1.3, aim=2, details=details))
    return Result(measures)


def run_cluster(setting: Setting) -> Result:
    """Measure one partition on three nodes and three NATS servers. As behind a balancer, each node gets a third."""

    async def measure() -> Result:
        async with running_cluster(setting, 3, _APP, credits.app.name) as cluster:
            _register(cluster.nodes[0])
            _warm_up(setting, cluster.nodes[0])
            return _measured(setting, "app on three nodes", _wrk(cluster.nodes), cluster.pids, with_lone=False)

    return asyncio.run(measure())


def run_costs(setting: Setting) -> Result:
    """Divide a replicated command's processor time among the leader, the followers, NATS and forwarding."""

    def used_us(server: Served, pids: Sequence[int]) -> list[float]:
        before_s = [processor_s(pid) for pid in pids]
        done = _wrk([server])(setting.scale.seconds, CONNECTIONS)
        return [(processor_s(pid) - was_s) / done.requests * 1e6 for pid, was_s in zip(pids, before_s, strict=True)]

    async def measure() -> Result:
        async with running_cluster(setting, 3, _APP, credits.app.name) as cluster:
            [url] = [each.url for each in await cluster.settled() if f"{credits.app.name}/0" in each.leading]
            leader, follower, _ = nodes = sorted(cluster.nodes, key=lambda node: node.url != url)
            pids = [*(node.process.pid for node in nodes), *cluster.pids[3:]]
            _register(leader)
            _warm_up(setting, leader)
            rounds = [(used_us(leader, pids), used_us(follower, pids)) for _ in range(setting.scale.rounds)]
        parts = {
            "on the leader": [direct[0] for direct, _ in rounds],
            "on each follower": [sum(direct[1:3]) / 2 for direct, _ in rounds],
            "in all NATS servers": [sum(direct[3:]) for direct, _ in rounds],
            "more if it is forwarded": [sum(forwarded) - sum(direct) for direct, forwarded in rounds],
            "on the leader if it is forwarded": [forwarded[0] for _, forwarded in rounds],
        }
        name = "app on three nodes: a command's processor time"
        return Result([Measure(f"{name}, {part}", "µs", median(each), False) for part, each in parts.items()])

    return asyncio.run(measure())


def run_calls(setting: Setting) -> Result:
    """Count the Python calls of `ropewalk serve` for each command."""
    counter = setting.folder / "calls"
    requests = (("POST", f"/commands/{name}", msgspec.json.encode(body)) for name, body in commands(Random(1)))
    with _server(setting, "benchmarks.servers.python_calls", counter) as server:
        calls = calls_per_request(server.url, server.process.pid, counter, requests)
    return Result([Measure("app over HTTP: Python calls for each command", "calls", calls, more_is_better=False)])


@contextmanager
def _server(setting: Setting, *program: object) -> Iterator[Served]:
    with served([*program, "serve", _APP, "--engine", f"sqlite:{setting.folder / 'data'}"], poll_s=0.1) as server:
        _register(server)
        yield server


def _register(server: Served) -> None:
    for first in range(0, CUSTOMERS, 50):
        server.post("/commands/register", {"first": first, "count": 50})


def _warm_up(setting: Setting, server: Served) -> None:
    left = setting.scale.count(_WARM_UP_COMMANDS)
    while left > 0:
        left -= _wrk([server])(2, CONNECTIONS).requests
    setting.tell("warmed up")


def _wrk(servers: Sequence[Served]) -> _Load:
    """Return a load that is spread over the servers. Its latencies are those of the slowest server."""

    def load(seconds: float, callers: int) -> Done:
        def send(number: int) -> Done:
            share = (callers + number) // len(servers)
            return servers[number].load("app_calls/credits.lua", seconds, {"customers": CUSTOMERS}, connections=share)

        with ThreadPoolExecutor() as pool:
            parts = list(pool.map(send, range(len(servers))))
        return Done(
            requests=sum(each.requests for each in parts),
            microseconds=max(each.microseconds for each in parts),
            failed=sum(each.failed for each in parts),
            p50_us=max(each.p50_us for each in parts),
            p99_us=max(each.p99_us for each in parts),
        )

    return load


def _measured(setting: Setting, name: str, load: _Load, pids: Sequence[int], *, with_lone: bool = True) -> Result:
    busy, lone, used_s = list[Done](), list[Done](), 0.0
    for _ in range(setting.scale.rounds):
        before_s = sum(map(processor_s, pids))
        busy.append(load(setting.scale.seconds, CONNECTIONS))
        used_s += sum(map(processor_s, pids)) - before_s
        if with_lone:
            lone.append(load(_LONE_S, 1))
        setting.tell(f"{busy[-1].per_second:,.0f}/s")
    details = {**latencies_of(busy), PROCESSOR: used_s / sum(each.requests for each in busy) * 1e6}
    rate = median(each.per_second for each in busy)
    measures = [Measure(f"{name}, {CONNECTIONS} callers", "commands/s", rate, details=details)]
    if with_lone:
        latency = latencies_of(lone)
        measures.append(
            Measure(f"{name}, a lone caller's latency", "ms", latency.pop("p50_ms"), False, details=latency)
        )
    return Result(measures)
