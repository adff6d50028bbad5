"""A worker's batches of look-ups and answers: few requests, and for each task the outcome that it has alone."""

import asyncio
from collections import Counter
from contextlib import aclosing

import msgspec
import pytest

from ropewalk.coordination.jobs import client as jobs
from ropewalk.coordination.jobs.messages import JobPage, ListJobs
from ropewalk.coordination.sagas.client import saga, tasks, wait_saga
from ropewalk.coordination.sagas.messages import TaskName
from ropewalk.coordination.sagas.routes import Answering
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.task_batches import ANSWER_ALL, TaskAnswer, TaskAnswers
from ropewalk.coordination.sagas.task_client import TaskClient
from ropewalk.coordination.sagas.worker import working
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.clients.client import connect
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.workloads.travel_services import PAID, travel
from tests.access.secured import secured
from tests.coordination.sagas.test_tasks import begin, charged, in_virtual_time, travelling
from tests.support.waiting import Wait

IDS = [f"t{number}" for number in range(24)]


def counting(service, calls, *, without=()):
    """Return a service that counts its requests by path, and lacks the routes `without`."""

    def counted(operation):
        async def handle(node, request):
            calls[operation.path] += 1
            return await operation.handler(node, request)

        return msgspec.structs.replace(operation, handler=handle)

    operations = [counted(each) for each in service.operations if each.path not in without]
    return msgspec.structs.replace(service, operations=operations)


async def complete_all(service):
    async with open_node(service, MemoryEngine()) as node, serving(node, port=0) as url:
        await begin(node, *IDS)
        together = asyncio.Barrier(len(IDS))

        async def charge(task):
            await together.wait()
            return await charged(task)

        wait = Wait()
        while len((await jobs.read(node, ListJobs("task:charge"), JobPage)).items) < len(IDS):
            await wait.pause()
        async with working(url, {"charge": charge}, at_once=len(IDS), lease_s=3_600):
            assert {(await wait_saga(node, id_, deadline_s=60)).state for id_ in IDS} == {State.COMPLETED}
            while (await jobs.read(node, ListJobs("task:charge"), JobPage)).items:
                await wait.pause()


def test_concurrent_tasks_share_their_requests_and_their_jobs_end():
    calls = Counter()
    asyncio.run(complete_all(counting(travel(), calls)))
    assert 0 < calls["/saga-tasks/find-all"] <= 4
    assert 0 < calls["/saga-tasks/answer-all"] <= 4
    assert calls["/saga-tasks/find"] == calls["/sagas/{id}/answer"] == 0


def test_a_worker_serves_a_node_that_has_no_batches():
    calls = Counter()
    asyncio.run(complete_all(counting(travel(), calls, without=("/saga-tasks/find-all", "/saga-tasks/answer-all"))))
    assert calls["/saga-tasks/find"] >= len(IDS)
    assert calls["/sagas/{id}/answer"] >= len(IDS)


def test_each_answer_of_a_batch_has_its_own_refusal():
    card = msgspec.structs.replace(PAID.steps[0], done=lambda reply: reply["is_charged"])
    good = {"is_charged": True}
    answers = [
        Answering("t0", "card", good, 1),
        Answering("t1", "card", {"unreadable": True}, 1),
        Answering("t2", "card", {**good, "note": "x" * 70_000}, 1),
        Answering("t3", "card", good, 9),
        Answering("none", "card", good, 1),
        Answering("t4", "card", good, 1),
    ]

    async def story(node):
        await begin(node, *IDS[:5])
        async with connect(node) as client, aclosing(TaskClient(client)) as worker:
            outcomes = await asyncio.gather(
                *[worker.answer(each, key="") for each in answers], return_exceptions=True
            )
        names = [outcome and outcome.name for outcome in outcomes]
        assert names == [None, "bad_answer", "too_large", "not_asked", "unknown", None]
        assert [task.id for task in await tasks(node)] == ["t1", "t2", "t3"]

    in_virtual_time(story, msgspec.structs.replace(PAID, steps=[card]))


def test_large_answers_are_divided_among_requests():
    calls = Counter()

    async def main():
        async with open_node(counting(travel(), calls), MemoryEngine()) as node, serving(node, port=0) as url:
            await begin(node, *IDS)
            async with connect(url) as client, aclosing(TaskClient(client)) as worker:
                await asyncio.gather(*[worker.answer(Answering(id_, "card", "x" * 60_000, 1), key="") for id_ in IDS])
            assert await tasks(node) == []

    asyncio.run(main())
    assert calls == {"/saga-tasks/answer-all": 2}


def test_a_stopped_partition_fails_only_its_own_tasks():
    async def main():
        async with open_node(travel(partitions=4), MemoryEngine()) as node:
            await begin(node, *IDS)
            sagas = node.companions["flights-sagas"]
            await sagas.replicas[2].stop()
            is_stopped = [sagas.partition_of(id_) == 2 for id_ in IDS]
            assert any(is_stopped)
            async with connect(node) as client, aclosing(TaskClient(client)) as worker:
                for calls in (
                    [worker.find(TaskName("charge", id_, "card", 1)) for id_ in IDS],
                    [worker.answer(Answering(id_, "card", "charged", 1), key="") for id_ in IDS],
                ):
                    outcomes = await asyncio.gather(*calls, return_exceptions=True)
                    assert [isinstance(each, NotAccepted) for each in outcomes] == is_stopped

    asyncio.run(main())


@pytest.mark.parametrize(("count", "tries", "cause"), [(1, 0, "tries"), (101, 1, "100 tasks, not 101")])
def test_a_batch_that_is_too_long_or_could_not_be_repeated_is_refused(count, tries, cause):
    async def main():
        async with travelling() as node, serving(node, port=0) as url, connect(url) as client:
            await begin(node, "t0")
            with pytest.raises(Rejected, match=cause):
                await client.ask(ANSWER_ALL, TaskAnswers([TaskAnswer("t0", "card", "charged", tries)] * count))
            assert len(await tasks(node)) == 1

    asyncio.run(main())


def test_the_history_names_the_verified_worker_of_a_batch(tmp_path):
    async def main():
        async with secured(travel(), tmp_path) as node:
            await begin(node.node, "t0")
            batch = [{"id": "t0", "step": "card", "tries": 1, "reply": "charged", "who": "somebody else"}]
            response = await node.http.post(ANSWER_ALL.path, json=batch, headers=await node.key("till", "worker"))
            assert response.json() == [True]
            history = str((await saga(node.node, "t0")).history)
            assert ("key:till" in history, "somebody else" in history) == (True, False)

    asyncio.run(main())
