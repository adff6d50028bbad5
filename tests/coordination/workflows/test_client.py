"""What callers, steps and operators can do with a run, and what they are told if they can't."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from ropewalk import Flow, Service, this_step, with_workflows
from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.workflows import client as calls
from ropewalk.coordination.workflows.client import (
    abandon,
    answer,
    cancel,
    pause,
    resume,
    retry,
    start,
    wait_workflow,
    workflow,
    workflows,
)
from ropewalk.coordination.workflows.service import WORKFLOWS
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.runtime.node.node import Node
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.workflows.moments import DAY_S, SHOP, Count, Outside, noted, passed, shop

OUTSIDE = Outside()
Function = Callable[..., Awaitable[Any]]


def in_virtual_time(story: Callable[[Node], Coroutine[Any, Any, None]], *functions: Function) -> None:
    async def main() -> None:
        OUTSIDE.calls.clear()
        async with shop(*functions) as node:
            await story(node)

    run_virtual(main())


async def step() -> str:
    OUTSIDE.call("step")
    return "done"


async def undo() -> None:
    OUTSIDE.call("undo")


async def asking(flow: Flow, _: None) -> Any:
    await flow.do(step, undo=undo)
    return await flow.wait("approve", timeout_s=60)


def test_the_first_answer_counts_also_one_that_came_early() -> None:
    async def story(node: Node) -> None:
        await start(node, "asking", None, id_="r1")
        await answer(node, "r1", "approve", "yes", who="ada")
        await answer(node, "r1", "approve", "yes", who="ada")
        with pytest.raises(Rejected, match="already answered by ada"):
            await answer(node, "r1", "approve", "no", who="ben")
        assert (await wait_workflow(node, "r1")).result == "yes"
        with pytest.raises(Rejected, match="takes no answers"):
            await answer(node, "r1", "other", "no", who="ben")

    in_virtual_time(story, asking)


@pytest.mark.parametrize("names", [("approve", "dispute"), ("dispute", "approve")])
def test_parallel_waits_get_early_answers_in_the_order_of_their_arrival(names: tuple[str, str]) -> None:
    async def deciding(flow: Flow, _: None) -> list[str]:
        order = []

        async def wait(name: str) -> None:
            order.append(await flow.wait(name, timeout_s=5))

        await flow.sleep(1)
        await asyncio.gather(*map(wait, ["unanswered", "approve", "dispute"]))
        return order

    async def story(node: Node) -> None:
        await start(node, "deciding", None, id_="r1")
        for name in names:
            await answer(node, "r1", name, name)
        assert (await wait_workflow(node, "r1")).result == [*names, None]

    in_virtual_time(story, deciding)


def test_a_wait_without_an_answer_gives_none_and_an_answer_after_that_is_refused() -> None:
    async def waiting(flow: Flow, _: None) -> Any:
        first = await flow.wait("first", timeout_s=60)
        return [first, await flow.wait("second", timeout_s=60)]

    async def story(node: Node) -> None:
        await start(node, "waiting", None, id_="r1")
        await noted(node, "r1", What.WAITING, "second")
        with pytest.raises(Rejected, match="'first' got no answer in time"):
            await answer(node, "r1", "first", 1)
        assert (await workflow(node, "r1")).waits_for == ["second"]
        await answer(node, "r1", "second", 2)
        assert (await wait_workflow(node, "r1")).result == [None, 2]

    in_virtual_time(story, waiting)


def test_a_program_may_use_an_id_that_no_url_can_name() -> None:
    async def main() -> None:
        async with shop(asking) as node:
            assert (await start(node, "asking", None, id_=".")).state is State.RUNNING

    run_virtual(main())


def test_a_step_can_not_be_answered() -> None:
    async def story(node: Node) -> None:
        await start(node, "asking", None, id_="r1")
        await noted(node, "r1", What.WAITING, "approve")
        with pytest.raises(Rejected, match="is a step and not a wait"):
            await answer(node, "r1", "step", "forged")

    in_virtual_time(story, asking)


def test_an_early_answer_is_none_to_a_step_or_a_sleep_of_the_same_name() -> None:
    async def naming(flow: Flow, _: None) -> list[Any]:
        await flow.wait("go on", timeout_s=600)
        await flow.sleep(60)
        return [await flow.do(step, undo=undo)]

    async def story(node: Node) -> None:
        await start(node, "naming", None, id_="r1")
        for name in ("step", "sleep", "go on"):
            await answer(node, "r1", name, "forged")
        await passed(30)
        assert OUTSIDE.calls == [], "it still sleeps"
        assert (await wait_workflow(node, "r1", deadline_s=600)).result == ["done"]
        assert OUTSIDE.calls == ["step r1/step"]

    in_virtual_time(story, naming)


class Unreadable(Rejected):
    def __str__(self) -> str:
        raise ValueError


class Panic(BaseException):
    """What libraries in Rust raise."""


@pytest.mark.parametrize("error", [Rejected("\udc80"), Unreadable(), KeyError("\udc80"), SystemExit(1), Panic()])
def test_an_error_that_is_hard_to_note_stops_no_other_run(error: BaseException) -> None:
    async def refused() -> None:
        raise error

    async def refusing(flow: Flow, in_step: bool) -> None:
        if in_step:
            await flow.do(refused, tries=1)
        raise error

    async def story(node: Node) -> None:
        await start(node, "asking", None, id_="other")
        await noted(node, "other", What.WAITING, "approve")
        for in_step in (True, False):
            await start(node, "refusing", in_step, id_=f"r{in_step}")
            assert (await wait_workflow(node, f"r{in_step}")).state in (State.COMPENSATED, State.STUCK)
        await answer(node, "other", "approve", 1)
        assert (await wait_workflow(node, "other")).result == 1

    in_virtual_time(story, asking, refusing)


def test_a_cancelled_run_refuses_its_waits_and_new_steps_and_is_undone() -> None:
    async def story(node: Node) -> None:
        await start(node, "asking", None, id_="r1")
        await noted(node, "r1", What.WAITING, "approve")
        await cancel(node, "r1", who="ada", why="out of stock")
        summary = await wait_workflow(node, "r1")
        assert (summary.state, summary.why) == (State.COMPENSATED, "Cancelled by ada: out of stock")
        assert OUTSIDE.calls == ["step r1/step", "undo r1/undo:step"]
        with pytest.raises(Rejected, match="can't be changed any more"):
            await cancel(node, "r1", who="ada")

    in_virtual_time(story, asking)


def test_a_paused_run_notes_what_is_under_way_and_begins_nothing_new() -> None:
    async def slow() -> None:
        OUTSIDE.call("slow")
        await passed(5)

    async def pausing(flow: Flow, _: None) -> None:
        await flow.do(slow)
        await flow.do(step)

    async def story(node: Node) -> None:
        await start(node, "pausing", None, id_="r1")
        await passed(1)
        assert (await pause(node, "r1", who="ada")).state is State.PAUSED
        await noted(node, "r1", What.DONE, "slow")
        await passed(DAY_S / 100)
        assert OUTSIDE.calls == ["slow r1/slow"]
        assert (await workflow(node, "r1")).summary.state is State.PAUSED
        await resume(node, "r1", who="ada")
        assert (await wait_workflow(node, "r1")).state is State.COMPLETED
        with pytest.raises(Rejected, match="can't be changed any more"):
            await pause(node, "r1", who="ada")

    in_virtual_time(story, pausing)


def test_a_step_that_fails_is_called_again_with_the_same_key_after_growing_pauses_and_then_refused() -> None:
    times: list[float] = []

    async def failing() -> None:
        times.append(asyncio.get_running_loop().time())
        OUTSIDE.call("try")
        raise ConnectionError("the provider does not answer")

    async def trying(flow: Flow, _: None) -> None:
        await flow.do(failing, undo=undo)

    async def story(node: Node) -> None:
        await start(node, "trying", None, id_="r1")
        summary = await wait_workflow(node, "r1", deadline_s=600)
        assert summary.state is State.COMPENSATED
        assert "Failed 10 times: ConnectionError: the provider does not answer" in summary.why
        assert OUTSIDE.calls == ["try r1/failing"] * 10 + ["undo r1/undo:failing"], "it may have been done"
        pauses = [round(later - earlier) for earlier, later in pairwise(times)]
        assert pauses == [1, 2, 4, 8, 16, 32, 60, 60, 60]

    in_virtual_time(story, trying)


def test_each_try_and_the_undo_get_the_arguments_that_the_step_was_asked_with() -> None:
    given: list[list[str]] = []

    async def pack(items: list[str]) -> None:
        given.append([*items])
        items.pop()
        raise ConnectionError

    async def packing(flow: Flow, can_undo: bool) -> None:
        items = ["a", "b"]
        async with asyncio.TaskGroup() as group:
            group.create_task(flow.do(pack, items, undo=pack if can_undo else None, tries=3))
            await flow.sleep(2)
            items.append("c")

    async def story(node: Node) -> None:
        await start(node, "packing", False, id_="r1")
        assert (await wait_workflow(node, "r1", deadline_s=60)).state is State.COMPENSATED
        assert given == [["a", "b"]] * 3
        await start(node, "packing", True, id_="r2")
        assert "can't be undone" in (await wait_workflow(node, "r2", deadline_s=60)).stuck
        assert given == [["a", "b"]] * 9

    in_virtual_time(story, packing)


async def failing() -> None:
    OUTSIDE.call("try")
    raise ConnectionError("nobody answers")


async def trying(flow: Flow, _: None) -> None:
    await flow.do(failing, undo=undo, tries=1_000)


def test_a_step_of_a_cancelled_run_is_not_tried_again_but_undone() -> None:
    async def story(node: Node) -> None:
        await start(node, "trying", None, id_="r1")
        await passed(2)
        await cancel(node, "r1", who="ada")
        why = "failing: Cancelled by ada. Failed 2 times: ConnectionError: nobody answers"
        assert (await wait_workflow(node, "r1", deadline_s=1)).why == why
        assert OUTSIDE.calls == ["try r1/failing"] * 2 + ["undo r1/undo:failing"]

    in_virtual_time(story, trying)


def test_a_step_that_was_never_called_is_not_undone() -> None:
    async def slow() -> None:
        OUTSIDE.call("slow")
        await passed(5)

    async def pausing(flow: Flow, _: None) -> None:
        await flow.do(slow, undo=undo)
        await flow.do(step, undo=undo)

    async def story(node: Node) -> None:
        await start(node, "pausing", None, id_="r1")
        await passed(1)
        await pause(node, "r1", who="ada")
        await noted(node, "r1", What.DONE, "slow")
        await cancel(node, "r1", who="ada")
        summary = await wait_workflow(node, "r1")
        assert (summary.state, summary.why) == (State.COMPENSATED, "step: Cancelled by ada")
        assert OUTSIDE.calls == ["slow r1/slow", "undo r1/undo:slow"]

    in_virtual_time(story, pausing)


def test_a_step_that_was_under_way_before_a_restart_is_not_called_again_in_a_cancelled_run() -> None:
    async def large() -> str:
        OUTSIDE.call("large")
        return "x" * VALUE_BYTES_MAX

    async def growing(flow: Flow, _: None) -> None:
        await flow.do(large, undo=undo)

    async def story(node: Node) -> None:
        await start(node, "growing", None, id_="r1")
        assert (await wait_workflow(node, "r1")).state is State.STUCK
        await cancel(node, "r1", who="ada")
        assert (await wait_workflow(node, "r1")).state is State.COMPENSATED
        assert OUTSIDE.calls == ["large r1/large", "undo r1/undo:large"]

    in_virtual_time(story, growing)


def test_an_undo_that_fails_makes_the_run_stuck_until_it_is_retried() -> None:
    is_open = False

    async def close() -> None:
        OUTSIDE.call("close")
        if not is_open:
            raise Rejected("the office is closed")

    async def refusing(flow: Flow, _: None) -> None:
        await flow.do(step, undo=undo)
        await flow.do(step, key="2", undo=close)
        raise Rejected("no")

    async def story(node: Node) -> None:
        nonlocal is_open
        await start(node, "refusing", None, id_="r1")
        assert (await wait_workflow(node, "r1")).stuck == "step/2 can't be undone: the office is closed"
        is_open = True
        await retry(node, "r1", who="ada", why="it is open now")
        assert (await wait_workflow(node, "r1")).state is State.COMPENSATED
        assert OUTSIDE.calls[2:] == ["close r1/undo:step/2", "close r1/undo:step/2", "undo r1/undo:step"]

    in_virtual_time(story, refusing)


def test_a_run_whose_code_can_not_go_on_is_abandoned_and_nothing_more_is_called() -> None:
    async def broken(flow: Flow, _: None) -> None:
        await flow.do(step, undo=undo)
        raise KeyError("cents")

    async def story(node: Node) -> None:
        await start(node, "broken", None, id_="r1")
        assert (await wait_workflow(node, "r1")).state is State.STUCK
        await cancel(node, "r1", who="ada")
        assert (await wait_workflow(node, "r1")).state is State.STUCK, "its code must go on for it to be undone"
        with pytest.raises(Rejected, match="retry, or abandon"):
            await cancel(node, "r1", who="ada")
        await abandon(node, "r1", who="ada", why="refunded by hand")
        assert (await wait_workflow(node, "r1")).state is State.ABANDONED
        await passed(600)
        assert OUTSIDE.calls == ["step r1/step"]

    in_virtual_time(story, broken)


async def unencodable() -> object:
    OUTSIDE.call("step")
    return object()


async def large() -> str:
    OUTSIDE.call("step")
    return "x" * VALUE_BYTES_MAX


async def of_another_type() -> int:
    OUTSIDE.call("step")
    return "one"  # type: ignore[return-value]


async def timed() -> None:
    async with asyncio.timeout(1):
        pass


async def exiting() -> None:
    sys.exit("no")


async def ambiguous() -> list[str] | set[str]:
    raise AssertionError("it is called")


def synchronous() -> None:
    OUTSIDE.call("step")


@pytest.mark.parametrize(
    ("do", "why", "called"),
    [
        (lambda flow: flow.do(unencodable), "The result of unencodable can't be encoded", 1),
        (lambda flow: flow.do(large), "The result of large has 1000005 bytes, over the limit of 1000000", 1),
        (lambda flow: flow.do(of_another_type), "The result of of_another_type is not what", 1),
        (lambda flow: flow.do(synchronous), "which is not async", 0),
        (lambda flow: flow.do(ambiguous), "can't be read back", 0),
        (lambda flow: flow.do(step, object()), "The arguments of step can't be encoded", 0),
        (lambda flow: flow.do(step, tries=0), "Can't try 0 times", 0),
        (lambda flow: flow.do(step, key="\udc80"), "is not valid Unicode", 0),
        (lambda flow: flow.do(step, pause_s=-1), "no negative time", 0),
        (lambda flow: flow.wait("go", timeout_s=None), "Can't wait for None s", 0),
        (lambda flow: flow.wait("x", timeout_s=float("nan")), "Can't wait for nan s", 0),
        (lambda _: asyncio.Event().wait(), "waits for something else than `flow`", 0),
        (lambda _: timed(), "can't use asyncio's `time`", 0),
        (lambda _: exiting(), "calls `sys.exit`", 0),
        (lambda flow: asyncio.gather(flow.do(step), exiting()), "calls `sys.exit`", 0),
        (lambda _: asyncio.to_thread(print), "can't use asyncio's `run_in_executor`", 0),
        (lambda flow: asyncio.gather(*(flow.do(step, key="a") for _ in "ab")), "two steps named 'step/a'", 0),
    ],
)
def test_a_mistake_in_the_code_makes_the_run_stuck_and_undoes_nothing(
    do: Callable[[Flow], Awaitable[Any]], why: str, called: int
) -> None:
    async def mistaken(flow: Flow, _: None) -> None:
        await flow.do(step, key="before", undo=undo)
        await do(flow)

    async def story(node: Node) -> None:
        await start(node, "mistaken", None, id_="r1")
        summary = await wait_workflow(node, "r1")
        assert summary.state is State.STUCK
        assert why in summary.stuck
        assert OUTSIDE.calls[1:] == [call for call in OUTSIDE.calls[1:] if call.startswith("step")]
        assert len(OUTSIDE.calls) == 1 + called
        await passed(600)
        assert len(OUTSIDE.calls) == 1 + called, "it is not called again before it is retried"
        await retry(node, "r1", who="ada")
        assert why in (await wait_workflow(node, "r1")).stuck
        assert len(OUTSIDE.calls) == 1 + 2 * called

    in_virtual_time(story, mistaken)


def test_a_step_reaches_the_node_and_a_repeated_call_is_applied_once() -> None:
    tries: list[int] = []

    async def counting() -> int:
        now = this_step()
        reply = await now.node.call(Count("visits"), request_id=now.request_id)
        tries.append(1)
        if len(tries) < 3:
            raise OutcomeUnknown("the answer was lost")
        return int(str(reply.value))

    async def visiting(flow: Flow, _: None) -> int:
        return await flow.do(counting)

    async def story(node: Node) -> None:
        await start(node, "visiting", None, id_="r1")
        assert (await wait_workflow(node, "r1")).result == 1
        assert (await node.get("visits")).value == 1
        assert len(tries) == 3

    in_virtual_time(story, visiting)


def test_this_step_is_there_in_steps_only() -> None:
    with pytest.raises(Rejected, match=r"flow\.do"):
        this_step()


class Order(msgspec.Struct, frozen=True):
    cents: int
    note: str = ""


async def order(flow: Flow, order: Order) -> Order:
    return order


def test_what_can_not_be_started_is_refused_with_what_to_do_instead() -> None:
    async def story(node: Node) -> None:
        with pytest.raises(Rejected, match=r"no workflow 'ordre' here\. Use asking, order\."):
            await start(node, "ordre", None, id_="r1")
        with pytest.raises(Rejected, match=r"Invalid input of order: Expected `int`, got `str` - at `\$\.cents`"):
            await start(node, "order", {"cents": "many"}, id_="r1")
        with pytest.raises(Rejected, match="Invalid id"):
            await start(node, "order", Order(1), id_="a/b")
        with pytest.raises(Rejected, match="Store the data elsewhere"):
            await start(node, "order", Order(1, "x" * VALUE_BYTES_MAX), id_="r1")
        for _ in range(2):
            await start(node, "order", Order(1), id_="r1")
        with pytest.raises(Rejected, match="already used"):
            await start(node, "order", Order(2), id_="r1")
        assert (await wait_workflow(node, "r1")).result == {"cents": 1, "note": ""}
        for act in (calls.pause, calls.resume, calls.cancel, calls.retry):
            with pytest.raises(Rejected, match="No run with this id"):
                await act(node, "r2", who="ada")
            with pytest.raises(Rejected, match="Say who you are"):
                await act(node, "r1", who="")
        with pytest.raises(Rejected, match="No run with this id"):
            await workflow(node, "r2")
        with pytest.raises(Rejected, match="No run with this id"):
            await answer(node, "r2", "approve", 1)

    in_virtual_time(story, asking, order)


def test_functions_that_can_be_no_workflows_are_refused() -> None:
    async def short(flow: Flow) -> None:
        pass

    def plain(flow: Flow, _: None) -> None:
        pass

    other = {"order": order}["order"]
    for functions, why in (
        ([plain], "async def"),
        ([short], "two parameters"),
        ([order, other, asking], None),
        ([order, _named("order")], "Two workflows are named 'order'"),
    ):
        if why is None:
            assert WORKFLOWS.of(with_workflows(SHOP, *dict.fromkeys(functions)))
        else:
            with pytest.raises(Rejected, match=why):
                with_workflows(SHOP, *functions)
    with pytest.raises(Rejected, match="Give all functions to one"):
        with_workflows(with_workflows(SHOP, order), asking)
    with pytest.raises(Rejected, match="Can't remember"):
        with_workflows(SHOP, order, kept_s=-1)


def _named(name: str) -> Function:
    async def function(flow: Flow, _: None) -> None:
        pass

    function.__name__ = name
    return function


def test_runs_are_listed_by_state_and_forgotten_after_a_day() -> None:
    async def story(node: Node) -> None:
        for id_ in ("b", "a", "c"):
            await start(node, "asking", None, id_=id_)
        await answer(node, "b", "approve", "x" * 100)
        assert (await wait_workflow(node, "b")).state is State.COMPLETED
        assert [each.id for each in await workflows(node)] == ["a", "b", "c"]
        [completed] = await workflows(node, state=State.COMPLETED)
        assert (completed.id, completed.result) == ("b", None)
        assert [each.id for each in await workflows(node, after="a", limit=1)] == ["b"]
        loop = asyncio.get_running_loop()
        loop.leap(DAY_S + 61)  # type: ignore[attr-defined]
        for id_ in ("a", "c"):
            assert (await wait_workflow(node, id_)).result is None
        assert [each.id for each in await workflows(node)] == ["a", "c"]
        await start(node, "asking", None, id_="b")
        with pytest.raises(NotAccepted, match="has not ended within"):
            await wait_workflow(node, "b", deadline_s=1)

    in_virtual_time(story, asking)


def test_a_service_has_its_workflows_in_a_companion() -> None:
    service = with_workflows(SHOP, order, partitions=3)
    assert isinstance(service, Service)
    companions = [(each.service.name, each.service.partitions) for each in service.followers]
    assert companions == [("shop-workflows", 3), ("shop-jobs", 1)]
