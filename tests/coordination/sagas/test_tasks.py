"""Tasks of sagas: given to workers for a time, done at least once, answered once."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ropewalk.coordination.sagas import worker as workers
from ropewalk.coordination.sagas.client import answer, compensate, run, saga, start, take, tasks, wait_saga
from ropewalk.coordination.sagas.definition import Saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.task_leases import extend_soon
from ropewalk.coordination.sagas.worker import working
from ropewalk.core.event_feed import Feed
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.indexes import event_history
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from ropewalk.testing.workloads.travel_services import Stock, Trip, travel
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


async def begin(node: Node, *ids: str) -> None:
    for id_ in ids:
        await node.call(Stock(f"F-{id_}", 1))
        await start(node, "paid_trip", Trip(id_, f"F-{id_}", ""), id_=id_)


async def charged(_: TaskView) -> str:
    return "charged"


@asynccontextmanager
async def travelling(engine: Engine | None = None, *, partitions: int = 1) -> AsyncIterator[Node]:
    async with open_node(travel(partitions=partitions), engine or MemoryEngine()) as node:
        yield node


async def passed(seconds: float) -> None:
    """So much time passes."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.Event().wait()


def in_virtual_time(story: Callable[[Node], Coroutine[Any, Any, None]], *sagas: Saga) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        async with open_node(travel(*sagas), MemoryEngine(), clock_ns=loop.now_ns) as node:
            await story(node)

    run_virtual(main())


def test_a_saga_that_outlasts_its_callers_deadline_goes_on() -> None:
    async def story(node: Node) -> None:
        await node.call(Stock("F-t1", 1))
        with pytest.raises(OutcomeUnknown):
            await run(node, "paid_trip", Trip("t1", "F-t1", ""), id_="t1", caller=CallOptions(deadline_s=5.0))
        await answer(node, "t1", "card", reply="charged")
        assert (await wait_saga(node, "t1")).state is State.COMPLETED

    in_virtual_time(story)


@pytest.mark.parametrize("over_http", [False, True], ids=["node", "url"])
@pytest.mark.parametrize("partitions", [1, 4])
def test_workers_do_what_sagas_ask(over_http: bool, partitions: int) -> None:
    done: list[str] = []

    async def charge(task: TaskView) -> str:
        assert (task.kind, task.step, task.undoes, task.data_as(str)) == ("charge", "card", False, task.id)
        done.append(task.key)
        return "charged"

    async def main() -> None:
        async with travelling(partitions=partitions) as node, serving(node, port=0) as url:
            ids = [f"t{number}" for number in range(20)]
            await begin(node, *ids[:10])
            at = url if over_http else node
            async with (
                working(at, {"charge": charge}, at_once=3, who="one"),
                working(at, {"charge": charge}, who="two"),
            ):
                await begin(node, *ids[10:])
                for id_ in ids:
                    assert (await wait_saga(node, id_)).state is State.COMPLETED
            assert sorted(done) == sorted(f"{id_}/card/1" for id_ in ids), "each once, where nothing goes wrong"
            assert {each.who for id_ in ids for each in (await saga(node, id_)).history} == {"", "one", "two"}
            assert await tasks(node) == []

    asyncio.run(main())


def test_a_task_is_given_to_one_at_a_time_until_his_lease_is_over() -> None:
    async def story(node: Node) -> None:
        await begin(node, "t1", "t2")
        [first] = await take(node, ["charge"], lease_s=30)
        [second] = await take(node, ["charge"], limit=5, lease_s=50)
        assert {first.id, second.id} == {"t1", "t2"}
        assert await take(node, ["charge"]) == []
        await passed(20)
        extend_soon(node, [first.name], lease_s=25)
        await passed(20)
        assert await take(node, ["charge"]) == []
        [again] = await take(node, ["charge"], wait_s=60)
        assert again == msgspec.structs.replace(first, attempts=2)
        assert asyncio.get_running_loop().time() == pytest.approx(45, abs=0.1)

    in_virtual_time(story)


def test_what_was_answered_or_resolved_is_given_to_nobody() -> None:
    async def story(node: Node) -> None:
        await begin(node, "t1", "t2", "t3")
        await take(node, ["charge"], limit=3, lease_s=1)
        await answer(node, "t1", "card", reply="charged", tries=1)
        await answer(node, "t2", "card", reply="charged")
        await passed(2)
        assert [each.id for each in await take(node, ["charge"], limit=1)] == ["t3"]

    in_virtual_time(story)


def test_who_waits_is_told_of_what_is_asked_and_of_no_other_kind() -> None:
    async def story(node: Node) -> None:
        async with asyncio.TaskGroup() as group:
            refunds = group.create_task(take(node, ["refund"], wait_s=5))
            charges = group.create_task(take(node, ["refund", "charge"], wait_s=60))
            await passed(1)
            await begin(node, "t1")
            assert [each.id for each in await charges] == ["t1"]
            assert await refunds == []

    in_virtual_time(story)


def test_a_worker_has_a_task_for_as_long_as_it_works_on_it() -> None:
    begun: list[str] = []

    async def charge(task: TaskView) -> str:
        begun.append(task.key)
        await passed(9)
        return "charged"

    async def story(node: Node) -> None:
        await begin(node, "t1", "t2", "t3")
        async with working(node, {"charge": charge}, at_once=1, lease_s=1):
            await passed(8)
            assert begun == ["t1/card/1"]
            assert await take(node, ["charge"], limit=5) != [], "the others are for anybody"

    in_virtual_time(story)


def test_a_task_outlives_its_worker_and_the_service(tmp_path: Path) -> None:
    engine = partial(SqliteEngine, tmp_path)

    async def main() -> None:
        async with travelling(engine()) as node, serving(node, port=0) as url:
            await begin(node, "t1")
            await take(node, ["charge"], lease_s=0.001)
        port = int(url.rpartition(":")[2])
        async with working(url, {"charge": charged}), travelling(engine()) as node, serving(node, port=port):
            assert (await wait_saga(node, "t1")).state is State.COMPLETED

    asyncio.run(main())


def test_tasks_are_found_though_their_events_are_kept_no_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_history, "Feed", partial(Feed, count_max=2))

    async def main() -> None:
        async with travelling() as node:
            assert await take(node, ["charge"]) == []
            await begin(node, *(f"t{number}" for number in range(9)))
            found = await take(node, ["charge"], limit=5) + await take(node, ["charge"], limit=5)
            assert sorted(each.id for each in found) == [f"t{number}" for number in range(9)]

    asyncio.run(main())


def test_over_http_tasks_are_listed_taken_and_answered_and_bad_requests_are_told() -> None:
    async def main() -> None:
        async with (
            travelling(partitions=2) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, timeout=20.0) as client,
        ):
            await begin(node, "t1", "t2", "t3")

            async def listed(**query: str) -> list[str]:
                return [each["key"] for each in (await client.get("/saga-tasks", params=query)).json()["items"]]

            assert await listed() == ["t1/card/1", "t2/card/1", "t3/card/1"]
            assert await listed(after="t1", limit="1") == ["t2/card/1"]
            assert await listed(kind="refund") == []
            for bad in ({"kinds": []}, {"kinds": ["charge"], "limit": 0}, {"kinds": ["charge"], "lease_s": 0}):
                assert (await client.post("/saga-tasks/take", json=bad)).status_code == 422
            taken = (await client.post("/saga-tasks/take", json={"kinds": ["charge"], "limit": 9})).json()["items"]
            assert len(taken) == 3
            name = {field: taken[0][field] for field in ("kind", "id", "step", "tries")}
            extended = await client.post("/saga-tasks/extend", json={"tasks": [name], "lease_s": 5})
            assert extended.status_code == 200
            answered = await client.post("/sagas/t1/answer", json={"step": "card", "tries": 1, "reply": "charged"})
            assert answered.json()["id"] == "t1"
            refused = await client.post("/sagas/t1/answer", json={"step": "card", "tries": 9, "reply": "charged"})
            assert (refused.status_code, refused.json()["type"]) == (409, "urn:ropewalk:problem:not_asked")
            large = await client.post("/sagas/t2/answer", json={"step": "card", "reply": "x" * 70_000})
            assert (large.status_code, "The limit is 65536" in large.json()["detail"]) == (422, True)

    asyncio.run(main())


def test_who_has_gone_away_while_he_waited_is_given_nothing() -> None:
    async def main() -> None:
        async with travelling() as node, serving(node, port=0) as url, httpx.AsyncClient(base_url=url) as client:
            body = {"kinds": ["charge"], "wait_s": 60, "lease_s": 3_600}
            with pytest.raises(httpx.ReadTimeout):
                await client.post("/saga-tasks/take", json=body, timeout=0.2)
            await client.aclose()
            await begin(node, "t1")
            for _ in range(1_000):
                await asyncio.sleep(0)
            assert [each.id for each in await take(node, ["charge"])] == ["t1"]

    asyncio.run(main())


def test_a_worker_at_a_service_without_sagas_is_told() -> None:
    async def work(at: str) -> None:
        async with working(at, {"charge": charged}):
            await passed(5)

    async def main() -> None:
        service = travel().followers[0].service
        async with open_node(service, MemoryEngine()) as node, serving(node, port=0) as url:
            with pytest.raises(Problem, match="job-leases"):
                await work(url)
            with pytest.raises(Rejected, match="Invalid URL"):
                await work("localhost")
            with pytest.raises(Rejected, match="work on 0 tasks of 1 kinds"):
                await workers.work(url, {"charge": charged}, at_once=0)

    asyncio.run(main())


@pytest.mark.parametrize("value", [b"\x00\xff", {"a": [1, None]}, Trip("t1", "F1", "")])
def test_what_is_answered_means_the_same_over_a_node_and_over_http(value: object) -> None:
    async def told(over_http: bool) -> str:
        async def charge(_: TaskView) -> object:
            return value

        async with travelling() as node, serving(node, port=0) as url:
            await begin(node, "t1")
            async with working(url if over_http else node, {"charge": charge}):
                wait = Wait()
                while not [each for each in (await saga(node, "t1")).history if each.what == "do_answered"]:
                    await wait.pause(0)
            return next(each.detail for each in (await saga(node, "t1")).history if each.what == "do_answered")

    async def main() -> None:
        assert await told(False) == await told(True)

    asyncio.run(main())


@pytest.mark.parametrize("turns", range(0, 24, 3))
def test_a_caller_that_is_cancelled_keeps_no_task_for_its_long_lease(turns: int) -> None:
    async def story(node: Node) -> None:
        await begin(node, "t1")
        async with asyncio.TaskGroup() as group:
            taking = group.create_task(take(node, ["charge"], lease_s=3_600))
            for _ in range(turns):
                await asyncio.sleep(0)
            taking.cancel()
        if not taking.cancelled():
            extend_soon(node, [task.name for task in taking.result()], lease_s=0.001)
        assert [each.id for each in await take(node, ["charge"], wait_s=31)] == ["t1"]

    in_virtual_time(story)


def test_a_partition_that_has_stopped_keeps_no_task_of_another_back() -> None:
    async def main() -> None:
        async with travelling(partitions=4) as node:
            own = node.companions["flights-sagas"]
            ids = [f"t{number}" for number in range(20)]
            await begin(node, *ids)
            await own.replicas[2].stop()
            there = {id_ for id_ in ids if own.service.partition_of(id_) != 2}
            assert {each.id for each in await take(node, ["charge"], limit=50, wait_s=5)} == there != {*ids}
            with pytest.raises(NotAccepted, match="flights-sagas/2 has stopped"):
                await take(node, ["charge"])
            async with asyncio.TaskGroup() as group:
                waiting = group.create_task(take(node, ["charge"], wait_s=5))
                await asyncio.sleep(0)
                new = next(f"n{number}" for number in range(99) if own.service.partition_of(f"n{number}") != 2)
                await begin(node, new)
            assert [each.id for each in waiting.result()] == [new]

    asyncio.run(main())


def test_no_kind_is_passed_over_for_another_that_has_much_to_do() -> None:
    async def story(node: Node) -> None:
        await begin(node, "t0")
        await answer(node, "t0", "card", reply="charged")
        wait = Wait()
        while (await saga(node, "t0")).summary.state is not State.COMPLETED:
            await wait.pause(0.1)
        assert await take(node, ["charge"]) == []
        await begin(node, "t1", "t2")
        await compensate(node, "t0", who="ada", why="the customer called")
        await passed(1)
        await begin(node, "t3", "t4")
        taken = [(await take(node, ["charge", "refund"]))[0] for _ in range(5)]
        assert [each.id for each in taken] == ["t0", "t1", "t2", "t3", "t4"], "kinds take turns"

    in_virtual_time(story)


def test_tasks_are_listed_by_the_ids_of_their_sagas_page_by_page() -> None:
    async def listed(client: httpx.AsyncClient, limit: int) -> list[str]:
        seen, after = [], ""
        while after is not None:
            page = (await client.get("/saga-tasks", params={"limit": limit, "after": after})).json()
            seen += [each["id"] for each in page["items"]]
            after = page["next"]
        return seen

    async def main() -> None:
        async with travelling(partitions=2) as node, serving(node, port=0) as url:
            ids = sorted(["t", "t-1", "t-2", "t!", "t0", "u"])
            await begin(node, *ids)
            async with httpx.AsyncClient(base_url=url) as client:
                assert [await listed(client, limit) for limit in range(1, 8)] == [ids] * 7

    asyncio.run(main())


@pytest.mark.parametrize("value", [{1: "a"}, 2**70, "x" * 70_000], ids=["keys", "number", "large"])
@pytest.mark.parametrize("over_http", [False, True], ids=["node", "url"])
def test_an_answer_that_can_not_be_given_ends_no_worker(value: object, over_http: bool) -> None:
    async def charge(task: TaskView) -> object:
        return value if task.id == "t1" else "charged"

    async def main() -> None:
        async with travelling() as node, serving(node, port=0) as url:
            await begin(node, "t1", "t2")
            async with working(url if over_http else node, {"charge": charge}, at_once=1):
                assert (await wait_saga(node, "t2")).state is State.COMPLETED

    asyncio.run(main())
