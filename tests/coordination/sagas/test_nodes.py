"""Workers of several nodes: each task is done by one, also when another node leads."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from ropewalk.coordination.sagas.client import keep, take, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.task_leases import extend_soon
from ropewalk.coordination.sagas.worker import working
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from ropewalk.testing.workloads.travel_services import PAID, travel
from tests.coordination.sagas.test_tasks import begin, passed
from tests.runtime.replicas.test_replicas import BOUNDS

PATIENT = replace(PAID, steps=[replace(PAID.steps[0], timeout_s=None), *PAID.steps[1:]])


@asynccontextmanager
async def two_nodes(service: Service) -> AsyncIterator[tuple[Node, Node]]:
    loop, shared = asyncio.get_running_loop(), SharedMemory()
    assert isinstance(loop, VirtualLoop)
    async with (
        open_node(service, shared.engine(), bounds=BOUNDS, clock_ns=loop.now_ns) as first,
        open_node(service, shared.engine(), bounds=BOUNDS, clock_ns=loop.now_ns) as second,
    ):
        yield first, second


async def lead_all(node: Node) -> None:
    for leader in (*node.companions["flights-sagas"].replicas, *node.companions["flights-jobs"].replicas):
        await leader.take_lead()


def test_workers_of_all_nodes_share_the_tasks_and_keep_theirs_when_the_lead_moves() -> None:
    begun: Counter[str] = Counter()

    async def charge(task: TaskView) -> str:
        begun[task.id] += 1
        await passed(8)
        return "charged"

    async def main() -> None:
        async with (
            two_nodes(travel(PATIENT, partitions=2)) as (first, second),
            working(first, {"charge": charge}, at_once=2),
            working(second, {"charge": charge}, at_once=2),
            asyncio.timeout(300),
        ):
            ids = [f"t{number}" for number in range(12)]
            await begin(first, *ids)
            for leader in (second, first, second):
                await passed(5)
                await lead_all(leader)
            for id_ in ids:
                assert (await wait_saga(second, id_, deadline_s=60)).state is State.COMPLETED
            assert begun == dict.fromkeys(ids, 1)

    run_virtual(main())


def test_a_task_that_was_taken_at_one_node_is_kept_and_given_back_at_another() -> None:
    async def main() -> None:
        async with two_nodes(travel()) as (first, second):
            await begin(first, "t1")
            [task] = await take(first, ["charge"], lease_s=10, wait_s=5)
            await passed(8)
            await keep(second, [task.name], lease_s=10)
            assert await take(second, ["charge"], wait_s=8) == []
            await keep(second, [task.name], lease_s=0.001)
            assert [each.name for each in await take(first, ["charge"], wait_s=1)] == [task.name]

    run_virtual(main())


def test_a_program_for_one_node_extends_and_gives_back_its_tasks_on_any_node_of_a_cluster() -> None:
    async def main() -> None:
        async with two_nodes(travel()) as nodes:
            await begin(nodes[0], "t1")
            for node, other in (nodes, reversed(nodes)):
                [task] = await take(node, ["charge"], lease_s=10, wait_s=5)
                await passed(8)
                extend_soon(node, [task.name], lease_s=10)
                assert await take(other, ["charge"], wait_s=8) == []
                extend_soon(node, [task.name], lease_s=30)
                extend_soon(node, [task.name], lease_s=0.001)
                assert [each.name for each in await take(other, ["charge"], lease_s=1, wait_s=1)] == [task.name]

    run_virtual(main())
