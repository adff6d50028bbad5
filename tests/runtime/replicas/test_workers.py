"""A node's workers share out its partitions, reach each other, and count as one node of a cluster."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from benchmarks.scale_out import players
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.unix_rpc import open_unix_mesh
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.replicas.worker import Worker
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.calls.test_remote_partition import submit_each
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.support.waiting import Wait

SERVICE = replace(COUNTERS, partitions=4)
KEYS = [f"key-{n}" for n in range(16)]


async def _no_wait(_):
    return


def _workers(count, services):
    rpc = MemoryRpcTransport()
    return [Worker(n, count, services, rpc=rpc, barrier=_no_wait, homes={}) for n in range(count)]


@pytest.mark.parametrize("count", [2, 3, 5, 16])
def test_each_partition_has_one_worker_and_their_shares_differ_by_at_most_one(count):
    services = [replace(COUNTERS, name=f"service{size}", partitions=size) for size in (4, 1, 7, 2)]
    workers = _workers(count, services)
    logs = [(each.name, number) for each in services for number in range(each.partitions)]
    owners = [[worker.number for worker in workers if worker.owns(*log)] for log in logs]
    assert {len(each) for each in owners} == {1}
    shares = Counter(number for [number] in owners)
    assert max(shares.values()) - min(shares[number] for number in range(count)) <= 1
    assert sum(worker.owns("ropewalk-console", 0) for worker in workers) == 1


def test_splits_of_an_app_and_of_its_queues_go_to_idle_workers():
    workers = _workers(8, [players.app.service()])
    sizes = {"players": 4, "players-jobs": 3, "players-workflows": 1}
    logs = [(name, number) for name, size in sizes.items() for number in range(size)]
    assert [sum(worker.owns(*log) for log in logs) for worker in workers] == [1] * 8


def test_nodes_share_an_apps_partitions_and_lead_its_queue_and_journal_apart():
    async def main():
        shared, service = SharedMemory(), players.app.service(partitions=2)
        async with AsyncExitStack() as stack:
            for _ in range(2):
                opened = open_nodes([service], shared.engine(), check=False, clock_ns=virtual_loop().now_ns)
                nodes = await stack.enter_async_context(opened)
            await passed(20)
            for member in await nodes["players"].cluster.members():
                assert sorted(log.startswith("players/") for log in member.leading) == [False, True]

    run_virtual(main())


def test_a_mesh_finds_a_name_wherever_it_is_served_now(tmp_path):
    def saying(word):
        async def answer(request):
            return word + request

        return answer

    async def run():
        a, b, c = (tmp_path / name for name in "abc")
        async with open_unix_mesh(a, [b, c]) as first, open_unix_mesh(c, [a, b]) as third:
            async with open_unix_mesh(b, [a, c]) as second, second.answering("name", saying(b"b")):
                assert await first.ask("name", b"!", deadline_s=60) == b"b!"
            assert await first.gather("name", b"", wait_s=60) == []
            with pytest.raises(Unreachable):
                await first.ask("name", b"", deadline_s=60)
            async with third.answering("name", saying(b"c")):
                assert await first.ask("name", b"!", deadline_s=60) == b"c!"
                async with open_unix_mesh(b, [a, c]) as again, again.answering("name", saying(b"b")):
                    assert await first.gather("name", b"", wait_s=60) == [b"b", b"c"]

    asyncio.run(run())


def test_a_cluster_lists_places_and_empties_a_node_with_workers_as_one():
    async def run():
        shared, clock_ns = SharedMemory(), virtual_loop().now_ns
        async with AsyncExitStack() as stack:

            async def start(name, count):
                engine = shared.engine()
                engine.member = name
                async with open_nodes([SERVICE], engine, clock_ns=clock_ns, works=False):
                    pass
                opening = [
                    open_nodes([SERVICE], engine, clock_ns=clock_ns, worker=worker)
                    for worker in (_workers(count, [SERVICE]) if count > 1 else [None])
                ]
                return [(await stack.enter_async_context(each))[SERVICE.name] for each in opening]

            async def replicas_become(counts):
                async with asyncio.timeout(600):
                    wait = Wait()
                    while {each.name: len(each.partitions) for each in await cluster.nodes()} != counts:
                        await wait.pause(0.5)

            a, b, [c] = await start("a", 2), await start("b", 3), await start("c", 1)
            cluster = c.cluster
            await replicas_become({"a": 4, "b": 4, "c": 4})
            assert [len(each.cluster.partitions) for each in [*a, *b]] == [2, 2, 2, 1, 1]
            await passed(1)
            await cluster.move(f"{SERVICE.name}/1", "b")
            assert b[1].partitions[1].leads

            await cluster.drain("a", empty=True)
            await replicas_become({"a": 0, "b": 4, "c": 4})
            assert sorted(shared.roster) == ["a", "b", "c"]
            for total, node in enumerate([*a, *b, c], 1):
                assert {(await node.call(Add(key, 1))).value for key in KEYS} == {total}

            await cluster.drain("a", drained=False)
            await replicas_become({"a": 4, "b": 4, "c": 4})
            assert [len(each.cluster.partitions) for each in a] == [2, 2]

    run_virtual(run())


def test_a_write_that_is_forwarded_in_a_batch_takes_effect_once_although_its_leader_changes():
    async def run():
        shared, clock_ns = SharedMemory(), virtual_loop().now_ns
        async with (
            open_nodes([COUNTERS], shared.engine(), clock_ns=clock_ns) as first,
            open_nodes([COUNTERS], shared.engine(), clock_ns=clock_ns) as second,
        ):
            node = first[COUNTERS.name]
            number, requests = node.partition_of("key"), node.requests_of(Add("key", 1))
            remote = RemotePartition(node.partitions[number].log_name, shared.switchboard)
            await submit_each(remote, [*requests])
            await submit_each(remote, [*requests] * 3)
            await second[COUNTERS.name].partitions[number].take_lead()
            await submit_each(remote, [*requests] * 3)
            assert (await node.get("key")).value == 7

    run_virtual(run())
