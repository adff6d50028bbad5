"""The tasks of sagas are jobs of the queue: listed, paused and limited there, and rebuilt from the sagas."""

import asyncio
import shutil
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.client import read, submit
from ropewalk.coordination.sagas import TaskLimits, with_sagas
from ropewalk.coordination.sagas.client import answer, compensate, resolve, take, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.task_jobs import job_id
from ropewalk.coordination.sagas.worker import working
from ropewalk.errors import Rejected
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from ropewalk.testing.workloads.travel_services import PAID, houses
from tests.coordination.sagas.test_tasks import begin, passed


def flights(**options: Any) -> Service:
    return with_sagas(houses("flights", 2), PAID, **options)


def run(story: Callable[[Node], Coroutine[Any, Any, None]], **options: Any) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        async with open_node(flights(**options), MemoryEngine(), clock_ns=loop.now_ns) as node:
            await story(node)

    run_virtual(main())


async def job_ids(node: Node) -> list[str]:
    return sorted(each.id for each in (await read(node, jobs.ListJobs(), jobs.JobPage)).items)


def test_a_task_is_a_job_with_the_error_of_each_attempt_and_a_refusal_does_not_end_it() -> None:
    async def charge(task: TaskView) -> str:
        if task.attempts < 3:
            raise Rejected(f"No provider at attempt {task.attempts}.")
        job = await read(nodes[0], jobs.GetJob("task/t1/card/1"), jobs.JobView)
        errors.extend(each.error for each in job.attempts[:-1])
        return "charged"

    async def story(node: Node) -> None:
        nodes.append(node)
        await begin(node, "t1")
        async with working(node, {"charge": charge}):
            assert (await wait_saga(node, "t1")).state is State.COMPLETED
            await passed(1)
        [queue] = await read(node, jobs.ListQueues(), list[jobs.QueueView])
        assert (queue.name, queue.done, await job_ids(node)) == ("task:charge", 1, [])

    nodes: list[Node] = []
    errors: list[str] = []
    run(story)
    assert [f"No provider at attempt {number}." in error for number, error in enumerate(errors, 1)] == [True, True]


def test_limits_hold_over_all_callers_and_an_answer_frees_its_place_at_once() -> None:
    async def story(node: Node) -> None:
        await begin(node, "t1", "t2", "t3", "t4")
        first, second = await take(node, ["charge"], limit=9)
        assert await take(node, ["charge"]) == []
        await answer(node, first.id, "card", reply="charged")
        [third] = await take(node, ["charge"], limit=9)
        for task in (second, third):
            await answer(node, task.id, "card", reply="charged", tries=1)
        assert await take(node, ["charge"], wait_s=4) == [], "the rate is used up"
        assert len(await take(node, ["charge"], wait_s=2)) == 1

    run(story, task_limits={"charge": TaskLimits(at_once=2, rate=3, period_s=5)})


def test_a_paused_queue_hands_out_no_task_and_a_cancelled_job_comes_back() -> None:
    async def story(node: Node) -> None:
        await begin(node, "t1")
        await passed(1)
        await submit(node, jobs.PauseQueue("task:charge"))
        assert await submit(node, jobs.CancelJobs(["task/t1/card/1"])) == jobs.Changed(1)
        assert await take(node, ["charge"], wait_s=5) == []
        await submit(node, jobs.PauseQueue("task:charge", is_paused=False))
        assert [each.id for each in await take(node, ["charge"])] == ["t1"]

    run(story)


@pytest.mark.parametrize("has_worker", [False, True])
def test_the_job_of_a_resolved_task_goes_away_and_runs_nothing(has_worker: bool) -> None:
    async def charge(task: TaskView) -> str:
        handled.append(task.id)
        return "charged"

    async def story(node: Node) -> None:
        await begin(node, "t1")
        await passed(0.5)
        await compensate(node, "t1", who="ada", why="the customer called")
        await resolve(node, "t1", "card", who="ada", why="nothing was charged")
        assert await job_ids(node) == ["task/t1/card/1"]
        async with working(node, {"charge" if has_worker else "refund": charge}):
            await passed(3)
        assert (await job_ids(node), handled) == ([], [])

    handled: list[str] = []
    run(story)


def test_a_queue_that_is_new_or_lost_is_rebuilt_without_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with open_node(flights(has_workers=False), SqliteEngine(tmp_path)) as node:
            await begin(node, "t1", "t2")
            assert ([*node.companions], await take(node, ["charge"])) == (["flights-sagas"], [])
        for _ in range(2):
            async with open_node(flights(), SqliteEngine(tmp_path)) as node:
                found: list[TaskView] = []
                while len(found) < 2:
                    found += await take(node, ["charge"], limit=9, lease_s=3_600, wait_s=30)
                assert sorted(each.id for each in found) == ["t1", "t2"]
            shutil.rmtree(tmp_path / "flights-jobs")

    asyncio.run(main())
    assert "has no data" not in caplog.text


@pytest.mark.parametrize(
    "options",
    [
        {"task_limits": {"charge": TaskLimits(at_once=-1)}},
        {"task_limits": {"charge": TaskLimits(rate=1, period_s=0)}},
        {"task_limits": {"charge": 5}},
        {"task_limits": {"": TaskLimits()}},
        {"task_limits": {"charge": TaskLimits()}, "has_workers": False},
    ],
)
def test_invalid_limits_are_refused_at_definition(options: dict[str, Any]) -> None:
    with pytest.raises(Rejected):
        flights(**options)


def test_a_job_names_its_saga_however_long_the_name_of_its_step_is() -> None:
    ids = {job_id("t1", "s" * 2_000, tries) for tries in (1, 2)}
    assert [each.startswith("task/t1/") and len(each) < 1_024 for each in ids] == [True, True]
