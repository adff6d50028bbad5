"""Two processes have one log open: one leads, the other follows, and either can take the lead."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from itertools import count, pairwise
from typing import Any

import pytest

from ropewalk import Service, open_node
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.tasks import Tasks, background_tasks, open_tasks
from ropewalk.net.rpc import Handler
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition import checkpoints
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.local.memory import MemoryLog
from ropewalk.storage.local.shared_memory import CommonLog, MemoryRpcTransport, SharedMemory, SharedMemoryLog
from ropewalk.storage.ports.log import LogRecord
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, Stale
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.service.test_handles import COUNTERS, Add, apply
from tests.support.waiting import Wait, until

ANY = Stale(float("inf"))
BOUNDS = Bounds(snapshot_log_bytes=2_000)


@asynccontextmanager
async def two_nodes(service: Service = COUNTERS) -> AsyncIterator[tuple[Node, Node]]:
    shared = SharedMemory()
    async with (
        open_node(service, shared.engine(), bounds=BOUNDS) as first,
        open_node(service, shared.engine(), bounds=BOUNDS) as second,
    ):
        yield first, second


def run(body: Callable[[Node, Node], Awaitable[None]]) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(30), two_nodes() as (first, second):
            await body(first, second)

    asyncio.run(scenario())


async def add(node: Node, amount: int = 1) -> object:
    return (await node.call(Add("visits", amount))).value


def leads(node: Node) -> bool:
    """Does it lead the partition of the visits?"""
    return node.replicas[node.partition_of("visits")].leads


def test_the_second_process_follows_and_passes_calls_on() -> None:
    async def body(first: Node, second: Node) -> None:
        assert (leads(first), leads(second)) == (True, False)
        assert [await add(second), await add(first), await add(second)] == [1, 2, 3]
        assert (await second.get("visits", level=STRONG)).value == 3

    run(body)


def test_a_reader_is_refused_if_its_replica_stops_while_it_asks_for_the_leader_s_position(monkeypatch) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(30), two_nodes() as (first, second):
            leader, follower = (each.replicas[each.partition_of("visits")] for each in (first, second))

            async def late_position() -> Position:
                await follower.stop()
                await add(first)
                return await leader.position()

            monkeypatch.setattr(follower, "position", late_position)
            with pytest.raises(NotAccepted, match="has stopped"):
                await follower.read_snapshot(lambda _, last: last, level=STRONG)

    run_virtual(scenario())


def test_a_node_that_starts_while_the_log_s_servers_hold_an_election_leads_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    append, is_electing = CommonLog.append, False

    async def append_unless_electing(log: CommonLog, payload: bytes) -> Position:
        if is_electing:
            raise NotAccepted("The stream has no leader.")
        return await append(log, payload)

    async def scenario() -> None:
        nonlocal is_electing
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as node:
            await add(node)
        is_electing = True
        async with open_node(COUNTERS, shared.engine()) as node:
            assert not leads(node)
            is_electing = False
            assert await add(node) == 2

    monkeypatch.setattr(CommonLog, "append", append_unless_electing)
    run_virtual(scenario())


def test_a_deposed_leader_forgets_its_refused_append(monkeypatch: pytest.MonkeyPatch) -> None:
    append, refusals = CommonLog.append, []

    async def append_or_refuse(log: CommonLog, payload: bytes) -> Position:
        if refusals:
            raise refusals[0]
        return await append(log, payload)

    async def scenario() -> None:
        async with two_nodes() as (first, second):
            old, new = (each.replicas[each.partition_of("visits")] for each in (first, second))
            refusals.append(NotAccepted("The stream has no leader."))
            with pytest.raises(NotAccepted):
                await add(first)
            assert old.write_failure is refusals.pop()
            await new.take_lead()
            await until(lambda: not old.leads)
            assert old.write_failure is None

    monkeypatch.setattr(CommonLog, "append", append_or_refuse)
    run_virtual(scenario())


@pytest.mark.parametrize("election_s", [9, 600])
def test_the_first_start_waits_for_an_election_but_not_for_ever(election_s, monkeypatch) -> None:
    append = CommonLog.append

    async def scenario() -> None:
        now_s = asyncio.get_running_loop().time
        elected_s = now_s() + election_s

        async def append_once_elected(log: CommonLog, payload: bytes) -> Position:
            if now_s() < elected_s:
                raise NotAccepted("The stream has no leader.")
            return await append(log, payload)

        monkeypatch.setattr(CommonLog, "append", append_once_elected)
        async with open_node(COUNTERS, SharedMemory().engine()) as node:
            assert await add(node) == 1

    with pytest.raises(NotAccepted, match="has no leader") if election_s > 30 else nullcontext():
        run_virtual(scenario())


def test_a_replica_knows_every_event_that_callers_may_have_heard_of() -> None:
    async def body(first: Node, second: Node) -> None:
        partition = second.partition_of("visits")
        for number in range(1, 20, 2):
            await add(first)
            assert (await second.partitions[partition].read_events(None)).last == number
            await add(first)
            assert (await second.partitions[partition].read_events(number + 1)).last == number + 1

    run(body)


class Patient(MemoryRpcTransport):
    """Answers to a name until all is answered that was asked before, as that of a NATS cluster does."""

    def __init__(self, tasks: Tasks) -> None:
        super().__init__()
        self._tasks = tasks
        self._turns = count()

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        asked: set[asyncio.Task[bytes]] = set()

        async def answer(request: bytes) -> bytes:
            # Some arrive while a record is being written.
            for _ in range(next(self._turns) % 7):
                await asyncio.sleep(0)
            told = self._tasks.create_task(handler(request))
            asked.add(told)
            # It goes on when the caller has given up.
            return await asyncio.shield(told)

        async with super().answering(name, answer):
            yield
        if asked:
            await asyncio.wait(asked)


def test_who_leads_no_more_follows_though_others_wait_for_its_answers() -> None:
    async def main() -> None:
        shared = SharedMemory()

        async def read(node: Node) -> None:
            while True:
                with suppress(NotAccepted, OutcomeUnknown):
                    await node.get("visits", level=STRONG)

        async with open_tasks() as answering, asyncio.timeout(30):
            shared.switchboard = Patient(answering)
            async with (
                open_node(COUNTERS, shared.engine()) as first,
                open_node(COUNTERS, shared.engine()) as second,
                background_tasks(*[read(second) for _ in range(8)], *[read(first) for _ in range(8)]),
            ):
                for taker, other in ((second, first), (first, second)) * 3:
                    partition = taker.partition_of("visits")
                    await taker.replicas[partition].take_lead()
                    await other.replicas[partition].wait_deposed()
                    await add(other)
            # A question that came as the last node stopped would look for a leader until its deadline.
            for each in answering.running:
                each.cancel()

    asyncio.run(main())


def test_the_lead_is_taken_over_and_handed_back_while_both_answer_reads() -> None:
    async def body(first: Node, second: Node) -> None:
        done = asyncio.Event()
        answered = {first: 0, second: 0}

        async def read(node: Node) -> None:
            seen = 0
            while not done.is_set():
                value = (await node.get("visits", level=ANY)).value
                assert isinstance(value, int)
                assert value >= seen, "a replica never goes back"
                seen, answered[node] = value, answered[node] + 1
                await asyncio.sleep(0)

        total = await add(first)
        await second.get("visits", level=STRONG)
        async with asyncio.TaskGroup() as tasks:
            readers = [tasks.create_task(read(node)) for node in (first, second)]
            for taker, other in ((second, first), (first, second), (second, first)):
                before = dict(answered)
                for partition in taker.replicas:
                    await partition.take_lead()
                assert leads(taker)
                for node in (taker, other):
                    total += 1
                    assert await added(node) == total
                assert not leads(other)
                wait = Wait()
                while not all(answered[node] > before[node] for node in answered):
                    await wait.pause(0)
            done.set()
        assert [reader.exception() for reader in readers] == [None, None]
        assert (await first.get("visits")).value == (await second.get("visits")).value == total

    run(body)


async def added(node: Node) -> object:
    """Add one, as a caller does that tries again while the lead changes."""
    while True:
        try:
            return await add(node)
        except NotAccepted:
            await asyncio.sleep(0)


def test_a_strong_read_of_a_follower_sees_what_the_leader_acknowledged() -> None:
    async def body(first: Node, second: Node) -> None:
        for total in range(1, 30):
            assert await add(first) == total
            assert (await second.get("visits")).value == total

    run(body)


def test_a_leader_that_was_deposed_unnoticed_gives_no_old_answer_to_a_strong_read() -> None:
    async def body(first: Node, second: Node) -> None:
        await add(first)
        for partition in second.replicas:
            await partition.take_lead()
        await add(second, 10)
        # The first has appended nothing since, and so doesn't know.
        while True:
            try:
                assert (await first.get("visits")).value == 11
            except NotAccepted:
                await asyncio.sleep(0)
            else:
                break

    run(body)


def test_readers_who_wait_for_one_record_share_it() -> None:
    async def body(first: Node, _: Node) -> None:
        await add(first)
        partition = first.replicas[first.partition_of("visits")]
        before = partition.partition.applied.position
        reads = await asyncio.gather(*(first.get("visits") for _ in range(50)))
        assert {read.value for read in reads} == {1}
        assert partition.partition.applied.position - before <= 2

    run(body)


def test_events_are_heard_wherever_the_partition_is_led() -> None:
    async def body(first: Node, second: Node) -> None:
        async with second.at("visits").subscribe("visits") as heard:
            await add(first)
            assert (await heard.event(deadline_s=5)).event.subject == "visits"
        page = await second.at("visits").read_events(0, wait_s=5)
        assert page.last == 1

    run(body)


def test_a_new_process_gets_the_snapshot_of_another_when_the_log_was_trimmed() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine(), bounds=BOUNDS) as first:
            for _ in range(200):
                await add(first)
            log = shared.logs["counters", first.partition_of("visits")]
            assert log._trimmed > 0
            async with open_node(COUNTERS, shared.engine(), bounds=BOUNDS) as second:
                assert (await second.get("visits")).value == 200
                for partition in second.replicas:
                    await partition.take_lead()
                assert await added(second) == 201

    asyncio.run(scenario())


def test_a_follower_that_was_cut_off_while_the_log_was_trimmed_copies_a_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        shared, connected = SharedMemory(), asyncio.Event()
        async with (
            open_node(COUNTERS, shared.engine(), bounds=BOUNDS) as first,
            open_node(COUNTERS, shared.engine(), bounds=BOUNDS) as second,
        ):
            number = first.partition_of("visits")
            follower = second.replicas[number]
            read = follower.replica.storage.log.read

            async def read_when_connected(*, after: Position, limit: int) -> object:
                await connected.wait()
                return await read(after=after, limit=limit)

            monkeypatch.setattr(follower.replica.storage.log, "read", read_when_connected)
            for _ in range(200):
                await add(first)
            await shared.logs["counters", number].trim(through=first.replicas[number].replica.checkpoints.newest)
            connected.set()
            await passed(10)
            assert follower.replica.checkpoints.newest > 0
            assert (await second.get("visits")).value == 200

    run_virtual(main())


def test_a_process_that_writes_no_snapshot_goes_on_saying_what_it_needs_of_the_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    trim, said = SharedMemoryLog.trim, Counter[object]()

    async def count_trim(log: SharedMemoryLog, *, through: Position) -> None:
        said[log._owner] += 1
        await trim(log, through=through)

    async def main() -> None:
        async with two_nodes():
            said.clear()
            await passed(3.5)
            assert sorted(said.values()) == [3 * COUNTERS.partitions] * 2

    monkeypatch.setattr(SharedMemoryLog, "trim", count_trim)
    monkeypatch.setattr(checkpoints, "_HOLD_S", 1.0)
    run_virtual(main())


def test_a_process_whose_snapshots_are_damaged_copies_one_of_another() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine(), bounds=BOUNDS) as first:
            engine, visits = shared.engine(), first.partition_of("visits")
            async with open_node(COUNTERS, engine, bounds=BOUNDS) as second:
                for _ in range(200):
                    await add(first)
                await second.get("visits")
            assert shared.logs["counters", visits]._trimmed > 0
            snapshots = (await engine.open("counters", visits)).snapshots
            for position in await snapshots.positions():
                await snapshots.write(position, [b"damaged"])
            async with open_node(COUNTERS, engine, bounds=BOUNDS) as again:
                assert (await again.get("visits")).value == 200

    asyncio.run(scenario())


def test_a_follower_refuses_what_its_leader_refuses() -> None:
    async def body(_: Node, second: Node) -> None:
        with pytest.raises(Rejected):
            await second.at("visits").submit([Request(NO_ID, encode_value({"type": "Nonsense"}))])

    run(body)


def test_a_token_of_the_leader_is_good_at_a_follower() -> None:
    async def body(first: Node, second: Node) -> None:
        reply = await first.call(Add("visits", 5))
        assert (await second.get("visits", level=AtLeast(reply.token))).value == 5

    run(body)


def test_a_follower_takes_over_when_the_leader_stops_and_no_call_fails() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as leader:
            first = await leader.enter_async_context(open_node(COUNTERS, shared.engine()))
            async with open_node(COUNTERS, shared.engine()) as second:
                assert leads(first)
                seen = []
                async with asyncio.TaskGroup() as tasks:

                    async def call() -> None:
                        while not leads(second):
                            seen.append(await add(second))
                        seen.append(await add(second))

                    calling = tasks.create_task(call())
                    await until(lambda: len(seen) >= 20, every_s=0)
                    await leader.aclose()
                    await calling
                assert seen == list(range(1, len(seen) + 1))

    asyncio.run(scenario())


def test_who_takes_the_lead_while_the_log_is_silent_can_be_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def body(_: Node, second: Node) -> None:
        is_tried = asyncio.Event()

        async def append(log: object, payload: bytes) -> Position:
            is_tried.set()
            raise OutcomeUnknown("no answer")

        monkeypatch.setattr(MemoryLog, "append", append)
        asked = asyncio.get_running_loop().create_task(second.replicas[second.partition_of("visits")].take_lead())
        await is_tried.wait()
        # The node ends now, within the time limit of `run`.
        asked.cancel()

    run(body)


def test_a_replica_that_starts_at_a_server_that_is_behind_does_not_take_its_state_for_current(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read, is_behind = MemoryLog.read, asyncio.Event()

    async def behind(log: MemoryLog, *, after: Position, limit: int) -> Sequence[LogRecord]:
        records = await read(log, after=after, limit=limit)
        return [each for each in records if each.position <= 2 or not is_behind.is_set()]

    monkeypatch.setattr(MemoryLog, "read", behind)

    async def main() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as first, AsyncExitStack() as stack:
            for _ in range(5):
                await add(first)
            await passed(10)
            is_behind.set()
            second = await stack.enter_async_context(open_node(COUNTERS, shared.engine()))
            is_behind.clear()
            assert (await second.get("visits", level=Stale(5))).value == 5

    run_virtual(main())


def test_many_small_records_are_worth_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoints, "SNAPSHOT_LOG_RECORDS", 10)

    async def main() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as first, open_node(COUNTERS, shared.engine()) as second:
            for _ in range(45):
                await add(first)
                await passed(0.01)
            for node in (first, second):
                replica = node.replicas[node.partition_of("visits")].replica
                older, newest = await replica.storage.snapshots.positions()
                assert newest - older == 10
                assert replica.partition.applied.position - newest < 10

    run_virtual(main())


def test_a_partition_that_is_stopped_while_it_takes_the_lead_ends() -> None:
    async def body(_: Node, second: Node) -> None:
        follower = second.replicas[second.partition_of("visits")]
        log: Any = follower.replica.storage.log
        append, is_tried, is_stopping = log.append, asyncio.Event(), asyncio.Event()

        async def slowly(payload: bytes) -> Position:
            is_tried.set()
            await is_stopping.wait()
            return await append(payload)

        log.append = slowly
        async with open_tasks() as tasks:
            tasks.create_task(follower.take_lead())
            await is_tried.wait()
            is_stopping.set()
            await follower.stop()
        assert follower.has_ended

    run(body)


def test_who_was_told_to_lead_while_its_log_could_not_be_read_can_follow_later() -> None:
    async def body(first: Node, second: Node) -> None:
        follower, leader = (node.replicas[node.partition_of("visits")] for node in (second, first))
        log: Any = follower.replica.storage.log
        read, is_reading, is_told = log.read, asyncio.Event(), asyncio.Event()

        async def fail(**_: object) -> None:
            is_reading.set()
            await is_told.wait()
            log.read = read
            raise NotAccepted("no server answers")

        log.read = fail
        # Its record wakes the follower.
        await leader.position()
        await is_reading.wait()
        asked = asyncio.get_running_loop().create_task(follower.take_lead())
        await asyncio.sleep(0)
        is_told.set()
        with pytest.raises(NotAccepted):
            await asked
        term = leader.partition.term
        await until(lambda: not follower.has_ended, every_s=0)
        # It has started again, and leaves the lead where it is.
        assert [await add(second), await add(first)] == [1, 2]
        assert (leads(first), leads(second), leader.partition.term) == (True, False, term)
        await follower.take_lead()
        await leader.wait_deposed()
        assert [await add(second), await add(first), await add(second)] == [3, 4, 5]
        assert (leads(first), leads(second)) == (False, True)

    run(body)


class Behind(CommonLog):
    """While it `is_behind`, it takes each record twice, and nothing can be read."""

    is_behind = False

    async def append(self, payload: bytes) -> Position:
        if self.is_behind:
            await super().append(payload)
        return await super().append(payload)

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        return [] if self.is_behind else await super().read(after=after, limit=limit)


def test_a_leader_that_can_not_read_its_own_record_goes_on_when_it_can() -> None:
    async def main() -> None:
        shared = SharedMemory()
        shared.logs["counter", 0] = log = Behind()
        service = Service.keyed("counter", commands=Add, value=int, apply=apply)
        async with open_node(service, shared.engine()) as node:
            log.is_behind = True
            with pytest.raises(OutcomeUnknown):
                await add(node)
            await passed(10)
            log.is_behind = False
            await passed(20)
            assert await add(node) == 2

    run_virtual(main())


async def passed(seconds: float) -> None:
    """Return when so much virtual time has passed."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.Event().wait()


class Silent(MemoryRpcTransport):
    """Gives no answer to whoever only asks whether there is a leader."""

    is_silent = True

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        if self.is_silent and b"_Ping" in request:
            await passed(deadline_s)
            raise OutcomeUnknown("no answer came in time")
        return await super().ask(name, request, deadline_s=deadline_s)


def test_a_leader_too_busy_to_answer_keeps_the_lead_while_its_records_arrive() -> None:
    async def main() -> None:
        shared, loop = SharedMemory(), asyncio.get_running_loop()
        shared.switchboard = Silent()
        async with open_node(COUNTERS, shared.engine()) as first, open_node(COUNTERS, shared.engine()) as second:
            until_s = loop.time() + 10
            while loop.time() < until_s:
                await add(first)
                await passed(0.1)
                assert leads(first)
                assert not leads(second)
            # One that is silent altogether is taken for lost.
            await until(lambda: leads(second), every_s=0.1)
            assert loop.time() < until_s + 5

    run_virtual(main())


def test_a_silent_leader_is_replaced_after_a_fixed_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.runtime.partition.election._RANK_MAX_NS", 0)

    async def main() -> None:
        shared, loop = SharedMemory(), asyncio.get_running_loop()
        shared.switchboard = silent = Silent()
        silent.is_silent = False
        async with open_node(COUNTERS, shared.engine()) as first, open_node(COUNTERS, shared.engine()) as second:
            await add(first)
            silent.is_silent, silent_s = True, loop.time()
            await until(lambda: leads(second), every_s=0.005)
            # A tenth of a second until it is asked, 0.4 for its answer, and 0.2 more. The clock is virtual.
            assert 0.69 < loop.time() - silent_s < 0.8

    run_virtual(main())


class Counting(MemoryRpcTransport):
    """Counts who asks whether there is a leader."""

    pings = 0

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        self.pings += b"_Ping" in request
        return await super().ask(name, request, deadline_s=deadline_s)


def test_every_follower_asks_for_a_new_leader_though_its_records_arrive_all_the_time() -> None:
    async def main() -> None:
        shared = SharedMemory()
        shared.switchboard = counting = Counting()

        async def add_many(node: Node) -> int:
            before = counting.pings
            for _ in range(50):
                await add(node)
                await passed(0.01)
            return counting.pings - before

        service = Service.keyed("counter", commands=Add, value=int, apply=apply)
        async with (
            open_node(service, shared.engine()) as first,
            open_node(service, shared.engine()) as second,
            open_node(service, shared.engine()),
        ):
            await add_many(first)
            assert await add_many(first) == 0
            await second.replicas[second.partition_of("visits")].take_lead()
            # The former leader asks too. Both ask again for a while: at first the leader before may answer.
            assert await add_many(second) > 2
            await add_many(second)
            assert await add_many(second) == 0

    run_virtual(main())


class SlowLog(CommonLog):
    """Takes 20 ms to append a record, half of it before the record is there."""

    async def append(self, payload: bytes) -> Position:
        await passed(0.01)
        position = await super().append(payload)
        await passed(0.01)
        return position


class SlowlyAnnounced(MemoryRpcTransport):
    """Takes 2 ms until others reach who answers to a name."""

    @asynccontextmanager
    async def answering(self, name: str, handler: Handler) -> AsyncIterator[None]:
        await passed(0.002)
        async with super().answering(name, handler):
            yield


@pytest.mark.parametrize("apart_ms", [0, 0.5, 1, 1.5, 2, 5, 10, 15, 19])
def test_a_follower_that_tried_to_lead_too_leaves_the_lead_to_the_first(
    apart_ms: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hand_to_nobody(cluster: Cluster) -> None:
        """End as a crash does."""

    monkeypatch.setattr(Cluster, "hand_over", hand_to_nobody)

    async def main() -> None:
        shared = SharedMemory()
        shared.switchboard = SlowlyAnnounced()
        shared.logs["counter", 0] = SlowLog()
        service = Service.keyed("counter", commands=Add, value=int, apply=apply)
        nodes = {}
        async with AsyncExitStack() as stack:
            for _ in range(3):
                lives = await stack.enter_async_context(AsyncExitStack())
                node = await lives.enter_async_context(open_node(service, shared.engine()))
                nodes[node.replicas[0]] = lives
                # So far apart they ask whether there is a leader.
                await passed(apart_ms / 1000)
            await passed(1)
            (leader,) = [each for each in nodes if each.leads]
            followers = [each for each in nodes if each is not leader]
            for each in followers:
                each._rank_ns = 30_000_000
            term = leader.partition.term
            await nodes[leader].aclose()
            await passed(1)
            assert sorted(each.leads for each in followers) == [False, True]
            assert [each.partition.term for each in followers] == [term + 1] * 2

    run_virtual(main())


class SlowlyAnnouncedPatient(SlowlyAnnounced, Patient):
    """Both: others reach a new leader late, and the one before answers what it was asked."""


class Synced(CommonLog):
    """Takes 5 ms to append a record, as three servers do that sync it."""

    async def append(self, payload: bytes) -> Position:
        await passed(0.005)
        return await super().append(payload)


@pytest.mark.parametrize("is_drained", [True, False], ids=["drained", "stopped"])
def test_a_lead_is_handed_over_within_a_tenth_of_a_second_and_no_call_fails(*, is_drained: bool) -> None:
    async def main() -> None:
        shared, loop, is_over = SharedMemory(), asyncio.get_running_loop(), False
        shared.logs["counter", 0] = Synced()
        service = Service.keyed("counter", commands=Add, value=int, apply=apply)
        told: list[object] = []
        answered_s = [loop.time()]

        async def call(node: Node) -> None:
            while not is_over:
                told.append(await add(node))
                answered_s.append(loop.time())

        async with open_tasks() as answering, AsyncExitStack() as leader:
            shared.switchboard = SlowlyAnnouncedPatient(answering)
            await leader.enter_async_context(open_node(service, shared.engine()))
            async with open_node(service, shared.engine()) as second, open_node(service, shared.engine()) as third:
                answered_s = [loop.time()]
                async with asyncio.TaskGroup() as tasks:
                    for node in (second, third) * 4:
                        tasks.create_task(call(node))
                    await passed(0.5)
                    await (second.cluster.drain("member-1") if is_drained else leader.aclose())
                    await passed(0.5)
                    is_over = True
                assert sorted(each.replicas[0].leads for each in (second, third)) == [False, True]
        assert sorted(told) == list(range(1, len(told) + 1))
        assert max(later - earlier for earlier, later in pairwise(answered_s)) < 0.1

    run_virtual(main())


class Untold(CommonLog):
    """Others see its last record only when there is another one behind it, if that is `kept_back`."""

    kept_back = False
    _is_hidden = False

    async def append(self, payload: bytes) -> Position:
        self._is_hidden = False
        position = await super().append(payload)
        self._is_hidden, self.kept_back = self.kept_back, False
        return position

    async def last(self) -> Position:
        return Position(await super().last() - self._is_hidden)

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        last = await self.last()
        return [each for each in await super().read(after=after, limit=limit) if each.position <= last]


def test_a_leader_that_dies_before_it_tells_of_its_last_record_is_followed_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def hand_to_nobody(cluster: Cluster) -> None:
        """End as a crash does."""

    monkeypatch.setattr(Cluster, "hand_over", hand_to_nobody)

    async def main() -> None:
        shared, loop = SharedMemory(), asyncio.get_running_loop()
        shared.logs["counter", 0] = log = Untold()
        service = Service.keyed("counter", commands=Add, value=int, apply=apply)
        async with AsyncExitStack() as first:
            leader = await first.enter_async_context(open_node(service, shared.engine()))
            async with open_node(service, shared.engine()) as second, open_node(service, shared.engine()) as third:
                followers = [second.replicas[0], third.replicas[0]]
                for each in followers:
                    each._rank_ns = 30_000_000
                await passed(1)
                log.kept_back = True
                assert await add(leader) == 1
                await first.aclose()
                left_s = loop.time()
                await until(lambda: any(each.leads for each in followers), every_s=0.001)
                # One look for the leader, and some while it is missed. No second time of that.
                assert loop.time() - left_s < 0.2
                assert await add(second) == 2
                assert sorted(each.leads for each in followers) == [False, True]

    run_virtual(main())


def test_a_deposed_leader_follows_while_its_last_requests_wait_for_the_next_ones_records(monkeypatch) -> None:
    answering, pending, answers = MemoryRpcTransport.answering, {}, []

    @asynccontextmanager
    async def finishing_requests(transport, name, handler):
        """End as the transports of NATS and PostgreSQL do."""
        async with answering(transport, name, handler):
            yield
        if replica := pending.pop(name, None):
            answers.append(await replica.last_sent("other/0"))

    async def scenario() -> None:
        async with asyncio.timeout(30), two_nodes() as (first, second):
            old, new = (each.replicas[each.partition_of("visits")] for each in (first, second))
            pending[old.log_name] = old
            await new.take_lead()
            await until(lambda: answers)
            assert (await add(second), (await first.get("visits", level=STRONG)).value) == (1, 1)

    monkeypatch.setattr(MemoryRpcTransport, "answering", finishing_requests)
    run_virtual(scenario())
