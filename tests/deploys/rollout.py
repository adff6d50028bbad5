"""Roll a release out on three loaded nodes, back, and out again: python -m tests.deploys.rollout.

It adds a field, an index, a table and a job. The second node gets SIGKILL each time. No acknowledged value may be
lost, every job must run, and the replicas must agree.
"""

import asyncio
import shutil
import signal
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from random import Random

import click

from benchmarks.harness import commits
from tests.deploys import rollout_app
from tests.rolling_upgrade.__main__ import CALLERS, Load, check
from tests.rolling_upgrade.cluster import NODES, Cluster
from tests.support.waiting import Wait


class AppCluster(Cluster):
    def start(self, node, release):
        self.arguments = ["serve", f"rollout_app:{release}", "--partitions", str(self.partitions)]
        super().start(node, release)

    async def attention(self):
        return [each["problem"] for node in NODES for each in (await self.read(node, "/health"))["attention"]]


class Orders:
    def __init__(self, cluster):
        self.cluster, self.random, self.placed, self.bodies = cluster, Random(0), [None], {}

    async def call(self, node, number):
        body = {"id": number, "earlier": self.random.choice(self.placed), "delay_s": number % 40}
        answer = await self.cluster.send(node, "/commands/place", self.bodies.setdefault(number, body), f"k{number}")
        self.placed.append(number)
        return answer["reply"]

    def expected(self, replies):
        visits = Counter(self.bodies[each]["earlier"] for each in replies)
        return {
            str(id_): [visits[id_], 1, *((f"note {id_}", 1) if is_new else ("", None))]
            for id_, is_new in replies.items()
        }

    async def observed(self, node):
        return (await self.cluster.read(node, "/queries/everything", {}))["answer"]


async def roll(cluster, load, release, calls):
    load.longest_s = 0.0
    for node in NODES:
        await cluster.restart(node, release, signal.SIGKILL if node == 1 else signal.SIGTERM)
        assert await cluster.becomes_healthy(node)
    await load.until_called(calls)
    click.echo(f"All nodes run the {release} release: {load.calls} calls, the longest took {load.longest_s:.1f} s.")


async def run(folder, partitions, calls, rate):
    with ExitStack() as stack:
        cluster = AppCluster(folder, commits.CHECKOUT, [], partitions, stack)
        load = Load(Orders(cluster))
        await cluster.servers.start_all()
        for node in NODES:
            cluster.start(node, "old")
        async with cluster.http:
            async with asyncio.TaskGroup() as callers:
                for _ in range(CALLERS):
                    callers.create_task(load.run(rate))
                await load.until_called(calls)
                await roll(cluster, load, "new", calls)
                await roll(cluster, load, "old", calls)
                click.echo(listed := "\n".join(sorted({*await cluster.attention()})))
                assert "keeps the field `note` of Order; the table Review" in listed
                await roll(cluster, load, "new", calls)
                load.is_running = False
            await check(cluster, load)
            wait = Wait("an empty list of what needs attention")
            while await cluster.attention():
                await wait.pause(1)
    by_new = sum(load.replies.values())
    click.echo(
        f"All {load.calls} orders are right, {by_new} with the new field. All {load.calls + by_new} jobs have run."
    )


@click.command(help=__doc__)
@click.option("--partitions", default=4, show_default=True)
@click.option("--calls", default=300, show_default=True, help="The number of calls after each rollout.")
@click.option("--rate", default=40, show_default=True, help="Calls a second.")
def main(partitions, calls, rate):
    folder = Path(tempfile.mkdtemp(prefix="ropewalk-rollout-"))
    click.echo(f"After a failure, the logs stay in {folder}.")
    shutil.copy(rollout_app.__file__, folder)
    asyncio.run(run(folder, partitions, calls, rate))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
