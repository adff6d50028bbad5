"""The event loop of a function: it stops exactly when every branch waits."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from ropewalk.coordination.workflows.event_loop import UnavailableInWorkflow, WorkflowEventLoop


class Asked:
    """What branches wait for, in the order in which they asked."""

    def __init__(self) -> None:
        self.turns = WorkflowEventLoop()
        self.open: list[tuple[str, asyncio.Future[str]]] = []

    async def ask(self, name: str) -> str:
        future = self.turns.create_future()
        self.open.append((name, future))
        return await future

    def run(self, main: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = self.turns.create_task(main)
        self.turns.run()
        return task

    def answer(self) -> list[str]:
        """Answer the first, and return who waits when all wait again."""
        name, future = self.open.pop(0)
        future.set_result(name.upper())
        self.turns.run()
        return [name for name, _ in self.open]


def test_a_task_is_not_compared_with_those_of_other_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    comparisons: list[None] = []
    first, *others = runs = [Asked() for _ in range(50)]
    tasks = [first.run(first.ask("a"))]
    monkeypatch.setattr(type(tasks[0]), "__eq__", lambda one, other: comparisons.append(None) or one is other)
    tasks += [each.run(each.ask("a")) for each in others]
    assert not comparisons
    assert set(map(hash, tasks)) == {0}
    for each in runs:
        each.answer()


def test_it_runs_inside_a_task_of_another_loop() -> None:
    async def main() -> None:
        asked, caller = Asked(), asyncio.current_task()
        task = asked.run(asked.ask("a"))
        asked.answer()
        assert task.result() == "A"
        assert asyncio.current_task() is caller

    asyncio.run(main())


def test_it_runs_until_every_branch_waits() -> None:
    asked = Asked()

    async def branch(name: str) -> str:
        await asyncio.sleep(0)
        return await asked.ask(await asked.ask(name))

    async def main() -> list[str]:
        async with asyncio.TaskGroup() as group:
            branches = [group.create_task(branch(name)) for name in "ab"]
        return [each.result() for each in branches] + await asyncio.gather(asked.ask("c"), asked.ask("d"))

    task = asked.run(main())
    assert [name for name, _ in asked.open] == ["a", "b"]
    assert [asked.answer() for _ in range(6)] == [["b", "A"], ["A", "B"], ["B"], ["c", "d"], ["d"], []]
    assert task.result() == ["A", "B", "C", "D"]


def test_it_works_in_a_callback_of_another_loop_and_leaves_that_as_it_was() -> None:
    async def outer() -> None:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[tuple[str, object]] = loop.create_future()

        def callback() -> None:
            asked = Asked()
            inner = asked.run(asked.ask("a"))
            asked.answer()
            ended.set_result((inner.result(), asyncio.get_running_loop()))

        loop.call_soon(callback)
        assert await ended == ("A", loop)

    asyncio.run(outer())


def test_branches_of_a_group_are_cancelled_in_the_order_in_which_they_began() -> None:
    asked = Asked()
    ended: list[int] = []

    async def branch(number: int) -> None:
        try:
            await asked.ask(f"{number}")
        finally:
            ended.append(number)

    async def main() -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(50):
                group.create_task(branch(number))
            await asked.ask("fail")
            raise KeyError

    task = asked.run(main())
    asked.open = [each for each in asked.open if each[0] == "fail"]
    asked.answer()
    assert isinstance(task.exception(), ExceptionGroup)
    assert ended == list(range(50))


def test_what_still_waits_is_ended_when_it_is_closed() -> None:
    asked = Asked()
    ended: list[str] = []

    async def main() -> None:
        try:
            await asked.ask("a")
        finally:
            ended.append("main")

    task = asked.run(main())
    asked.turns.close()
    assert (task.cancelled(), ended) == (True, ["main"])


def test_a_function_that_never_waits_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.coordination.workflows.event_loop._CALLS_MAX", 100)

    async def main() -> None:
        while True:
            await asyncio.sleep(0)

    with pytest.raises(UnavailableInWorkflow, match="without waiting"):
        Asked().run(main())
