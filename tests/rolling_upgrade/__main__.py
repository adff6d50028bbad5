"""Upgrade three nodes in turn under load: python -m tests.rolling_upgrade COMMIT.

Every call must take effect exactly once, with its timer, job and workflow, and the replicas must agree.
Then an old node is started again. It must refuse the new data or answer correctly, and must not harm the cluster.
"""

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import click

from benchmarks import commits
from ropewalk.host.system import end_with_parent, free_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests import patient_httpx as httpx
from tests.rolling_upgrade import tallies
from tests.waiting import pause, pause_up_to, until

NODES = range(3)
CALLERS = 8
TIMEOUT_S = 240


class Cluster:
    def __init__(self, folder, partitions, stack):
        self.folder, self.partitions, self.stack = folder, partitions, stack
        ports = iter(free_ports(12))
        self.servers = LocalServers(folder, [Ports(next(ports), next(ports), next(ports)) for _ in NODES])
        stack.callback(self.servers.stop_all)
        self.ports = list(ports)
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        self.processes = {}
        self.http = httpx.AsyncClient(trust_env=False)
        self.calls, self.longest_s, self.is_loaded = 0, 0.0, True

    def start(self, node, tree):
        engine = f"nats://{','.join(self.servers.addresses)}?folder={self.folder}/node-{node}&name=node-{node}"
        arguments = ["serve", "tallies:app", "--engine", engine, "--port", str(self.ports[node])]
        with (self.folder / f"node-{node}.log").open("a") as log:
            process = self.processes[node] = subprocess.Popen(
                [sys.executable, "-m", "ropewalk", *arguments],
                cwd=self.folder,
                env=os.environ | {"PYTHONPATH": str(tree), "TALLY_PARTITIONS": str(self.partitions)},
                stdout=log,
                stderr=log,
                preexec_fn=end_with_parent(),
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    async def stop(self, node):
        self.processes[node].terminate()
        await asyncio.to_thread(self.processes[node].wait, TIMEOUT_S)

    async def becomes_healthy(self, node, timeout_s=TIMEOUT_S):
        deadline = time.monotonic() + timeout_s
        while self.processes[node].poll() is None and time.monotonic() < deadline:
            with suppress(httpx.TransportError):
                if (await self.http.get(f"{self.urls[node]}/health")).is_success:
                    return True
            await pause_up_to(0.4)
        return False

    async def call(self):
        """Send one command, and retry it on the next node as a load balancer would."""
        node = number = self.calls = self.calls + 1
        began = time.monotonic()
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                with suppress(httpx.TransportError):
                    response = await self.http.post(
                        f"{self.urls[node % 3]}/commands/begin",
                        json={"owner": "call", "number": number},
                        headers={"Idempotency-Key": f"call-{number}"},
                    )
                    if response.is_success:
                        break
                    assert response.status_code in (429, 503, 504), response.text
                node += 1
                await pause()
        self.longest_s = max(self.longest_s, time.monotonic() - began)

    async def load(self, rate):
        while self.is_loaded:
            await asyncio.gather(self.call(), pause_up_to(2 * CALLERS / rate))

    async def until_called(self, count):
        last = self.calls + count
        await until(lambda: self.calls >= last)

    async def counts(self, node):
        """Return the number of calls that each kind of work has counted once, or None for a refusal."""
        url = f"{self.urls[node]}/queries/counted_once"
        return {
            kind: (await self.http.post(url, json={"owner": kind})).json().get("answer") for kind in tallies.KINDS
        }

    async def check(self):
        deadline = time.monotonic() + TIMEOUT_S
        for node in NODES:
            while (counts := await self.counts(node)) != dict.fromkeys(tallies.KINDS, self.calls):
                assert time.monotonic() < deadline, f"{self.calls} calls, but node {node} counts {counts}"
                await pause_up_to(2)
        command = [sys.executable, "-m", "ropewalk", "verify", "--url", self.urls[0]]
        while status := await asyncio.to_thread(subprocess.call, command, timeout=TIMEOUT_S):
            assert status == os.EX_TEMPFAIL
            assert time.monotonic() < deadline


async def upgrade(cluster, old, calls, rate):
    await cluster.servers.start_all()
    for node in NODES:
        cluster.start(node, old)
    for node in NODES:
        assert await cluster.becomes_healthy(node)
    async with asyncio.TaskGroup() as callers:
        for _ in range(CALLERS):
            callers.create_task(cluster.load(rate))
        await cluster.until_called(calls)
        for node in NODES:
            cluster.longest_s = 0.0
            await cluster.stop(node)
            cluster.start(node, commits.ROOT)
            assert await cluster.becomes_healthy(node)
            await cluster.until_called(calls)
            click.echo(f"node-{node} is upgraded: {cluster.calls} calls, the longest took {cluster.longest_s:.1f} s")
        cluster.is_loaded = False
    await cluster.check()


async def downgrade_one(cluster, old):
    await cluster.stop(2)
    cluster.start(2, old)
    if await cluster.becomes_healthy(2, timeout_s=30):
        counts = await cluster.counts(2)
        assert set(counts.values()) <= {cluster.calls, None}, counts
        click.echo(f"The old node answers {counts}")
    else:
        click.echo(f"The old node refuses: {(cluster.folder / 'node-2.log').read_text().splitlines()[-1]}")
    for _ in NODES:
        await cluster.call()
    await cluster.stop(2)
    cluster.start(2, commits.ROOT)
    assert await cluster.becomes_healthy(2)
    await cluster.check()


@click.command(help=__doc__)
@click.argument("commit")
@click.option("--partitions", default=4, show_default=True)
@click.option("--calls", default=500, show_default=True, help="The number of calls after each step.")
@click.option(
    "--rate", default=40, show_default=True, help="Calls a second, each with a timer, a job and a workflow."
)
def main(commit, partitions, calls, rate):
    old = commits.tree_of(commits.resolve(commit))
    folder = Path(tempfile.mkdtemp(prefix="ropewalk-upgrade-"))
    shutil.copy(tallies.__file__, folder)
    click.echo(f"After a failure, the logs stay in {folder}.")

    async def run():
        with ExitStack() as stack:
            cluster = Cluster(folder, partitions, stack)
            async with cluster.http:
                await upgrade(cluster, old, calls, rate)
                await downgrade_one(cluster, old)
            click.echo(f"All {cluster.calls} calls took effect exactly once.")

    asyncio.run(run())
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
