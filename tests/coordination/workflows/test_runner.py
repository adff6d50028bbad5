"""What runs the functions keeps every result: under overload, and when another node takes over."""

import asyncio
from contextlib import suppress
from datetime import date
from pathlib import Path
from typing import cast

import pytest

from ropewalk import Flow, open_node, with_workflows
from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.workflows.client import answer, start, wait_workflow, workflow
from ropewalk.coordination.workflows.replay import workflow_of
from ropewalk.coordination.workflows.service import workflow_kinds
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.workflows.moments import SHOP, Outside, noted, passed, shop
from tests.runtime.replicas.test_replicas import two_nodes
from tests.support.waiting import Wait

OUTSIDE = Outside()


async def step(number: int) -> int:
    OUTSIDE.call("step")
    return number


async def wide(flow: Flow, width: int) -> int:
    return sum(await asyncio.gather(*[flow.do(step, number, key=str(number)) for number in range(width)]))


def test_a_partition_that_is_too_busy_loses_no_result() -> None:
    OUTSIDE.calls.clear()

    async def main() -> None:
        service = with_workflows(SHOP, wide)
        bounds = Bounds(queue_requests_max=8, batch_requests_max=4)
        async with open_node(service, MemoryEngine(), bounds=bounds, check=False) as node:
            await start(node, "wide", 200, id_="r1")
            assert (await wait_workflow(node, "r1", deadline_s=60)).result == sum(range(200))
        assert len(OUTSIDE.calls) == 200, "none is called again"

    run_virtual(main())


def test_what_many_runs_note_at_the_same_time_costs_one_record() -> None:
    async def main() -> None:
        async with shop(wide) as node:
            [partition] = node.companions["shop-workflows"].replicas
            async with open_tasks() as tasks:
                for number in range(20):
                    tasks.create_task(start(node, "wide", 10, id_=f"r{number}"))
            before = partition.partition.applied.position
            for number in range(20):
                assert (await wait_workflow(node, f"r{number}")).result == 45
            assert partition.partition.applied.position - before <= 4, "200 steps and 20 ends"

    run_virtual(main())


@pytest.mark.parametrize("ends", ["cancelled", "late", "done"])
def test_a_step_that_cancels_its_own_task_is_tried_again_and_disturbs_no_other(ends: str) -> None:
    OUTSIDE.calls.clear()
    tried: list[str] = []

    async def impatient() -> None:
        tried.append(ends)
        if len(tried) % 2:
            cast("asyncio.Task[object]", asyncio.current_task()).cancel()
            if ends == "late":
                with suppress(asyncio.CancelledError):
                    await passed(1)
                raise TimeoutError
            if ends == "cancelled":
                await passed(1)

    async def slow() -> None:
        OUTSIDE.call("slow")
        await passed(5)

    async def undone(flow: Flow, _: None) -> None:
        await flow.do(step, 1, undo=lasting)
        await flow.do(impatient)
        raise Rejected("No.")

    async def lasting(_: int) -> None:
        await impatient()

    async def patient(flow: Flow, _: None) -> None:
        await flow.do(slow)

    async def main() -> None:
        async with shop(undone, patient) as node:
            await start(node, "patient", None, id_="r1")
            await start(node, "undone", None, id_="r2")
            assert (await wait_workflow(node, "r2", deadline_s=60)).state is State.COMPENSATED
            assert (await wait_workflow(node, "r1", deadline_s=60)).state is State.COMPLETED
        assert OUTSIDE.count("slow r1/slow") == 1

    run_virtual(main())


def test_a_run_goes_on_when_another_node_takes_over() -> None:
    OUTSIDE.calls.clear()

    async def slow() -> None:
        OUTSIDE.call("slow")
        await passed(5)

    async def both(flow: Flow, _: None) -> int:
        await flow.do(slow)
        return await flow.do(step, 7)

    async def main() -> None:
        async with shop(both) as node, open_tasks() as tasks:
            await start(node, "both", None, id_="r1")
            await passed(1)

            async def other() -> None:
                # The first one takes the runs back when it notices.
                with suppress(NotAccepted):
                    async with running_jobs(node, workflow_kinds([workflow_of(both)])):
                        await asyncio.Event().wait()

            taking_over = tasks.create_task(other())
            assert (await wait_workflow(node, "r1", deadline_s=60)).result == 7
            taking_over.cancel()
            said = [each.what for each in (await workflow(node, "r1")).journal]
            assert said == [What.STARTED, What.DONE, What.DONE, What.COMPLETED]
            assert OUTSIDE.count("step r1/step") in (1, 2), "it may have been under way when the first came back"

    run_virtual(main())


def test_runs_of_several_partitions_go_on_after_a_restart(tmp_path: Path) -> None:
    async def waiting(flow: Flow, number: int) -> int:
        await flow.do(step, number)
        await flow.sleep(0.01)
        return await flow.do(step, number, key="again")

    async def main() -> None:
        service = with_workflows(SHOP, waiting, partitions=3)
        async with open_node(service, SqliteEngine(tmp_path)) as node:
            for number in range(9):
                await start(node, "waiting", number, id_=f"r{number}")
            await noted(node, "r0", What.DONE, "step")
        async with open_node(service, SqliteEngine(tmp_path)) as node:
            for number in range(9):
                summary = await wait_workflow(node, f"r{number}", deadline_s=60)
                assert (summary.state, summary.result) == (State.COMPLETED, number)

    asyncio.run(main())


async def result(node: Node, id_: str) -> object:
    """What a run returns. While the lead moves, a node may say that it can't tell now."""
    wait = Wait()
    while True:
        with suppress(NotAccepted):
            return (await wait_workflow(node, id_, deadline_s=600)).result
        await wait.pause(0.1)


def test_runs_of_a_cluster_go_on_wherever_their_partitions_are_led() -> None:
    OUTSIDE.calls.clear()

    async def slow(number: int) -> int:
        OUTSIDE.call("slow")
        await passed(1.5)
        return number

    async def long(flow: Flow, steps: int) -> int:
        return sum([await flow.do(slow, number, key=str(number)) for number in range(steps)])

    async def main() -> None:
        async with two_nodes(with_workflows(SHOP, long, partitions=2)) as (first, second):
            for number in range(6):
                await start(first, "long", 10, id_=f"r{number}")
            for taker in (second, first, second):
                await passed(3)
                for leader in taker.companions["shop-workflows"].replicas:
                    await leader.take_lead()
            for number in range(6):
                assert await result(second, f"r{number}") == sum(range(10))
        assert len(OUTSIDE.counts) == 60

    run_virtual(main())


@pytest.mark.parametrize(("given", "result"), [("2027-04-01", 2027), ("soon", -1)])
def test_an_answer_is_converted_to_the_type_of_its_wait(given: str, result: int) -> None:
    async def plan(flow: Flow, otherwise: int) -> int | None:
        with suppress(Rejected):
            day = await flow.wait("day", timeout_s=600, type=date)
            return day.year if day else None
        return otherwise

    async def main() -> None:
        async with open_node(with_workflows(SHOP, plan), MemoryEngine()) as node:
            await start(node, "plan", -1, id_="r1")
            await answer(node, "r1", "day", given)
            assert (await wait_workflow(node, "r1", deadline_s=60)).result == result

    asyncio.run(main())
