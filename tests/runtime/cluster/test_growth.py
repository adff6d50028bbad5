"""Every node and worker opens the partitions that an online split adds: while it serves, and at each later start."""

import asyncio
import shutil
from contextlib import AsyncExitStack
from functools import partial

import pytest

from ropewalk import open_engine, open_node
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.core.partitioning import count_of
from ropewalk.errors import Damaged, NotAccepted, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime import Placement
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import MemoryRpcTransport
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.state_machine.spanning_commands.test_count import app, visit, visits
from tests.cli.running import ropewalk
from tests.runtime.cluster.test_placement import cluster as simulated_cluster
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.replicas.test_replicas import passed
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.test_checkpoint_archive import cluster  # noqa: F401
from tests.support.splitting import begin_split, split, wait_for_split
from tests.support.waiting import until

SERVICE = app.service()
KEYS = [f"page-{number}" for number in range(24)]


async def visit_all(node):
    """Add a visit to each page through a node, and return the distinct counts."""
    with app.using_backend(EmbeddedBackend(node)):
        return {await visit.call(key) for key in KEYS}


def in_memory(engine):
    return open_node(app.service(), engine, clock_ns=virtual_loop().now_ns, check=False)


class LimitedEngine(MemoryEngine):
    """An engine that has room for only some logs."""

    logs_max = 100

    async def open(self, service, partition):
        if partition >= self.logs_max:
            raise NotAccepted("Too many open files.")
        return await super().open(service, partition)


def test_a_second_process_gets_the_same_results_in_a_split():
    async def main():
        async with open_node(SERVICE, MemoryEngine()) as node:
            assert await visit_all(node) == {1}
            await split(node, partitions=3)
            assert await visit_all(node) == {2}
        assert [each.second_opinion.unavailable for each in node.replicas] == [""] * 3

    asyncio.run(main())


def test_a_split_folder_opens_with_any_number_that_it_has_had(tmp_path):
    def opened(partitions):
        return open_node(app.service(partitions=partitions), open_engine(f"sqlite:{tmp_path}"))

    async def main():
        async with opened(2) as node:
            await visit_all(node)
            await split(node, partitions=3)
            await split(node, partitions=5)
        for count, partitions in enumerate([None, 2, 3, 5], 2):
            async with opened(partitions) as node:
                assert [each.partition for each in health_of(node).partitions if each.leads] == [*range(5)]
                assert await visit_all(node) == {count}
        for partitions in (1, 6):
            with pytest.raises(Rejected, match=f"has 5 partitions, but was started with {partitions}"):
                await opened(partitions).__aenter__()

    asyncio.run(main())


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_a_folder_that_has_lost_a_partition_does_not_open(tmp_path, lost):
    async def main():
        async with app.open(f"sqlite:{tmp_path}") as node:
            await split(node, partitions=3)
        shutil.rmtree(tmp_path / "visits" / f"{lost:04}")
        assert f"visits/{lost}: All its data is missing" in ropewalk("audit", str(tmp_path)).stdout
        for _ in range(2):
            with pytest.raises(Damaged, match=f"visits/{lost} is empty"):
                await app.open(f"sqlite:{tmp_path}").__aenter__()

    asyncio.run(main())


@virtual
async def test_a_split_goes_on_after_a_crash_at_any_turn_of_the_loop():
    async def crash_after(turns, engine):
        async with in_memory(engine) as node, open_tasks() as tasks:
            await visit_all(node)
            tasks.create_task(split(node, partitions=3))
            await node.topology.wait_until(lambda: node.topology.logs > 1)
            for _ in range(turns):
                await asyncio.sleep(0)
            opened.add(len(node.partitions))
            raise InterruptedError

    opened = set()
    for turns in range(25):
        with pytest.raises(InterruptedError):
            await crash_after(turns, engine := MemoryEngine())
        async with in_memory(engine) as node:
            await wait_for_split(node)
            assert (len(node.partitions), await visit_all(node)) == (3, {2})
    assert opened == {1, 2, 3}


@virtual
async def test_a_log_that_cannot_be_opened_is_reported_and_delays_only_the_split():
    engine = LimitedEngine()
    engine.logs_max = 2
    async with in_memory(engine) as node:
        await begin_split(node, partitions=4)
        assert await visit_all(node) == {1}
    async with in_memory(engine) as node:
        await passed(5)
        assert await visit_all(node) == {2}
        assert any("can't open visits/2. Too many open files." in each for each in health_of(node).warnings)
        engine.logs_max = 4
        await wait_for_split(node)
        assert await visit_all(node) == {3}
        assert not any("visits/2" in each for each in health_of(node).warnings)


@virtual
async def test_a_log_that_is_lost_before_the_switch_is_not_begun_again():
    engine = LimitedEngine()
    engine.logs_max = 2
    async with in_memory(engine) as node:
        await begin_split(node, partitions=3)
        await passed(5)
    del engine._opened["visits", 1]
    with pytest.raises(Damaged, match="visits/1 is empty"):
        await in_memory(engine).__aenter__()


@virtual
async def test_each_worker_leads_its_share_of_the_new_partitions_also_if_it_starts_late():
    service, engine, rpc = app.service(), MemoryEngine(), MemoryRpcTransport()

    async def start(number):
        worker = Worker(number, 3, [service], rpc=rpc, barrier=lambda _: passed(0), homes={})
        opening = partial(open_nodes, clock_ns=virtual_loop().now_ns, check=False, worker=worker)
        return (await stack.enter_async_context(opening([service], engine)))[app.name]

    async with AsyncExitStack() as stack:
        nodes = [await start(0), await start(1)]
        await visit_all(nodes[0])
        await begin_split(nodes[0], partitions=5)
        await passed(3)
        nodes.append(await start(2))
        await wait_for_split(nodes[0])
        assert [[each.identity.partition for each in node.local_replicas] for node in nodes] == [[0, 3], [1, 4], [2]]
        assert [await visit_all(node) for node in nodes] == [{2}, {3}, {4}]


def test_processes_that_share_a_folder_follow_a_split_and_take_it_over(tmp_path):
    async def main():
        (second, visit_second), (third, visit_third), engine = visits(), visits(), f"sqlite:{tmp_path}"
        is_open, stops = asyncio.Event(), asyncio.Event()

        async def lead():
            async with app.open(engine):
                is_open.set()
                await stops.wait()

        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            leading = tasks.create_task(lead())
            await is_open.wait()
            async with second.open(engine) as follower:
                assert {await visit_second.call(key) for key in KEYS} == {1}
                await split(follower, partitions=3)
                assert {await visit_second.call(key) for key in KEYS} == {2}
                stops.set()
                await leading
                assert {await visit_second.call(key) for key in KEYS} == {3}
                async with third.open(engine, partitions=3) as late:
                    assert late.partitioning == follower.partitioning
                    await split(follower, partitions=4)
                    await late.wait_for_partitions(3)
                    assert {await visit_third.call(key) for key in KEYS} == {4}

    asyncio.run(main())


@virtual
async def test_three_nodes_begin_the_new_logs_in_turn():
    async with simulated_cluster(3, app.service()) as nodes:
        await split(nodes[1], partitions=6)
        await nodes.settle()
        assert [sum(each.leads for each in nodes[number].local_replicas) for number in range(3)] == [2, 2, 2]
        assert {each.partition.term for each in nodes[0].local_replicas} == {1}


@virtual
async def test_a_split_reaches_nodes_that_lack_partition_0_were_down_or_join_later():
    async with simulated_cluster(5, app.service(), placement=Placement(replicas=3)) as nodes:
        first = nodes[0].cluster.placement["visits/0"]
        absent, down = [number for number, load in nodes.loads().items() if not load]
        await visit_all(nodes[absent])
        await nodes.stop(down)
        await split(nodes[absent], partitions=7)
        await nodes.start(down)
        assert count_of(nodes[down].partitioning) == 7
        await nodes.settle()
        assert nodes[0].cluster.placement["visits/0"] == first
        await nodes.start(5)
        assert len(nodes[5].partitions) == 7
        await nodes.settle()
        assert min(nodes.loads().values()) > 0
        await nodes.stop(*range(6))
        await nodes.start(*range(5, -1, -1))
        assert [await visit_all(nodes[number]) for number in range(6)] == [{count} for count in range(2, 8)]
        assert all(each.is_equal and len(each.digests) == 3 for each in await nodes[0].cluster.verify())


@virtual
async def test_a_node_that_has_only_the_lost_partition_does_not_begin_it_again():
    async with simulated_cluster(2, app.service(), placement=Placement(replicas=1)) as nodes:
        await split(nodes[0], partitions=2)
        [owner] = [number for number in range(2) if "visits/1" in nodes[number].cluster.partitions]
        await nodes.stop(owner)
        del nodes.shared.logs["visits", 1], nodes.shared.storages["visits", 1]
        await nodes.start(owner)
        await passed(30)
        assert any("visits/1 is empty" in each for each in nodes[owner].cluster.warnings)
        assert nodes.copies() == {"visits/0": 1}


def test_refreshes_share_requests_and_fail_without_a_leader():
    async def main():
        async with simulated_cluster(2, app.service(), placement=Placement(replicas=1)) as nodes:
            absent, owner = sorted(range(2), key=nodes.loads().get)
            partition = nodes[owner].replicas[0].partition
            before = partition.applied.position
            await asyncio.gather(*[nodes[absent].refresh_topology() for _ in range(100)])
            assert 1 <= partition.applied.position - before <= 2
            await nodes.stop(owner)
            with pytest.raises(NotAccepted, match="visits/0"):
                await nodes[absent].refresh_topology(deadline_s=1)

    run_virtual(main())


def test_nodes_of_a_real_engine_open_the_new_logs(cluster):  # noqa: F811
    def opened(name, partitions=None):
        return open_node(app.service(partitions=partitions), cluster.engine(name))

    async def main():
        async with asyncio.timeout(180):
            async with opened("a") as a, opened("b") as b:
                await visit_all(a)
                await split(b, partitions=3)
                assert await visit_all(a) == {2}
                await until(lambda: len(a.local_replicas) + len(b.local_replicas) >= 6)
            async with opened("b"), opened("c", 3) as c:
                assert (len(c.local_replicas), await visit_all(c)) == (3, {3})

    asyncio.run(main())
