"""`prove --nodes 5` empties and refills nodes, and counts the replicas that moved."""

from random import Random
from types import SimpleNamespace

import msgspec

from ropewalk.cli.proving.chaos.moves import ReplicaChurn
from ropewalk.runtime import Placement
from tests.runtime.cluster.test_placement import SERVICE, cluster, virtual


@virtual
async def test_a_node_is_emptied_before_a_fault_and_has_its_share_again_at_the_end():
    async with cluster(2, msgspec.structs.replace(SERVICE, partitions=2), placement=Placement(replicas=1)) as nodes:
        asked = nodes[0].cluster

        async def view():
            return msgspec.to_builtins({"members": await asked.nodes(), "placement": asked.placement})

        async def drain(name, *, empty):
            await asked.drain(name, drained=empty, empty=empty)

        churn = ReplicaChurn(SimpleNamespace(view=view, drain=drain), Random(0))
        await churn.settle()
        await churn.begin_move()
        await nodes.settle(copies=1)
        assert sorted(nodes.loads().values()) == [0, 2]
        await churn.settle()
        assert (nodes.loads(), churn.moved) == ({0: 1, 1: 1}, 2)
