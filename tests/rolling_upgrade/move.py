"""Move a loaded server from SQLite to three nodes on NATS, as the manual says: python -m tests.rolling_upgrade.move.

Each call must take effect exactly once, and a retry on the cluster must get the reply of the old server.
It prints how long each step took, and the longest wait of a caller.
"""

import asyncio
import shutil
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from benchmarks.harness import commits
from tests.rolling_upgrade import visits
from tests.rolling_upgrade.__main__ import CALLERS, Load
from tests.rolling_upgrade.cluster import NODES, STOP_S, TIMEOUT_S, Cluster

ROWS_AT_ONCE = 2_000
CALLS = 300
RATE = 200


class Visits:
    def __init__(self, cluster):
        self.cluster = cluster

    async def call(self, node, number):
        return (await self.cluster.send(node, "/commands/visit", {"id": number}, f"visit-{number}"))["reply"]


@contextmanager
def timed(step):
    began = time.monotonic()
    yield
    click.echo(f"{step}: {time.monotonic() - began:.1f} s")


async def move(cluster, rows):
    async def ropewalk(*words):
        with timed(words[0]):
            process = cluster.spawn(words[0], "new", "-m", "ropewalk", *words)
            assert await asyncio.to_thread(process.wait, TIMEOUT_S) == 0

    await cluster.servers.start_all()
    cluster.releases = dict.fromkeys(NODES, "new")
    cluster.start(0, "new", engine="sqlite:data")
    for first in range(0, rows, ROWS_AT_ONCE):
        await cluster.send(0, "/commands/register", {"first": first, "count": ROWS_AT_ONCE}, f"register-{first}")
    load = Load(Visits(cluster))
    async with asyncio.TaskGroup() as callers:
        for _ in range(CALLERS):
            callers.create_task(load.run(RATE))
        await load.until_called(CALLS)
        with timed("stop"):
            cluster.processes[0].terminate()
            assert await asyncio.to_thread(cluster.processes[0].wait, STOP_S) == 0
        await ropewalk("backup", "last.backup", "--engine", "sqlite:data")
        await ropewalk("restore", "last.backup", "--engine", cluster.engine(0))
        with timed("start"):
            cluster.start(0, "new")
            assert await cluster.becomes_healthy(0)
        await ropewalk("resume", "--url", cluster.urls[0])
        for node in NODES[1:]:
            cluster.start(node, "new")
        for node in NODES[1:]:
            assert await cluster.becomes_healthy(node)
        await load.until_called(CALLS)
        load.is_running = False
    click.echo(f"The longest of {load.calls} calls took {load.longest_s:.1f} s.")
    for node in NODES:
        await load.retry_earlier_calls(node)
        assert (await cluster.send(node, "/queries/totals", {}))["answer"] == [rows, load.calls]


async def run(rows):
    folder = Path(tempfile.mkdtemp(prefix="ropewalk-move-"))
    shutil.copy(visits.__file__, folder)
    click.echo(f"After a failure, the logs stay in {folder}.")
    with ExitStack() as stack:
        cluster = Cluster(folder, commits.CHECKOUT, ["serve", "visits:app"], 1, stack)
        async with cluster.http:
            await move(cluster, rows)
    shutil.rmtree(folder)


@click.command(help=__doc__)
@click.option("--rows", default=100_000, show_default=True, help=f"A multiple of {ROWS_AT_ONCE}.")
def main(rows):
    asyncio.run(run(rows))


if __name__ == "__main__":
    main()
