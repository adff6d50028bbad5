"""The handle of a partition in another process returns and raises what the leader's own handle does."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Any, cast

import msgspec
import pytest

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.event_feed import Feed
from ropewalk.core.limits import EVENTS_READ_MAX
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.net.disconnects import CALLER, ClientConnection
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY
from ropewalk.net.rpc import Handler
from ropewalk.observability.traces import TRACER
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls import rpc_server
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import Answers, PartitionHandle
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, Stale
from tests.runtime.service.test_handles import COUNTERS, Add, added
from tests.support.spans import collected
from tests.support.waiting import Wait, until


def run(body: Callable[[PartitionHandle, PartitionHandle], Awaitable[None]]) -> None:
    """Give a leader's own handle, and that of a process without a replica."""

    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as node:
            own = node.at("visits")
            await body(own, RemotePartition(own.log_name, shared.switchboard))

    asyncio.run(scenario())


def test_every_question_gets_the_answer_of_the_leader() -> None:
    async def body(own: PartitionHandle, remote: PartitionHandle) -> None:
        async with remote.subscribe("visits") as heard:
            answers = await remote.submit(added(2))
            event = await heard.event(deadline_s=5)
            assert (event.number, heard.position >= answers.position) == (1, True)
            assert (heard.has_news, heard.through) == (False, 1)
        key = encode_value("visits")
        for level in (STRONG, Stale(60), AtLeast(remote.token(answers.position))):
            assert (await remote.read(key, level=level)).answer == (await own.read(key, level=level)).answer
        assert await remote.keys(limit=5, level=STRONG, deadline_s=5) == await own.keys(
            limit=5, level=Stale(60), deadline_s=5
        )
        assert await remote.read_events(0) == await own.read_events(0)
        assert await remote.last_accepted("elsewhere/0") == 0
        assert remote.token(answers.position) == own.token(answers.position)

    run(body)


@pytest.mark.parametrize("others", [1, EVENTS_READ_MAX + 1])
def test_a_watch_without_time_left_returns_an_event_that_has_happened(others: int) -> None:
    async def body(own: PartitionHandle, remote: PartitionHandle) -> None:
        async with own.subscribe("visits") as local, remote.subscribe("visits") as watch:
            await own.submit([Request(NO_ID, encode_value(Add("other", 1)))] * others)
            await own.submit(added(1))
            for each in (local, watch):
                assert (await each.event(deadline_s=0)).number == others + 1
                with pytest.raises(NotAccepted, match="Nothing happened"):
                    await each.event(deadline_s=0)

    run(body)


def test_what_a_call_causes_belongs_to_the_trace_of_its_caller() -> None:
    async def body(_: PartitionHandle, remote: PartitionHandle) -> None:
        with TRACER.start_as_current_span("caller"):
            await remote.submit(added(1))
        [context] = (await remote.read_events(0)).traces.values()
        spans = {span.name: span.context for span in collected().get_finished_spans()}
        assert context == spans["submit"].trace_id.to_bytes(16) + spans["submit"].span_id.to_bytes(8)
        assert spans["submit"].trace_id == spans["caller"].trace_id

    collected().clear()
    run(body)


def test_what_is_asked_of_one_state_is_answered_by_one_state() -> None:
    async def body(own: PartitionHandle, remote: PartitionHandle) -> None:
        await own.submit(added(3))

        def look(answer: Callable[[bytes], bytes], last: int) -> tuple[bytes, bytes, int]:
            first = answer(encode_value("visits"))
            return first, answer(encode_value("nobody" if first else "visits")), last

        assert (
            await remote.read_snapshot(look)
            == await own.read_snapshot(look)
            == (encode_value(3), encode_value(None), 1)
        )

    run(body)


def test_an_error_of_the_leader_is_raised_as_it_is() -> None:
    async def body(_: PartitionHandle, remote: PartitionHandle) -> None:
        with pytest.raises(Rejected, match="Nonsense"):
            await remote.submit([Request(NO_ID, encode_value({"type": "Nonsense"}))])
        with pytest.raises(NotAccepted, match="did not reach"):
            await remote.read(encode_value("visits"), level=AtLeast(remote.token(99)), deadline_s=0.01)

    run(body)


@pytest.mark.usefixtures("no_event_period")
def test_who_hears_too_late_of_an_event_is_not_told_that_it_will_never_come(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(own: PartitionHandle, remote: PartitionHandle) -> None:
        async with remote.subscribe("visits") as heard:
            for _ in range(3):
                await own.submit(added(1))
            with pytest.raises(NotAccepted, match="were missed"):
                await heard.event(deadline_s=5)

    # Only the newest event is kept.
    monkeypatch.setattr(Feed.__init__, "__kwdefaults__", {"count_max": 1, "bytes_max": 1_000})
    run(body)


def test_an_answer_that_is_lost_may_have_happened() -> None:
    async def scenario() -> None:
        shared = SharedMemory()

        async def silent(_: bytes) -> bytes:
            await asyncio.Event().wait()
            return b""

        remote = RemotePartition("counters/0", shared.switchboard)
        async with shared.switchboard.answering("counters/0", silent):
            with pytest.raises(OutcomeUnknown):
                await remote.submit(added(1), deadline_s=0.01)
        with pytest.raises(NotAccepted, match="No node leads"):
            await remote.submit(added(1), deadline_s=0.01)

    asyncio.run(scenario())


class Losing:
    """A switchboard that loses answers, and sometimes the question."""

    def __init__(self, switchboard: MemoryRpcTransport, *, questions: bool) -> None:
        self._switchboard = switchboard
        self._questions = questions
        self.answering = switchboard.answering
        self.lost = 0

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        if b"_Submit" in request and self.lost < 3:
            self.lost += 1
            if not self._questions:
                await self._switchboard.ask(name, request, deadline_s=deadline_s)
            raise OutcomeUnknown("the connection broke")
        return await self._switchboard.ask(name, request, deadline_s=deadline_s)


@pytest.mark.parametrize("questions", [False, True])
def test_a_call_whose_answer_is_lost_takes_effect_once(questions: bool) -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as node:
            losing = Losing(shared.switchboard, questions=questions)
            remote = RemotePartition(node.at("visits").log_name, losing)
            assert (await remote.submit(added(1))).replies == [encode_value(1)]
            assert (losing.lost, (await node.get("visits")).value) == (3, 1)

    asyncio.run(scenario())


def test_a_call_whose_answer_was_lost_with_its_leader_is_not_sent_to_the_next_one() -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with AsyncExitStack() as first:
            node = await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            name = node.at("visits").log_name
            async with open_node(COUNTERS, shared.engine()) as second:

                class Ending(Losing):
                    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
                        try:
                            return await super().ask(name, request, deadline_s=deadline_s)
                        finally:
                            if self.lost:
                                await first.aclose()

                remote = RemotePartition(name, Ending(shared.switchboard, questions=False))
                with pytest.raises(OutcomeUnknown, match="The previous leader stopped"):
                    await remote.submit(added(1))
                assert (await second.get("visits")).value == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("is_lost", [False, True], ids=["late", "lost"])
@pytest.mark.parametrize("late", ["question", "answer"])
def test_a_call_without_an_id_that_is_on_its_way_during_a_handover_takes_effect_once(
    late: str, is_lost: bool
) -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        sent, is_handed_over = asyncio.Event(), asyncio.Event()

        class Slow(Losing):
            async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
                if b"_Submit" not in request or sent.is_set():
                    return await self._switchboard.ask(name, request, deadline_s=deadline_s)
                [handler] = self._switchboard._handlers[name]
                answer = await handler(request) if late == "answer" else None
                sent.set()
                await is_handed_over.wait()
                if is_lost:
                    raise OutcomeUnknown("the connection broke")
                return answer or await handler(request)

        async with asyncio.timeout(30), open_node(COUNTERS, shared.engine()) as first:
            before = cast(LocalPartition, first.at("visits"))
            caller = RemotePartition(before.log_name, Slow(shared.switchboard, questions=False))
            async with open_node(COUNTERS, shared.engine()) as second, asyncio.TaskGroup() as tasks:
                answering = tasks.create_task(caller.submit(added(1)))
                await sent.wait()
                await cast(LocalPartition, second.at("visits")).take_lead()
                await before.wait_deposed()
                await caller.ping()
                is_handed_over.set()
                assert (await answering).replies == [encode_value(1)]
                assert (await caller.submit(added(1))).replies == [encode_value(2)]

    asyncio.run(scenario())


def test_a_call_waits_while_nobody_says_who_leads_and_then_goes_to_one_process() -> None:
    async def scenario() -> None:
        shared, names = SharedMemory(), list[str]()

        class Silent(Losing):
            silent_pings = 0

            async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
                if self.silent_pings and b"_Ping" in request:
                    self.silent_pings -= 1
                    raise OutcomeUnknown("it is silent")
                names.extend([name] if b"_Submit" in request else [])
                return await self._switchboard.ask(name, request, deadline_s=deadline_s)

        async with asyncio.timeout(30), open_node(COUNTERS, shared.engine()) as first:
            before, way = cast(LocalPartition, first.at("visits")), Silent(shared.switchboard, questions=False)
            caller = RemotePartition(before.log_name, way)
            await caller.ping()
            async with open_node(COUNTERS, shared.engine()) as second:
                await cast(LocalPartition, second.at("visits")).take_lead()
                await before.wait_deposed()
                way.silent_pings = 3
                assert (await caller.submit(added(1))).replies == [encode_value(1)]
        assert len({*names}) == 2
        assert before.log_name not in names, "a stopped leader would hear that too"

    asyncio.run(scenario())


def test_who_waits_for_a_leader_that_has_ended_learns_it_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.runtime.calls.remote_partition._ATTEMPT_S", 3_600.0)

    async def scenario() -> None:
        shared = SharedMemory()
        asked = asyncio.Event()

        class Swallowing(Losing):
            async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
                if b"_Submit" in request and not asked.is_set():
                    asked.set()
                    await asyncio.Event().wait()
                return await self._switchboard.ask(name, request, deadline_s=deadline_s)

        async with asyncio.timeout(30), AsyncExitStack() as first:
            node = await first.enter_async_context(open_node(COUNTERS, shared.engine()))
            caller = RemotePartition(node.at("visits").log_name, Swallowing(shared.switchboard, questions=False))
            async with open_node(COUNTERS, shared.engine()), asyncio.TaskGroup() as tasks:
                answering = tasks.create_task(caller.submit([Request(b"visit-1".ljust(16), added(1)[0].command)]))
                await asked.wait()
                await caller.ping()
                assert not answering.done(), "the leader may still answer"
                await first.aclose()
                await caller.ping()
                assert (await answering).replies == [encode_value(1)]

    asyncio.run(scenario())


def test_who_waits_for_a_leader_that_is_silent_asks_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.runtime.calls.remote_partition._ATTEMPT_S", 3_600.0)
    monkeypatch.setattr("ropewalk.runtime.calls.remote_partition._PING_S", 0.01)

    async def scenario() -> None:
        shared = SharedMemory()
        asked, is_silent, is_replaced = asyncio.Event(), asyncio.Event(), asyncio.Event()

        class Stopped(Losing):
            """Nobody hears any more from the first leader, which has not ended."""

            async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
                if b"_Submit" in request and not asked.is_set():
                    asked.set()
                    await asyncio.Event().wait()
                # Each leader also has a name of its own.
                if is_silent.is_set() and not (name == log and is_replaced.is_set()):
                    raise OutcomeUnknown("it is silent")
                return await self._switchboard.ask(name, request, deadline_s=deadline_s)

        async with asyncio.timeout(30), open_node(COUNTERS, shared.engine()) as first:
            log = first.at("visits").log_name
            caller = RemotePartition(log, Stopped(shared.switchboard, questions=False))
            async with open_node(COUNTERS, shared.engine()) as second, asyncio.TaskGroup() as tasks:
                answering = tasks.create_task(caller.submit([Request(b"visit-1".ljust(16), added(1)[0].command)]))
                await asked.wait()
                is_silent.set()
                with pytest.raises(OutcomeUnknown):
                    await caller.ping()
                assert not answering.done(), "while nobody else leads, it may still answer"
                await cast(LocalPartition, second.at("visits")).take_lead()
                is_replaced.set()
                wait = Wait()
                while not answering.done():
                    await caller.ping()
                    await wait.pause(0)
                assert (await answering).replies == [encode_value(1)]

    asyncio.run(scenario())


class Parted:
    """A switchboard whose processes are also connected to one that it has lost."""

    def __init__(self, switchboard: MemoryRpcTransport) -> None:
        self.now = self._before = switchboard
        self.looks = 0

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        self.looks += b"_Ping" in request
        await asyncio.sleep(0)
        return await self.now.ask(name, request, deadline_s=deadline_s)

    async def ask_directly(self, name: str, request: bytes, *, deadline_s: float) -> bytes | None:
        try:
            return await self._before.ask(name, request, deadline_s=deadline_s)
        except NotAccepted:
            return None

    def answering(self, name: str, handler: Handler) -> AbstractAsyncContextManager[None]:
        return self.now.answering(name, handler)

    async def gather(self, name: str, request: bytes, *, wait_s: float) -> list[bytes]:
        return await self.now.gather(name, request, wait_s=wait_s)


class CutOff:
    """A leader that has lost the way to its log."""

    log_name = "counters/1"

    async def submit(self, *_: object, **__: object) -> Answers:
        raise NotAccepted("no server of the log answers")


def test_a_refusal_of_a_process_that_leads_no_more_is_not_the_last_word() -> None:
    async def scenario() -> None:
        shared, switchboard = SharedMemory(), Parted(MemoryRpcTransport())
        remote = RemotePartition(CutOff.log_name, switchboard)
        async with (
            open_node(COUNTERS, shared.engine()) as node,
            RpcServer(cast(PartitionHandle, CutOff())).reachable(switchboard.now),
        ):
            await remote.ping()
            with pytest.raises(NotAccepted, match="no server of the log"):
                await remote.submit(added(1))
            switchboard.now, switchboard.looks = shared.switchboard, 0
            answers = await asyncio.gather(*[remote.submit(added(1)) for _ in range(8)])
            assert sorted(each.replies for each in answers) == [[encode_value(n)] for n in range(1, 9)]
            assert (await node.get("visits")).value == 8
            assert switchboard.looks <= 3, "who is refused while somebody looks for the leader shares the next look"

    asyncio.run(scenario())


class Accepting:
    """A leader that answers nobody before it `may_answer`, and notes whose callers have left."""

    log_name = "counters/1"

    def __init__(self) -> None:
        self.may_answer = asyncio.Event()
        self.left: list[object] = []

    async def submit(self, requests: object, **_: object) -> Answers:
        caller = CALLER.get()
        assert caller is not None
        caller.waits[str(requests)] = self.left.append
        await self.may_answer.wait()
        return Answers([], Position(1))


def test_who_asks_again_after_the_connection_was_lost_has_not_left() -> None:
    async def scenario() -> None:
        leader, connection = Accepting(), ClientConnection()
        answering = RpcServer(cast(PartitionHandle, leader))

        async def ask(question: str, *, attempt: int, over: ClientConnection | None) -> None:
            CALLER.set(over)
            submit = wire.Submit([], 1.0, DEFAULT_PRIORITY, b"", question.encode(), b"", attempt)
            await answering.answer(msgspec.msgpack.encode(submit))

        async with asyncio.TaskGroup() as tasks:
            for question in "first", "second":
                tasks.create_task(ask(question, attempt=0, over=connection))
            await asyncio.sleep(0)
            tasks.create_task(ask("second", attempt=1, over=None))
            await asyncio.sleep(0)
            connection.leave()
            assert len(leader.left) == 1
            leader.may_answer.set()

    asyncio.run(scenario())


class Recording(Losing):
    """A transport that records the size of each batch, and can lose the first batch's request or response."""

    def __init__(self, switchboard: MemoryRpcTransport, *, loses: str = "", takes_each: bool = True) -> None:
        super().__init__(switchboard, questions=False)
        self._loses, self._takes_each = loses, takes_each
        self.batches: list[int] = []
        self.delayed: tuple[str, bytes] | None = None

    async def ask(self, name: str, request: bytes, *, deadline_s: float) -> bytes:
        del deadline_s
        if isinstance(batch := wire.REQUESTS.decode(request), wire.SubmitBatch | wire.SubmitEach):
            self.batches.append(len(batch.calls if isinstance(batch, wire.SubmitBatch) else batch.requests))
            if self._loses and self.delayed is None:
                self.delayed = name, request
                if self._loses == "response":
                    await self._switchboard.ask(name, request, deadline_s=60)
                if self._loses == "patience":
                    with suppress(TimeoutError):
                        async with asyncio.timeout(0):
                            await self._switchboard.ask(name, request, deadline_s=60)
                raise OutcomeUnknown("the connection broke")
        response = msgspec.msgpack.decode(await self._switchboard.ask(name, request, deadline_s=60))
        response["takes_each"] &= self._takes_each
        return msgspec.msgpack.encode(response)


def run_batched(body: Callable[[PartitionHandle, RemotePartition, Recording], Awaitable[None]], **how: Any) -> None:
    async def scenario() -> None:
        shared = SharedMemory()
        async with open_node(COUNTERS, shared.engine()) as node:
            transport = Recording(shared.switchboard, **how)
            caller = RemotePartition(node.at("visits").log_name, transport)
            await caller.ping()
            await body(node.at("visits"), caller, transport)

    asyncio.run(scenario())


async def add_concurrently(caller: RemotePartition, count: int, *, deadline_s: float = 60) -> list[int]:
    answers = await asyncio.gather(*[caller.submit(added(1), deadline_s=deadline_s) for _ in range(count)])
    return [msgspec.msgpack.decode(each.replies[0]) for each in answers]


def test_concurrent_writes_share_an_rpc() -> None:
    async def body(_: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        assert await add_concurrently(caller, 8) == [*range(1, 9)]
        assert transport.batches == [7]

    run_batched(body)


def test_a_leader_tells_a_process_of_release_0_12_that_it_takes_batches() -> None:
    async def body(own: PartitionHandle, _: RemotePartition, transport: Recording) -> None:
        response = await transport.ask(own.log_name, wire.encode(wire.Ping()), deadline_s=60)
        assert msgspec.msgpack.decode(response)["takes_batches"] is True

    run_batched(body)


def test_a_bad_command_and_a_cancelled_caller_do_not_affect_the_rest_of_their_batch() -> None:
    async def body(_: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        bad = [Request(NO_ID, encode_value({"type": "Nonsense"}))]
        commands = added(1), added(100), bad, added(1)
        calls = [caller.submit(each) for each in commands]

        async def cancelled() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await calls[1]

        first, _none, refused, last = await asyncio.gather(calls[0], cancelled(), *calls[2:], return_exceptions=True)
        assert isinstance(refused, Rejected)
        assert [cast(Answers, each).replies for each in (first, last)] == [[encode_value(1)], [encode_value(2)]]
        assert transport.batches == [2]

    run_batched(body)


@pytest.mark.parametrize("loses", ["request", "response"])
def test_each_call_of_a_lost_batch_takes_effect_once_even_if_the_batch_arrives_later(loses: str) -> None:
    async def body(own: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        assert sorted(await add_concurrently(caller, 8)) == [*range(1, 9)]
        # This batch carries acknowledgements, which must not cover the calls that were retried.
        await add_concurrently(caller, 3)
        assert transport.delayed is not None
        await transport.ask(*transport.delayed, deadline_s=60)
        assert (await own.read(encode_value("visits"))).answer == encode_value(11)

    run_batched(body, loses=loses)


def test_responses_that_do_not_fit_their_batch_are_fetched_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(_: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        assert (await add_concurrently(caller, 8), transport.batches) == ([*range(1, 9)], [7])

    monkeypatch.setattr(rpc_server, "BATCH_BYTES_MAX", 200)
    run_batched(body)


def dispatched(caller: RemotePartition, requests: list[Request]) -> tuple[Dispatch, dict[int, Any]]:
    outcomes, connections = {}, [None] * len(requests)
    dispatch = Dispatch(
        requests, connections, 60, DEFAULT_PRIORITY, lambda _, ended: outcomes.update(ended), asyncio.create_task
    )
    dispatch.submit({PlacedPartition(None, caller, int): range(len(requests))})
    return dispatch, outcomes


async def submit_each(caller: RemotePartition, requests: list[Request]) -> list[Any]:
    _, outcomes = dispatched(caller, requests)
    await until(lambda: len(outcomes) == len(requests))
    return [outcomes[number] for number in range(len(requests))]


@pytest.mark.parametrize("loses", ["", "request", "response", "patience"])
@pytest.mark.parametrize("room", [60, 10_000])
def test_requests_in_one_message_each_get_their_own_outcome_once(
    loses: str, room: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(own: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        bad = Request(NO_ID, encode_value({"type": "Nonsense"}))
        refused, *answers = await submit_each(caller, [bad, *[*added(1)] * 5])
        assert isinstance(refused, Rejected)
        assert sorted(cast(Answers, each).replies[0] for each in answers) == [*map(encode_value, range(1, 6))]
        await submit_each(caller, [*added(1)])
        assert transport.batches == [6, 1]
        if transport.delayed is not None:
            await transport.ask(*transport.delayed, deadline_s=60)
        assert (await own.read(encode_value("visits"))).answer == encode_value(6)

    monkeypatch.setattr(rpc_server, "BATCH_BYTES_MAX", room)
    run_batched(body, loses=loses)


@pytest.mark.parametrize(("takes_each", "batches"), [(True, [300, 300]), (False, [512, 87])])
def test_a_leader_gets_only_messages_of_a_kind_and_size_that_it_takes(takes_each: bool, batches: list[int]) -> None:
    async def body(_: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        # A proxy takes no `SubmitEach`. It gets the first call alone, and then a `SubmitBatch` of the others.
        await submit_each(caller, [*added(1)] * 600)
        assert transport.batches[:2] == batches

    run_batched(body, takes_each=takes_each)


def test_each_call_of_a_batch_keeps_its_own_trace() -> None:
    async def body(_: PartitionHandle, caller: RemotePartition, transport: Recording) -> None:
        async def traced() -> bytes:
            with TRACER.start_as_current_span("caller") as span:
                await caller.submit(added(1))
            return span.get_span_context().trace_id.to_bytes(16)

        _first, second, _third, fourth = await asyncio.gather(
            caller.submit(added(1)), traced(), caller.submit(added(1)), traced()
        )
        traces = {number: context[:16] for number, context in (await caller.read_events(0)).traces.items()}
        assert (traces, transport.batches) == ({2: second, 4: fourth}, [3])

    collected().clear()
    run_batched(body)


def test_a_write_without_an_id_is_not_submitted_again_after_its_handler_was_cancelled() -> None:
    async def scenario() -> None:
        leader = Accepting()
        server = RpcServer(cast(PartitionHandle, leader))
        submit = wire.Submit(added(1), 1.0, DEFAULT_PRIORITY, b"", b"call", server._id)
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await server.answer(msgspec.msgpack.encode(submit))
        leader.may_answer.set()
        retry = await server.answer(msgspec.msgpack.encode(msgspec.structs.replace(submit, attempt=1)))
        raised = wire.RESPONSES.decode(retry).raised
        assert raised is not None
        assert raised.error == OutcomeUnknown.__name__

    asyncio.run(scenario())


def test_requests_have_the_tags_that_nodes_of_earlier_releases_know() -> None:
    assert msgspec.msgpack.decode(wire.encode(wire.LastAccepted("bank/0"))) == ["_LastAccepted", "bank/0"]
