"""Upper bounds on the capacity of several processes, against that of one.

Capacity ends where the busiest process has used its core. So a bound is one worker's processor time for a command,
divided by that of the busiest of several. It is no rate: it leaves out disks and waits, and processes that share
cores form larger batches. Each process has one partition and 64 connections. Deployments are loaded in turn.
"""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, ExitStack
from statistics import median
from tempfile import mkdtemp
from typing import NamedTuple

from benchmarks import players
from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.process_costs import Cost, Deployment
from benchmarks.rows.scaling import running_cluster
from benchmarks.serving import CONNECTIONS, served
from ropewalk.host.open_files import raise_open_files

_APP = "benchmarks.players:app"
_PLAYERS = 10_000
_ONE = "1 worker"


class _Kind(NamedTuple):
    """A kind of command, the number in a round, and the targets for eight workers."""

    words: str
    commands: int
    must: float
    aim: float


_KINDS = {
    "one_row": _Kind("commands on one row", 24_000, 4, 6),
    "two_rows": _Kind("commands on two random rows", 8_000, 1.2, 2.5),
    "job": _Kind("commands that enqueue a job", 12_000, 3, 5),
    "workflow": _Kind("commands that start a workflow", 3_000, 3.5, 5),
}

_Rounds = Mapping[str, list[Cost]]


def run(setting: Setting) -> Result:
    """Measure eight workers, eight independent servers as the control, and the real rate of two workers."""
    measures, control = [], "8 independent servers"
    with ExitStack() as stack:
        both = {_ONE: _workers(setting, stack, 1), "8 workers": _workers(setting, stack, 8)}
        for command, kind in _KINDS.items():
            with ExitStack() as briefly:
                others = {}
                if command == "one_row":
                    others = {"2 workers": _workers(setting, briefly, 2), control: _independent(setting, briefly, 8)}
                rounds = _in_turn(setting, others | both, command)
            measures.append(_bound(rounds, "8 workers", command, must=kind.must, aim=kind.aim))
            if others:
                measures += [_bound(rounds, control, command), _real_rate(rounds)]
            if command in ("job", "workflow"):
                ceiling = 1e6 / _median(rounds["8 workers"]).busiest_us
                measures.append(Measure(f"upper bound on 8 workers: {kind.words}", "commands/s", ceiling))
    return Result(measures)


def run_steps(setting: Setting) -> Result:
    """Measure two and four workers."""
    measures = []
    with ExitStack() as stack:
        one = {_ONE: _workers(setting, stack, 1)}
        several = {f"{count} workers": _workers(setting, stack, count) for count in (2, 4)}
        for command in _KINDS:
            rounds = _in_turn(setting, one | several, command, share=1 / 3)
            measures += [_bound(rounds, name, command) for name in several]
    return Result(measures)


def run_callers(setting: Setting) -> Result:
    """Measure eight workers with four times the connections, and through `app.connect`."""
    raise_open_files()
    with ExitStack() as stack:
        one, eight = _workers(setting, stack, 1), _workers(setting, stack, 8)
        crowds = _in_turn(setting, {"512": eight, "2,048": eight._replace(connections=2_048)}, "one_row")
        name = "8 workers through app.connect"
        connected = {_ONE: one._replace(uses_connect=True), name: eight._replace(uses_connect=True)}
        bound = _bound(_in_turn(setting, connected, "one_row", share=1 / 3), name, "one_row")
    ratio = median(many.total_us / few.total_us for few, many in zip(*crowds.values(), strict=True))
    name = "8 workers, 2,048 connections against 512: a command's processor time"
    return Result([bound, Measure(name, "times", ratio, False, aim=1, details=_details(crowds["2,048"]))])


def run_nodes(setting: Setting) -> Result:
    """Measure three and six nodes on three NATS servers, against one worker on SQLite."""

    async def start(stack: AsyncExitStack, count: int) -> Deployment:
        running = running_cluster(setting, count, _APP, players.app.name, options=["--partitions", count])
        cluster = await stack.enter_async_context(running)
        return Deployment(cluster.nodes, CONNECTIONS * count, setting.scale.count(_PLAYERS), cluster.pids[count:])

    async def measure() -> Result:
        measures = []
        async with AsyncExitStack() as stack:
            started = await asyncio.gather(start(stack, 3), start(stack, 6))
            clusters = {f"{len(each.servers)} nodes": each for each in started}
            for each in started:
                each.register(each.servers[0])
            one = {_ONE: _workers(setting, stack, 1)}
            for command in "one_row", "two_rows":
                rounds = _in_turn(setting, one | clusters, command, share=1 / 3)
                measures += [_bound(rounds, name, command) for name in clusters]
        return Result(measures)

    return asyncio.run(measure())


def _workers(setting: Setting, stack: ExitStack | AsyncExitStack, count: int, rows: int = _PLAYERS) -> Deployment:
    options = ["--engine", f"sqlite:{mkdtemp(dir=setting.folder)}", "--workers", count, "--partitions", count]
    server = stack.enter_context(served(["ropewalk", "serve", _APP, *options], poll_s=0.1))
    deployment = Deployment([server], CONNECTIONS * count, setting.scale.count(rows))
    deployment.register(server)
    return deployment


def _independent(setting: Setting, stack: ExitStack, count: int) -> Deployment:
    parts = [_workers(setting, stack, 1, _PLAYERS // count) for _ in range(count)]
    return Deployment([each.servers[0] for each in parts], CONNECTIONS * count, parts[0].rows)


def _in_turn(setting: Setting, deployments: Mapping[str, Deployment], command: str, share: float = 1) -> _Rounds:
    rounds: _Rounds = {name: [] for name in deployments}
    count = setting.scale.count(round(_KINDS[command].commands * share))
    for number in range(setting.scale.rounds):
        for name, deployment in deployments.items():
            setting.tell(f"{command}, round {number}, {name}")
            rounds[name].append(deployment.cost(command, count))
    return rounds


def _bound(rounds: _Rounds, name: str, command: str, must: float | None = None, aim: float | None = None) -> Measure:
    bound = median(one.busiest_us / each.busiest_us for one, each in zip(rounds[_ONE], rounds[name], strict=True))
    details = {"one_worker_us": _median(rounds[_ONE]).total_us, **_details(rounds[name])}
    name = f"upper bound of {name} against one worker: {_KINDS[command].words}"
    return Measure(name, "times", bound, must=must, aim=aim, details=details)


def _real_rate(rounds: _Rounds) -> Measure:
    ones, twos = rounds[_ONE], rounds["2 workers"]
    ratio = median(one.seconds / two.seconds for one, two in zip(ones, twos, strict=True))
    rates = {"commands/s": 1 / _median(twos).seconds, "commands/s with one": 1 / _median(ones).seconds}
    return Measure(
        "an app's real rate with two workers, against one", "times", ratio, must=1.2, aim=1.5, details=rates
    )


def _details(rounds: list[Cost]) -> dict[str, float]:
    cost = _median(rounds)
    details = {
        PROCESSOR: cost.total_us,
        "busiest_us": cost.busiest_us,
        "nats_us": cost.nats_us,
        "commands a record": 1 / cost.records,
        "commands an RPC": cost.rpcs and 1 / cost.rpcs,
        "refusals a command": cost.refusals,
    }
    return {name: value for name, value in details.items() if value}


def _median(rounds: list[Cost]) -> Cost:
    return Cost(*map(median, zip(*rounds, strict=True)))
