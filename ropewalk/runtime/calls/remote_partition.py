"""A handle on a partition that another process leads, over RPC, with the same results and errors as a local one.

    RemotePartition ──request──► RPC transport ──► RpcServer.answer ──► the leader's own handle

Concurrent writes share an RPC for their first attempt. Each keeps its own id, so any retry is sent alone.

Promise:    this returns or raises what the leader's handle does; a lost response is OutcomeUnknown; a refusal counts
            only if it came from the current leader, or is for overload.
Checked by: tests/runtime/calls/test_remote_partition.py
"""

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from operator import attrgetter
from typing import Any, Final, Protocol, TypeVar, cast

import msgspec
from opentelemetry import trace

from ropewalk import errors
from ropewalk.core.chain import START, Position
from ropewalk.core.earlier_ids import split_forwarded
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.limits import DEADLINE_DEFAULT_S, EVENTS_READ_MAX
from ropewalk.core.machine import Request
from ropewalk.core.mailbox import Delivery
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.linger import Linger
from ropewalk.net.disconnects import CALLER
from ropewalk.net.request_batcher import BATCH_BYTES_MAX, BATCH_REQUESTS_MAX, RequestBatcher
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Blocked, ConnectedRpcTransport, DirectRpcTransport, RpcTransport
from ropewalk.net.rpc_connection import RpcConnection, RpcOutcome, resolve
from ropewalk.observability.rpc_metrics import RPC_COUNTS
from ropewalk.observability.traces import contexts_of
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.remote_snapshots import read_remote_snapshot
from ropewalk.runtime.service.handles import Answers, FeedPage, ReadAnswer, ReadOutcome, separate_reads
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, AtLeast, ReadLevel, Stale, Strong

T = TypeVar("T")


_PING_S: Final = 0.4
"""How long a leader may take to answer a ping.

While it is silent, it gets half as long, to find its successor soon.
"""


_ATTEMPT_S: Final = 1.0
"""How long the first attempt waits for a response, which may be lost with its connection.

Each retry doubles it.
"""


_ACKNOWLEDGED_MAX: Final = 2_048
"""How many acknowledgements wait for the next batch. The responses of older ones expire instead."""


_AGAIN_S: Final = 0.02


_HOP_S: Final = 0.5
"""How much longer the caller waits than the leader, so that the leader's own response arrives first."""


_POSITIONS: Final = msgspec.msgpack.Decoder(list[Position | None] | None)
_OUTCOMES: Final = msgspec.msgpack.Decoder(list[Answers | bytes])
_ReadResults = list[ReadAnswer | bytes | None]


_COMMAND: Final = attrgetter("command")

Retry = Callable[[float], Awaitable[Answers]]
"""The rest of a `submit` whose first attempt has not succeeded. It gets the seconds that are left."""

OnOutcomes = Callable[[Sequence[int], Sequence[Answers | NotAccepted | Retry]], None]
"""A function that gets the numbers and the outcomes of a batch's requests."""

IsAbandoned = Callable[[int], bool]
"""A function that gets a request's number, and returns True if it was withdrawn or its caller has disconnected."""

StartTask = Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"]

_Wait = asyncio.Timeout | tuple[RpcConnection, int]
"""The means to end a pending request early: its timeout, or its connection and number."""


@dataclass(slots=True)
class _Call:
    """A pending request to the leader, with its retry state."""

    question: wire.LeaderRequest
    ends_s: float
    recipient: bytes
    """The id of the process that gets the next attempt. Empty means any process that leads."""
    lost: int = 0
    """How many attempts got no response, and so may have taken effect."""
    holder: bytes = b""
    """The only process that may have accepted a lost attempt without request ids, if there is just one."""
    was_heard: bool = True
    """False if the last attempt that found no leader did not reach any process."""
    sent: bytes | RopewalkError | None = None
    """The outcome of the first attempt, if `send_each` has made it."""


class BatchCodec(msgspec.Struct, frozen=True):
    """The encoding of a batch, and the decoding of its result: each request's answers, or else its response."""

    encode: Callable[[wire.SubmitEach], bytes]
    decode: Callable[[msgspec.Raw], list[Answers | bytes]]
    spans: Sequence[bytes] = ()
    """The trace context of each request, if any has one. Its retries carry it too."""


PLAIN_CODEC: Final = BatchCodec(wire.encode, _OUTCOMES.decode)


class ForwardingGate(Protocol):
    """A stage that commands and queries pass during a deploy. It sends them on with `is_gated=False`."""

    async def submit(self, requests: Sequence[Request], *, deadline_s: float, priority: Priority) -> Answers:
        """Write requests into one record."""
        ...

    async def read(self, query: bytes, *, level: ReadLevel, deadline_s: float) -> ReadAnswer:
        """Answer an encoded query."""
        ...


class RemotePartition:
    """The handle of a partition that has no replica here, or whose replica here does not lead.

    `missed` is called when a request finds that there is no leader.
    """

    def __init__(self, log_name: str, switchboard: RpcTransport) -> None:
        self.missed: Callable[[], None] = _do_nothing
        self.gate: ForwardingGate | None = None
        """Set while an app's releases overlap: see `ropewalk.runtime.cluster.traffic`."""
        self.readers = 0
        self._log_name = log_name
        self._switchboard = switchboard
        self._direct = switchboard if isinstance(switchboard, DirectRpcTransport) else None
        self._connected = switchboard if isinstance(switchboard, ConnectedRpcTransport) else None
        self._leader = b""
        self._looking = asyncio.Lock()
        self._found: tuple[float, bytes] = 0.0, b""
        """The time of the last leader lookup, and the id of the leader that responded."""
        self._waiting: dict[_Wait, bytes] = {}
        """Each pending request, with the leader that it was sent to."""
        self._silent = b""
        """The leader that did not answer the last ping."""
        self._long_polls: set[_Wait] = set()
        self._seen: set[_Wait] = set()
        self._shared_polls: dict[wire.ReadEvents, asyncio.Future[FeedPage | None]] = {}
        self._id_prefix, self._numbers = os.urandom(wire.ID_BYTES), count()
        self._submitting = 0
        self._is_closed = False
        self._batches: tuple[bytes, RequestBatcher] | None = None
        """The id of the last leader that responded, and the batcher of the calls to it."""
        self._takes_each: bytes | None = None
        """The id of the last leader that took `SubmitEach`."""
        self._acknowledged: deque[bytes] = deque(maxlen=_ACKNOWLEDGED_MAX)

    @property
    def log_name(self) -> str:
        """The name of the partition's log."""
        return self._log_name

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
        is_gated: bool = True,
    ) -> Answers:
        """Write requests into one record, and return their replies once it is committed and applied."""
        if self.gate is not None and is_gated:
            return await self.gate.submit(requests, deadline_s=deadline_s, priority=priority)
        self._refuse_if_stalled()
        [context] = contexts_of([trace.get_current_span()])
        if not self._leader:
            await self._ask(wire.Ping(), type(None), wait_s=deadline_s)
        question = _submission(requests, deadline_s, priority, context, self._new_id(), self._leader)
        self._submitting += 1
        RPC_COUNTS.forwarded_commands += len(requests)
        try:
            return await self._ask(question, Answers, wait_s=deadline_s)
        finally:
            self._submitting -= 1

    async def run_handler(self, name: str, request: Request, *, deadline_s: float, priority: Priority) -> bytes:
        """Run a `LeaderHandler` on the leader, and return its encoded reply. Raises as `submit` does."""
        self._refuse_if_stalled()
        [context] = contexts_of([trace.get_current_span()])
        if not self._leader:
            await self._ask(wire.Ping(), type(None), wait_s=deadline_s)
        requests, callers = split_forwarded([request])
        question = wire.RunHandler(
            requests, deadline_s, priority, context, self._new_id(), self._leader, callers=callers, handler=name
        )
        RPC_COUNTS.forwarded_commands += 1
        return await self._ask(question, bytes, wait_s=deadline_s)

    def send_each(
        self,
        requests: Sequence[Request],
        numbers: Sequence[int],
        deadline_s: float,
        priority: Priority,
        on_outcomes: OnOutcomes,
        start_task: StartTask,
        is_abandoned: IsAbandoned,
    ) -> bool:
        """Make the first attempt of each validated request in one RPC, or return False if only `submit` can.

        `on_outcomes` later gets the requests' `numbers` and outcomes. Only an RPC without a connection needs a task.
        """
        if not self._can_send_each(deadline_s) or trace.get_current_span() is not trace.INVALID_SPAN:
            return False
        is_large = len(requests) > BATCH_REQUESTS_MAX or sum(map(len, map(_COMMAND, requests))) > BATCH_BYTES_MAX
        if is_large and (half := len(requests) // 2):
            for part in slice(half), slice(half, None):
                self.send_each(
                    requests[part], numbers[part], deadline_s, priority, on_outcomes, start_task, is_abandoned
                )
            return True
        self._forward(requests, numbers, deadline_s, priority, on_outcomes, start_task, is_abandoned)
        return True

    def is_backlogged(self, priority: Priority) -> bool:
        """Return True while calls of this priority wait here for room at the leader. Only a subclass's do."""
        del priority
        return False

    def _can_send_each(self, deadline_s: float) -> bool:
        is_taken = self.gate is None and self._takes_each == self._leader
        return is_taken and deadline_s >= _ATTEMPT_S + _HOP_S and not self._is_stalled()

    def _forward(
        self,
        requests: Sequence[Request],
        numbers: Sequence[int],
        deadline_s: float,
        priority: Priority,
        on_outcomes: OnOutcomes,
        start_task: StartTask,
        is_abandoned: IsAbandoned,
    ) -> None:
        """Send requests that fit one RPC. Only a subclass lets them wait, and then drops the abandoned ones."""
        del is_abandoned
        self._send_together(requests, numbers, deadline_s, priority, self._leader, on_outcomes, start_task)

    def _send_together(
        self,
        requests: Sequence[Request],
        numbers: Sequence[int],
        deadline_s: float,
        priority: Priority,
        leader: bytes,
        on_outcomes: OnOutcomes,
        start_task: StartTask,
        codec: BatchCodec = PLAIN_CODEC,
    ) -> None:
        plain, callers = (requests, ()) if {*map(type, requests)} == {Request} else split_forwarded(requests)
        batch = wire.SubmitEach(plain, callers, deadline_s, priority, self._new_id(), [*self._acknowledged])
        self._acknowledged.clear()
        RPC_COUNTS.forwarding_rpcs += 1
        RPC_COUNTS.forwarded_commands += len(requests)

        def receive(response: bytes | RopewalkError) -> None:
            outcomes: list[Any] = [response] * len(requests)
            if isinstance(response, bytes) and (answer := wire.RESPONSES.decode(response)).raised is None:
                outcomes = codec.decode(answer.value)
                if bytes in map(type, outcomes):
                    outcomes = _with_refusals(outcomes)
                if bytes not in map(type, outcomes):
                    self._acknowledged.append(batch.id)
                    on_outcomes(numbers, outcomes)  # type: ignore[arg-type]
                    return
            for index, sent in enumerate(outcomes):
                if sent is response or type(sent) is bytes:
                    span, call_id = codec.spans[index] if codec.spans else b"", batch.call_id(index)
                    question = _submission([requests[index]], deadline_s, priority, span, call_id, leader)
                    outcomes[index] = partial(self._retry, question, sent)
            on_outcomes(numbers, outcomes)

        self._request(codec.encode(batch), leader, receive, start_task)

    def _request(
        self, request: bytes, leader: bytes, receive: Callable[[bytes | RopewalkError], None], start_task: StartTask
    ) -> None:
        """Make one attempt of an RPC for several callers. Only one without a connection needs a task."""
        if not self._call(request, _ATTEMPT_S, leader, receive):
            start_task(self._exchange_for_others(request, leader, receive))

    async def _exchange_for_others(
        self, request: bytes, leader: bytes, receive: Callable[[bytes | RopewalkError], None]
    ) -> None:
        CALLER.set(None)
        response: bytes | RopewalkError
        try:
            response = await self._exchange(request, deadline_s=_ATTEMPT_S, of=leader)
        except RopewalkError as error:
            response = error
        except Exception as error:  # noqa: BLE001 - each retry meets it again, and reports it
            response = OutcomeUnknown(f"Internal error ({type(error).__name__})")
        receive(response)

    def _retry(self, question: wire.Submit, sent: bytes | RopewalkError, left_s: float) -> Awaitable[Answers]:
        return self._ask(question, Answers, wait_s=left_s, sent=sent)

    def _is_stalled(self) -> bool:
        if self._connected is None:
            return False
        connection = self._connected.connection_to(wire.own_name(self._log_name, self._leader))
        return connection is not None and connection.is_stalled and connection.is_open

    def _refuse_if_stalled(self) -> None:
        if self._is_stalled():
            raise NotAccepted(
                f"The process that leads {self._log_name} has stopped reading requests. This one was not sent.",
                retry_after_s=1.0,
            )

    def _new_id(self) -> bytes:
        return self._id_prefix + next(self._numbers).to_bytes(wire.NUMBER_BYTES)

    async def read(
        self,
        query: bytes,
        *,
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
        is_gated: bool = True,
    ) -> ReadAnswer:
        """Answer an encoded query from a state that satisfies `level`."""
        if self.gate is not None and is_gated:
            return await self.gate.read(query, level=level, deadline_s=deadline_s)
        self._refuse_if_stalled()
        request = wire.Read(query, self._level(level), deadline_s, self._new_id())
        return await self._ask(request, ReadAnswer, wait_s=deadline_s)

    async def read_each(self, queries: Sequence[bytes], *, level: ReadLevel, deadline_s: float) -> list[ReadOutcome]:
        """Run independent queries in one RPC, as `LocalPartition.read_each` does."""
        self._refuse_if_stalled()
        if self.gate is not None:
            return separate_reads(self.read, queries, level)
        batch = wire.ReadEach(queries, self._level(level), deadline_s, self._new_id())
        outcomes: list[Any] = await self._ask(batch, _ReadResults, wait_s=deadline_s)
        for index, outcome in enumerate(outcomes):
            if outcome is None:
                outcomes[index] = partial(self._finish_read, batch, index)
            elif type(outcome) is bytes:
                outcomes[index] = _error_of(msgspec.msgpack.decode(outcome, type=wire.RaisedError))
        return outcomes

    def _finish_read(self, batch: wire.ReadEach, index: int, left_s: float) -> Awaitable[ReadAnswer]:
        request = wire.Read(batch.queries[index], batch.level, left_s, batch.call_id(index))
        return self._ask(request, ReadAnswer, wait_s=left_s)

    async def keys(
        self,
        *,
        after: str | None = None,
        limit: int,
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
    ) -> tuple[Sequence[str], Position]:
        """Return the first `limit` keys after `after`, and the position of the state that was read."""
        asked = wire.Keys(after, limit, self._level(level), deadline_s)
        keys, position = await self._ask(asked, tuple[list[str], int], wait_s=deadline_s)
        return keys, Position(position)

    async def deliver(self, delivery: Delivery) -> int:
        """Deliver another partition's messages, and return the number of the last one stored in the log."""
        return await self._ask(wire.Deliver(delivery), int)

    async def last_accepted(self, sender: str) -> int:
        """Return the number of the last message from `sender` that has taken effect, or 0."""
        return await self._ask(wire.LastAccepted(sender), int)

    async def last_sent(self, receiver: str) -> int:
        """Return the number of the last message that was sent to the log `receiver`, or 0."""
        return await self._ask(wire.LastSent(receiver), int)

    async def discard_dead_letters(self, numbers: Sequence[int]) -> Position:
        """Delete dead letters without running them, and return the position of that record."""
        return Position(await self._ask(wire.DiscardAside(numbers), int))

    async def retry_dead_letters(self, numbers: Sequence[int], *, deadline_s: float = DEADLINE_DEFAULT_S) -> Position:
        """Retry dead letters, and return the position of the retry's record."""
        return Position(await self._ask(wire.RetryAside(numbers, deadline_s), int, wait_s=deadline_s))

    async def forget_before(self, time_ns: int) -> Position:
        """Have the leader write a `Purge` note, and return its record's position."""
        return Position(await self._ask(wire.ForgetBefore(time_ns), int))

    async def read_events(self, after: int | None, *, limit: int = EVENTS_READ_MAX, wait_s: float = 0.0) -> FeedPage:
        """Return the events after number `after`, waiting up to `wait_s` seconds for the first."""
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + wait_s
        while True:
            if self._is_closed:
                raise NotAccepted(f"This node no longer serves {self._log_name}. Use another.", retry_after_s=1.0)
            # No longer than a lost answer is waited for.
            left_s = min(ends_s - now_s(), _ATTEMPT_S - _HOP_S)
            poll = wire.ReadEvents(after, limit, max(0.0, left_s))
            is_shared = after is not None and left_s == _ATTEMPT_S - _HOP_S
            page = await (self._poll_together(poll) if is_shared else self._ask(poll, FeedPage))
            if page.events or left_s <= 0:
                return page
            after = page.last if after is None else after

    def close(self) -> None:
        """End all waits for events after their current poll, and refuse new ones, as a stopped replica does."""
        self._is_closed = True

    async def _poll_together(self, poll: wire.ReadEvents) -> FeedPage:
        """Send a long poll, or wait for an equal one that is pending. So idle watchers cost as much as one."""
        while (pending := self._shared_polls.get(poll)) is not None:
            if (shared := await asyncio.shield(pending)) is not None:
                return shared
        pending = self._shared_polls[poll] = asyncio.get_running_loop().create_future()
        page = None
        try:
            page = await self._ask(poll, FeedPage)
        except RopewalkError as error:
            pending.set_exception(error)
            # Marks it as retrieved: there may be no other waiter.
            pending.exception()
            raise
        finally:
            del self._shared_polls[poll]
            if not pending.done():
                pending.set_result(page)
        return page

    async def inspect(self, name: str, question: bytes, *, deadline_s: float) -> bytes:
        """Run an inspection on the leader's replica, and return its encoded result."""
        return await self._ask(wire.Inspect(name, question, self._new_id()), bytes, wait_s=deadline_s)

    async def ping(self, logs: Sequence[str] = ()) -> Sequence[Position | None]:
        """Ping the leader. Raises Unreachable if there is none, and OutcomeUnknown if it is silent.

        Return the position of each of `logs` that the leader's process leads, and None for the others.
        This also ends the pending requests to a leader that has ended, or that is silent and has been replaced.
        """
        try:
            answer = await self._find_leader(logs)
        except Unreachable:
            await self._end_waits(leader=b"")
            raise
        except OutcomeUnknown:
            self.note_silence()
            raise
        self._leader = answer.leader
        await self._end_waits(leader=self._leader)
        self._silent = b""
        # A follower must not sleep while requests to a former leader depend on its pings.
        is_settled = {*self._waiting.values()} <= {self._leader, b""}
        positions = _POSITIONS.decode(answer.value) if logs and is_settled else None
        return positions or [None] * len(logs)

    def note_silence(self) -> None:
        """Note that a ping to the leader's process has timed out."""
        self._silent = self._leader

    def is_slow(self) -> bool:
        """Return True if a request, other than a long poll, was already pending at the last call of this method."""
        before, self._seen = self._seen, self._waiting.keys() - self._long_polls
        return not before.isdisjoint(self._seen)

    async def position(self) -> Position:
        """Return a log position that includes every write acknowledged before this call."""
        return Position(await self._ask(wire.Where(self._id_prefix, self.readers), int))

    async def read_snapshot(
        self, look: Callable[[Callable[[bytes], bytes], int], T], *, level: ReadLevel = ANY_STALENESS
    ) -> T:
        """Call `look` on one consistent state that satisfies `level`, and return its result. It may be restarted."""

        async def fetch(queries: Sequence[bytes]) -> tuple[Sequence[bytes], int]:
            looked = await self._ask(wire.Look(queries, self._level(level), self._new_id()), wire.Looked)
            return looked.answers, looked.last

        return await read_remote_snapshot(look, fetch)

    @asynccontextmanager
    async def subscribe(self, subject: str, *, catch_up: bool = True) -> AsyncIterator[RemoteEventWatch]:
        """Subscribe to a subject's events until the block ends. A subject that ends with `/` is a prefix."""
        del catch_up
        page = await self.read_events(None)
        yield RemoteEventWatch(self, subject, after=page.last)

    def token(self, position: Position) -> VectorClock:
        """Return the consistency token for a log position, which a later read can pass to `AtLeast`."""
        return VectorClock({self._log_name: position})

    async def _find_leader(self, logs: Sequence[str] = (), *, within_s: float = _PING_S) -> wire.LeaderResponse:
        """Return the leader's response to a ping. Raises like `ping`."""
        began_s = asyncio.get_running_loop().time()
        within_s = min(within_s, _PING_S / 2 if self._silent else _PING_S)
        told = await self._switchboard.ask(self._log_name, wire.encode(wire.Ping(tuple(logs))), deadline_s=within_s)
        answer = self._decoded(told)
        self._found = began_s, answer.leader
        return answer

    async def _leads(self, process: bytes) -> bool:
        """Look up the current leader, and return whether it is `process`, which has refused a request.

        Raises Unreachable if there is no leader. All callers that were refused before a lookup share its result.
        """
        refused_s = asyncio.get_running_loop().time()
        async with self._looking:
            if self._found[0] <= refused_s:
                # A ping is lost if it is on its way to a leader that gives up the partition's name just then.
                for within_s in _AGAIN_S, _PING_S:
                    with suppress(OutcomeUnknown):
                        await self._find_leader(within_s=within_s)
                        break
                else:
                    self._found = asyncio.get_running_loop().time(), b""
            # Where nobody answers in time, no other process has shown that it leads.
            self._leader = self._found[1] or self._leader
            return self._found[1] in (process, b"")

    async def _end_waits(self, *, leader: bytes) -> None:
        """End the pending requests to processes that are gone.

        `leader` is the current leader, or empty for none.
        """
        for asked in sorted({*self._waiting.values()} - {leader, b""}):
            if not await self._may_answer(asked, is_replaced=bool(leader)):
                if leader:
                    # Answers from before it handed over may still be on their way.
                    await asyncio.sleep(_AGAIN_S)
                for wait in [wait for wait, of in self._waiting.items() if of == asked]:
                    if isinstance(wait, tuple):
                        wait[0].settle(wait[1], self._leader_ended())
                    elif not wait.expired():
                        wait.reschedule(asyncio.get_running_loop().time())

    def _leader_ended(self) -> OutcomeUnknown:
        return OutcomeUnknown(f"The leader of {self._log_name} ended before it answered.")

    async def _may_answer(self, asked: bytes, *, is_replaced: bool) -> bool:
        """Return whether a process may still respond to its pending requests.

        A silent one may, unless it `is_replaced`: then only its log records count, and the next leader has those.
        """
        if is_replaced and asked == self._silent:
            return False
        try:
            await self._switchboard.ask(wire.own_name(self._log_name, asked), b"", deadline_s=_PING_S)
        except Unreachable:
            return False
        except OutcomeUnknown:
            return not is_replaced
        return True

    async def _answer(self, call: _Call, *, deadline_s: float, of: bytes) -> wire.LeaderResponse:
        """Make one attempt, in a batch if other writes are in progress. Raises as `_exchange` does."""
        question, batches = call.question, self._batches
        encoded, sent, call.sent = wire.encode(question), call.sent, None
        if sent is None and self._submitting > 1 and batches is not None and batches[0] == of and _may_share(call):
            sent = await batches[1].add(encoded)
        if sent is None:
            RPC_COUNTS.forwarding_rpcs += isinstance(question, wire.Submit)
            is_long_poll = isinstance(question, wire.ReadEvents)
            sent = await self._exchange(encoded, deadline_s=deadline_s, of=of, is_long_poll=is_long_poll)
        if isinstance(sent, RopewalkError):
            raise sent.with_traceback(None)
        if not sent:
            raise OutcomeUnknown(f"The response of {self._log_name} did not fit its batch.")
        return self._decoded(sent)

    def _decoded(self, response: bytes) -> wire.LeaderResponse:
        """Decode a response, and prepare to send batches to its sender."""
        answer = wire.RESPONSES.decode(response)
        if self._batches is None or self._batches[0] != answer.leader:
            send, linger = partial(self._send_batch, answer.leader), Linger()
            self._batches = answer.leader, RequestBatcher(send, lambda: linger.seconds(self._submitting))
        if answer.takes_each:
            self._takes_each = answer.leader
        return answer

    async def _send_batch(self, leader: bytes, calls: Sequence[bytes]) -> Sequence[bytes]:
        RPC_COUNTS.forwarding_rpcs += 1
        if len(calls) == 1:
            return [await self._exchange(calls[0], deadline_s=_ATTEMPT_S, of=leader)]
        batch = wire.encode(wire.SubmitBatch(calls, [*self._acknowledged]))
        self._acknowledged.clear()
        response = await self._exchange(batch, deadline_s=_ATTEMPT_S, of=leader)
        answer = wire.RESPONSES.decode(response)
        return [response] * len(calls) if answer.raised else msgspec.msgpack.decode(answer.value, type=list[bytes])

    def _call(
        self, request: bytes, deadline_s: float, leader: bytes, on_outcome: Callable[[bytes | RopewalkError], object]
    ) -> bool:
        """Do as `_exchange` does, with a callback. Return False, and send nothing, without an open connection."""
        # The transport may have a size limit.
        if self._connected is None or len(request) > BATCH_BYTES_MAX:
            return False
        name = wire.own_name(self._log_name, leader)
        if (connection := self._connected.connection_to(name)) is None or not connection.is_open:
            return False

        def end(outcome: RpcOutcome) -> None:
            del self._waiting[wait]
            on_outcome(outcome or _Unanswered(f"No node leads {self._log_name}."))

        wait = connection, connection.call(name, request, deadline_s, end)
        self._waiting[wait] = leader
        return True

    async def _exchange(self, asked: bytes, *, deadline_s: float, of: bytes, is_long_poll: bool = False) -> bytes:
        """Send a request to the process with the id `of`, or to the leader if that is empty, and return the response.

        Raises OutcomeUnknown if none comes in time, or the process has ended. A process addressed by its own name may
        have lost leadership unknowingly; the next attempt then finds the new leader.
        """
        if of and not is_long_poll:
            future: asyncio.Future[bytes | RopewalkError] = asyncio.Future()
            if self._call(asked, deadline_s, of, partial(resolve, future)):
                if isinstance(outcome := await future, RopewalkError):
                    raise outcome
                return outcome
        name, told = wire.own_name(self._log_name, of) if of else self._log_name, None
        try:
            async with asyncio.timeout(None) as wait:
                self._waiting[wait] = of or self._leader
                if is_long_poll:
                    self._long_polls.add(wait)
                try:
                    if of and self._direct is not None:
                        told = await self._direct.ask_directly(name, asked, deadline_s=deadline_s)
                    if told is None:
                        told = await self._switchboard.ask(name, asked, deadline_s=deadline_s)
                finally:
                    del self._waiting[wait]
                    self._long_polls.discard(wait)
        except TimeoutError:
            raise self._leader_ended() from None
        except Blocked:
            raise
        except Unreachable:
            pass
        if not told:
            raise _Unanswered(f"No node leads {self._log_name}.")
        return told

    async def _readdress(self, call: _Call) -> None:
        """Choose the recipient of a call's next attempt.

        A call that has had no effect goes to a new leader by that leader's own name, so the next handover can't lose
        it and no second process can accept it.
        """
        question = call.question
        if not isinstance(question, wire.Submit):
            call.recipient = b""
            return
        if call.lost:
            call.question, call.recipient = msgspec.structs.replace(question, attempt=call.lost), b""
            return
        if self._leader == question.leader:
            await self._leads(question.leader)
            if not call.was_heard and self._found[1] == question.leader:
                # It still leads, and answers by the partition's name although its own has reached no process.
                call.recipient = b""
                return
        call.question = msgspec.structs.replace(question, leader=self._leader, attempt=0)
        call.recipient = self._leader

    async def _attempt(self, call: _Call) -> wire.LeaderResponse | None:
        """Send a call to its recipient. Return the leader's response, or None if a former leader refused the call.

        Raises Unreachable if it found no leader, and OutcomeUnknown if the response was lost.
        """
        now_s = asyncio.get_running_loop().time
        if not call.lost:
            call.holder = call.recipient if wire.lacks_id(call.question) else b""
        attempt_s = min(max(call.ends_s - now_s(), 0.0) + _HOP_S, _ATTEMPT_S * 2**call.lost)
        answer = await self._answer(call, deadline_s=attempt_s, of=call.recipient)
        is_held_elsewhere = call.lost and call.holder not in (b"", answer.leader)
        if is_held_elsewhere and await self._may_answer(call.holder, is_replaced=True):
            answer = await self._answer(call, deadline_s=attempt_s, of=call.holder)
        if answer.raised is not None and answer.raised.error == Unreachable.__name__:
            if call.holder and answer.leader == call.holder:
                # The only process that could have accepted the call did not.
                call.lost = 0
            raise Unreachable(answer.raised.message)
        self._leader = answer.leader
        is_refused = answer.raised is not None and answer.raised.error == NotAccepted.__name__
        if is_refused and now_s() < call.ends_s and not await self._leads(answer.leader):
            # It has lost its lead, and perhaps the way to the log too. Nothing happened there.
            return None
        return answer

    def _level(self, level: ReadLevel) -> wire.WireLevel:
        match level:
            case AtLeast(token):
                return wire.WireLevel(position=token.at(self._log_name))
            case Stale(max_age_s):
                return wire.WireLevel(max_age_s=max_age_s)
            case Strong():
                return wire.WireLevel()

    async def _ask(
        self,
        question: wire.LeaderRequest,
        type_: type[T],
        *,
        wait_s: float = DEADLINE_DEFAULT_S,
        sent: bytes | RopewalkError | None = None,
    ) -> T:
        """Send a request to the leader, retrying if the response is lost or there is no leader yet."""
        now_s = asyncio.get_running_loop().time
        recipient = self._leader if sent is None else cast(wire.Submit, question).leader
        call, attempts = _Call(question, now_s() + wait_s, recipient, sent=sent), 0
        answer: wire.LeaderResponse | None = None
        while answer is None:
            attempts += 1
            try:
                if attempts > 1:
                    await self._readdress(call)
                answer = await self._attempt(call)
            except Unreachable as error:
                call.was_heard = not isinstance(error, _Unanswered)
                if attempts == 1 and call.recipient:
                    # Another process may lead already.
                    continue
                self.missed()
                if now_s() + _AGAIN_S > call.ends_s:
                    if call.lost:
                        raise OutcomeUnknown(
                            f"An answer of {self._log_name} was lost. The request may have taken effect."
                        ) from error
                    raise
                await asyncio.sleep(_AGAIN_S)
            except OutcomeUnknown:
                if now_s() > call.ends_s:
                    raise
                call.lost += 1
        if answer.raised is not None:
            depends_on_leader = answer.raised.error == NotAccepted.__name__ or type(question) is wire.RunHandler
            if depends_on_leader and _may_have_reached_another(call, answer):
                lost = f"An earlier answer of {self._log_name} was lost. The request may have taken effect."
                raise OutcomeUnknown(f"{answer.raised.message} {lost}")
            raise _error_of(answer.raised)
        if attempts == 1 and isinstance(question, wire.Submit):
            self._acknowledged.append(question.id)
        return msgspec.msgpack.decode(answer.value, type=type_)


def _submission(
    requests: Sequence[Request], deadline_s: float, priority: Priority, span: bytes, call_id: bytes, leader: bytes
) -> wire.Submit:
    requests, callers = split_forwarded(requests)
    fields = requests, deadline_s, priority, span, call_id, leader
    return wire.SubmitAs(*fields, callers=callers) if callers else wire.Submit(*fields)


def _with_refusals(outcomes: list[Any]) -> list[Any]:
    """Decode the refusals for overload, which are final: to look for another leader would only add load."""
    refusals = {
        response: NotAccepted(raised.message, retry_after_s=raised.retry_after_s)
        for response in {each for each in outcomes if type(each) is bytes and each}
        if (raised := wire.RESPONSES.decode(response).raised) and raised.is_overload
    }
    return [refusals.get(each, each) if type(each) is bytes else each for each in outcomes]


def _may_share(call: _Call) -> bool:
    """Return True for a write that may go in a batch.

    A batch is answered when its slowest call is. After `_ATTEMPT_S` each caller asks for its own response, so its
    deadline must be later than that.
    """
    if call.lost or type(call.question) not in (wire.Submit, wire.SubmitAs):
        return False
    return call.ends_s - asyncio.get_running_loop().time() >= _ATTEMPT_S + _HOP_S


def _may_have_reached_another(call: _Call, answer: wire.LeaderResponse) -> bool:
    """Return True if a lost attempt of a write went to another leader than the one that has answered."""
    return bool(call.lost) and isinstance(call.question, wire.Submit) and call.question.leader != answer.leader


def _do_nothing() -> None:
    """Do nothing: the default for `missed`, for partitions without a local replica."""


class RemoteEventWatch:
    """A subscription to one subject's events on a partition that another process leads."""

    def __init__(self, partition: RemotePartition, subject: str, *, after: int) -> None:
        self._partition = partition
        self._subject = subject
        self._after = after
        self._found: list[NumberedEvent] = []
        self.position = START

    @property
    def has_news(self) -> bool:
        """True if the next event has already arrived."""
        return bool(self._found)

    @property
    def through(self) -> int:
        """The number of the partition's newest event that this watch has examined."""
        return self._after

    async def event(self, *, deadline_s: float) -> NumberedEvent:
        """Return the next event. Raises NotAccepted if none comes in time, or the partition has stopped."""
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + deadline_s
        last = None
        while not self._found:
            left_s = max(0.0, ends_s - loop.time())
            try:
                page = await self._partition.read_events(self._after, wait_s=left_s)
            except Rejected as error:
                # What this is about happened, or may have: Rejected would say that it never will.
                raise NotAccepted(f"Events of {self._partition.log_name} were missed: {error}") from error
            self._found = [each for each in page.events if _is_about(each.event.subject, self._subject)]
            self._after = page.events[-1].number if page.events else self._after
            if self._found:
                self.position = await self._partition.position()
            elif not left_s:
                # As at the leader, all events up to the deadline count, also beyond one page.
                last = page.last if last is None else last
                if not page.events or self._after >= last:
                    raise NotAccepted(f"Nothing happened within {deadline_s:.3g} s. Wait again.")
        return self._found.pop(0)


class _Unanswered(Unreachable):
    """No process serves the requested RPC address."""


def _is_about(subject: str, heard: str) -> bool:
    return subject.startswith(heard) if heard.endswith("/") else subject == heard


def _error_of(raised: wire.RaisedError) -> RopewalkError:
    kind: Any = getattr(errors, raised.error, None)
    if not (isinstance(kind, type) and issubclass(kind, RopewalkError)):
        return OutcomeUnknown(raised.message)
    if issubclass(kind, NotAccepted):
        return kind(raised.message, retry_after_s=raised.retry_after_s)
    return kind(raised.message)
