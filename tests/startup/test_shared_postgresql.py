"""Web workers on one machine share a node on PostgreSQL."""

import asyncio
import subprocess
import sys
from contextlib import aclosing, asynccontextmanager
from itertools import count

import pytest

from ropewalk import App, open_shared_node
from ropewalk.storage.local.files import FolderInUse
from ropewalk.storage.urls import open_engine
from tests.cli.running import ROOT
from tests.runtime.service.test_handles import COUNTERS
from tests.startup.shop import shop
from tests.support import patient_httpx as httpx

NUMBERS = count()
KEYS = [*"abcdefgh"]


@pytest.fixture
def url_of(database, tmp_path):
    namespace = f"shared{next(NUMBERS)}"
    return lambda folder: database.url(tmp_path / folder, more=f"&namespace={namespace}&name={folder}")


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.anyio
async def test_a_worker_reaches_the_partitions_that_another_node_leads(url_of, replicas):
    other, leader, worker = shop(), shop(), shop()
    options = {"partitions": 2, "state_replicas": replicas, "ephemeral": True}
    async with (
        other.app.open(url_of("a"), **options),
        leader.app.open(url_of("b"), **options) as shared,
        worker.app.open(url_of("b"), **options) as forwarding,
    ):
        assert (shared.leads, forwarding.leads) == (True, False)
        assert not all(each.leads for node in shared.colocated.values() for each in node.partitions)
        assert await asyncio.gather(*(worker.sell.using(deadline_s=60).call(key) for key in KEYS)) == [1] * 8
        await worker.sell_all.using(deadline_s=60).call(KEYS)
        assert [await each.total.call() for each in (other, leader, worker)] == [16] * 3
        assert await worker.quadruple.using(deadline_s=60).call(3) == 12
        assert await asyncio.gather(*(worker.total.call() for _ in KEYS)) == [16] * 8
        await forwarding.refresh_topology()
        async with aclosing(worker.total.watch()) as totals:
            assert await anext(totals) == 16
            await other.sell.call("a")
            assert await anext(totals) == 17
        async with httpx.AsyncClient(transport=httpx.ASGITransport(worker.api())) as client:
            assert (await client.get("http://127.0.0.1/ops/metrics")).status_code == 200


TWO_WORKERS = """
import asyncio, os, signal, sys
import ropewalk.app.embedding.workers, ropewalk.storage.postgresql.engine
from tests.startup.shop import SHOP, app

opening = app.open(sys.argv[1], partitions=2, ephemeral=sys.argv[2] == "True")
reading, writing = os.pipe()

async def lead():
    async with opening as node:
        os.write(writing, node.cluster.name.encode())
        await asyncio.Event().wait()

async def sell(key):
    for number in range(1, 6):
        if (key, number) == ("a", 3):
            os.kill(leader, signal.SIGKILL)
        assert await SHOP.sell.using(deadline_s=60).call(key) == number

async def follow():
    os.close(writing)
    name = os.read(reading, 100).decode()
    async with opening as node:
        assert not node.leads
        await asyncio.gather(*map(sell, "abcdefgh"))
        await node.has_leader.wait()
        print(node.leads, node.cluster.name == name, await SHOP.total.call())

if not (leader := os.fork()):
    asyncio.run(lead())
elif not (follower := os.fork()):
    asyncio.run(follow())
else:
    os.close(writing)
    os.waitpid(follower, 0)
    os.kill(leader, signal.SIGKILL)
"""


@pytest.mark.parametrize("ephemeral", [False, True])
def test_a_worker_takes_over_under_the_same_name_and_each_call_counts_once(url_of, tmp_path, ephemeral):
    words = [sys.executable, "-c", TWO_WORKERS, url_of("a"), str(ephemeral)]
    assert subprocess.check_output(words, cwd=ROOT, text=True) == "True True 40\n"
    assert not [*tmp_path.glob("a/.instances/*")]


@pytest.mark.anyio
async def test_two_servers_with_one_url_are_two_ephemeral_instances(url_of, monkeypatch):
    async with App("a").open(url_of("a"), ephemeral=True) as first:
        monkeypatch.setattr(sys, "argv", [*sys.argv, "--port", "8001"])
        async with App("a").open(url_of("a"), ephemeral=True) as second:
            assert (first.leads, second.leads) == (True, True)
            assert first.cluster.name != second.cluster.name


@pytest.mark.anyio
async def test_no_process_forwards_its_calls_to_another_database(url_of, monkeypatch):
    async with App("a").open(url_of("a")):
        with pytest.raises(FolderInUse, match="another URL"):
            async with App("a").open(url_of("a").replace("namespace=", "namespace=other"), wait_s=0.01):
                pass
        with monkeypatch.context() as patch:
            patch.setenv("PGDATABASE", "other")
            with pytest.raises(FolderInUse, match="variables"):
                async with App("a").open(url_of("a"), wait_s=0.01):
                    pass


@pytest.mark.anyio
async def test_a_worker_that_stops_abandons_its_takeover(url_of):
    @asynccontextmanager
    async def never_ready(*_):
        is_taking_over.set()
        await asyncio.Event().wait()
        yield

    async def follow():
        async with open_shared_node(COUNTERS, url_of("a"), while_leading=never_ready):
            is_following.set()
            await is_taking_over.wait()

    is_following, is_taking_over = asyncio.Event(), asyncio.Event()
    async with asyncio.TaskGroup() as tasks, open_shared_node(COUNTERS, url_of("a")):
        tasks.create_task(follow())
        await is_following.wait()
    # It has released the folder.
    await open_engine(url_of("a")).close()
