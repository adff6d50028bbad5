"""Upgrade three nodes in turn under load: python -m tests.rolling_upgrade COMMIT.

COMMIT is that of the previous release, which runs on the oldest Python that it supports, with its own libraries.
Each call goes to two nodes with one key, and some go again after each upgrade. The second node gets SIGKILL.
Every call must take effect exactly once, and every retry must get the first reply.
The replicas must agree, also while their releases differ.
Then an old node is started again. It must refuse the new data or answer correctly, and must not harm the cluster.
"""

import asyncio
import shutil
import signal
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import click

from benchmarks.harness import commits
from ropewalk.host.tasks import background_tasks
from tests.rolling_upgrade import echoes, letters, orders, orders_client, parcels, tallies, trips, wallets
from tests.rolling_upgrade.cluster import NODES, RETRYABLE, TIMEOUT_S, Cluster
from tests.rolling_upgrade.neighbour_workloads import Echoes, Trips
from tests.rolling_upgrade.orders_workload import Orders
from tests.rolling_upgrade.parcels_workload import Parcels
from tests.rolling_upgrade.system_workloads import Checkouts, InstantPayments
from tests.rolling_upgrade.workloads import DeadLetters, Payments, Tallies, Transfers, Wallets
from tests.support import patient_httpx as httpx
from tests.support.waiting import pause_up_to, until

WORKLOADS = {
    "tallies": Tallies,
    "wallets": Wallets,
    "transfers": Transfers,
    "orders": Orders,
    "payments": Payments,
    "echoes": Echoes,
    "trips": Trips,
    "letters": DeadLetters,
    "parcels": Parcels,
    "instant": InstantPayments,
    "checkouts": Checkouts,
}
CALLERS = 8
LATE_RETRIES = 40


class Load:
    def __init__(self, workload):
        self.workload = workload
        self.replies = {}
        self.calls, self.longest_s, self.is_running = 0, 0.0, True

    async def run(self, rate):
        while self.is_running:
            await asyncio.gather(self.call_twice(), pause_up_to(2 * CALLERS / rate))

    async def call_twice(self):
        """Send a new call to two nodes, at once or in turn."""
        number = self.calls = self.calls + 1
        began = time.monotonic()
        if number % 4 < 2:
            await asyncio.gather(self.call(number, number), self.call(number + 1, number))
        else:
            await self.call(number, number)
            await self.call(number + 1, number)
        self.longest_s = max(self.longest_s, time.monotonic() - began)

    async def call(self, node, number):
        reply = await self.workload.call(node, number)
        first = self.replies.setdefault(number, reply)
        assert reply == first, f"Call {number} got {first}, and its retry {reply}."

    async def retry_earlier_calls(self, node):
        numbers = range(1, self.calls, self.calls // LATE_RETRIES | 1)
        await asyncio.gather(*(self.call(node, number) for number in numbers))

    async def until_called(self, count):
        last = self.calls + count
        await until(lambda: self.calls >= last, every_s=0.1)

    async def differences(self, node):
        """Return the expected and the observed value of each key for which they differ."""
        expected, observed = self.workload.expected(self.replies), await self.workload.observed(node)
        pairs = {key: (expected.get(key), observed.get(key)) for key in expected | observed}
        return {key: pair for key, pair in pairs.items() if pair[0] != pair[1]}


async def upgrade(cluster, load, calls, rate, drains, starves):
    await cluster.servers.start_all()
    for node in NODES:
        cluster.start(node, "old")
    for node in NODES:
        assert await cluster.becomes_healthy(node)
    await load.workload.prepare()
    async with asyncio.TaskGroup() as callers:
        for _ in range(CALLERS):
            callers.create_task(load.run(rate))
        await load.until_called(calls)
        await load.workload.before_upgrade()
        for node in NODES:
            load.longest_s = 0.0
            async with background_tasks(*([cluster.starve(2)] if starves and node == 1 else [])):
                await cluster.restart(node, "new", signal.SIGKILL if node == 1 else signal.SIGTERM)
                assert await cluster.becomes_healthy(node)
            # On a busy machine, it may be silent for longer than the new nodes wait. The load must still go on.
            if is_overtaken := starves and node == 1 and not await cluster.becomes_healthy(2, timeout_s=30):
                click.echo("A new node has overtaken the starved old one.")
            if drains and node > 0:
                await cluster.drain(2, *(["--back"] if node == 2 else []))
            await load.workload.after_upgrade(node)
            await load.until_called(calls)
            await load.retry_earlier_calls(node)
            click.echo(f"node-{node} is upgraded: {load.calls} calls, the longest took {load.longest_s:.1f} s")
            if "old" in cluster.releases.values() and not is_overtaken:
                await cluster.verify(awaits_logs=False)
        load.is_running = False
    forward, back = cluster.retries["old", "new"], cluster.retries["new", "old"]
    click.echo(f"Retries: {forward} from old to new, {back} from new to old; {cluster.lost_replies} lost replies.")
    assert min(forward, back) > 0
    await load.workload.finish()
    await check(cluster, load)
    await load.workload.check_coverage()


async def downgrade_one(cluster, load):
    await cluster.restart(2, "old")
    if await cluster.becomes_healthy(2, timeout_s=30):
        try:
            differences = await load.differences(2)
        except httpx.HTTPStatusError as refusal:
            click.echo(f"The old node refuses: {refusal.response.text}")
        else:
            assert not differences, differences
            click.echo("The old node answers correctly.")
    else:
        click.echo(f"The old node refuses: {(cluster.folder / 'node-2.log').read_text().splitlines()[-1]}")
    for _ in NODES:
        await load.call_twice()
    await cluster.restart(2, "new")
    assert await cluster.becomes_healthy(2)
    await load.workload.finish()
    await check(cluster, load)


async def check(cluster, load):
    async def problem_of(node):
        try:
            return await load.differences(node)
        except httpx.HTTPStatusError as refusal:
            if refusal.response.status_code not in RETRYABLE:
                raise
            return refusal.response.text

    deadline = time.monotonic() + TIMEOUT_S
    for node in NODES:
        while problem := await problem_of(node):
            assert time.monotonic() < deadline, f"Node {node} differs from the replies: {problem}"
            await pause_up_to(2)
    await cluster.verify()


async def run(name, old, partitions, calls, rate, drains, starves):
    began, folder = time.monotonic(), Path(tempfile.mkdtemp(prefix="ropewalk-upgrade-"))
    for module in (tallies, wallets, orders, orders_client, echoes, trips, letters, parcels):
        shutil.copy(module.__file__, folder)
    click.echo(f"{name}: after a failure, the logs stay in {folder}.")
    arguments = WORKLOADS[name].command.format(partitions=partitions).split()
    with ExitStack() as stack:
        cluster = Cluster(folder, old, arguments, partitions, stack)
        load = Load(WORKLOADS[name](cluster))
        async with cluster.http:
            await upgrade(cluster, load, calls // load.workload.weight, rate / load.workload.weight, drains, starves)
            await downgrade_one(cluster, load)
    click.echo(f"{name}: the state agrees with the replies to all {load.calls} calls.")
    click.echo(f"{name}: {time.monotonic() - began:.0f} s")
    shutil.rmtree(folder)


@click.command(help=__doc__)
@click.argument("commit")
@click.option("--only", type=click.Choice(list(WORKLOADS)), multiple=True, help="Run only this workload.")
@click.option("--partitions", default=4, show_default=True)
@click.option("--calls", default=500, show_default=True, help="The number of calls after each step.")
@click.option("--rate", default=40, show_default=True, help="Calls a second.")
@click.option("--drain", is_flag=True, help="Drain the last old node, so that it runs beside new leaders.")
@click.option("--starve", is_flag=True, help="Pause the last old node again and again, while the second is killed.")
def main(commit, only, partitions, calls, rate, drain, starve):
    old = commits.installed(commits.resolve(commit))
    for name in only or WORKLOADS:
        asyncio.run(run(name, old, partitions, calls, rate, drain, starve))


if __name__ == "__main__":
    main()
