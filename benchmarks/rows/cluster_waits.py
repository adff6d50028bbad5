"""The costs that commands on followers must not raise, against release 0.10.0, and the waits after a node's fault.

Both releases serve `benchmarks.scale_out.players` with one partition at once, on the real clock, and are loaded in
turn.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import random
from statistics import median
from tempfile import mkdtemp
from typing import NamedTuple

import uvloop
from msgspec.structs import replace

from benchmarks.capacity.callers import Callers
from benchmarks.capacity.loads import TIMED
from benchmarks.harness.commits import ROOT, baseline_tree
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.scaling import Cluster, running_cluster
from benchmarks.scale_out import players
from benchmarks.scale_out.deployments import APP, deploying, deployment_of
from benchmarks.scale_out.timed_calls import Deployment
from benchmarks.servers.serving import Served

_RELEASE = "d38e3ce4"
_KEPT = 0.95
_ROWS = 10_000
_BUSY_CALLS, _LONE_CALLS = 8_000, 200
_TURNS = 5
"""Each round has so many short turns of each release, since the machine's speed drifts within seconds."""

_CALLERS = 16
"""For each node. They suffice for attempts, and leave a call much shorter than the waits that are measured."""

_FREEZES = 4
"""For each round. Only a follower that has just reserved a time holds anything."""

_FAULT_S = 0.6
_HOLD_MAX_MS = 250


class _Nodes(NamedTuple):
    """The nodes of a cluster, with the leader first."""

    cluster: Cluster
    servers: Sequence[Served]

    async def restart(self, killed: Served) -> _Nodes:
        await self.cluster.start([self.cluster.nodes.index(killed)])
        return await _by_role(self.cluster)


def run_kept(setting: Setting) -> Result:
    """Measure the rate of one busy server, and of a lone caller at a leader and at a follower."""
    with deploying(setting, baseline_tree(_RELEASE)) as old, deploying(setting) as new:
        servers = [each.workers(1)._replace(lead_in=1_000) for each in (old, new)]
        measures = [_rate_kept(setting, "one server with 64 callers", servers, _BUSY_CALLS)]

    async def measure() -> None:
        async with AsyncExitStack() as stack:
            sides = await _both_releases(stack, setting)
            for place, role in enumerate(("the leader", "a follower")):
                lone = [each._replace(servers=[nodes.servers[place]], connections=1) for nodes, each in sides]
                measures.append(_rate_kept(setting, f"a lone caller at {role} of 3 nodes", lone, _LONE_CALLS))

    asyncio.run(measure())
    return Result(measures)


def run_faults(setting: Setting) -> Result:
    """Measure the longest call at the other two of three nodes when one is frozen or killed."""
    return uvloop.run(_faults(setting))


async def _faults(setting: Setting) -> Result:
    rounds, frozen_s, killed_s = setting.scale.rounds, list[float](), list[float]()
    async with AsyncExitStack() as stack:
        sides = [nodes for nodes, _ in await _both_releases(stack, setting)]
        setting.tell("followers")
        usual_s = await _longest_s(setting, sides[1].servers, _leave_alone)
        for _ in range(rounds):
            frozen_s += [await _longest_s(setting, sides[1].servers, _freeze) for _ in range(_FREEZES)]
            killed_s.append(await _longest_s(setting, sides[1].servers, _kill))
            sides[1] = await sides[1].restart(sides[1].servers[-1])
        setting.tell("leaders")
        failovers_s: list[list[float]] = [[], []]
        for side in [0, 1] * rounds:
            failovers_s[side].append(await _longest_s(setting, sides[side].servers[::-1], _kill))
            sides[side] = await sides[side].restart(sides[side].servers[0])
    measures = []
    for fault, waits_s in {"frozen": frozen_s, "killed": killed_s}.items():
        name = f"3 nodes with one partition: the longest call at the others when a follower is {fault}"
        details = {"median_ms": median(waits_s) * 1e3, "ms without a fault": usual_s * 1e3}
        measures.append(Measure(name, "ms", max(waits_s) * 1e3, False, _HOLD_MAX_MS, details=details))
    before_s, after_s = map(median, failovers_s)
    name = "3 nodes with one partition: the longest call when the leader is killed, against release 0.10.0"
    details = {"ms": after_s * 1e3, "release's ms": before_s * 1e3}
    return Result([*measures, Measure(name, "times as long", after_s / before_s, False, 1, details=details)])


async def _both_releases(stack: AsyncExitStack, setting: Setting) -> list[tuple[_Nodes, Deployment]]:
    """Start three nodes of release 0.10.0, and three of this one, and add their rows."""

    async def start(tree: Path) -> Cluster:
        own = replace(setting, folder=Path(mkdtemp(dir=setting.folder)))
        return await stack.enter_async_context(running_cluster(own, 3, APP, players.app.name, tree=tree))

    clusters = await asyncio.gather(start(baseline_tree(_RELEASE)), start(ROOT))
    return [(await _by_role(each), deployment_of(each.nodes, setting.scale.count(_ROWS))) for each in clusters]


async def _by_role(cluster: Cluster) -> _Nodes:
    while not (urls := [each.url for each in await cluster.settled() if f"{players.app.name}/0" in each.leading]):
        await asyncio.sleep(0.1)
    return _Nodes(cluster, sorted(cluster.nodes, key=lambda node: node.url != urls[0]))


def _rate_kept(setting: Setting, name: str, both: Sequence[Deployment], count: int) -> Measure:
    setting.tell(name)
    count, turns = setting.scale.count(count), setting.scale.rounds * _TURNS
    _, *rates = [[1 / each.seconds_a_call("two_rows", count) for each in both] for _ in range(1 + turns)]
    for each in both:
        each.check()
    before, after = zip(*rates, strict=True)
    details = {"commands/s": median(after), "release's commands/s": median(before)}
    ratio = median(new / old for old, new in rates)
    return Measure(f"the rate of {name}, against release 0.10.0", "times", ratio, must=_KEPT, details=details)


async def _longest_s(setting: Setting, nodes: Sequence[Served], fault: Callable[[Served], Awaitable[None]]) -> float:
    """Load all nodes with commands that read the clock, harm the last, and return the others' longest call."""
    others, own = (Callers(setting.scale.count(_ROWS)) for _ in range(2))
    for callers, servers in (others, nodes[:-1]), (own, nodes[-1:]):
        await callers.connect(servers, _CALLERS * len(servers))
        callers.start(TIMED, lambda: True)
    await asyncio.sleep(_FAULT_S * (1 + random()))
    others.longest_s = 0.0
    await fault(nodes[-1])
    own.stop()
    others.stop()
    while others.answered < others.sent:
        await asyncio.sleep(0.01)
        others.resume()
    own.close()
    others.close()
    return others.longest_s


async def _leave_alone(_: Served) -> None:
    await asyncio.sleep(_FAULT_S)


async def _freeze(node: Served) -> None:
    node.process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(_FAULT_S)
    node.process.send_signal(signal.SIGCONT)


async def _kill(node: Served) -> None:
    node.process.kill()
    await asyncio.sleep(_FAULT_S)
