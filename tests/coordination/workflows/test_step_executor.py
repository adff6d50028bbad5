"""Steps that do not wait share a task, and notice nothing of it."""

import asyncio
from contextvars import ContextVar

import pytest

from ropewalk.coordination.workflows.step_executor import StepExecutor
from ropewalk.host.tasks import open_tasks
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.workflows.moments import passed
from tests.support.waiting import until

NAME: ContextVar[str] = ContextVar("name", default="nobody")


def test_steps_that_do_not_wait_share_a_task_and_those_that_wait_hold_up_nobody() -> None:
    async def main() -> None:
        began: list[tuple[int, asyncio.Task[object] | None]] = []
        ended: list[int] = []
        gate = asyncio.Event()

        async def step(number: int, *, waits: bool) -> None:
            began.append((number, asyncio.current_task()))
            if waits:
                await gate.wait()
            ended.append(number)

        async with open_tasks() as tasks:
            workers = StepExecutor(tasks)
            for number in range(9):
                workers.add(lambda number=number: step(number, waits=number % 3 == 2))  # type: ignore[misc]
            await until(lambda: len(began) >= 9, every_s=0)
            assert ended == [0, 1, 3, 4, 6, 7]
            gate.set()
            await until(lambda: len(ended) >= 9, every_s=0)
            workers.close()
        assert [number for number, _ in began] == list(range(9))
        assert len({task for _, task in began}) == 3
        assert sorted(ended) == list(range(9))

    asyncio.run(main())


def test_a_step_has_its_own_context_its_own_timeout_and_gets_what_its_task_is_told() -> None:
    async def main() -> None:
        seen: list[str] = []

        async def name(own: str) -> None:
            seen.append(NAME.get())
            NAME.set(own)
            try:
                async with asyncio.timeout(0.001):
                    await asyncio.Event().wait()
            except TimeoutError:
                seen.append(f"{NAME.get()} is late")

        waits = asyncio.Event()

        async def last() -> None:
            waits.set()
            try:
                await asyncio.Event().wait()
            finally:
                seen.append("cancelled")

        async with open_tasks() as tasks:
            workers = StepExecutor(tasks)
            for each in ("ada", "ben"):
                workers.add(lambda each=each: name(each))  # type: ignore[misc]
            await until(lambda: len(seen) >= 4, every_s=0)
            await tasks.wait_ended()
            workers.add(last)
            await waits.wait()
            [task] = tasks.running
            task.cancel()
        assert sorted(seen) == ["ada is late", "ben is late", "cancelled", "nobody", "nobody"]

    asyncio.run(main())


def test_a_step_that_cancels_its_own_task_takes_no_other_with_it() -> None:
    async def main() -> None:
        ended: list[str] = []

        async def cancels() -> None:
            task = asyncio.current_task()
            assert task is not None
            task.cancel()

        async def ends() -> None:
            await asyncio.sleep(0)
            ended.append("ended")

        async with open_tasks() as tasks:
            workers = StepExecutor(tasks)
            workers.add(cancels)
            workers.add(ends)
            await until(lambda: ended, every_s=0)

    asyncio.run(main())


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_idle_task_takes_the_next_step_and_is_replaced_if_it_is_cancelled(is_cancelled: bool) -> None:
    async def main() -> None:
        ran_in: asyncio.Queue[asyncio.Task[object] | None] = asyncio.Queue()

        async def step() -> None:
            ran_in.put_nowait(asyncio.current_task())

        async with open_tasks() as tasks:
            workers = StepExecutor(tasks)
            workers.add(step)
            first = await ran_in.get()
            assert first is not None
            workers.add(step)
            if is_cancelled:
                first.cancel()
            assert (await ran_in.get() is first) != is_cancelled
            workers.close()

    run_virtual(main())


def test_what_comes_after_the_end_of_the_group_is_dropped() -> None:
    async def step() -> None:
        raise AssertionError("it begins")

    async def main() -> None:
        async with open_tasks() as tasks:
            workers = StepExecutor(tasks)
        for _ in range(2):
            workers.add(step)
            # Time would stand still if it was tried again and again.
            await passed(1)

    run_virtual(main())
