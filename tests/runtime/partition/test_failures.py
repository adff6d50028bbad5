"""A command that raises costs its own caller an answer; messages and timers that raise wait to be tried again."""

import asyncio
import logging
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, At, Entry, Service, open_engine, open_node
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.state import StoredTable
from ropewalk.core.machine import Batch, Outcome, Request
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown
from ropewalk.http.application import Edge
from ropewalk.http.builtin_routes.dead_letter_routes import Retried, RetryAside, retry_aside
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.local import lead
from ropewalk.storage.local.files import FileSnapshots
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.rooms import Book, Remind, Tell, rooms
from tests.runtime.counter import Add, Break, counter, request
from tests.runtime.counter import apply as add
from tests.runtime.gated import GatedLog
from tests.runtime.partition.test_leader import IDENTITY, memory, seconds_pass
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until


class Crash(Exception):
    """It leaves a node's block, which stops the node as a crash would."""


async def crash(node: Node) -> None:
    del node
    raise Crash


def test_a_command_that_raises_changes_nothing_and_everybody_else_is_served(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
            with pytest.raises(Failed, match=r"Internal error \(ZeroDivisionError\)\. .* nothing was changed"):
                await node.call(Book("a", 0))
            assert (await node.call(Book("a", 5))).value == "yours, 2"
            health = health_of(node)
            assert (health.serves, health.partitions[0].raised, health.partitions[0].aside) == (True, 1, 0)
        async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.call(Book("a", 5))).value == "taken"

    asyncio.run(main())


def test_a_mended_program_comes_to_what_callers_were_told(tmp_path: Path) -> None:
    async def main() -> None:
        with suppress(Crash):
            async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
                asked = [node.call(Book("a", people), deadline_s=5) for people in (0, 5, 2)]
                answers = await asyncio.gather(*asked, return_exceptions=True)
                assert [str(getattr(each, "value", type(each).__name__)) for each in answers] == [
                    "Failed",
                    "yours, 2",
                    "taken",
                ]
                await crash(node)
        async with open_node(rooms(is_mended=True), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.get("a")).value == 5
            assert (await node.call(Book("b", 0))).value == "yours, 0"

    asyncio.run(main())


class Untold(Exception):
    """Its text can't be made."""

    def __str__(self) -> str:
        raise LookupError


def unstorable() -> Applied[int]:
    raise ValueError("\udc80 is half a character")


def untold() -> Applied[int]:
    raise Untold


def cancelled() -> Applied[int]:
    raise asyncio.CancelledError


def no_effect() -> Applied[int]:
    return Applied(1, effects=["tell Ada"])  # type: ignore[list-item]


@pytest.mark.parametrize("mistake", [unstorable, untold, cancelled, sys.exit, no_effect])
def test_whatever_a_command_raises_costs_its_own_caller_only_also_after_a_crash(
    tmp_path: Path, mistake: Callable[[], Applied[int]]
) -> None:
    def apply(state: Mapping[str, int], entry: Entry[Add]) -> Applied[int]:
        return mistake() if entry.command.key == "wrong" else add(state, entry)

    service = Service.keyed("counter", commands=Add, value=int, reply=int, apply=apply)

    async def main() -> None:
        with suppress(Crash):
            async with open_node(service, open_engine(f"sqlite:{tmp_path}")) as node:
                with pytest.raises(Failed, match="nothing was changed"):
                    await node.call(Add("wrong", 1))
                assert (await node.call(Add("a", 1))).value == 1
                await crash(node)
        async with open_node(service, open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.call(Add("a", 1))).value == 2

    asyncio.run(main())


def test_the_same_request_succeeds_once_the_program_is_mended(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
            for _ in range(2):
                with pytest.raises(Failed):
                    await node.call(Book("a", 0), request_id=b"r" * 16)
        async with open_node(rooms(is_mended=True), open_engine(f"sqlite:{tmp_path}")) as node:
            for _ in range(2):
                assert (await node.call(Book("a", 0), request_id=b"r" * 16)).value == "yours, 0"

    asyncio.run(main())


async def refusal(answers: Awaitable[object]) -> Exception | None:
    try:
        await answers
    except Failed as error:
        return error
    return None


class ClosesBehindTheSecond(GatedLog):
    """A log that holds up the third record."""

    async def append(self, payload: bytes) -> Position:
        position = await super().append(payload)
        if position == 2:
            self.gate.clear()
        return position


def test_nobody_is_told_of_a_failure_before_the_log_says_it() -> None:
    async def main() -> None:
        log = ClosesBehindTheSecond()
        async with lead(counter(), await memory(log), IDENTITY, now_ns=time.time_ns) as leader:
            async with asyncio.TaskGroup() as tasks:
                failed = tasks.create_task(refusal(leader.submit([request(Break())])))
                await until(lambda: leader.partition.results.has_unnoted_failures, every_s=0)
                read = tasks.create_task(leader.read(encode_value("a")))
                await asyncio.wait([failed, read], timeout=0.05)
                assert not failed.done()
                assert not read.done()
                log.gate.set()
            assert isinstance(failed.result(), Failed)

    asyncio.run(main())


class FullBehindTheSecond(MemoryLog):
    """A log on a disk that has room for two records."""

    async def append(self, payload: bytes) -> Position:
        if await self.last() == 2:
            raise NotAccepted("the disk is full", retry_after_s=1.0)
        return await super().append(payload)


def test_no_snapshot_hides_a_failure_that_the_log_does_not_say() -> None:
    async def main() -> None:
        storage = await memory(FullBehindTheSecond())
        async with lead(counter(), storage, IDENTITY, now_ns=time.time_ns) as leader:
            answers = asyncio.gather(leader.submit([request(Break())]), return_exceptions=True)
            await until(lambda: leader.partition.results.has_unnoted_failures, every_s=0)
        assert [type(each) for each in await answers] == [OutcomeUnknown]
        assert await storage.snapshots.positions() == []

    asyncio.run(main())


def test_callers_and_readers_are_answered_though_a_command_raises_in_every_record() -> None:
    async def main() -> None:
        one_a_record = Bounds(batch_requests_max=1)
        async with (
            lead(counter(), await memory(), IDENTITY, now_ns=time.time_ns, bounds=one_a_record) as leader,
            asyncio.TaskGroup() as tasks,
        ):
            failing = [tasks.create_task(refusal(leader.submit([request(Break())]))) for _ in range(50)]
            await failing[0]
            assert leader.waiting > 40
            await leader.read(encode_value("a"))
            assert not leader.partition.results.has_unnoted_failures
            assert leader.waiting > 30

    asyncio.run(main())


def test_of_several_commands_in_one_call_the_others_take_effect() -> None:
    async def main() -> None:
        async with lead(counter(), await memory(), IDENTITY, now_ns=time.time_ns) as leader:
            with pytest.raises(OutcomeUnknown, match="1 of 3 commands raised it and changed nothing"):
                await leader.submit([request(Add("a", 1)), request(Break()), request(Add("a", 2))])
            assert (await leader.read(encode_value("a"))).answer == encode_value(3)

    asyncio.run(main())


def test_a_message_that_raises_is_set_aside_and_answered_when_it_is_tried_again(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(rooms(partitions=3), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.call(Tell("a", 0))).value == "told"
            leader = node.replicas[node.service.partition_of("a")]
            await until(lambda: leader.dead_letters(), every_s=0)
            await leader.retry_dead_letters([1])
            (kept,) = leader.dead_letters()
            assert (kept.number, kept.attempts, kept.error.partition(":")[0]) == (1, 2, "ZeroDivisionError")
            assert "rooms.py, line" in kept.error
            # Those behind it do not wait.
            await node.call(Tell("a", 5))
            wait = Wait()
            while (await node.get("reply a")).value is None:
                await wait.pause(0)
        async with open_node(rooms(is_mended=True, partitions=3), open_engine(f"sqlite:{tmp_path}")) as node:
            leader = node.replicas[node.service.partition_of("a")]
            assert health_of(node).partitions[leader.identity.partition].aside == 1
            await leader.retry_dead_letters([1, 7])
            assert leader.dead_letters() == []

    asyncio.run(main())


def test_a_timer_that_raises_is_set_aside_and_survives_a_crash(tmp_path: Path) -> None:
    async def main() -> None:
        with suppress(Crash):
            async with open_node(rooms(), open_engine(f"sqlite:{tmp_path}")) as node:
                await node.call(Remind("a", 0, time.time_ns()))
                await until(lambda: node.replicas[0].dead_letters(), every_s=0)
                await node.call(Book("b", 5))
                await crash(node)
        async with open_node(rooms(is_mended=True), open_engine(f"sqlite:{tmp_path}")) as node:
            assert [(each.number, each.attempts) for each in node.replicas[0].dead_letters()] == [(1, 1)]
            await node.replicas[0].retry_dead_letters([1])
            assert (await node.get("a")).value == 0

    asyncio.run(main())


class Raises:
    """A batched machine that raises: what it has changed by then nobody knows."""

    def __init__(self) -> None:
        self._counter = counter()
        for name in ("name", "version", "vet", "read", "save", "load", "digest", "check"):
            setattr(self, name, getattr(self._counter, name))

    def apply(self, batch: Batch) -> Outcome:
        if batch.requests:
            raise ZeroDivisionError("a bug in the service")
        return self._counter.apply(batch)


def test_a_batched_machine_that_raises_stops_its_partition_and_says_where() -> None:
    async def main() -> None:
        storage = await MemoryEngine().open("counter", 0)
        async with lead(Raises(), storage, IDENTITY, now_ns=time.time_ns) as leader:  # type: ignore[arg-type]
            with pytest.raises(OutcomeUnknown, match="after position 1: ZeroDivisionError"):
                await leader.submit([Request(bytes(16), encode_value(Add("a", 1)))])
            with pytest.raises(NotAccepted, match="Fix the service's code"):
                await leader.submit([Request(bytes(16), encode_value(Add("a", 1)))])

    asyncio.run(main())


class Tick(msgspec.Struct, frozen=True, tag=True):
    count: int = 0


def test_a_timer_that_sets_itself_again_for_now_is_reported_and_does_not_spin(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def apply(state: Mapping[str, int], entry: Entry[Tick]) -> Applied[int]:
        return Applied(None, {"ticks": state.get("ticks", 0) + 1}, [At(entry.time_ns, Tick(entry.command.count + 1))])

    async def main() -> object:
        ticking = Service.keyed("ticking", commands=Tick, value=int, apply=apply)
        loop = asyncio.get_running_loop()
        async with open_node(ticking, MemoryEngine(), clock_ns=lambda: int(loop.time() * 1e9), check=False) as node:
            await node.call(Tick())
            await seconds_pass(60)
            return (await node.get("ticks")).value

    with caplog.at_level(logging.WARNING):
        ticks = run_virtual(main())
    assert 50 < ticks < 100  # type: ignore[operator]
    (told,) = [each.getMessage() for each in caplog.records]
    assert told.startswith("ticking/0: timer {'type': 'Tick'")


class FullTable(StoredTable):
    """A table on a disk that is full while `is_full`."""

    is_full = False

    def __setitem__(self, key: str, value: bytes) -> None:
        if FullTable.is_full:
            raise NotAccepted("the disk is full")
        super().__setitem__(key, value)


def test_a_partition_that_stopped_for_a_full_disk_is_led_again_when_there_is_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        counters = Service.keyed("counters", commands=Add, value=int, apply=add, on_disk=True)
        async with open_node(counters, MemoryEngine(), check=False) as node:
            await node.call(Add("a", 1))
            FullTable.is_full = True
            with pytest.raises(OutcomeUnknown, match="the disk is full"):
                await node.call(Add("a", 2))
            assert not health_of(node).serves
            await seconds_pass(30)
            with pytest.raises(NotAccepted):
                await node.call(Add("a", 4))
            FullTable.is_full = False
            await seconds_pass(30)
            assert health_of(node).serves
            assert (await node.call(Add("a", 8))).value == 11

    monkeypatch.setattr("ropewalk.core.keyed_state.value_store.StoredTable", FullTable)
    run_virtual(main())


def test_a_partition_is_not_led_again_while_a_snapshot_of_it_is_being_written(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    write, may_write, is_writing = FileSnapshots.write, asyncio.Event(), asyncio.Event()

    async def gated(self: FileSnapshots, position: Position, parts: Sequence[bytes | memoryview]) -> None:
        is_writing.set()
        await may_write.wait()
        await write(self, position, parts)

    async def main() -> None:
        counters = Service.keyed("counters", commands=Add, value=int, apply=add, on_disk=True)
        async with open_node(counters, open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Add("a", 1))
        monkeypatch.setattr(FileSnapshots, "write", gated)
        bounds = Bounds(snapshot_log_bytes=1)
        async with open_node(counters, open_engine(f"sqlite:{tmp_path}"), bounds=bounds) as node:
            await node.call(Add("a", 1))
            await is_writing.wait()
            FullTable.is_full = True
            with pytest.raises(OutcomeUnknown, match="the disk is full"):
                await node.call(Add("a", 2))
            FullTable.is_full = False
            # Later than it is tried again.
            asyncio.get_running_loop().call_later(0.3, may_write.set)
            await until(lambda: health_of(node).serves, every_s=0)
            assert (await node.call(Add("a", 8))).value == 12

    monkeypatch.setattr("ropewalk.core.keyed_state.value_store.StoredTable", FullTable)
    asyncio.run(main())


def test_what_waits_is_listed_and_tried_again_over_http() -> None:
    async def main() -> None:
        async with open_node(rooms(), MemoryEngine(), check=False) as node:
            transport = httpx.ASGITransport(Edge(node))
            async with httpx.AsyncClient(transport=transport, base_url="http://rooms") as client:
                failed = await client.post("/commands/Book", json={"room": "a", "people": 0})
                assert (failed.status_code, failed.json()["type"]) == (500, "urn:ropewalk:problem:internal_error")
                for room in "ab":
                    await node.call(Tell(room, 0))
                await until(lambda: len(node.replicas[0].dead_letters()) >= 2, every_s=0)
                first = (await client.get("/aside", params={"limit": 1})).json()
                second = (await client.get("/aside", params={"after": first["next"]})).json()
                assert [each["command"]["room"] for each in (*first["items"], *second["items"])] == ["a", "b"]
                assert second["next"] is None
                for query in ("limit=0", "limit=-1", "limit=100000", "after=-1"):
                    assert (await client.get(f"/aside?{query}")).status_code == 400
                told = await client.post("/aside/retry", json={"partition": 0, "numbers": [2]})
                assert told.json() == {"tried": 1, "left": 1}
                nowhere = await client.post("/aside/retry", json={"partition": 7})
                assert nowhere.status_code == 404

    asyncio.run(main())


def test_a_node_that_follows_passes_a_retry_on_to_the_one_that_leads() -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with open_node(rooms(), shared.engine()) as first, open_node(rooms(), shared.engine()) as second:
            await first.call(Tell("a", 0))
            transport = httpx.ASGITransport(Edge(second))
            async with httpx.AsyncClient(transport=transport, base_url="http://rooms") as client:
                wait = Wait()
                while not (await client.get("/aside")).json()["items"]:
                    await wait.pause(0)
                retried = await client.post("/aside/retry", json={})
                assert retried.json() == {"tried": 1, "left": 1}
                [item] = (await client.get("/aside")).json()["items"]
                assert item["attempts"] == 2
            assert await retry_aside(first, RetryAside()) == Retried(tried=1, left=1)

    asyncio.run(main())
