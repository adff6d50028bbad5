"""Runs on the job queue: parking, tries, steps that are jobs or children, schedules, remote workers and traces."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any

import pytest

from ropewalk import Flow, open_node, with_workflows
from ropewalk.coordination.jobs import JobKind, LeasedJob, QueueSettings, running_jobs, with_jobs
from ropewalk.coordination.jobs.client import read
from ropewalk.coordination.jobs.messages import ListQueues, QueueView
from ropewalk.coordination.jobs.service import JOB_KINDS, RUNS_JOBS
from ropewalk.coordination.workflows import answer, cancel, job_step, retry, start, wait_workflow, workflow_schedule
from ropewalk.coordination.workflows.client import workflow, workflows
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Rejected
from ropewalk.http import serving
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.extensions import extend
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.coordination.workflows.moments import SHOP, noted, passed, shop
from tests.support import patient_httpx as httpx
from tests.support.spans import collected


@asynccontextmanager
async def opened(service: Service) -> AsyncIterator[Node]:
    async with open_node(service, MemoryEngine(), clock_ns=virtual_loop().now_ns, check=True) as node:
        yield node


async def jobs_left(node: Node) -> int:
    return sum(each.waiting + each.running for each in await read(node, ListQueues(), list[QueueView]))


async def echo(given: int) -> int:
    return given


def test_a_waiting_run_has_no_job_and_a_start_does_not_replay_it() -> None:
    begun: list[str] = []

    async def patient(flow: Flow, _: None) -> object:
        begun.append(flow.id)
        return await flow.wait("go", timeout_s=600)

    async def main() -> None:
        engine = MemoryEngine()
        async with shop(patient, engine=engine) as node:
            await start(node, "patient", None, id_="r")
            await passed(1)
            assert await jobs_left(node) == 0
        async with shop(patient, engine=engine) as node:
            await passed(60)
            assert begun == ["r"]
            await answer(node, "r", "go", 7)
            assert (await wait_workflow(node, "r")).result == 7

    run_virtual(main())


def test_a_run_with_many_short_sleeps_is_replayed_only_while_it_is_short() -> None:
    begun: list[str] = []

    async def restless(flow: Flow, _: None) -> None:
        begun.append(flow.id)
        for number in range(100):
            await flow.sleep(0.05, key=str(number))

    async def main() -> None:
        async with shop(restless) as node:
            await start(node, "restless", None, id_="r")
            assert (await wait_workflow(node, "r")).state is State.COMPLETED
        assert len(begun) < 20

    run_virtual(main())


def test_tries_and_pauses_hold_across_restarts_and_each_error_is_shown() -> None:
    tried_s: list[float] = []

    async def charge() -> None:
        tried_s.append(virtual_loop().time())
        raise OSError(f"down {len(tried_s)}")

    async def order(flow: Flow, _: None) -> None:
        await flow.do(charge, tries=3, pause_s=10)

    async def main() -> None:
        engine = MemoryEngine()
        for _ in range(5):
            async with shop(order, engine=engine) as node:
                await start(node, "order", None, id_="r")
                await passed(7)
                view = await workflow(node, "r")
        assert [round(each - tried_s[0]) for each in tried_s] == [0, 10, 30]
        assert [(each.what, each.value, each.why) for each in view.journal if each.step] == [
            (What.ATTEMPT_FAILED, 1, "OSError: down 1"),
            (What.ATTEMPT_FAILED, 2, "OSError: down 2"),
            (What.GAVE_UP, None, "Failed 3 times: OSError: down 3"),
        ]

    run_virtual(main())


def test_steps_that_are_jobs_keep_their_queues_limit_and_a_failed_undo_can_be_retried() -> None:
    running, most, recalled = [0], [0], []

    async def send(_: object, job: LeasedJob) -> bytes:
        running[0] += 1
        most[0] = max(most[0], running[0])
        await passed(1)
        running[0] -= 1
        if job.arguments == b"9":
            raise Rejected("no such address")
        return job.arguments

    async def recall(_: object, job: LeasedJob) -> bytes:
        recalled.append(job.arguments)
        if len(recalled) == 1:
            raise OSError("down")
        return b"null"

    mail, recalls = JobKind(QueueSettings("mail", at_once=2), send), JobKind(QueueSettings("recall", tries=1), recall)

    async def letters(flow: Flow, last: int) -> list[int]:
        sent = await asyncio.gather(*[flow.do(job_step(mail), each, key=str(each)) for each in range(5)])
        await flow.do(job_step(mail), 7, key="undone", undo=job_step(recalls))
        return [*sent, await flow.do(job_step(mail), last, undo=job_step(recalls))]

    async def main() -> None:
        async with opened(with_workflows(with_jobs(SHOP, mail, recalls), letters)) as node:
            await start(node, "letters", 5, id_="a")
            await start(node, "letters", 9, id_="b")
            assert (await wait_workflow(node, "a")).result == [0, 1, 2, 3, 4, 5]
            assert (await wait_workflow(node, "b")).stuck == "mail/undone can't be undone: Failed once: OSError: down"
            await retry(node, "b", who="ada")
            summary = await wait_workflow(node, "b")
            assert (summary.state, summary.why) == (State.COMPENSATED, "mail: no such address")
        assert (most, recalled) == ([2], [b"7", b"7"])

    run_virtual(main())


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_child_gives_its_result_or_is_cancelled_and_undone_before_its_parent(is_cancelled: bool) -> None:
    undone: list[int] = []

    async def undo(given: int) -> None:
        undone.append(given)

    async def child(flow: Flow, given: int) -> int:
        await flow.do(echo, given, undo=undo)
        await flow.sleep(100)
        return given + 1

    async def parent(flow: Flow, given: int) -> int:
        return await flow.do(child, await flow.do(echo, given, undo=undo) + 1)

    async def main() -> None:
        async with opened(with_workflows(SHOP, parent, child, partitions=3)) as node:
            await start(node, "parent", 1, id_="p")
            await passed(1)
            [child_id] = [each.who for each in (await workflow(node, "p")).journal if each.what is What.CHILD_STARTED]
            assert (await workflow(node, child_id)).parent == "p"
            if is_cancelled:
                await cancel(node, "p", who="ada")
            summary = await wait_workflow(node, "p", deadline_s=200)
            expected = (State.COMPENSATED, None, [2, 1]) if is_cancelled else (State.COMPLETED, 3, [])
            assert (summary.state, summary.result, undone) == expected

    run_virtual(main())


def test_a_schedule_starts_no_run_while_the_previous_one_goes_on() -> None:
    async def report(flow: Flow, due: datetime) -> int:
        await flow.sleep(90)
        return due.minute

    async def main() -> None:
        async with opened(with_workflows(SHOP, report, schedules=[workflow_schedule(report, "* * * * *")])) as node:
            await passed(280)
            newer, older = (await workflows(node, order="newest"))[-2:]
            minutes = [(await wait_workflow(node, each.id, deadline_s=100)).result for each in (newer, older)]
        assert (minutes[0] - minutes[1]) % 60 == 2

    run_virtual(main())


def test_a_remote_worker_hears_an_answer_during_a_long_step_and_one_trace_reaches_the_job() -> None:
    trace = "0af7651916cd43dd8448eb211c80319c"
    released = asyncio.Event()

    async def send(_: object, job: LeasedJob) -> bytes:
        return job.arguments

    mail = JobKind(QueueSettings("traced_mail"), send)

    async def long() -> None:
        await released.wait()

    async def release() -> None:
        released.set()

    async def order(flow: Flow, _: None) -> Any:
        async def short() -> None:
            await flow.wait("go", timeout_s=600)
            await flow.do(release)

        await asyncio.gather(flow.do(long), short())
        return await flow.do(job_step(mail), await flow.do(job_step(mail), 1) + 1, key="later")

    service = extend(with_workflows(with_jobs(SHOP, mail), order, partitions=2), RUNS_JOBS.to(False))

    async def main() -> None:
        async with (
            asyncio.timeout(120),
            open_node(service, MemoryEngine()) as node,
            serving(node, port=0) as url,
            running_jobs(url, JOB_KINDS.of(service) or ()),
            httpx.AsyncClient(headers={"traceparent": f"00-{trace}-b7ad6b7169203331-01"}) as http,
        ):
            (await http.post(f"{url}/workflows", json={"id": "r", "workflow": "order"})).raise_for_status()
            await noted(node, "r", What.WAITING, "go")
            await answer(node, "r", "go", True)
            assert (await wait_workflow(node, "r", deadline_s=100)).result == 2

    collected().clear()
    asyncio.run(main())
    spans = [each for each in collected().get_finished_spans() if each.name == "job traced_mail"]
    assert [f"{each.context.trace_id:032x}" for each in spans] == [trace, trace]
