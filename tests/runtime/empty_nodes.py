"""A cluster of two nodes on shared memory, of which one has all replicas and the other none."""

from contextlib import asynccontextmanager

import msgspec

from ropewalk.core.placement import RosterEntry
from ropewalk.runtime.node.node import open_nodes
from ropewalk.storage.local.shared_memory import SharedMemory


async def emptied_engine(shared):
    """Return the engine of a node that was emptied before, so that it starts without replicas."""
    engine = shared.engine()
    await engine.write_roster_entry(msgspec.json.encode(RosterEntry({}, is_emptied=True)))
    return engine


@asynccontextmanager
async def empty_node(*services, **options):
    """Yield the first service on the node without replicas."""
    shared = SharedMemory()
    async with (
        open_nodes(services, shared.engine(), **options),
        open_nodes(services, await emptied_engine(shared), **options) as nodes,
    ):
        node = nodes[services[0].name]
        assert not node.cluster.partitions
        yield node
