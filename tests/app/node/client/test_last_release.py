"""Clients of release 0.11.0, which had further ways to make a call, and nodes of the last release go on working."""

import asyncio
import os
import subprocess
from collections import Counter
from contextlib import ExitStack
from functools import partial
from itertools import count

import pytest

from benchmarks.harness import commits
from ropewalk.cli.launch.launcher import node_engine
from ropewalk.core.release_skew import RELEASE
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.app.node.client import last_release_reader as reader
from tests.cli.running import ROOT
from tests.harness.requirements import require_release
from tests.linearizable.deployments import OldServer
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

APP = f"{reader.__name__}:app"
WAYS = ["local reads", "frames"]


def upgrade(node):
    node.process.terminate()
    node.process.wait()
    node.installation = commits.CHECKOUT
    node.start()


@pytest.mark.second_tier
def test_a_client_leaves_local_reads_and_frames_when_its_node_is_upgraded(tmp_path):
    tree, python = require_release(commits.RELEASE_0_11)
    with ExitStack() as stack:
        node = OldServer(
            tmp_path, stack, "serve", APP, "--engine", f"sqlite:{tmp_path / 'data'}", commit=commits.RELEASE_0_11
        )
        asyncio.run(node.wait_healthy())
        clients, environment = [], os.environ | {"PYTHONPATH": str(ROOT)}
        for id, way in enumerate(WAYS):
            program = f"import {reader.__name__} as reader; reader.read_through_upgrade({node.url!r}, {way!r}, {id})"
            client = subprocess.Popen([python, "-c", program], cwd=tree, env=environment, stdout=subprocess.PIPE)
            stack.callback(stack.enter_context(client).kill)
            clients.append(client)
        assert [each.stdout.readline().decode().strip() for each in clients] == WAYS
        upgrade(node)
        assert [each.communicate(timeout=300)[0].decode() for each in clients] == [f"{RELEASE} 1\n"] * 2


@pytest.mark.third_tier
def test_forwarded_calls_take_effect_once_while_the_lead_passes_between_the_releases(tmp_path):
    require_release(commits.LAST_RELEASE)
    values, keys, urls = Counter(), count(), []

    async def post(http, path, id, **headers):
        async def answer():
            try:
                response = await http.post(f"{urls[id % len(urls)]}{path}", json={"id": id}, headers=headers)
            except httpx.TransportError:
                return None
            assert response.status_code in (200, 503, 504), response.text
            return response.is_success and response.json()

        return await until(answer)

    async def call(http, id):
        while True:
            added = await post(http, "/commands/add", id, **{"Idempotency-Key": f'"{next(keys)}"'})
            assert added["reply"] == (await post(http, "/queries/read", id))["answer"][1] == values[id] + 1
            values[id] += 1

    async def progress():
        before = values.copy()
        await until(lambda: all(values[id] >= before[id] + 5 for id in range(24)))

    async def main(stack):
        nats = LocalServers(tmp_path / "nats", [Ports(*claim_ports(3))])
        stack.callback(nats.stop_all)
        await nats.start_all()

        async def started(number):
            engine = node_engine(nats, number, tmp_path / f"node-{number}")
            node = OldServer(tmp_path, stack, "serve", APP, "--partitions", "4", "--engine", engine)
            await node.wait_healthy()
            return node

        async def leads(node):
            return any(each["leads"] for each in (await http.get(f"{node.url}/health")).json()["partitions"])

        async with httpx.AsyncClient() as http, asyncio.TaskGroup() as tasks:
            first, second = await started(0), await started(1)
            await until(partial(leads, second), every_s=0.2)
            urls[:] = [first.url]
            callers = [tasks.create_task(call(http, id)) for id in range(24)]
            await progress()
            for node, other in (second, first), (first, second):
                urls[:] = [other.url]
                await asyncio.to_thread(upgrade, node)
                await node.wait_healthy()
                await until(partial(leads, node), every_s=0.2)
                urls.append(node.url)
                await progress()
            for each in callers:
                each.cancel()

    with ExitStack() as stack:
        asyncio.run(main(stack))
