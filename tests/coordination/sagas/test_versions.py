"""Sagas go on by the definition that they began with: after a crash, beside a new version, without it."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Entry, Service, open_engine, open_node
from ropewalk.coordination.sagas.client import answer, compensate, saga, sagas, start, tasks, wait_saga
from ropewalk.coordination.sagas.definition import Replies, Saga, Step, Task
from ropewalk.coordination.sagas.messages import Start
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.coordination.sagas.state import State
from ropewalk.core.chain import Position
from ropewalk.core.companions import Call
from ropewalk.core.effects import Send
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import NotAccepted
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition import checkpoints
from ropewalk.storage.local.shared_memory import SharedMemory, SharedMemoryLog
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.sagas.test_tasks import passed
from tests.support.waiting import until


class Want(msgspec.Struct, frozen=True, tag=True):
    """A caller wants a parcel sent: the service itself starts the saga."""

    parcel: str


class Count(msgspec.Struct, frozen=True, tag=True):
    what: str


def apply(done: Mapping[str, int], entry: Entry[Want | Count]) -> Applied[int]:
    match entry.command:
        case Want(parcel):
            begin = Start(parcel, "parcel", {"id": parcel})
            return Applied("wanted", effects=[Send(parcel, begin, at=PartitionId("depot-sagas"))])
        case Count(what):
            return Applied("done", {what: done.get(what, 0) + 1})


class Parcel(msgspec.Struct, frozen=True):
    id: str


def counted(name: str) -> Step:
    return Step(name, do=lambda _, __: Call("depot", name, Count(name)))


SIGN = Step("sign", do=lambda parcel, _: Task("sign", parcel.id), done="signed")
FIRST = Saga("parcel", input=Parcel, steps=[counted("packed"), counted("sent")])
LONGER = Saga("parcel", input=Parcel, version=2, steps=[counted("weighed"), *FIRST.steps, counted("told")])
SHORTER = Saga("parcel", input=Parcel, version=7, steps=[counted("sent")])
SIGNED = Saga("parcel", input=Parcel, steps=[counted("packed"), SIGN, counted("sent")])


class PowerCutError(Exception):
    """Leaves a node as a crash would: without a snapshot."""


def depot_with(*definitions: Saga) -> Service:
    depot = Service.keyed(
        "depot",
        commands=Want,
        messages=Count,
        value=int,
        reply=str,
        apply=apply,
        key=lambda command: command.parcel if isinstance(command, Want) else command.what,
    )
    return with_sagas(depot, *definitions)


def run(folder: Path, *definitions: Saga, body: Callable[[Node], Awaitable[None]], crashes: bool = False) -> None:
    async def main() -> None:
        try:
            async with open_node(depot_with(*definitions), open_engine(f"sqlite:{folder}")) as node:
                await body(node)
                if crashes:
                    raise PowerCutError
        except* PowerCutError:
            pass

    asyncio.run(main())


async def ends(node: Node, *ids: str) -> None:
    for id_ in ids:
        await until(lambda id_=id_: _is_known(node, id_))  # type: ignore[misc]
        assert (await wait_saga(node, id_)).state is State.COMPLETED


async def _is_known(node: Node, id_: str) -> bool:
    return id_ in [each.id for each in await sagas(node)]


async def done(node: Node) -> dict[str, int]:
    counts = {what: (await node.get(what)).value for what in ("weighed", "packed", "sent", "told")}
    return {what: count for what, count in counts.items() if isinstance(count, int)}


async def by_call(node: Node, id_: str) -> None:
    await start(node, "parcel", Parcel(id_), id_=id_)


async def by_message(node: Node, id_: str) -> None:
    await node.call(Want(id_))


async def by_command(node: Node, id_: str) -> None:
    await node.companions["depot-sagas"].call(Start(id_, "parcel", {"id": id_}))


@pytest.mark.parametrize("begin", [by_call, by_message, by_command])
@pytest.mark.parametrize("newer", [LONGER, SHORTER], ids=["longer", "shorter"])
def test_what_is_done_is_not_done_again_when_a_version_is_added_after_a_crash(
    tmp_path: Path, newer: Saga, begin: Callable[[Node, str], Awaitable[None]]
) -> None:
    async def before(node: Node) -> None:
        for id_ in "ABC":
            await begin(node, id_)
        await ends(node, *"ABC")

    async def after(node: Node) -> None:
        assert [each.version for each in await sagas(node)] == [1, 1, 1]
        assert await done(node) == {"packed": 3, "sent": 3}
        await begin(node, "D")
        await ends(node, "D")
        counts = {"packed": 3, "sent": 3}
        assert await done(node) == counts | {step.name: counts.get(step.name, 0) + 1 for step in newer.steps}

    async def again(node: Node) -> None:
        assert [each.version for each in await sagas(node)] == [1, 1, 1, newer.version]
        assert (await done(node))["sent"] == 4

    run(tmp_path, FIRST, body=before, crashes=True)
    run(tmp_path, FIRST, newer, body=after, crashes=True)
    run(tmp_path, FIRST, newer, body=again)


def test_a_saga_that_is_under_way_goes_on_by_the_version_that_it_began_with(tmp_path: Path) -> None:
    async def before(node: Node) -> None:
        await by_call(node, "A")
        await until(lambda: _has_task(node))

    async def after(node: Node) -> None:
        await answer(node, "A", "sign", reply="signed")
        await ends(node, "A")
        assert await done(node) == {"packed": 1, "sent": 1}

    run(tmp_path, SIGNED, body=before, crashes=True)
    run(tmp_path, SIGNED, LONGER, body=after)


async def _has_task(node: Node) -> bool:
    return bool(await tasks(node))


@pytest.mark.parametrize("old", [(FIRST,), (FIRST, LONGER)], ids=["first", "both"])
def test_a_log_that_notes_no_versions_comes_to_what_was_answered_then(
    tmp_path: Path, old: tuple[Saga, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With two versions the newer one is known to be current from a saga that is in a snapshot."""

    async def before(node: Node) -> None:
        for id_ in "AB":
            await by_call(node, id_)
        await ends(node, *"AB")

    async def more(node: Node) -> None:
        await by_call(node, "C")
        await ends(node, "C")

    async def after(node: Node) -> None:
        assert {each.version for each in await sagas(node)} == {len(old)}
        assert (await done(node))["sent"] == 3

    with monkeypatch.context() as patched:
        patched.setattr("ropewalk.coordination.sagas.service.settings_of", lambda *_, **__: b"")
        patched.setattr("ropewalk.coordination.sagas.machine.current", lambda *_: len(old))
        run(tmp_path, *old, body=before)
        run(tmp_path, *old, body=more, crashes=True)
    run(tmp_path, FIRST, LONGER, body=after)


def test_without_its_definition_a_saga_is_reported_and_stuck_and_goes_on_by_itself_when_it_is_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def before(node: Node) -> None:
        await by_call(node, "A")
        await until(lambda: _has_task(node))

    async def without(node: Node) -> None:
        assert [each.id for each in await sagas(node, state=State.STUCK)] == ["A"]
        shown = (await wait_saga(node, "A")).stuck
        assert shown == "there is no definition of 'parcel' with version 1 and these steps"
        await until(lambda: _is_logged(caplog, f"Saga A (parcel, version 1) is stuck: {shown}"))

    async def back(node: Node) -> None:
        await until(lambda: _is_running(node, "A"))
        await answer(node, "A", "sign", reply="signed")
        await ends(node, "A")

    run(tmp_path, SIGNED, body=before)
    with caplog.at_level(logging.WARNING):
        run(tmp_path, LONGER, body=without, crashes=True)
    run(tmp_path, SIGNED, LONGER, body=back)


async def _is_logged(caplog: pytest.LogCaptureFixture, text: str) -> bool:
    return text in caplog.text


async def _is_running(node: Node, id_: str) -> bool:
    return (await saga(node, id_)).summary.state is State.RUNNING


@pytest.mark.parametrize("old", [FIRST, SIGNED], ids=["ended", "waiting"])
def test_a_saga_whose_definition_is_removed_after_a_crash_is_shown_as_stuck_and_goes_on_when_it_is_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, old: Saga
) -> None:
    """What the saga did before the crash is in the log, and only its definition can read that."""

    async def before(node: Node) -> None:
        await by_call(node, "A")
        await (until(lambda: _has_task(node)) if old is SIGNED else ends(node, "A"))

    async def without(node: Node) -> None:
        assert [each.id for each in await sagas(node, state=State.STUCK)] == ["A"]
        shown = "there is no definition of 'parcel' with version 1 and these steps"
        assert (await saga(node, "A")).summary.stuck == (await wait_saga(node, "A")).stuck == shown
        await until(lambda: _is_logged(caplog, f"Saga A (parcel, version 1) is stuck: {shown}"))
        with pytest.raises(NotAccepted, match=r"depot-sagas/0 can only be read now\. .* no version 1 of"):
            await by_call(node, "B")
        # The service itself goes on, and what it asks of its sagas waits for them.
        await by_message(node, "C")

    async def after(node: Node) -> None:
        if old is SIGNED:
            await answer(node, "A", "sign", reply="signed")
        await ends(node, "A", "C")
        assert [each.version for each in await sagas(node)] == [1, 2]
        assert await done(node) == {"weighed": 1, "packed": 2, "sent": 2, "told": 1}

    async def again(node: Node) -> None:
        assert [each.state for each in await sagas(node)] == [State.COMPLETED] * 2

    run(tmp_path, old, body=before, crashes=True)
    with caplog.at_level(logging.WARNING):
        run(tmp_path, LONGER, body=without)
        run(tmp_path, LONGER, body=without, crashes=True)
    run(tmp_path, old, LONGER, body=after, crashes=True)
    run(tmp_path, old, LONGER, body=again)


def test_in_a_cluster_other_nodes_go_on_with_what_one_lacks_the_definition_of() -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as first, AsyncExitStack() as others:
            with_it = await first.enter_async_context(open_node(depot_with(SIGNED), shared.engine()))
            # One follows when the saga begins, the other one starts later.
            nodes = [await others.enter_async_context(open_node(depot_with(LONGER), shared.engine()))]
            await by_call(with_it, "A")
            await until(lambda: _has_task(with_it))
            await until(lambda: _only_shows(nodes[0]))
            nodes.append(await others.enter_async_context(open_node(depot_with(LONGER), shared.engine())))
            for node, id_ in zip(nodes, "BC", strict=True):
                assert await _is_running(node, "A")
                await by_call(node, id_)
                with pytest.raises(NotAccepted, match="no version 1 of saga 'parcel'"):
                    await node.cluster.move("depot-sagas/0", node.cluster.name)
                assert [each.log for each in await node.cluster.verify() if not each.is_equal] == []
            # Nobody is left who can go on with the sagas.
            await first.aclose()
            for node in nodes:
                await until(lambda node=node: _is_stuck(node, "A"))  # type: ignore[misc]
                assert (await wait_saga(node, "A")).state is State.STUCK
                with pytest.raises(NotAccepted, match=r"depot-sagas/0 can only be read now\. .* no version 1 of"):
                    await by_call(node, "D")
                await by_message(node, f"from {node.cluster.name}")
            async with open_node(depot_with(SIGNED, LONGER), shared.engine()):
                await until(lambda: _is_running(nodes[0], "A"))
                for id_ in "ABC":
                    await answer(nodes[0], id_, "sign", reply="signed")
                await ends(nodes[1], "A", "B", "C", *[f"from {node.cluster.name}" for node in nodes])

    run_virtual(main())


def test_a_node_that_can_only_show_a_log_does_not_keep_others_from_deleting_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    trim = SharedMemoryLog.trim
    said: list[tuple[object, object]] = []

    async def note_trim(log: SharedMemoryLog, *, through: Position) -> None:
        said.append((log._common, log._owner))
        await trim(log, through=through)

    async def main() -> None:
        shared = SharedMemory()
        able, unable = shared.engine(), shared.engine()
        async with open_node(depot_with(SIGNED), able) as first:
            await by_call(first, "A")
            await until(lambda: _has_task(first))
            async with open_node(depot_with(LONGER), unable) as second:
                assert await _only_shows(second)
                said.clear()
                await passed(3.5)
                sagas_log = shared.logs["depot-sagas", 0]
                assert {owner for log, owner in said if log is sagas_log} == {able}

    monkeypatch.setattr(SharedMemoryLog, "trim", note_trim)
    monkeypatch.setattr(checkpoints, "_HOLD_S", 1.0)
    run_virtual(main())


async def _only_shows(node: Node) -> bool:
    [sagas_there] = node.companions["depot-sagas"].replicas
    return sagas_there.only_shows and not sagas_there.has_ended


async def _is_stuck(node: Node, id_: str) -> bool:
    return (await saga(node, id_)).summary.state is State.STUCK


@pytest.mark.parametrize("crashes", [False, True])
def test_a_step_that_raises_has_its_saga_stuck_and_no_other_until_the_program_is_mended(
    tmp_path: Path, crashes: bool
) -> None:
    def wrong(parcel: Parcel, replies: Replies) -> Call:
        return Call("depot", "sent", Count("sent")) if parcel.id != "A" else replies["nothing"]

    broken = msgspec.structs.replace(FIRST, steps=[FIRST.steps[0], Step("sent", do=wrong)])

    async def before(node: Node) -> None:
        for id_ in "AB":
            await by_call(node, id_)
        await ends(node, "B")
        assert (await wait_saga(node, "A")).stuck == "`do` of step sent raised KeyError: 'nothing'"

    async def after(node: Node) -> None:
        await until(lambda: _has_ended(node, "A"))
        assert await done(node) == {"packed": 2, "sent": 2}

    run(tmp_path, broken, body=before, crashes=crashes)
    run(tmp_path, FIRST, body=after)


async def _has_ended(node: Node, id_: str) -> bool:
    return (await saga(node, id_)).summary.state is State.COMPLETED


def test_what_has_ended_keeps_the_time_at_which_it_did(tmp_path: Path) -> None:
    quick = [msgspec.structs.replace(step, timeout_s=1) for step in FIRST.steps]

    async def body(node: Node) -> None:
        await by_call(node, "A")
        await ends(node, "A")
        ended = (await saga(node, "A")).summary
        own = node.companions["depot-sagas"].replicas[0].partition
        wakes_at_ns = own.wakes_at_ns or 0
        # The timers of its steps fire, though they are not waited for any more.
        await until(lambda: _wakes_after(node, wakes_at_ns))
        assert (await saga(node, "A")).summary == ended
        told = await compensate(node, "A", who="ada", why="the customer called")
        assert told.changed_ns > ended.changed_ns

    run(tmp_path, msgspec.structs.replace(FIRST, steps=quick), body=body)


async def _wakes_after(node: Node, time_ns: int) -> bool:
    return (node.companions["depot-sagas"].replicas[0].partition.wakes_at_ns or 0) > time_ns + 2 * 10**9
