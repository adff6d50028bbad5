"""Nodes in three regions, in virtual time. Only the network takes time, so a latency counts round trips."""

import asyncio
from contextlib import asynccontextmanager

from ropewalk.errors import OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime import Bounds, Placement
from ropewalk.storage.local.shared_memory import SharedMemoryEngine
from tests.runtime.cluster.test_placement import Nodes
from tests.runtime.replicas.test_replicas import passed

TRIP_S = 0.08
REGIONS = ("eu", "us", "ap")


class DistantRpc:
    """As on a real network, a handler goes on when its caller stops waiting."""

    def __init__(self, shared, tasks, region):
        self._shared, self._tasks, self._region = shared, tasks, region.encode()

    async def ask(self, name, request, *, deadline_s):
        async def exchange():
            return await asyncio.gather(
                self._shared.ask(name, self._region + request, deadline_s=60), return_exceptions=True
            )

        task = self._tasks.create_task(exchange())
        await asyncio.wait([task], timeout=deadline_s)
        [response] = task.result() if task.done() else [OutcomeUnknown(f"{name} did not answer in time.")]
        if isinstance(response, Exception):
            raise response
        return response

    def gather(self, name, request, *, wait_s):
        return self._shared.gather(name, self._region + request, wait_s=wait_s)

    def answering(self, name, handler):
        async def answer(request):
            one_way_s = 0 if request[:2] == self._region else TRIP_S / 2
            await passed(one_way_s)
            response = await handler(request[2:])
            await passed(one_way_s)
            return response

        return self._shared.answering(name, answer)


class DistantEngine(SharedMemoryEngine):
    """Each log is led in its writer's region. A commit takes a round trip, and followers get it half of one later."""

    async def open(self, service, partition):
        storage = await super().open(service, partition)
        common = self._shared.logs[service, partition]

        async def append(payload):
            await passed(TRIP_S)
            return await common.append(payload)

        async def wait(**options):
            await common.wait(**options)
            await passed(TRIP_S / 2)

        storage.log.append, storage.log.wait = append, wait
        return storage


@asynccontextmanager
async def three_regions(service, *, replicas=3):
    """Yield a node in each region. The first is the home."""
    async with open_tasks() as tasks:
        nodes = Nodes(tasks, service, {"bounds": Bounds()})
        for number, region in enumerate(REGIONS):
            engine = nodes.engines[number] = DistantEngine(nodes.shared)
            engine.switchboard = DistantRpc(nodes.shared.switchboard, tasks, region)
            await nodes.start(number, placement=Placement(replicas, region))
        await nodes[0].cluster.set_home(None, REGIONS[0])
        await nodes.settle(copies=replicas)
        await passed(6)
        assert all(each.leads for each in nodes[0].partitions)
        yield nodes
        await nodes.stop(*nodes.running)
