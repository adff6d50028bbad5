"""The waits that batching must not lengthen, against release 0.5.0: a lone call and a failover. Also a refusal's.

Both releases serve `benchmarks.scale_out.players` at once, and are loaded in turn. Each gets the Python client of its
own release. A router is compared with as many workers without one.
"""

import asyncio
import select
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from random import randint, random
from statistics import median
from typing import NamedTuple
from urllib.parse import urlsplit
from uuid import uuid4

import msgspec

from benchmarks.harness.commits import ROOT, baseline_tree
from benchmarks.loads.http_callers import Connection
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.scaling import running_cluster
from benchmarks.scale_out import players
from benchmarks.scale_out.deployments import APP, deploying, deployment_of
from benchmarks.scale_out.timed_calls import Deployment
from ropewalk.host.open_files import raise_open_files

_RELEASE = "efd6c58d"
_ROWS = 1_000
_LONE_CALLS = 300
_FAILOVER_CALLS, _FAILOVER_CALLERS = 1_000, 8
_CROWD = 4_096


class _Overload(NamedTuple):
    """One round's median time to a refusal, and its rate of successful commands."""

    refusal_s: float
    per_second: float


def run_lone(setting: Setting) -> Result:
    """Measure the mean latency of a caller that sends one call at a time."""
    measures = []
    with deploying(setting, baseline_tree(_RELEASE)) as old, deploying(setting) as new:
        one, four = ([each.workers(count, rows=_ROWS) for each in (old, new)] for count in (1, 4))
        ways = {
            "1 worker": one,
            "4 workers": four,
            "4 workers with a router": [four[0], new.workers(4, routers=1, rows=_ROWS)],
            "4 workers through app.connect": [old.connected(four[0], 1), new.connected(four[1], 1)],
        }
        for way, both in ways.items():
            lone = [each._replace(connections=1, lead_in=0 if each.clients else 20) for each in both]
            for call, words in {"one_row": "command", "query": "query"}.items():
                setting.tell(f"{way}, {words}")
                count = setting.scale.count(_LONE_CALLS)
                rounds = [[each.seconds_a_call(call, count) for each in lone] for _ in range(setting.scale.rounds)]
                measures.append(_against_release(f"a lone {words} on {way}", *zip(*rounds, strict=True)))
            for each in both:
                each.check()
    return Result(measures)


def run_failover(setting: Setting) -> Result:
    """Measure the longest call of `app.connect` when the leader among three nodes is killed."""

    async def measure() -> list[list[float]]:
        async with AsyncExitStack() as stack:
            trees, log, sides = (baseline_tree(_RELEASE), ROOT), f"{players.app.name}/0", []
            settings = (msgspec.structs.replace(setting, folder=setting.folder / name) for name in ("old", "new"))
            starts = (
                running_cluster(each, 3, APP, players.app.name, tree=tree)
                for each, tree in zip(settings, trees, strict=True)
            )
            for tree, cluster in zip(
                trees, await asyncio.gather(*map(stack.enter_async_context, starts)), strict=True
            ):
                deployment = deployment_of(cluster.nodes, _ROWS)
                connected = stack.enter_context(deploying(setting, tree)).connected(deployment, 1)
                sides.append((cluster, connected, list[float]()))
            for number in range(setting.scale.rounds):
                setting.tell(f"kill {number + 1}")
                for cluster, deployment, waits_s in sides:
                    while not (urls := [each.url for each in await cluster.settled() if log in each.leading]):
                        await asyncio.sleep(0.1)
                    leader = [each.url for each in cluster.nodes].index(urls[0])
                    deployment.start_clients("one_row", _FAILOVER_CALLS, _FAILOVER_CALLERS)
                    if select.select([deployment.clients[0].stdout or -1], [], [], 0.1)[0]:
                        raise AssertionError("The calls ended before the kill.")
                    cluster.nodes[leader].process.kill()
                    waits_s.append(deployment.wait_for_clients())
                    deployment.acknowledged["one_row"] += _FAILOVER_CALLS
                    await cluster.start([leader])
            for _, deployment, _ in sides:
                deployment.check()
            return [waits_s for *_, waits_s in sides]

    return Result([_against_release("the longest call when the leading node is killed", *asyncio.run(measure()))])


def run_refusals(setting: Setting) -> Result:
    """Measure the time to a refusal while a crowd sends slow commands to two workers over HTTP."""
    raise_open_files()
    rounds = defaultdict[str, list[_Overload]](list)
    with deploying(setting, baseline_tree(_RELEASE)) as old, deploying(setting) as new:
        ways = {
            "2 workers": new.workers(2, rows=_ROWS),
            _RELEASE: old.workers(2, rows=_ROWS),
            "2 workers with a router": new.workers(2, routers=1, rows=_ROWS),
        }
        for number in range(setting.scale.rounds):
            setting.tell(f"round {number}")
            for way, deployment in ways.items():
                rounds[way].append(asyncio.run(_overload(deployment, max(2.0, setting.scale.seconds * 2 / 3))))
        for deployment in ways.values():
            deployment.check()
    measures, (_, rates_before) = [], zip(*rounds.pop(_RELEASE), strict=True)
    for way, overloads in rounds.items():
        after_s, rates = zip(*overloads, strict=True)
        details = {"commands/s": median(rates), "release's commands/s": median(rates_before)}
        name = f"a refusal under overload on {way}, after its wait for room"
        measures.append(Measure(name, "s", median(after_s), False, must=6, details=details))
    return Result(measures)


async def _overload(deployment: Deployment, seconds: float) -> _Overload:
    address, refusals_s = urlsplit(deployment.servers[0].url), list[float]()
    streams = [await asyncio.open_connection(address.hostname, address.port) for _ in range(_CROWD)]
    before, began_s = deployment.acknowledged["slow"], time.monotonic()

    async def caller(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await asyncio.sleep(random() / 2)
            while (sent_s := time.monotonic()) < began_s + seconds:
                body = b'{"name":"p%d"}' % randint(1, deployment.rows)
                status, answer = await Connection(reader, writer).post("/commands/slow", body, key=uuid4().hex)
                if status == 200:
                    deployment.acknowledged["slow"] += 1
                elif status in (429, 503):
                    refusals_s.append(time.monotonic() - sent_s)
                    await asyncio.sleep(random() / 2)
                else:
                    raise AssertionError(f"A command failed with {status}: {answer!r}")

    await asyncio.gather(*(caller(*each) for each in streams))
    if not refusals_s:
        raise AssertionError(f"None of {_CROWD} callers was refused.")
    return _Overload(median(refusals_s), (deployment.acknowledged["slow"] - before) / (time.monotonic() - began_s))


def _against_release(name: str, before_s: Sequence[float], after_s: Sequence[float], **details: float) -> Measure:
    ratio = median(after / before for before, after in zip(before_s, after_s, strict=True))
    details = {"ms": median(after_s) * 1e3, "release's ms": median(before_s) * 1e3, **details}
    return Measure(f"{name}, against release 0.5.0", "times as long", ratio, False, aim=1, details=details)
