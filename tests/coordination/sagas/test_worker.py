"""Workers on bad days: the service restarts while they are busy, or they are told to end."""

import asyncio
import signal
import sys
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from ropewalk.coordination.jobs import worker as job_worker
from ropewalk.coordination.sagas import worker as workers
from ropewalk.coordination.sagas.client import take, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.http.clients import transport
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual
from ropewalk.testing.workloads.travel_services import travel
from tests.cli.running import ROOT
from tests.coordination.sagas.test_tasks import begin, charged, in_virtual_time, passed, travelling
from tests.support.relay import relaying
from tests.support.waiting import until


def test_a_worker_whose_connection_falls_silent_takes_what_comes_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "_SILENT_S", 0.1)
    monkeypatch.setattr(job_worker, "WAIT_S", 0.1)

    async def main() -> None:
        async with (
            travelling() as node,
            serving(node, port=0) as url,
            relaying(url) as relay,
            working(relay.url, {"charge": charged}),
        ):
            for number in range(3):
                await relay.wait_answered()
                relay.fall_silent()
                await begin(node, f"t{number}")
                assert (await wait_saga(node, f"t{number}")).state is State.COMPLETED

    asyncio.run(main())


def test_a_busy_worker_does_not_begin_again_when_the_service_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "_AGAIN_S", 0.01)
    engine = partial(SqliteEngine, tmp_path)

    async def main() -> None:
        begun: asyncio.Queue[str] = asyncio.Queue()
        may_end = asyncio.Event()

        async def charge(task: TaskView) -> str:
            begun.put_nowait(task.key)
            await may_end.wait()
            return "charged"

        async with AsyncExitStack() as outliving:
            async with travelling(engine()) as node, serving(node, port=0) as url:
                await begin(node, "t1")
                await outliving.enter_async_context(working(url, {"charge": charge}))
                assert await begun.get() == "t1/card/1"
            async with travelling(engine()) as node, serving(node, port=int(url.rpartition(":")[2])):
                await begin(node, "t2")
                assert await begun.get() == "t2/card/1"
                may_end.set()
                for id_ in ("t1", "t2"):
                    assert (await wait_saga(node, id_)).state is State.COMPLETED
            assert begun.empty()

    asyncio.run(main())


def test_a_lease_survives_a_restart() -> None:
    async def main() -> None:
        loop, engine = asyncio.get_running_loop(), MemoryEngine()
        assert isinstance(loop, VirtualLoop)
        async with open_node(travel(partitions=3), engine, clock_ns=loop.now_ns) as node:
            await begin(node, "t1")
            [task] = await take(node, ["charge"], lease_s=30)
        async with open_node(travel(partitions=3), engine, clock_ns=loop.now_ns) as node:
            assert await take(node, ["charge"]) == []
            [again] = await take(node, ["charge"], wait_s=60)
            assert (again.name, again.attempts) == (task.name, 2)
            assert loop.time() == pytest.approx(30, abs=0.1)

    run_virtual(main())


@pytest.mark.parametrize("is_own", [False, True], ids=["what it awaits", "its own task"])
def test_a_function_that_ends_cancelled_fails_like_any_other_and_its_worker_goes_on(is_own: bool) -> None:
    begun: list[int] = []

    async def charge(task: TaskView) -> str:
        begun.append(task.attempts)
        if task.attempts == 1:
            other = asyncio.current_task() if is_own else asyncio.get_running_loop().create_future()
            assert other is not None
            other.cancel()
            await (passed(1) if isinstance(other, asyncio.Task) else other)
        return "charged"

    async def story(node: Node) -> None:
        await begin(node, "t1")
        async with working(node, {"charge": charge}, at_once=1), asyncio.timeout(60):
            assert (await wait_saga(node, "t1")).state is State.COMPLETED
        assert begun == [1, 2]

    in_virtual_time(story)


def test_a_worker_that_ends_gives_its_tasks_back() -> None:
    async def story(node: Node) -> None:
        begun = asyncio.Semaphore(0)

        async def charge(_: TaskView) -> None:
            begun.release()
            await asyncio.Event().wait()

        await begin(node, "t1", "t2")
        async with working(node, {"charge": charge}, lease_s=3_600):
            await begun.acquire()
            await begun.acquire()
        await passed(0.1)
        assert len(await take(node, ["charge"], limit=5)) == 2

    in_virtual_time(story)


def test_a_worker_that_ends_answers_what_it_has_done(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(workers, "_AGAIN_S", 3_600)

    async def main() -> None:
        async with travelling() as node, serving(node, port=0) as url, relaying(url) as relay:

            async def charge(_: TaskView) -> str:
                await relay.be_away()
                return "charged"

            await begin(node, "t1")
            async with working(relay.url, {"charge": charge}, at_once=1):
                # With one task at a time nothing else is asked but to take its answer.
                await until(lambda: "trying every" in caplog.text, every_s=0)
                await relay.come_back()
            assert (await wait_saga(node, "t1")).state is State.COMPLETED

    asyncio.run(main())


WORKER = """
import asyncio, sys
from ropewalk.coordination.sagas.worker import work

async def charge(task):
    print(task.key, flush=True)
    await asyncio.Event().wait()

asyncio.run(work(sys.argv[1], {"charge": charge}, lease_s=3600))
"""


def test_a_program_that_is_told_to_end_gives_its_tasks_back() -> None:
    async def main() -> None:
        async with travelling() as node, serving(node, port=0) as url:
            await begin(node, "t1")
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", WORKER, url, cwd=ROOT, stdout=PIPE, stderr=PIPE
            )
            assert process.stdout is not None
            assert await process.stdout.readline() == b"t1/card/1\n"
            process.terminate()
            _, told = await process.communicate()
            assert (process.returncode, told) == (128 + signal.SIGTERM, b"")
            async with working(node, {"charge": charged}):
                assert (await wait_saga(node, "t1")).state is State.COMPLETED

    asyncio.run(main())
