"""A mistake in a workflow's code never undoes a run, but leaves it stuck."""

import asyncio
import zlib
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Annotated

import msgspec
import pydantic
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed
from tests.app.node.effects.journals import operate, settle, view


@dataclass
class Room:
    id: int
    guests: Annotated[int, msgspec.Meta(le=2)] = 0


class Suite(pydantic.BaseModel):
    id: int
    guests: Annotated[int, pydantic.Field(le=2)] = 0


@dataclass
class Passport:
    id: int
    number: Annotated[str, Encoded(zlib.compress, zlib.decompress)]


def hotel(body, **options):
    app, effects = App("hotel"), []

    async def charge() -> None:
        effects.append("charge")

    async def refund() -> None:
        effects.append("refund")

    @app.job
    async def book(nights: int, wishes: str = "") -> None:
        effects.append("book")

    @app.command(internal=True)
    def count() -> None:
        pass

    rooms, suites = app.table(Room), app.table(Suite)

    @app.command(internal=True)
    def internal() -> None:
        h.work()

    @app.command
    def public() -> None:
        h.work()

    @app.workflow
    async def deposit(flow: Flow) -> None:
        await flow.do(charge)

    @app.workflow(**options)
    async def stay(flow: Flow) -> None:
        await flow.sleep(1)
        await body(flow, h)

    h = SimpleNamespace(**locals(), arguments=(1.5,), undo=refund)
    return h


def started(h, test):
    run = h.stay.start_sync()
    settle(test)
    return run.id


async def booked(flow, h):
    await flow.do(h.charge, undo=h.refund)
    await flow.do(h.book, *h.arguments)


def refuse(*fields):
    raise Refuse(*fields)


@pytest.mark.parametrize("command", ["internal", "public"])
@pytest.mark.parametrize(
    ("work", "state"),
    [
        (lambda h: h.rooms.add(Room(1, 1.5)), State.STUCK),
        (lambda h: h.suites.add(Suite(id=1, guests=1.5)), State.STUCK),
        (lambda h: h.rooms.add(Room(1, 3)), State.COMPENSATED),
        (lambda h: h.suites.add(Suite(id=1, guests=3)), State.COMPENSATED),
        (lambda h: h.rooms[float("nan")], State.STUCK),
        (lambda h: h.rooms[1], State.COMPENSATED),
        (lambda _: refuse("too_large"), State.COMPENSATED),
    ],
)
def test_only_a_business_refusal_of_a_command_undoes_the_run(command, work, state):
    async def stored(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await flow.do(getattr(h, command))

    h = hotel(stored)
    h.work = lambda: work(h)
    with h.app.test() as test:
        assert view(test, started(h, test)).summary.state is state
    assert ("refund" in h.effects) == (state is State.COMPENSATED)


@pytest.mark.parametrize(("guests", "state"), [(1.5, State.STUCK), (3, State.COMPENSATED)])
def test_a_mistake_undoes_nothing_in_an_app_that_seals_its_refusals(guests, state):
    async def stored(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await flow.do(h.internal)

    h = hotel(stored)
    h.app.table(Passport)
    h.work = lambda: h.rooms.add(Room(1, guests))
    with h.app.test() as test:
        assert view(test, started(h, test)).summary.state is state


def test_a_command_that_is_interrupted_in_its_own_code_undoes_nothing():
    def spin() -> None:
        while True:
            pass

    async def spun(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await flow.do(slow)

    h = hotel(spun)
    slow = h.app.command(timeout_s=0.01)(spin)
    with h.app.test() as test:
        assert "didn't catch timeout" in view(test, started(h, test)).summary.stuck


@pytest.mark.parametrize("is_step", [False, True])
def test_the_apps_own_refusal_undoes_the_run_whatever_its_code(is_step):
    async def weigh() -> None:
        refuse("too_large", "The trunk doesn't fit.", 413)

    async def weighed(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await (flow.do(weigh) if is_step else weigh())

    h = hotel(weighed)
    with h.app.test() as test:
        started(h, test)
    assert h.effects == ["charge", "refund"]


def test_an_answer_of_the_wrong_type_undoes_nothing():
    async def approved(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await flow.wait("approve", timeout_s=10**6, type=bool)

    h = hotel(approved)
    with h.app.test() as test:
        id_ = started(h, test)
        with pytest.raises(Failed, match="invalid_answer"):
            h.stay.run_with_id(id_).answer_sync("approve", "yes")
        assert (view(test, id_).summary.state, h.effects) == (State.STUCK, ["charge"])


@pytest.mark.parametrize(("action", "effect"), [(What.RETRIED, "book"), (What.CANCELLED, "refund")])
def test_a_run_with_a_mistake_waits_for_an_operator(action, effect):
    h = hotel(booked)
    with h.app.test() as test:
        id_ = started(h, test)
        assert (view(test, id_).summary.state, h.effects) == (State.STUCK, ["charge"])
        if action is What.RETRIED:
            h.arguments = (2,)
        operate(test, id_, action)
    assert h.effects == ["charge", effect]


def test_a_retry_runs_the_steps_beside_the_refused_one():
    async def parallel(flow, h):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(flow.do(h.charge, undo=h.refund))
            tasks.create_task(flow.do(h.book, *h.arguments))

    h = hotel(parallel)
    with h.app.test() as test:
        id_ = started(h, test)
        h.arguments = (2,)
        operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, sorted(h.effects)) == (State.COMPLETED, ["book", "charge"])


def test_a_run_can_catch_the_refusal_and_raise_its_own(caplog):
    async def catching(flow, h):
        try:
            await booked(flow, h)
        except Refuse as refusal:
            raise Refuse("no_room") from refusal

    h = hotel(catching)
    with h.app.test() as test:
        started(h, test)
    assert (h.effects, caplog.text) == (["charge", "refund"], "")


def test_each_removed_undo_of_a_child_is_skipped_only_once_it_is_accepted():
    async def with_children(flow, h):
        await flow.do(h.charge, undo=h.refund)
        await flow.do(h.deposit, undo=h.undo, key="1")
        await flow.do(h.deposit, undo=h.undo, key="2")
        await flow.wait("arrival", timeout_s=86_400)

    h = hotel(with_children)
    with h.app.test() as test:
        id_ = started(h, test)
        h.undo = None
        operate(test, id_, What.CANCELLED)
        for step in "deposit/2", "deposit/1":
            assert f"{step} began with an undo" in view(test, id_).summary.stuck
            operate(test, id_, What.RETRIED, accepts=True)
        assert (view(test, id_).summary.state, h.effects.count("refund")) == (State.COMPENSATED, 1)


def test_tries_for_an_internal_command_are_refused():
    async def counted(flow, h):
        await flow.do(h.count, tries=1)

    h = hotel(counted)
    with h.app.test() as test, pytest.raises(WorkflowUsageError, match="the internal command count"):
        started(h, test)
