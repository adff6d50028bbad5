"""A serving process frees the replicas that have moved away, although it has frozen them."""

import asyncio
import gc
import weakref

import pytest

from ropewalk import open_node
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.cluster import Placement
from ropewalk.startup.garbage_collector import GarbageCollector
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.service.test_handles import COUNTERS, added
from tests.support.waiting import until


def test_the_state_of_a_dropped_replica_is_freed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    # A captured warning would keep its error's frames, and so the replica.
    caplog.set_level("ERROR", "ropewalk")
    # How long a collection takes depends on the tests that ran before.
    monkeypatch.setattr("ropewalk.startup.garbage_collector._PAUSE_MAX_S", float("inf"))

    async def scenario() -> None:
        shared, collector, placement = SharedMemory(), GarbageCollector(), Placement(replicas=1)
        async with asyncio.timeout(60), open_node(COUNTERS, shared.engine(), placement=placement) as node:
            await node.at("visits").submit(added(1))
            cluster = node.cluster
            states = [weakref.ref(each.partition.machine) for each in cluster.partitions.values()]
            gc.freeze()
            async with (
                background_tasks(collector.free_dropped(lambda: cluster.partitions)),
                open_node(COUNTERS, shared.engine(), placement=placement) as other,
            ):
                await until(lambda: other.cluster.partitions, every_s=1)
                await cluster.drain(cluster.name, empty=True)
                await until(lambda: not any(state() is not None for state in states), every_s=1)

    try:
        run_virtual(scenario())
    finally:
        gc.unfreeze()
