"""A handle on a partition that another process leads, over RPC, with the same results and errors as a local one.

    RemotePartition ──request──► RPC transport ──► RpcServer.answer ──► the leader's own handle

Concurrent writes share an RPC for their first attempt. Each keeps its own id, so any retry is sent alone.

Promise:    this returns or raises what the leader's handle does; a lost response is OutcomeUnknown; a refusal counts
            only if it came from the current leader.
Checked by: tests/runtime/test_remote_partition.py
"""

import asyncio
import logging
import os
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, Final, NoReturn, TypeVar, cast

import msgspec
from opentelemetry import trace

from ropewalk import errors
from ropewalk.core.chain import START, Position
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.limits import DEADLINE_DEFAULT_S, EVENTS_READ_MAX
from ropewalk.core.logged_callers import join_callers, split_callers
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Callers, Delivery
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.tasks import fail_future, open_tasks
from ropewalk.net.disconnects import CALLER, ClientConnection
from ropewalk.net.request_batcher import BATCH_BYTES_MAX, RequestBatcher
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Blocked, DirectRpcTransport, RpcTransport
from ropewalk.observability.traces import contexts_of, continued, headers_of
from ropewalk.runtime.handles import Answers, FeedPage, PartitionHandle, ReadAnswer
from ropewalk.runtime.partition.leader import NotLeading
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.remote_snapshots import read_remote_snapshot
from ropewalk.storage.read_levels import ANY_STALENESS, STRONG, AtLeast, ReadLevel, Stale, Strong

T = TypeVar("T")

LOG = logging.getLogger("ropewalk")

_PING_S: Final = 0.4
"""How long a leader may take to answer a ping.

While it is silent, it gets half as long, to find its successor soon.
"""

_ATTEMPT_S: Final = 1.0
"""How long the first attempt waits for a response, which may be lost with its connection.

Each retry doubles it.
"""

_KEPT_S: Final = 60.0
"""How long a response is cached for a caller that retries, unless the caller acknowledges it first."""

_SWEEP_S: Final = 5.0
"""The minimum interval between two removals of expired responses."""

_ACKNOWLEDGED_MAX: Final = 2_048
"""How many acknowledgements wait for the next batch. The responses of older ones expire instead."""

_STAYS_S: Final = 0.1
"""Minimum time that a former leader stays reachable, so that others learn of the handover."""

_ID_BYTES: Final = 16
_AGAIN_S: Final = 0.02

_HOP_S: Final = 0.5
"""How much longer the caller waits than the leader, so that the leader's own response arrives first."""

INSPECTIONS: Final[dict[str, Callable[[LocalPartition, bytes], Awaitable[bytes]]]] = {}
"""The functions that other nodes may run on a replica, by name: see `ropewalk.runtime.inspections`."""


class _Level(msgspec.Struct, frozen=True, array_like=True):
    """A read level on the wire: strong, at least a position, or a maximum age."""

    position: Position | None = None
    max_age_s: float | None = None


class _Question(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """An RPC request to a partition handle. Each kind calls the method of the same name."""


class _Submit(_Question, frozen=True):
    """A submit request.

    Retries keep the same `id`, and count `attempt` from 0. `leader` is its first recipient.
    """

    requests: Sequence[Request]
    deadline_s: float
    priority: Priority
    trace: bytes
    id: bytes
    leader: bytes
    attempt: int = 0


class _SubmitAs(_Submit, frozen=True):
    """A submit request with callers. It has its own tag, so that a leader that would drop them refuses it."""

    callers: Sequence[Callers] = ()


class _SubmitBatch(_Question, frozen=True):
    """The encoded first attempts of several submit requests, sent only to a leader that `takes_batches`.

    The result has an encoded response for each. An empty one did not fit, and its caller must ask again.
    `acknowledged` has the ids of earlier calls that were sent once and have succeeded, so they never come again.
    """

    calls: Sequence[bytes]
    acknowledged: Sequence[bytes]


class _Read(_Question, frozen=True):
    query: bytes
    level: _Level
    deadline_s: float


class _Keys(_Question, frozen=True):
    after: str | None
    limit: int
    level: _Level
    deadline_s: float


class _Deliver(_Question, frozen=True):
    delivery: Delivery


class _LastAccepted(_Question, frozen=True):
    sender: str


class _LastSent(_Question, frozen=True):
    receiver: str


class _RetryAside(_Question, frozen=True):
    numbers: Sequence[int]
    deadline_s: float


class _ForgetBefore(_Question, frozen=True):
    time_ns: int


class _ReadEvents(_Question, frozen=True):
    after: int | None
    limit: int
    wait_s: float


class _Look(_Question, frozen=True):
    """A request to answer several queries from the same state."""

    queries: Sequence[bytes]
    level: _Level


class _Looked(msgspec.Struct, frozen=True, array_like=True):
    answers: Sequence[bytes]
    last: int


class _Inspect(_Question, frozen=True):
    name: str
    question: bytes


class _Where(_Question, frozen=True):
    """A request for the leader's current position."""


class _Ping(_Question, frozen=True):
    """A request that checks whether the partition has a leader."""


class _Raised(msgspec.Struct, frozen=True):
    """An error raised by the partition handle, identified by its class name."""

    error: str
    message: str
    retry_after_s: float = 0.0


_QUESTIONS: Final = msgspec.msgpack.Decoder(
    _Submit
    | _SubmitAs
    | _SubmitBatch
    | _Read
    | _Keys
    | _Deliver
    | _LastAccepted
    | _LastSent
    | _RetryAside
    | _ForgetBefore
    | _ReadEvents
    | _Look
    | _Inspect
    | _Where
    | _Ping
)


class _Answer(msgspec.Struct, frozen=True):
    """An RPC response: an encoded value, or the error that was raised instead."""

    value: msgspec.Raw = msgspec.Raw(b"\xc0")
    raised: _Raised | None = None
    leader: bytes = b""
    takes_batches: bool = False


_ANSWERS: Final = msgspec.msgpack.Decoder(_Answer)

_encode: Final = msgspec.msgpack.Encoder().encode


@dataclass(slots=True)
class _Call:
    """A pending request to the leader, with its retry state."""

    question: _Question
    ends_s: float
    recipient: bytes
    """The id of the process that gets the next attempt. Empty means any process that leads."""
    lost: int = 0
    """How many attempts got no response, and so may have taken effect."""
    holder: bytes = b""
    """The only process that may have accepted a lost attempt without request ids, if there is just one."""
    was_heard: bool = True
    """False if the last attempt that found no leader did not reach any process."""
    sent: "asyncio.Future[bytes] | None" = None
    """The response to the first attempt, if `enqueue` has made it."""


class RpcServer:
    """Serves other processes' requests for a partition that is led here.

    A call whose response was lost is resent, and gets the original response. If it never arrived and was addressed to
    this leader, it is treated as new. If it was addressed to another leader, its outcome is unknown.

    The server also has a name of its own, which it serves even after another process takes over. So a call that was
    in transit is refused instead of lost, and waiting callers learn at once if this process ends.
    """

    def __init__(self, partition: PartitionHandle) -> None:
        self._partition = partition
        self._id = os.urandom(_ID_BYTES)
        self._calls: dict[bytes, tuple[asyncio.Future[bytes], ClientConnection]] = {}
        """The submit requests in progress, by id."""
        self._responses: OrderedDict[bytes, tuple[float, bytes]] = OrderedDict()
        """The expiry time and the response of each finished submit request, oldest first."""
        self._sweep: asyncio.TimerHandle | None = None
        self._deposed_s: float | None = None

    @asynccontextmanager
    async def reachable(self, switchboard: RpcTransport) -> AsyncIterator[AsyncExitStack]:
        """Serve on an RPC transport until the block ends, and then finish the pending requests.

        Close the yielded stack when another process leads. New requests are refused from then on.
        """
        name = self._partition.log_name
        async with switchboard.answering(_own_name(name, self._id), self._answer_own):
            async with AsyncExitStack() as term:
                await term.enter_async_context(switchboard.answering(name, self.answer))
                term.callback(self._note_deposed)
                yield term
                if self._deposed_s is not None:
                    await asyncio.sleep(self._deposed_s + _STAYS_S - asyncio.get_running_loop().time())
            # Those who wait would take the end of its own name for the loss of their answers.
            if owed := [told for told, _ in self._calls.values() if not told.done()]:
                await asyncio.wait(owed)
        # No retry can arrive now, and the timer would keep a dropped replica in memory.
        if self._sweep is not None:
            self._sweep.cancel()

    def _note_deposed(self) -> None:
        self._deposed_s = asyncio.get_running_loop().time()

    async def _answer_own(self, question: bytes) -> bytes:
        """Handle a request addressed to this process by its own name. An empty one is a liveness check."""
        return await self.answer(question) if question else b""

    async def answer(self, question: bytes) -> bytes:
        """Handle an encoded request, and return the encoded response."""
        try:
            asked = _QUESTIONS.decode(question)
        except msgspec.DecodeError as error:
            return self._raised(
                Rejected(
                    f"This node can't read the request of another node ({error}). Update both to the same release."
                )
            )
        if isinstance(asked, _SubmitBatch):
            return await self._answer_batch(asked)
        if not isinstance(asked, _Submit):
            return await self._answer(asked)
        if (cached := self._responses.get(asked.id)) is not None:
            return cached[1]
        if (known := self._calls.get(asked.id)) is not None:
            told, connection = known
            # The connection over which it was asked first may be lost.
            connection.stays = True
            return await asyncio.shield(told)
        if asked.attempt and asked.leader != self._id and _lacks_id(asked):
            lost = "The previous leader stopped before its answer arrived. The request may have taken effect."
            return self._raised(OutcomeUnknown(lost))
        told, connection = asyncio.get_running_loop().create_future(), ClientConnection()
        self._calls[asked.id] = told, connection
        try:
            with connection.behind(CALLER.get()):
                answer = await self._answer(asked)
        except asyncio.CancelledError:
            # Its record may be on its way to the log. Without request ids, a retry must not be taken for a new call.
            lost = "The leader stopped waiting for its log. The request may have taken effect."
            self._finish(asked.id, self._raised(OutcomeUnknown(lost)))
            if not _lacks_id(asked):
                del self._responses[asked.id]
            raise
        self._finish(asked.id, answer)
        return answer

    async def _answer_batch(self, batch: _SubmitBatch) -> bytes:
        for call_id in batch.acknowledged:
            self._responses.pop(call_id, None)
        # A process that calls itself has the span of the batch's first caller here.
        with trace.use_span(trace.INVALID_SPAN), ClientConnection().behind(CALLER.get()):
            pending = self._enqueue(batch.calls)
            if pending is None:
                async with open_tasks() as tasks:
                    pending = [tasks.create_task(self.answer(each)) for each in batch.calls]
            responses, room = [], BATCH_BYTES_MAX
            for future in pending:
                response = future.result() if future.done() else await asyncio.shield(future)
                if len(response) > room:
                    response = b""
                room -= len(response)
                responses.append(response)
        return self._returned(responses)

    def _enqueue(self, encoded: Sequence[bytes]) -> "list[asyncio.Future[bytes]] | None":
        """Queue a batch's calls without a task for each, and return the futures of their responses.

        Return None, and do nothing, if one of them needs more: it is traced, unreadable, or was retried already.
        """
        partition, calls = self._partition, []
        if not isinstance(partition, LocalPartition) or self._deposed_s is not None:
            return None
        for each in encoded:
            try:
                call = _QUESTIONS.decode(each)
            except msgspec.DecodeError:
                return None
            if not isinstance(call, _Submit) or call.trace or call.id in self._calls or call.id in self._responses:
                return None
            calls.append(call)
        loop, connection, pending = asyncio.get_running_loop(), cast(ClientConnection, CALLER.get()), []
        for call in calls:
            response: asyncio.Future[bytes] = loop.create_future()
            pending.append(response)
            self._calls[call.id] = response, connection
            try:
                answers = partition.enqueue_here(
                    _requests_of(call), deadline_s=call.deadline_s, priority=call.priority
                )
            except Exception as error:  # noqa: BLE001 - it is the response
                self._finish(call.id, self._failed(error))
            else:
                answers.add_done_callback(partial(self._finish_enqueued, call.id))
        return pending

    def _finish_enqueued(self, call_id: bytes, answers: "asyncio.Future[Answers]") -> None:
        error = answers.exception()
        self._finish(call_id, self._returned(answers.result()) if error is None else self._failed(error))

    def _finish(self, call_id: bytes, response: bytes) -> None:
        """Pass a submit request's response to those that wait for it, and cache it for retries."""
        loop = asyncio.get_running_loop()
        self._calls.pop(call_id)[0].set_result(response)
        self._responses[call_id] = loop.time() + _KEPT_S, response
        self._sweep = self._sweep or loop.call_later(_KEPT_S, self._expire_responses)

    def _expire_responses(self) -> None:
        loop, self._sweep = asyncio.get_running_loop(), None
        while self._responses:
            left_s = next(iter(self._responses.values()))[0] - loop.time()
            if left_s > 0:
                self._sweep = loop.call_later(max(left_s, _SWEEP_S), self._expire_responses)
                return
            self._responses.popitem(last=False)

    async def _answer(self, asked: _Question) -> bytes:
        if self._deposed_s is not None:
            return self._raised(NotLeading(f"Another process leads {self._partition.log_name} now."))
        try:
            value = await _answered(self._partition, asked)
        except Exception as error:  # noqa: BLE001 - it is the response
            # The supervisor: what one question raises is its caller's answer, and stops nobody else.
            return self._failed(error)
        return self._returned(value)

    def _returned(self, value: object) -> bytes:
        return _encode(_Answer(msgspec.Raw(_encode(value)), None, self._id, takes_batches=True))

    def _failed(self, error: BaseException) -> bytes:
        if isinstance(error, RopewalkError):
            return self._raised(error)
        LOG.error("Another node's request to %s failed", self._partition.log_name, exc_info=error)
        return self._raised(OutcomeUnknown(f"Internal error ({type(error).__name__})"))

    def _raised(self, error: RopewalkError) -> bytes:
        retry_after_s = error.retry_after_s if isinstance(error, NotAccepted) else 0.0
        raised = _Raised(_name_of(error), str(error), retry_after_s)
        return _encode(_Answer(raised=raised, leader=self._id, takes_batches=True))


def _requests_of(call: _Submit) -> Sequence[Request]:
    return join_callers(call.requests, call.callers) if isinstance(call, _SubmitAs) else call.requests


async def _answered(partition: PartitionHandle, asked: _Question) -> object:
    match asked:
        case _Submit(_, deadline_s, priority, trace=context):
            # If leadership is lost meanwhile, the caller finds the next leader. It is not passed on from here.
            submit = partition.submit_here if isinstance(partition, LocalPartition) else partition.submit
            if not context:
                return await submit(_requests_of(asked), deadline_s=deadline_s, priority=priority)
            with continued("submit", headers_of(context), log=partition.log_name):
                return await submit(_requests_of(asked), deadline_s=deadline_s, priority=priority)
        case _Read(query, level, deadline_s):
            return await partition.read(query, level=_level_of(partition, level), deadline_s=deadline_s)
        case _Keys(after, limit, level, deadline_s):
            found = _level_of(partition, level)
            return await partition.keys(after=after, limit=limit, level=found, deadline_s=deadline_s)
        case _Deliver(delivery):
            return await partition.deliver(delivery)
        case _LastSent(receiver):
            return await partition.last_sent(receiver)
        case _LastAccepted(sender):
            return await partition.last_accepted(sender)
        case _RetryAside(numbers, deadline_s):
            return await partition.retry_dead_letters(numbers, deadline_s=deadline_s)
        case _ForgetBefore(time_ns):
            return await cast(LocalPartition, partition).forget_before(time_ns)
        case _ReadEvents(after, limit, wait_s):
            return await partition.read_events(after, limit=limit, wait_s=wait_s)
        case _Look(queries, level):
            return await partition.read_snapshot(
                lambda answer, last: _Looked([answer(each) for each in queries], last),
                level=_level_of(partition, level),
            )
        case _Inspect(name, question):
            if name not in INSPECTIONS:
                raise Rejected(f"Its leader does not offer {name}. Give all nodes the same release and settings.")
            return await INSPECTIONS[name](cast(LocalPartition, partition), question)
        case _Where():
            return await partition.position()
        case _:
            return None


class RemotePartition:
    """The handle of a partition that has no replica here, or whose replica here does not lead.

    `missed` is called when a request finds that there is no leader.
    """

    def __init__(self, log_name: str, switchboard: RpcTransport) -> None:
        self.missed: Callable[[], None] = _do_nothing
        self._log_name = log_name
        self._switchboard = switchboard
        self._direct = switchboard if isinstance(switchboard, DirectRpcTransport) else None
        self._leader = b""
        self._looking = asyncio.Lock()
        self._found: tuple[float, bytes] = 0.0, b""
        """The time of the last leader lookup, and the id of the leader that responded."""
        self._waiting: dict[asyncio.Timeout, bytes] = {}
        """The timeout of each pending request, with the leader that it was sent to."""
        self._silent = b""
        """The leader that did not answer the last ping."""
        self._long_polls: set[asyncio.Timeout] = set()
        self._seen: set[asyncio.Timeout] = set()
        self._shared_polls: dict[_ReadEvents, asyncio.Future[FeedPage | None]] = {}
        self._id_prefix, self._numbers = os.urandom(_ID_BYTES), count()
        self._submitting = 0
        self._is_closed = False
        self._batches: tuple[bytes, RequestBatcher] | None = None
        """The id of the last leader that took batches, and the batcher of the calls to it."""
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
    ) -> Answers:
        """Write requests into one record, and return their replies once it is committed and applied."""
        [context] = contexts_of([trace.get_current_span()])
        if not self._leader:
            await self._ask(_Ping(), type(None), wait_s=deadline_s)
        question = self._submission(requests, deadline_s, priority, context)
        self._submitting += 1
        try:
            return await self._ask(question, Answers, wait_s=deadline_s)
        finally:
            self._submitting -= 1

    def enqueue(
        self,
        requests: Sequence[Request],
        *,
        deadline_s: float,
        priority: Priority,
        start_task: "Callable[[Coroutine[Any, Any, None]], asyncio.Task[Any]]",
    ) -> "asyncio.Future[Answers] | None":
        """Begin an untraced `submit` of validated arguments without a task, or return None if only `submit` can.

        If the first attempt does not succeed, the call goes on as any other does, in a task from `start_task`.
        """
        if self._batches is None or self._batches[0] != self._leader or deadline_s < _ATTEMPT_S + _HOP_S:
            return None
        loop, question = asyncio.get_running_loop(), self._submission(requests, deadline_s, priority, b"")
        ends_s, sent = loop.time() + deadline_s, self._batches[1].add(_encode(question))
        answers: asyncio.Future[Answers] = loop.create_future()

        async def go_on() -> None:
            try:
                result = await self._ask(question, Answers, wait_s=ends_s - loop.time(), sent=sent)
                if not answers.done():
                    answers.set_result(result)
            except RopewalkError as error:
                fail_future(answers, error)
            finally:
                answers.cancel()

        def finish(_: object) -> None:
            response = b"" if sent.exception() else sent.result()
            if answers.done():
                return
            if response and (answer := _ANSWERS.decode(response)).raised is None:
                self._acknowledged.append(question.id)
                answers.set_result(msgspec.msgpack.decode(answer.value, type=Answers))
            else:
                retries = start_task(go_on())
                # A call that is aborted, as for a revoked caller, must not be sent again.
                answers.add_done_callback(lambda _: retries.cancel())

        sent.add_done_callback(finish)
        return answers

    def _submission(self, requests: Sequence[Request], deadline_s: float, priority: Priority, span: bytes) -> _Submit:
        requests, callers = split_callers(requests)
        call_id = self._id_prefix + next(self._numbers).to_bytes(8)
        fields = requests, deadline_s, priority, span, call_id, self._leader
        return _SubmitAs(*fields, callers=callers) if callers else _Submit(*fields)

    async def read(
        self, query: bytes, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S
    ) -> ReadAnswer:
        """Answer an encoded query from a state that satisfies `level`."""
        return await self._ask(_Read(query, self._level(level), deadline_s), ReadAnswer, wait_s=deadline_s)

    async def keys(
        self,
        *,
        after: str | None = None,
        limit: int,
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
    ) -> tuple[Sequence[str], Position]:
        """Return the first `limit` keys after `after`, and the position of the state that was read."""
        asked = _Keys(after, limit, self._level(level), deadline_s)
        keys, position = await self._ask(asked, tuple[list[str], int], wait_s=deadline_s)
        return keys, Position(position)

    async def deliver(self, delivery: Delivery) -> int:
        """Deliver another partition's messages, and return the number of the last one stored in the log."""
        return await self._ask(_Deliver(delivery), int)

    async def last_accepted(self, sender: str) -> int:
        """Return the number of the last message from `sender` that has taken effect, or 0."""
        return await self._ask(_LastAccepted(sender), int)

    async def last_sent(self, receiver: str) -> int:
        """Return the number of the last message that was sent to the log `receiver`, or 0."""
        return await self._ask(_LastSent(receiver), int)

    async def retry_dead_letters(self, numbers: Sequence[int], *, deadline_s: float = DEADLINE_DEFAULT_S) -> Position:
        """Retry dead letters, and return the position of the retry's record."""
        return Position(await self._ask(_RetryAside(numbers, deadline_s), int, wait_s=deadline_s))

    async def forget_before(self, time_ns: int) -> Position:
        """Have the leader write a `Purge` note, and return its record's position."""
        return Position(await self._ask(_ForgetBefore(time_ns), int))

    async def read_events(self, after: int | None, *, limit: int = EVENTS_READ_MAX, wait_s: float = 0.0) -> FeedPage:
        """Return the events after number `after`, waiting up to `wait_s` seconds for the first."""
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + wait_s
        while True:
            if self._is_closed:
                raise NotAccepted(f"This node no longer serves {self._log_name}. Use another.", retry_after_s=1.0)
            # No longer than a lost answer is waited for.
            left_s = min(ends_s - now_s(), _ATTEMPT_S - _HOP_S)
            poll = _ReadEvents(after, limit, max(0.0, left_s))
            is_shared = after is not None and left_s == _ATTEMPT_S - _HOP_S
            page = await (self._poll_together(poll) if is_shared else self._ask(poll, FeedPage))
            if page.events or left_s <= 0:
                return page
            after = page.last if after is None else after

    def close(self) -> None:
        """End all waits for events after their current poll, and refuse new ones, as a stopped replica does."""
        self._is_closed = True

    async def _poll_together(self, poll: _ReadEvents) -> FeedPage:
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
        return await self._ask(_Inspect(name, question), bytes, wait_s=deadline_s)

    async def ping(self) -> None:
        """Ping the leader. Raises Unreachable if there is none, and OutcomeUnknown if it is silent.

        This also ends the pending requests to a leader that has ended, or that is silent and has been replaced.
        """
        try:
            self._leader = await self._find_leader()
        except Unreachable:
            await self._end_waits(leader=b"")
            raise
        except OutcomeUnknown:
            self._silent = self._leader
            raise
        await self._end_waits(leader=self._leader)
        self._silent = b""

    def is_slow(self) -> bool:
        """Return True if a request, other than a long poll, was already pending at the last call of this method."""
        before, self._seen = self._seen, self._waiting.keys() - self._long_polls
        return not before.isdisjoint(self._seen)

    async def position(self) -> Position:
        """Return a log position that includes every write acknowledged before this call."""
        return Position(await self._ask(_Where(), int))

    async def read_snapshot(
        self, look: Callable[[Callable[[bytes], bytes], int], T], *, level: ReadLevel = ANY_STALENESS
    ) -> T:
        """Call `look` on one consistent state that satisfies `level`, and return its result. It may be restarted."""

        async def fetch(queries: Sequence[bytes]) -> tuple[Sequence[bytes], int]:
            looked = await self._ask(_Look(queries, self._level(level)), _Looked)
            return looked.answers, looked.last

        return await read_remote_snapshot(look, fetch)

    @asynccontextmanager
    async def subscribe(self, subject: str) -> AsyncIterator["RemoteEventWatch"]:
        """Subscribe to a subject's events until the block ends. A subject that ends with `/` is a prefix."""
        page = await self.read_events(None)
        yield RemoteEventWatch(self, subject, after=page.last)

    def token(self, position: Position) -> VectorClock:
        """Return the consistency token for a log position, which a later read can pass to `AtLeast`."""
        return VectorClock({self._log_name: position})

    async def _find_leader(self, *, within_s: float = _PING_S) -> bytes:
        """Return the id of the partition's leading process. Raises like `ping`."""
        began_s = asyncio.get_running_loop().time()
        within_s = min(within_s, _PING_S / 2 if self._silent else _PING_S)
        told = await self._switchboard.ask(self._log_name, msgspec.msgpack.encode(_Ping()), deadline_s=within_s)
        leader = self._decoded(told).leader
        self._found = began_s, leader
        return leader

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
                for wait in [wait for wait, of in self._waiting.items() if of == asked and not wait.expired()]:
                    wait.reschedule(asyncio.get_running_loop().time())

    async def _may_answer(self, asked: bytes, *, is_replaced: bool) -> bool:
        """Return whether a process may still respond to its pending requests.

        A silent one may, unless it `is_replaced`: then only its log records count, and the next leader has those.
        """
        if is_replaced and asked == self._silent:
            return False
        try:
            await self._switchboard.ask(_own_name(self._log_name, asked), b"", deadline_s=_PING_S)
        except Unreachable:
            return False
        except OutcomeUnknown:
            return not is_replaced
        return True

    async def _answer(self, call: _Call, *, deadline_s: float, of: bytes) -> _Answer:
        """Make one attempt, in a batch if other writes are in progress. Raises as `_exchange` does."""
        question, batches = call.question, self._batches
        encoded, sent, call.sent = _encode(question), call.sent, None
        if sent is None and self._submitting > 1 and batches is not None and batches[0] == of and _may_share(call):
            sent = batches[1].add(encoded)
        if sent is not None:
            response = await sent
            if not response:
                raise OutcomeUnknown(f"The response of {self._log_name} did not fit its batch.")
        else:
            is_long_poll = isinstance(question, _ReadEvents)
            response = await self._exchange(encoded, deadline_s=deadline_s, of=of, is_long_poll=is_long_poll)
        return self._decoded(response)

    def _decoded(self, response: bytes) -> _Answer:
        """Decode a response, and note whether its sender takes batches."""
        answer = _ANSWERS.decode(response)
        if answer.takes_batches and (self._batches is None or self._batches[0] != answer.leader):
            self._batches = answer.leader, RequestBatcher(partial(self._send_batch, answer.leader))
        return answer

    async def _send_batch(self, leader: bytes, calls: Sequence[bytes]) -> Sequence[bytes]:
        if len(calls) == 1:
            return [await self._exchange(calls[0], deadline_s=_ATTEMPT_S, of=leader)]
        batch = _encode(_SubmitBatch(calls, [*self._acknowledged]))
        self._acknowledged.clear()
        response = await self._exchange(batch, deadline_s=_ATTEMPT_S, of=leader)
        answer = _ANSWERS.decode(response)
        return [response] * len(calls) if answer.raised else msgspec.msgpack.decode(answer.value, type=list[bytes])

    async def _exchange(self, asked: bytes, *, deadline_s: float, of: bytes, is_long_poll: bool = False) -> bytes:
        """Send a request to the process with the id `of`, or to the leader if that is empty, and return the response.

        Raises OutcomeUnknown if none comes in time, or the process has ended. A process addressed by its own name may
        have lost leadership unknowingly; the next attempt then finds the new leader.
        """
        name, told = _own_name(self._log_name, of) if of else self._log_name, None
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
            raise OutcomeUnknown(f"The leader of {self._log_name} ended before it answered.") from None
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
        if not isinstance(question, _Submit):
            call.recipient = b""
            return
        if call.lost:
            call.question, call.recipient = msgspec.structs.replace(question, attempt=call.lost), b""
            return
        if self._leader == question.leader:
            await self._leads(question.leader)
            if not call.was_heard and self._found[1] == question.leader:
                # It leads, and is of an early release, which takes no calls by its own name.
                call.recipient = b""
                return
        call.question = msgspec.structs.replace(question, leader=self._leader, attempt=0)
        call.recipient = self._leader

    async def _attempt(self, call: _Call) -> _Answer | None:
        """Send a call to its recipient. Return the leader's response, or None if a former leader refused the call.

        Raises Unreachable if it found no leader, and OutcomeUnknown if the response was lost.
        """
        now_s = asyncio.get_running_loop().time
        if not call.lost:
            call.holder = call.recipient if _lacks_id(call.question) else b""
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

    def _level(self, level: ReadLevel) -> _Level:
        match level:
            case AtLeast(token):
                return _Level(position=token.at(self._log_name))
            case Stale(max_age_s):
                return _Level(max_age_s=max_age_s)
            case Strong():
                return _Level()

    async def _ask(
        self,
        question: _Question,
        type_: type[T],
        *,
        wait_s: float = DEADLINE_DEFAULT_S,
        sent: "asyncio.Future[bytes] | None" = None,
    ) -> T:
        """Send a request to the leader, retrying if the response is lost or there is no leader yet."""
        now_s = asyncio.get_running_loop().time
        recipient = self._leader if sent is None else cast(_Submit, question).leader
        call, attempts = _Call(question, now_s() + wait_s, recipient, sent=sent), 0
        answer: _Answer | None = None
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
            if answer.raised.error == NotAccepted.__name__ and _may_have_reached_another(call, answer):
                lost = f"An earlier answer of {self._log_name} was lost. The request may have taken effect."
                raise OutcomeUnknown(f"{answer.raised.message} {lost}")
            _raise(answer.raised)
        if attempts == 1 and isinstance(question, _Submit):
            self._acknowledged.append(question.id)
        return msgspec.msgpack.decode(answer.value, type=type_)


def _may_share(call: _Call) -> bool:
    """Return True for a write that may go in a batch.

    A batch is answered when its slowest call is. After `_ATTEMPT_S` each caller asks for its own response, so its
    deadline must be later than that.
    """
    if call.lost or not isinstance(call.question, _Submit):
        return False
    return call.ends_s - asyncio.get_running_loop().time() >= _ATTEMPT_S + _HOP_S


def _may_have_reached_another(call: _Call, answer: _Answer) -> bool:
    """Return True if a lost attempt of a write went to another leader than the one that has answered."""
    return bool(call.lost) and isinstance(call.question, _Submit) and call.question.leader != answer.leader


def _lacks_id(question: _Question) -> bool:
    """Return True if a request has no id to deduplicate it, so that another leader would apply it again."""
    return isinstance(question, _Submit) and any(request.id == NO_ID for request in question.requests)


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
        while not self._found:
            left_s = ends_s - loop.time()
            if left_s <= 0:
                raise NotAccepted(f"Nothing happened within {deadline_s:.3g} s. Wait again.")
            try:
                page = await self._partition.read_events(self._after, wait_s=left_s)
            except Rejected as error:
                # What this is about happened, or may have: Rejected would say that it never will.
                raise NotAccepted(f"Events of {self._partition.log_name} were missed: {error}") from error
            self._found = [each for each in page.events if _is_about(each.event.subject, self._subject)]
            self._after = page.events[-1].number if page.events else self._after
            if self._found:
                self.position = await self._partition.position()
        return self._found.pop(0)


class _Unanswered(Unreachable):
    """No process serves the requested RPC address."""


def _is_about(subject: str, heard: str) -> bool:
    return subject.startswith(heard) if heard.endswith("/") else subject == heard


def _own_name(log_name: str, leader: bytes) -> str:
    """Return the RPC address of one specific leader process of a partition."""
    return f"{log_name}/{leader.hex()}"


def _level_of(partition: PartitionHandle, level: _Level) -> ReadLevel:
    if level.position is not None:
        return AtLeast(partition.token(level.position))
    return STRONG if level.max_age_s is None else Stale(level.max_age_s)


def _name_of(error: RopewalkError) -> str:
    """Return the name of the error's nearest class in `ropewalk.errors`.

    Other processes may not know subclasses.
    """
    if isinstance(error, NotLeading):
        return Unreachable.__name__
    return next(name for name in [each.__name__ for each in type(error).__mro__] if hasattr(errors, name))


def _raise(raised: _Raised) -> NoReturn:
    kind: Any = getattr(errors, raised.error, None)
    if not (isinstance(kind, type) and issubclass(kind, RopewalkError)):
        raise OutcomeUnknown(raised.message)
    if issubclass(kind, NotAccepted):
        raise kind(raised.message, retry_after_s=raised.retry_after_s)
    raise kind(raised.message)
