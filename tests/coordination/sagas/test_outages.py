"""A worker whose function raises: the task waits a second, then longer each time, and gets over an outage."""

import asyncio
from itertools import pairwise

import msgspec

from ropewalk.coordination.sagas.client import wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.runtime.node.node import Node
from ropewalk.testing.workloads.travel_services import PAID
from tests.coordination.sagas.test_tasks import begin, in_virtual_time


def test_a_task_that_fails_is_tried_again_after_growing_pauses_and_gets_over_an_outage() -> None:
    seen: list[tuple[int, float]] = []

    async def charge(task: TaskView) -> str:
        now_s = asyncio.get_running_loop().time()
        seen.append((task.attempts, now_s))
        if now_s < seen[0][1] + 90:
            raise ConnectionError("the provider does not answer")
        return "charged"

    async def story(node: Node) -> None:
        await begin(node, "t1")
        async with working(node, {"charge": charge}):
            assert (await wait_saga(node, "t1", deadline_s=300)).state is State.COMPLETED
        assert [attempts for attempts, _ in seen] == list(range(1, len(seen) + 1))
        pauses = [later - earlier for (_, earlier), (_, later) in pairwise(seen)]
        for pause, least in zip(pauses, [1, 2, 4, 8, 16, 30, 30, 30], strict=False):
            assert least <= round(pause, 9) <= 1.25 * least + 0.1

    card = msgspec.structs.replace(PAID.steps[0], timeout_s=None)
    in_virtual_time(story, msgspec.structs.replace(PAID, steps=[card]))


def test_what_a_worker_can_not_do_is_offered_again_with_the_same_key() -> None:
    keys: list[str] = []

    async def charge(task: TaskView) -> object:
        keys.append(task.key)
        if len(keys) < 3:
            raise ConnectionError("the provider does not answer")
        return object() if len(keys) == 3 else "charged"

    async def story(node: Node) -> None:
        await begin(node, "t1")
        async with working(node, {"charge": charge}, lease_s=1):
            assert (await wait_saga(node, "t1", deadline_s=60)).state is State.COMPLETED
        assert keys == ["t1/card/1"] * 4, "an answer that can't be written is none"

    in_virtual_time(story)
