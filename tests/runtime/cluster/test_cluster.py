"""The lead of partitions is moved between processes, on order and when one of them stops."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

import pytest
from msgspec import structs

from ropewalk import open_node
from ropewalk.core.machine import Program
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.runtime.cluster import Member, membership, replica_comparison
from ropewalk.runtime.node.node import Node, open_nodes
from ropewalk.runtime.partition import local, log_scrubber
from ropewalk.runtime.partition.replica import Replica
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local import shared_memory
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory, SharedMemoryLog
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import add, passed
from tests.runtime.service.test_handles import COUNTERS, Add, apply
from tests.support.waiting import Wait, until

LOGS = ["counters/0", "counters/1", "counters/2"]


def run(body: Callable[..., Awaitable[None]], *, nodes: int = 3) -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with asyncio.timeout(60), AsyncExitStack() as stack:
            opened = [await stack.enter_async_context(open_node(COUNTERS, shared.engine())) for _ in range(nodes)]
            await body(*opened)

    asyncio.run(scenario())


async def leading(node: Node) -> dict[str, list[str]]:
    return {member.name: member.leading for member in await node.cluster.members()}


async def settled(node: Node, expected: Callable[[dict[str, list[str]]], bool]) -> dict[str, list[str]]:
    """Who leads what, when every process has noticed."""
    wait = Wait()
    while not expected(found := await leading(node)):
        await wait.pause(0)
    return found


def one_each(found: dict[str, list[str]]) -> bool:
    return sorted(log for logs in found.values() for log in logs) == LOGS


def test_every_process_is_seen_with_its_partitions() -> None:
    async def body(first: Node, second: Node, _: Node) -> None:
        members = await second.cluster.members()
        assert [member.name for member in members] == ["member-1", "member-2", "member-3"]
        assert [member.leading for member in members] == [LOGS, [], []]
        assert await first.cluster.members() == members

    run(body)


def test_a_partition_is_moved_and_serves_all_the_while() -> None:
    async def body(first: Node, second: Node, third: Node) -> None:
        log = f"counters/{first.partition_of('visits')}"
        for number, to in enumerate(("member-2", "member-3", "member-1"), start=1):
            await first.cluster.move(log, to)
            assert await add(second) == number
            found = await settled(third, one_each)
            assert log in found[to]

    run(body)


def test_what_is_not_there_is_refused_with_what_there_is() -> None:
    async def body(first: Node, _: Node) -> None:
        with pytest.raises(Rejected, match="The nodes are member-1, member-2"):
            await first.cluster.move("counters/0", "member-9")
        with pytest.raises(Rejected, match="has no partition counters/7"):
            await first.cluster.move("counters/7", "member-2")

    run(body, nodes=2)


def test_a_drained_process_hands_over_and_takes_no_lead_until_it_may() -> None:
    async def body(first: Node, second: Node, third: Node) -> None:
        await second.cluster.drain("member-1")
        found = await settled(third, lambda found: one_each(found) and not found["member-1"])
        assert sorted(map(len, found.values())) == [0, 1, 2]
        drained = {member.name: member.drained for member in await third.cluster.members()}
        assert drained == {"member-1": True, "member-2": False, "member-3": False}
        # Another process may balance by what it knew before.
        with pytest.raises(NotAccepted, match="member-1 is drained and takes no lead"):
            await third.cluster.move("counters/0", "member-1")
        await second.cluster.drain("member-1", drained=False)
        await second.cluster.drain("member-2")
        assert [member.drained for member in await first.cluster.members()] == [False, True, False]

    run(body)


def test_leads_are_spread_one_after_the_other() -> None:
    async def body(first: Node, second: Node, third: Node) -> None:
        for _ in range(3):
            for node in (first, second, third):
                await node.cluster.balance()
        found = await settled(second, one_each)
        assert [len(found[name]) for name in sorted(found)] == [1, 1, 1]

    run(body)


def test_a_process_that_stops_hands_over_first() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as first:
            await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            async with open_node(COUNTERS, shared.engine()) as second:
                await first.aclose()
                # At once: it waits for no silence.
                assert await leading(second) == {"member-2": LOGS}
                assert await add(second) == 1

    asyncio.run(scenario())


def test_a_process_of_an_engine_for_one_is_alone() -> None:
    async def scenario() -> None:
        async with open_node(COUNTERS, MemoryEngine()) as node:
            [member] = await node.cluster.members()
            assert isinstance(member, Member)
            assert member.leading == LOGS
            with pytest.raises(Rejected, match="This node is alone"):
                await node.cluster.move("counters/0", member.name)

    asyncio.run(scenario())


def test_replicas_are_compared_while_they_go_on() -> None:
    async def body(first: Node, second: Node, third: Node) -> None:
        stop = asyncio.Event()

        async def load() -> None:
            while not stop.is_set():
                await add(second)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(load())
            verified = await third.cluster.verify()
            assert [(each.log, len(each.digests), each.is_equal) for each in verified] == [
                (log, 3, True) for log in LOGS
            ]
            # A bit that changed in one replica's memory.
            machine = second.replicas[second.partition_of("visits")].partition.machine
            machine._state.put("forged", 1)  # type: ignore[attr-defined]
            found = {each.log: each for each in await first.cluster.verify()}
            stop.set()
        different = found[f"counters/{second.partition_of('visits')}"]
        assert not different.is_equal
        assert different.digests["member-1"] == different.digests["member-3"] != different.digests["member-2"]

    run(body)


def test_a_log_that_takes_long_to_read_is_not_called_equal_until_it_was_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    begun: list[Replica] = []

    async def body(first: Node, *_: Node) -> None:
        may_end = asyncio.Event()

        async def find_damage(replica: Replica) -> str:
            begun.append(replica)
            await may_end.wait()
            return ""

        monkeypatch.setattr(log_scrubber, "find_damage", find_damage)
        monkeypatch.setattr(replica_comparison, "_READ_S", 0)
        for _ in range(2):
            for each in await first.cluster.verify():
                assert not each.is_equal
                assert not each.damaged
                assert sorted(each.unread) == ["member-1", "member-2", "member-3"]
                assert "still reading the log" in each.unread["member-2"]
        # Each node reads one log at a time, however often it is asked.
        assert len(begun) == 3
        may_end.set()
        wait = Wait()
        while not all(each.is_equal for each in await first.cluster.verify()):
            await wait.pause(0)
        assert len(begun) == len(set(map(id, begun))) == 9

    run(body)


NEWER = Service.keyed(
    "counters", commands=Add, value=int, apply=apply, key=lambda add: add.counter, partitions=3, version=2
)


def test_the_older_program_leads_until_every_process_has_the_newer_one() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with asyncio.timeout(60), AsyncExitStack() as first, AsyncExitStack() as second:
            old = [await stack.enter_async_context(open_node(COUNTERS, shared.engine())) for stack in (first, second)]
            async with open_node(NEWER, shared.engine()) as third:
                with pytest.raises(NotAccepted, match=r"newer program\. member-1, member-2 can't read its records"):
                    await third.cluster.move("counters/0", "member-3")
                assert await add(third) == 1
                await old[0].cluster.balance()
                await first.aclose()
                assert await leading(third) == {"member-2": LOGS, "member-3": []}
                assert await add(third) == 2
                await second.aclose()
                assert await leading(third) == {"member-3": LOGS}
                assert await add(third) == 3

    asyncio.run(scenario())


def test_a_newer_process_that_starts_while_nobody_leads_leaves_the_lead_to_an_older_one() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as first:
            old = await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            async with open_node(COUNTERS, shared.engine()) as second:
                # It seems to be slow: it takes over only after seconds.
                for partition in second.replicas:
                    partition.may_lead = False
                for partition in old.replicas:
                    await partition.stop()
                async with open_node(NEWER, shared.engine()) as third:
                    assert not any(each.leads for each in third.replicas)

    run_virtual(scenario())


def test_a_service_apart_is_left_to_a_node_with_older_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    apart = structs.replace(COUNTERS, name="apart")

    async def scenario() -> None:
        shared = SharedMemory()
        old, new = shared.engine(), shared.engine()
        async with open_node(COUNTERS, old) as first, open_nodes([apart], old, apart=True) as older:
            rules = first.replicas[0].program.rules
            monkeypatch.setattr(
                local.LocalPartition,
                "program",
                property(lambda each: Program(rules + (each not in first.replicas), 1)),
            )
            monkeypatch.setattr(Replica, "is_upgrading", True)
            async with open_nodes([apart], new, apart=True) as nodes:
                for each in older["apart"].replicas:
                    await each.stop()
                await passed(9)
                assert not any(each.leads for each in nodes["apart"].replicas)

    run_virtual(scenario())


def test_one_look_at_the_other_processes_tells_which_are_older() -> None:
    looks = []

    class Counting(MemoryRpcTransport):
        async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
            looks.append(name)
            return await super().gather(name, request, wait_s=wait_s)

    async def scenario() -> None:
        shared = SharedMemory()
        shared.switchboard = Counting()
        async with open_node(COUNTERS, shared.engine()) as first, open_node(NEWER, shared.engine()) as second:
            await passed(0.1)
            looks.clear()
            for each in first.replicas:
                await each.stop()
            await passed(0.9)
            assert looks == ["members"]
            await passed(0.5)
            assert all(each.leads for each in second.replicas)

    run_virtual(scenario())


def test_an_older_process_counts_though_it_is_too_busy_to_answer_in_time() -> None:
    class Busy(MemoryRpcTransport):
        busy = b"nobody"

        async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
            return [told for told in await super().gather(name, request, wait_s=wait_s) if self.busy not in told]

    async def scenario() -> None:
        shared = SharedMemory()
        shared.switchboard = switchboard = Busy()
        async with AsyncExitStack() as first:
            await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            async with open_node(NEWER, shared.engine()) as second:
                await second.cluster.members()
                switchboard.busy = b"member-1"
                with pytest.raises(NotAccepted, match=r"newer program\. member-1 can't read its records"):
                    await second.cluster.move("counters/0", "member-2")
                switchboard.busy = b"nobody"
                await first.aclose()
                assert await leading(second) == {"member-2": LOGS}

    asyncio.run(scenario())


def test_the_last_older_process_hands_over_all_of_many_partitions() -> None:
    class Waiting(MemoryRpcTransport):
        async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
            told = await super().gather(name, request, wait_s=wait_s)
            await passed(wait_s)
            return told

    many = 60
    older, newer = (structs.replace(service, partitions=many) for service in (COUNTERS, NEWER))

    async def scenario() -> None:
        shared = SharedMemory()
        shared.switchboard = Waiting()
        async with AsyncExitStack() as first:
            await first.enter_async_context(open_node(older, shared.engine()))
            async with open_node(newer, shared.engine()) as second:
                await first.aclose()
                assert sum(partition.leads for partition in second.replicas) == many

    run_virtual(scenario())


def test_a_partition_that_has_stopped_on_one_node_is_led_and_compared_by_the_others() -> None:
    async def scenario() -> None:
        shared, loop = SharedMemory(), asyncio.get_running_loop()
        async with (
            open_node(COUNTERS, shared.engine()) as first,
            open_node(COUNTERS, shared.engine()) as second,
            open_node(COUNTERS, shared.engine()) as third,
        ):
            for partition in second.replicas:
                partition.replica.damage = Damaged("a blob was changed")
                await partition.wait_stopped()
            began_s = loop.time()
            for verified in await first.cluster.verify():
                assert (sorted(verified.digests), verified.missing) == (
                    ["member-1", "member-3"],
                    {"member-2": "member-2: a blob was changed"},
                )
            await third.cluster.drain("member-1")
            assert loop.time() - began_s < 1
            assert await leading(first) == {"member-1": [], "member-2": [], "member-3": LOGS}

    run_virtual(scenario())


def test_logs_that_do_not_say_where_their_copies_are_are_placed_too(monkeypatch: pytest.MonkeyPatch) -> None:
    placed: list[object] = []

    class Placed(SharedMemoryLog):
        async def place_apart(self) -> None:
            placed.append(self)

    async def body(first: Node, _: Node) -> None:
        await first.cluster.place_logs()
        assert len(placed) == len(LOGS)

    monkeypatch.setattr(shared_memory, "SharedMemoryLog", Placed)
    run(body, nodes=2)


def test_nodes_with_one_name_that_start_at_the_same_moment_say_so(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        first, second = shared.engine(), shared.engine()
        second.member = first.member
        async with asyncio.timeout(60), open_node(COUNTERS, first):
            await asyncio.sleep(0)
            assert "Another node" not in caplog.text
            async with open_node(COUNTERS, second):
                await until(lambda: "Another node named member-1 runs" in caplog.text, every_s=0)

    asyncio.run(scenario())


class Hanging(MemoryRpcTransport):
    """One of these processes, if any, takes questions and never answers."""

    hangs = "nobody"

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
        told = [
            each for each in await super().gather(name, request, wait_s=wait_s) if self.hangs.encode() not in each
        ]
        await passed(wait_s)
        return told

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        if name == f"member/{self.hangs}":
            await passed(deadline_s)
            raise OutcomeUnknown("No answer.")
        return await super().ask(name, request, deadline_s=deadline_s)


def test_a_process_that_hangs_delays_nobody_and_is_told_of(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "_GONE_S", 30)

    async def scenario() -> None:
        shared, loop = SharedMemory(), asyncio.get_running_loop()
        shared.switchboard = switchboard = Hanging()
        async with (
            AsyncExitStack() as third,
            open_node(COUNTERS, shared.engine()) as first,
            open_node(COUNTERS, shared.engine()),
        ):
            await third.enter_async_context(open_node(COUNTERS, shared.engine()))
            assert len(await first.cluster.members()) == 3
            assert first.cluster.silent == []
            switchboard.hangs = "member-3"
            await passed(10)
            began_s = loop.time()
            assert [member.name for member in await first.cluster.members()] == ["member-1", "member-2"]
            assert loop.time() - began_s < 0.5
            [silent] = first.cluster.silent
            assert (silent.name, silent.silent_s) == ("member-3", 10)
            for verified in await first.cluster.verify():
                assert (len(verified.digests), verified.missing) == (2, {"member-3": "member-3 does not answer."})
            with pytest.raises(NotAccepted, match="member-3 does not answer"):
                await first.cluster.drain("member-3")
            switchboard.hangs = "nobody"
            assert len(await first.cluster.members()) == 3
            assert first.cluster.silent == []
            await third.aclose()
            await first.cluster.members()
            assert [each.name for each in first.cluster.silent] == ["member-3"]
            await passed(31)
            await first.cluster.members()
            assert first.cluster.silent == []

    run_virtual(scenario())


def test_the_last_process_that_is_only_busy_is_handed_the_lead() -> None:
    class Busy(Hanging):
        """Its `gather` hears the one that hangs if it waits for a second."""

        async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
            if wait_s < 1:
                return await super().gather(name, request, wait_s=wait_s)
            return await MemoryRpcTransport.gather(self, name, request, wait_s=wait_s)

        async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
            ask = super().ask if deadline_s < 1 else partial(MemoryRpcTransport.ask, self)
            return await ask(name, request, deadline_s=deadline_s)

    async def scenario() -> None:
        shared = SharedMemory()
        shared.switchboard = switchboard = Busy()
        async with AsyncExitStack() as first:
            node = await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            async with open_node(COUNTERS, shared.engine()) as second:
                assert len(await node.cluster.members()) == 2
                switchboard.hangs = "member-2"
                await first.aclose()
                assert all(partition.leads for partition in second.replicas)

    run_virtual(scenario())
