"""A branch refuses while another is in the first of its two steps: the second never begins, the first is undone."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ropewalk import Flow
from ropewalk.coordination.workflows.client import start, wait_workflow
from ropewalk.coordination.workflows.state import State
from ropewalk.errors import Rejected
from ropewalk.runtime.node.node import Node
from tests.coordination.workflows.moments import Outside, die_at_each_record, passed

OUTSIDE = Outside()


async def refuse() -> None:
    await passed(1)
    raise Rejected("no")


async def first() -> int:
    OUTSIDE.call("first")
    await passed(2)
    OUTSIDE.call("first done")
    return 1


async def undo_first() -> None:
    OUTSIDE.call("undone")


async def second(number: int) -> None:
    OUTSIDE.call("second")


async def two(flow: Flow) -> None:
    await flow.do(second, await flow.do(first, undo=undo_first))


async def grouped(flow: Flow, _: None) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(two(flow))
        group.create_task(flow.do(refuse))


async def gathered(flow: Flow, _: None) -> None:
    await asyncio.gather(two(flow), flow.do(refuse))


async def gathered_with_cleanup(flow: Flow, _: None) -> None:
    async def tidy() -> None:
        try:
            await two(flow)
        finally:
            await flow.do(second, 0, key="cleanup")

    await asyncio.gather(tidy(), flow.do(refuse))


@pytest.mark.parametrize("function", [grouped, gathered, gathered_with_cleanup])
def test_the_other_branch_begins_nothing_more_whenever_the_node_dies(function: Callable[..., Awaitable[Any]]) -> None:
    OUTSIDE.calls.clear()

    async def end(node: Node) -> None:
        await start(node, function.__name__, None, id_="r")
        summary = await wait_workflow(node, "r", deadline_s=600)
        assert (summary.state, summary.why) == (State.COMPENSATED, "refuse: no")
        assert not [each for each in OUTSIDE.calls if each.startswith("second")]
        assert OUTSIDE.calls[-1] == "undone r/undo:first"
        assert OUTSIDE.count("first r/first") <= 2

    async def begin(_: Node) -> None:
        pass

    moments = die_at_each_record(OUTSIDE, function, begin=begin, end=end)
    assert len(moments) > 10


def test_a_branch_that_is_given_up_by_the_function_itself_is_no_reason_to_undo() -> None:
    OUTSIDE.calls.clear()

    async def instead(flow: Flow, _: None) -> str:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(two(flow))
                group.create_task(flow.do(refuse))
        except* Rejected:
            await flow.do(second, 2)
        return "done instead"

    async def end(node: Node) -> None:
        await start(node, "instead", None, id_="r")
        summary = await wait_workflow(node, "r", deadline_s=600)
        assert (summary.state, summary.result) == (State.COMPLETED, "done instead")
        assert OUTSIDE.count("second r/second") in (1, 2)
        assert not OUTSIDE.count("undone r/undo:first")

    async def begin(_: Node) -> None:
        pass

    die_at_each_record(OUTSIDE, instead, begin=begin, end=end)
