"""Running nodes even out each service's leaders, and then leave them alone."""

from contextlib import AsyncExitStack

from msgspec.structs import replace

from ropewalk.runtime.node.node import open_nodes
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.cluster.test_placement import cluster, virtual
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS


async def counters_at_rest(node):
    """Return how many partitions of the counters each member leads. No term may begin in two more rounds."""

    def terms(members):
        return {each.log: each.term for member in members for each in member.partitions if each.leads}

    members = await node.cluster.members()
    await passed(11)
    assert terms(await node.cluster.members()) == terms(members)
    return [sum(log.startswith("counters/") for log in member.leading) for member in members]


def test_a_service_is_evened_out_despite_even_totals():
    async def main():
        shared = SharedMemory()
        services = [COUNTERS, *(replace(COUNTERS, name=name, partitions=1) for name in ("queue", "journal"))]
        async with AsyncExitStack() as stack:
            for _ in range(3):
                opened = open_nodes(services, shared.engine(), clock_ns=virtual_loop().now_ns)
                node = (await stack.enter_async_context(opened))["counters"]
            for log, to in {"counters/2": "member-2", "queue/0": "member-3", "journal/0": "member-3"}.items():
                await node.cluster.move(log, to)
            await passed(11)
            assert await counters_at_rest(node) == [1, 1, 1]

    run_virtual(main())


@virtual
async def test_six_nodes_with_three_replicas_each_lead_one_of_six_partitions():
    async with cluster(6, replace(COUNTERS, partitions=6)) as nodes:
        await nodes.settle()
        await passed(16)
        assert await counters_at_rest(nodes[0]) == [1] * 6
