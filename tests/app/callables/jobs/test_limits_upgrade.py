"""Limits of tenants on a NATS cluster that is upgraded from the last release, node by node."""

import asyncio
import signal
from collections import Counter
from contextlib import ExitStack
from itertools import count

import pytest

from benchmarks.harness.commits import LAST_RELEASE
from tests.harness.requirements import require_release
from tests.rolling_upgrade.cluster import NODES, Cluster
from tests.support.waiting import until

PROGRAM = """
from ropewalk import App

app = App("claims")

@app.job(per="tenant")
def extract(tenant: str) -> None: ...

@app.command(partition_by="tenant")
def set_plan(tenant: str, at_once: int) -> None:
    extract.limit(tenant, at_once=at_once)
"""


@pytest.mark.third_tier
def test_each_limit_that_is_set_during_an_upgrade_holds(tmp_path):
    (tmp_path / "claims.py").write_text(PROGRAM)
    numbers, held = count(), []

    async def hold_tenants(cluster, node):
        for tenant in [f"tenant {next(numbers)}" for _ in range(8)]:
            await cluster.send(node, "/commands/set_plan", {"tenant": tenant, "at_once": 0}, tenant)
            held.append(tenant)

    async def states(cluster):
        return Counter(each["state"] for each in (await cluster.send(1, "/jobs?limit=1000"))["items"])

    async def upgrade(cluster):
        await cluster.servers.start_all()
        for node in NODES:
            cluster.start(node, "old")
        for node in NODES:
            assert await cluster.becomes_healthy(node)
        await cluster.send(0, "/job-runs/extract", {"tenant": "free"}, "before")
        for node in NODES:
            await cluster.restart(node, "new", signal.SIGKILL if node == 1 else signal.SIGTERM)
            assert await cluster.becomes_healthy(node)
            await hold_tenants(cluster, node)
            await cluster.verify(awaits_logs=False)
        await cluster.restart(0, "new", signal.SIGKILL)
        assert await cluster.becomes_healthy(0)
        for tenant in *held, "free":
            await cluster.send(0, "/job-runs/extract", {"tenant": tenant}, f"job of {tenant}")

        async def has(**expected):
            return await states(cluster) == expected

        await until(lambda: has(waiting=len(held), done=2), every_s=0.2)
        for tenant in held:
            await cluster.send(0, "/commands/set_plan", {"tenant": tenant, "at_once": 1}, f"{tenant} has paid")
        await until(lambda: has(done=len(held) + 2), every_s=0.2)
        await cluster.verify()

    async def main():
        with ExitStack() as stack:
            arguments = ["serve", "claims:app", "--partitions", "4"]
            cluster = Cluster(tmp_path, require_release(LAST_RELEASE), arguments, 4, stack)
            async with cluster.http:
                await upgrade(cluster)

    asyncio.run(main())
