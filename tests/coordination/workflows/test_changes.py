"""A function has changed while a run needs it: the run goes on if it fits, else it is stuck and nothing is called."""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest

from ropewalk import Flow
from ropewalk.cli.background.workflows import misfit
from ropewalk.coordination.workflows.client import answer, journal_page, retry, start, wait_workflow
from ropewalk.coordination.workflows.replay import OWN_UNDO_KEYS, UNDO_KEYS, replayed, workflow_of
from ropewalk.coordination.workflows.state import Entry, State, What
from ropewalk.core.codec import checksum, encode_value
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.workflows.moments import Outside, noted, shop

OUTSIDE = Outside()
Function = Callable[..., Awaitable[Any]]


async def reserve(number: int) -> str:
    OUTSIDE.call("reserve")
    return f"seat {number}"


async def free(number: int) -> None:
    OUTSIDE.call("free")


async def charge(seat: str) -> None:
    OUTSIDE.call("charge")


async def greet() -> None:
    OUTSIDE.call("greet")


async def book(flow: Flow, number: int) -> str:
    seat = await flow.do(reserve, number, undo=free)
    await flow.do(charge, seat)
    await flow.wait("go on", timeout_s=600)
    return seat


def changed(function: Function) -> Function:
    function.__name__ = "book"
    return function


async def added_before(flow: Flow, number: int) -> str:
    await flow.do(greet)
    return await book(flow, number)


async def removed(flow: Flow, number: int) -> str:
    seat = await flow.do(reserve, number, undo=free)
    await flow.wait("go on", timeout_s=600)
    return seat


async def renamed(flow: Flow, number: int) -> str:
    seat = await flow.do(reserve, number, undo=free)
    await flow.do(charge, seat, key="card")
    await flow.wait("go on", timeout_s=600)
    return seat


async def other_arguments(flow: Flow, number: int) -> str:
    seat = await flow.do(reserve, number + random.randint(1, 9), undo=free)
    await flow.do(charge, seat)
    return seat


async def refusing(flow: Flow, number: int) -> str:
    raise Rejected("we are closed")


async def ending_early(flow: Flow, number: int) -> str:
    return await flow.do(reserve, number, undo=free)


@pytest.mark.parametrize(
    ("function", "why"),
    [
        (added_before, "The journal has step reserve next, but the code here asks for greet."),
        (removed, "The journal has step charge next, but the code here asks for go on."),
        (renamed, "The journal has step charge next, but the code here asks for charge/card."),
        (other_arguments, "Step reserve was called with other arguments than the code here gives it."),
        (refusing, "The journal has step reserve next, but the code here asks for nothing more."),
        (ending_early, "The journal has step charge next, but the code here asks for nothing more."),
    ],
)
def test_a_run_that_does_not_fit_is_stuck_with_nothing_called_until_the_old_code_is_back(
    function: Function, why: str
) -> None:
    async def main() -> None:
        engine = MemoryEngine()
        await begin(engine)
        before = [*OUTSIDE.calls]
        async with shop(changed(function), engine=engine) as node:
            await answer(node, "b", "go on", True)
            summary = await wait_workflow(node, "b")
            assert (summary.state, summary.stuck[: len(why)]) == (State.STUCK, why)
            assert (await retry(node, "b", who="ada")).state is State.RUNNING
            assert (await wait_workflow(node, "b")).stuck == summary.stuck
            assert before == OUTSIDE.calls
        async with shop(book, engine=engine) as node:
            assert (await wait_workflow(node, "b")).state is State.STUCK
            await retry(node, "b", who="ada")
            assert (await wait_workflow(node, "b")).result == "seat 7"
            assert before == OUTSIDE.calls

    run_virtual(main())


async def begin(engine: MemoryEngine) -> None:
    """A run waits in its last step."""
    OUTSIDE.calls.clear()
    async with shop(book, engine=engine) as node:
        await start(node, "book", 7, id_="b")
        await noted(node, "b", What.WAITING, "go on")
    assert OUTSIDE.calls == ["reserve b/reserve", "charge b/charge"]


def test_a_step_that_was_added_behind_is_done() -> None:
    async def longer(flow: Flow, number: int) -> str:
        seat = await book(flow, number)
        await flow.do(greet)
        return f"{seat}, with a greeting"

    async def main() -> None:
        engine = MemoryEngine()
        await begin(engine)
        async with shop(changed(longer), engine=engine) as node:
            await answer(node, "b", "go on", True)
            assert (await wait_workflow(node, "b")).result == "seat 7, with a greeting"
        assert OUTSIDE.calls == ["reserve b/reserve", "charge b/charge", "greet b/greet"]

    run_virtual(main())


async def fail() -> None:
    OUTSIDE.call("fail")
    raise ConnectionError


def test_an_undo_that_was_added_later_is_called_for_steps_that_had_ended() -> None:
    def booking(undo: Function | None) -> Function:
        async def book(flow: Flow, number: int) -> None:
            await flow.do(reserve, number, undo=undo)
            with suppress(Rejected):
                await flow.do(fail, tries=1, undo=undo and greet)
            await flow.wait("go on", timeout_s=600)
            raise Rejected("we are closed")

        return book

    async def main() -> None:
        OUTSIDE.calls.clear()
        engine = MemoryEngine()
        async with shop(booking(None), engine=engine) as node:
            await start(node, "book", 7, id_="b")
            await noted(node, "b", What.WAITING, "go on")
        async with shop(booking(free), engine=engine) as node:
            await answer(node, "b", "go on", True)
            assert (await wait_workflow(node, "b")).state is State.COMPENSATED
        assert OUTSIDE.calls == ["reserve b/reserve", "fail b/fail", "greet b/undo:fail", "free b/undo:reserve"]

    run_virtual(main())


def test_a_run_is_not_compensated_without_an_undo_that_was_removed() -> None:
    def booking(undo: Function | None) -> Function:
        async def book(flow: Flow, number: int) -> None:
            await flow.do(reserve, number, undo=undo)
            await flow.wait("go on", timeout_s=600)
            raise Rejected("we are closed")

        return book

    async def main() -> None:
        OUTSIDE.calls.clear()
        engine = MemoryEngine()
        async with shop(booking(free), engine=engine) as node:
            await start(node, "book", 7, id_="b")
            await noted(node, "b", What.WAITING, "go on")
        async with shop(booking(None), engine=engine) as node:
            journal = (await journal_page(node, "b")).entries[::-1]
            assert "began with an undo" in misfit(node.service, "b", "book", journal)
            await answer(node, "b", "go on", True)
            assert "began with an undo" in (await wait_workflow(node, "b")).stuck
        async with shop(booking(free), engine=engine) as node:
            await retry(node, "b", who="ada")
            assert (await wait_workflow(node, "b")).state is State.COMPENSATED
        assert OUTSIDE.calls == ["reserve b/reserve", "free b/undo:reserve"]

    run_virtual(main())


@pytest.mark.parametrize(("is_turned_back", "key"), [(False, True), (True, False)])
def test_an_undo_of_a_step_of_0_9_has_its_own_key_unless_it_may_have_been_sent(
    is_turned_back: bool, key: bool
) -> None:
    async def refused(flow: Flow, _: None) -> None:
        await flow.do(greet, undo=greet)
        raise Rejected("we are closed")

    digest = checksum(encode_value(()))[:8]
    journal = [
        Entry(1, What.STARTED, "", 0, encode_value(None)),
        Entry(2, What.BEGUN, "greet", 0, digest=digest),
        Entry(3, What.DONE, "greet", 0, encode_value(None), digest),
        Entry(4, What.COMPENSATING, "", 0, UNDO_KEYS, b"" if is_turned_back else OWN_UNDO_KEYS),
    ]
    replay = replayed("b", workflow_of(refused), journal)
    assert (replay.misfit, replay.has_undo_keys) == ("", key)


def test_a_run_whose_function_is_missing_waits_until_it_is_back() -> None:
    async def main() -> None:
        engine = MemoryEngine()
        await begin(engine)
        async with shop(engine=engine) as node:
            await answer(node, "b", "go on", True)
            with pytest.raises(NotAccepted, match="has not ended"):
                await wait_workflow(node, "b")
        async with shop(book, engine=engine) as node:
            assert (await wait_workflow(node, "b")).result == "seat 7"

    run_virtual(main())
