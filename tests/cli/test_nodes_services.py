"""Sagas, tasks, webhooks, subscribers and locks on real nodes: one is killed, and another hands over, meanwhile."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from ropewalk.cli.launch.local_cluster import local_cluster_of, soon
from ropewalk.coordination.locks.client import Coordination, connected
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.routes import SHOW, START, ById, NewSaga
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.host.tasks import open_tasks
from ropewalk.http.clients.client import connect
from tests.events.webhooks.receiver import Receiver, receiving
from tests.support import patient_httpx as httpx

SERVICES = ("tests.coordination.bakery:bakery", "tests.coordination.bakery:heard")
LOCKS = "ropewalk.coordination.locks.service:coordination"


class Bakery:
    """What is asked of the nodes that stay, and what their workers have begun."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = urls
        self.begun: asyncio.Queue[str] = asyncio.Queue()
        self.times: Counter[str] = Counter()
        self.may_end = asyncio.Event()

    async def charge(self, task: TaskView) -> str:
        self.times[task.id] += 1
        self.begun.put_nowait(task.id)
        await self.may_end.wait()
        return "charged"

    async def order(self, *ids: str) -> None:
        """Start sagas, and return when workers do their tasks."""
        async with connect([f"{url}/bakery" for url in self.urls]) as client:
            for id_ in ids:
                await client.ask(START, NewSaga(id_, "paid", id_), key=id_)
        assert {await self.begun.get() for _ in ids} == {*ids}

    async def wait_done(self, ids: Sequence[str]) -> None:
        """Return when all sagas are complete, and the subscriber has heard of each."""
        async with connect(f"{self.urls[0]}/bakery") as client:

            async def are_done() -> bool | None:
                states = [(await client.ask(SHOW, ById(id_))).summary.state for id_ in ids]
                return ({*states} == {State.COMPLETED} and None not in await self.counted("heard", ids)) or None

            await soon(are_done)

    async def counted(self, service: str, ids: Sequence[str]) -> list[int | None]:
        """Return what a service has under each id."""
        async with httpx.AsyncClient(timeout=20) as http:
            return [(await http.get(f"{self.urls[1]}/{service}/state/{id_}")).json()["value"] for id_ in ids]


async def has_queue(coordination: Coordination, count: int) -> bool | None:
    return len((await coordination.claims("till/1")).queue) == count or None


@asynccontextmanager
async def queued(urls: Sequence[str]) -> AsyncIterator[list[str]]:
    """Hold a lock while the block runs, and have others wait for it; what it gives are those who got it, in order."""
    got: list[str] = []

    async def wait(who: str) -> None:
        async with connected(urls) as coordination, coordination.lock("till/1"):
            got.append(who)

    async with open_tasks() as tasks, connected(urls) as coordination:
        async with coordination.lock("till/1"):
            for place, who in enumerate(("ada", "ben"), start=1):
                tasks.create_task(wait(who))
                await soon(partial(has_queue, coordination, place))
            yield got
            assert got == []
        await tasks.wait_ended()


async def deliver_to(receiver: Receiver, url: str) -> None:
    async with httpx.AsyncClient(timeout=20) as http:
        (await http.post(f"{url}/bakery/webhooks", json={"url": receiver.url})).raise_for_status()


async def drain(url: str, name: str) -> None:
    async with httpx.AsyncClient(timeout=60) as http:
        (await http.post(f"{url}/cluster/drain", json={"node": name})).raise_for_status()


def test_nothing_is_forgotten_or_done_twice_when_a_node_dies_and_another_hands_over(tmp_path: Path) -> None:
    async def main() -> None:
        async with receiving() as receiver, local_cluster_of(["serve", *SERVICES, LOCKS], tmp_path) as cluster:
            first = await cluster.leader_of("bakery-sagas/0")
            urls = [url for name, url in zip(cluster.names, cluster.urls, strict=True) if name != first]
            bakery = Bakery(urls)
            await deliver_to(receiver, urls[0])
            async with (
                working(f"{urls[0]}/bakery", {"charge": bakery.charge}),
                working(f"{urls[1]}/bakery", {"charge": bakery.charge}),
                queued([f"{url}/coordination" for url in urls]) as got,
            ):
                await bakery.order("o1", "o2", "o3")
                cluster.kill(first)
                second = await cluster.leader_of("bakery-sagas/0", but=first)
                await bakery.order("o4", "o5")
                await drain(urls[0], second)
                await cluster.leader_of("bakery-sagas/0", but=second)
                await bakery.order("o6")
                bakery.may_end.set()
                ids = [f"o{number}" for number in range(1, 7)]
                await bakery.wait_done(ids)
            assert got == ["ada", "ben"]
            assert bakery.times == dict.fromkeys(ids, 1)
            assert await bakery.counted("bakery", ids) == [1] * len(ids)
            assert await bakery.counted("heard", ids) == [1] * len(ids)
            await receiver.wait_until(lambda: {*ids} <= {*receiver.subjects})

    asyncio.run(main())
