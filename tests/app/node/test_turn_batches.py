"""Concurrent embedded calls share a dispatch, and get the answers that each would get alone."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

import pytest
from opentelemetry import trace

from ropewalk import App, Refuse, open_node
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.node.turn_batches import TurnBatcher
from ropewalk.core.callers import Caller
from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.read_dispatch import ReadDispatch
from ropewalk.runtime.node.shared_node import open_shared_node
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.read_levels import AtLeast, Stale
from ropewalk.testing.virtual_time import run_virtual
from tests.support.spans import collected

app = App("club")
LANGUAGE = ContextVar("language", default="")
NAMES = ["ada", "ben", "cy", "di"]


@dataclass
class Member:
    id: str
    sponsor: str


members = app.table(Member)


def caller_name() -> str:
    caller = app.caller()
    return caller.name if caller else ""


@app.command
def join(id: str) -> Member:
    if id == "bug":
        raise KeyError(id)
    if id == "banned":
        raise Refuse("banned", "Not this one.", 403)
    return members.add(Member(id, caller_name()))


@app.command(internal=True)
def expel(id: str) -> None:
    members.delete(id)


@app.query
def sponsors(ids: list[str]) -> list[str]:
    if not ids:
        raise KeyError(ids)
    return [caller_name(), *(members[each].sponsor for each in ids)]


@app.query
def surroundings() -> tuple[str, str]:
    return LANGUAGE.get(), str(trace.get_current_span().get_span_context().trace_id)


@asynccontextmanager
async def opened(place, folder=None):
    """Send the app's calls to the last of the nodes that a place needs."""
    shared = SharedMemory()
    async with AsyncExitStack() as stack:
        for _ in range(1 if place == "leader" else 2):
            if place == "second worker":
                opening = open_shared_node(app.service(), f"sqlite:{folder}")
            else:
                service = app.service(partitions=4) if place == "partitions" else app.service()
                opening = open_node(service, shared.engine())
            node = await stack.enter_async_context(opening)
        with app.using_backend(EmbeddedBackend(node)):
            await join.using(key="first").call("founder")
            yield


@pytest.fixture
def batches(monkeypatch):
    """Return the sizes of the dispatches of each class."""
    sizes = {Dispatch: [], ReadDispatch: []}
    for kind in sizes:

        def counted(dispatch, routed, submit=kind.submit):
            sizes[type(dispatch)].append(sum(map(len, routed.values())))
            submit(dispatch, routed)

        monkeypatch.setattr(kind, "submit", counted)
    return sizes


async def outcome_of(call):
    try:
        return await call
    except RopewalkError as error:
        return type(error), str(error), getattr(error, "status", None), type(error.__cause__)


async def right_and_wrong_calls(place, folder):
    callers = [Caller(f"friend-of-{name}", ("client",)) for name in NAMES]
    async with opened(place, folder):
        commands = [
            *(join.using(key="own", caller=caller).call(name) for caller, name in zip(callers, NAMES, strict=True)),
            *(join.call(id_) for id_ in ("bug", "banned", "founder", 7, "x" * 5_000_000)),
            *(join.using(key="twice").call("eve") for _ in range(2)),
            join.using(key="first").call("founder"),
            join.using(key="first").call("another"),
            join.using(deadline_s=50).call("patient"),
            join.using(caller=Caller("guest", ("viewer",))).call("guest"),
            expel.call("founder"),
        ]
        outcomes = await asyncio.gather(*map(outcome_of, commands))
        _, token = await join.call_with_token("last")
        queries = [
            *(sponsors.using(caller=caller).call(NAMES) for caller in 2 * callers),
            *(sponsors.call(ids) for ids in (["eve"], [], ["bug"], ["guest"], 7)),
            *(sponsors.using(level=level).call(["last"]) for level in (Stale(0), AtLeast(token))),
        ]
        return outcomes + await asyncio.gather(*map(outcome_of, queries))


@pytest.mark.parametrize("place", ["leader", "follower", "partitions", "second worker"])
def test_right_and_wrong_calls_get_the_same_answers_together_and_alone(place, batches, tmp_path, monkeypatch):
    run = asyncio.run if place in ("partitions", "second worker") else run_virtual
    together = run(right_and_wrong_calls(place, tmp_path / "together"))
    assert max(batches[ReadDispatch]) > 4
    assert (max(batches[Dispatch], default=0) > 1) == (place != "leader")
    assert together[:4] == [Member(name, f"friend-of-{name}") for name in NAMES]
    monkeypatch.setattr(TurnBatcher, "_joins_batch", lambda *_, **__: False)
    assert run(right_and_wrong_calls(place, tmp_path / "alone")) == together


def test_a_lone_callers_queries_wait_for_no_batch(batches):
    async def main():
        async with opened("leader"):
            for _ in range(3):
                await surroundings.call()

    run_virtual(main())
    assert not batches[ReadDispatch]


def test_each_call_has_its_own_trace_and_each_query_its_own_context(batches):
    spans = collected()
    spans.clear()

    async def traced(name, call):
        LANGUAGE.set(name)
        with trace.get_tracer("test").start_as_current_span(name) as span:
            return await call(), span.get_span_context().trace_id

    async def main():
        async with opened("follower"):
            for names in NAMES, NAMES[:1]:
                seen = await asyncio.gather(*(traced(name, surroundings.call) for name in names))
                for name, (answer, trace_id) in zip(names, seen, strict=True):
                    assert answer == (name, str(trace_id))
            return await asyncio.gather(*(traced(name, partial(join.call, name)) for name in NAMES))

    trace_ids = {trace_id for _, trace_id in run_virtual(main())}
    assert trace_ids <= {each.context.trace_id for each in spans.get_finished_spans() if "append" in each.name}
    assert batches[ReadDispatch] == [3, 1]


@pytest.mark.parametrize("turns", [1, 2, 3])
def test_a_cancelled_call_leaves_the_others_of_its_batch_alone(turns):
    async def without_second(calls):
        async with open_tasks() as tasks:
            started = [tasks.create_task(each) for each in calls]
            for _ in range(turns):
                await asyncio.sleep(0)
            assert started.pop(1).cancel()
        return [each.result() for each in started]

    async def main():
        async with opened("follower"):
            assert [each.id for each in await without_second(map(join.call, NAMES))] == ["ada", "cy", "di"]
            assert await without_second(sponsors.call(["di"]) for _ in range(4)) == [["", ""]] * 3
            if turns == 1:
                assert await join.call("ben") == Member("ben", "")

    run_virtual(main())
