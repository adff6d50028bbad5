"""The leader's end of a partition's RPC: it answers the calls of `ropewalk.runtime.calls.remote_partition`.

Promise:    a write that is sent again is not applied again: it gets the first response, or OutcomeUnknown.
Checked by: tests/runtime/calls/test_remote_partition.py
"""

import asyncio
import logging
import os
from bisect import bisect
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from itertools import accumulate
from typing import Final, cast

import msgspec
from opentelemetry import trace

from ropewalk import errors
from ropewalk.core.earlier_ids import join_forwarded
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.io_timeouts import IoTimer
from ropewalk.host.tasks import open_tasks
from ropewalk.net.disconnects import CALLER, ClientConnection
from ropewalk.net.request_batcher import BATCH_BYTES_MAX
from ropewalk.net.resilience.admission import Priority
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import ConnectedRpcTransport, RpcTransport
from ropewalk.net.rpc_connection import resolve
from ropewalk.observability.traces import continued, headers_of
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.leader_proxy import LeaderProxy
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.partition.calls import Overloaded
from ropewalk.runtime.partition.leader import NotLeading
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import Answers, PartitionHandle, ReadAnswer, ServiceHandle, UnfinishedRead
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale

LOG = logging.getLogger("ropewalk")


_KEPT_S: Final = 60.0
"""How long a response is cached for a caller that retries, unless the caller acknowledges it first."""


_SWEEP_S: Final = 5.0
"""The minimum interval between two removals of expired responses."""


_SLOW_QUERY_S: Final = 0.25
_QUERY_KEPT_S: Final = 5.0
"""How long a slow query's response is cached. Its caller's retries have queued up while it ran."""


_STAYS_S: Final = 0.1
"""Minimum time that a former leader stays reachable, so that others learn of the handover."""


INSPECTIONS: Final[dict[str, Callable[[LocalPartition, bytes], Awaitable[bytes]]]] = {}
"""The functions that other nodes may run on a replica, by name: see `ropewalk.runtime.calls.inspections`."""


_Handler = Callable[[ServiceHandle, Request, float, Priority], Coroutine[None, None, bytes]]

LEADER_HANDLERS: Final[dict[str, _Handler]] = {}
"""The handlers that other nodes may run on a leader, by name: see `ropewalk.http.leader_handlers`."""


class RpcServer:
    """Serves other processes' requests for a partition that is led here.

    A call whose response was lost is resent, and gets the original response. If it never arrived and was addressed to
    this leader, it is treated as new. If it was addressed to another leader, its outcome is unknown.

    The server also has a name of its own, which it serves even after another process takes over. So a call that was
    in transit is refused instead of lost, and waiting callers learn at once if this process ends.
    """

    def __init__(self, partition: PartitionHandle, services: Mapping[str, ServiceHandle] = {}) -> None:
        self._partition, self._services = partition, services
        self._handlers: dict[asyncio.Task[bytes], None] = {}
        self._id = os.urandom(wire.ID_BYTES)
        self._calls: dict[bytes, tuple[asyncio.Future[bytes], ClientConnection]] = {}
        """The submit requests in progress, by id."""
        self._responses: OrderedDict[bytes, tuple[float, bytes]] = OrderedDict()
        """The expiry time and the response of each finished submit request, oldest first."""
        self._outcomes: dict[bytes, Sequence[asyncio.Future[Answers]]] = {}
        """The outcomes of each `SubmitEach` that is in progress or cached, for requests that are retried alone."""
        self._takes_each = isinstance(partition, LocalPartition)
        self._attempts_from = b""
        self._queries: dict[bytes, asyncio.Future[bytes | None]] = {}
        """The responses of the queries in progress and of recent slow ones, by id. None means cancelled."""
        self._unfinished: dict[bytes, UnfinishedRead] = {}
        """The queries that a `ReadEach` has left, until their callers ask for them or `_QUERY_KEPT_S` has passed."""
        self._sweep: asyncio.TimerHandle | None = None
        self._deposed_s: float | None = None

    @asynccontextmanager
    async def reachable(self, switchboard: RpcTransport) -> AsyncIterator[AsyncExitStack]:
        """Serve on an RPC transport until the block ends, and then finish the pending requests.

        Close the yielded stack when another process leads. New requests are refused from then on.
        """
        name = self._partition.log_name
        # Other transports may pass a handler's result to `create_task`, which takes no future.
        handler = self._begin if isinstance(switchboard, ConnectedRpcTransport) else self.answer
        async with switchboard.answering(wire.own_name(name, self._id), handler):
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
        # A handler may wait for later records, and this replica can't lead again or stop until it has ended.
        for task in self._handlers:
            task.cancel()

    async def answer(self, question: bytes) -> bytes:
        """Handle an encoded request, and return the encoded response."""
        return await self._begin(question)

    def _begin(self, question: bytes) -> Awaitable[bytes]:
        """Begin to handle a request. An empty one is a liveness check. `SubmitEach` and `Deliver` need no task."""
        try:
            asked = wire.REQUESTS.decode(question)
        except msgspec.DecodeError as error:
            reason = f"This node can't read the request of another node ({error}). Update both to the same release."
            return ready_response(self._raised(Rejected(reason)) if question else b"")
        if type(asked) is wire.SubmitEach and asked.id not in self._responses and asked.id not in self._calls:
            return self._begin_each(asked)
        if type(asked) is wire.Deliver and self._deposed_s is None and isinstance(self._partition, LocalPartition):
            try:
                accepted = self._partition.enqueue_delivery(asked.delivery)
            except RopewalkError:
                return self._answer(asked)
            response: asyncio.Future[bytes] = accepted.get_loop().create_future()
            accepted.add_done_callback(lambda _: resolve(response, self._response_of(accepted)))
            return response
        return self._answer_once(asked)

    async def _answer_once(self, asked: wire.LeaderRequest) -> bytes:
        if isinstance(asked, wire.SubmitBatch):
            return await self._answer_batch(asked)
        if not isinstance(asked, (wire.Submit, wire.SubmitEach)):
            if isinstance(asked, (wire.Read, wire.ReadEach, wire.Look, wire.Inspect)):
                return await self._answer_query(asked, asked.id)
            return await self._answer(asked)
        if (cached := self._responses.get(asked.id)) is not None:
            return cached[1]
        if (known := self._calls.get(asked.id)) is not None:
            told, connection = known
            # The connection over which it was asked first may be lost.
            connection.stays = True
            return await asyncio.shield(told)
        if isinstance(asked, wire.SubmitEach):
            return await self._begin_each(asked)
        if (batch_id := asked.id[: -wire.INDEX_BYTES]) in self._outcomes:
            return await self._answer_retry(batch_id, int.from_bytes(asked.id[-wire.INDEX_BYTES :]))
        if len(asked.id) == wire.RETRY_ID_BYTES:
            overtaken = OutcomeUnknown("This batch arrived after a retry of one of its requests.")
            self._cache(batch_id, self._raised(overtaken), asyncio.get_running_loop())
            self._responses.move_to_end(batch_id)
        if asked.attempt and asked.leader != self._id and wire.lacks_id(asked):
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
            if not wire.lacks_id(asked):
                del self._responses[asked.id]
            raise
        self._finish(asked.id, answer)
        return answer

    async def _answer_query(self, query: wire.LeaderRequest, query_id: bytes) -> bytes:
        """Run a query, unless this is a retry that can share the response of an earlier attempt."""
        while (earlier := self._queries.get(query_id)) is not None:
            if (shared := await asyncio.shield(earlier)) is not None:
                return shared
        loop = asyncio.get_running_loop()
        pending = self._queries[query_id] = loop.create_future()
        began_s, response = loop.time(), None
        try:
            response = await self._answer(query)
        finally:
            pending.set_result(response)
            if response is not None and loop.time() - began_s >= _SLOW_QUERY_S:
                IoTimer(_QUERY_KEPT_S, self._queries.pop, query_id)
            else:
                del self._queries[query_id]
        return response

    def _begin_each(self, batch: wire.SubmitEach) -> asyncio.Future[bytes]:
        self._forget(batch.acknowledged)
        if self._deposed_s is not None:
            return ready_response(self._not_leading())
        connection, node = ClientConnection(), CALLER.get()
        requests = join_forwarded(batch.requests, batch.callers) if batch.callers else batch.requests
        futures = self._outcomes[batch.id] = cast(LocalPartition, self._partition).enqueue_each_here(
            requests, [connection] * len(requests), deadline_s=batch.deadline_s, priority=batch.priority
        )
        if node is not None:
            node.waits[connection] = ClientConnection.leave
        # The transport gets a future of its own, which it may cancel.
        loop = futures[-1].get_loop()
        own: asyncio.Future[bytes] = loop.create_future()
        self._calls[batch.id] = loop.create_future(), connection
        futures[-1].add_done_callback(partial(self._finish_each, batch.id, own, node))
        return own

    def _finish_each(
        self, batch_id: bytes, own: asyncio.Future[bytes], node: ClientConnection | None, _: object
    ) -> None:
        """Respond to a `SubmitEach` once all its requests have ended. The last one usually ends last."""
        futures = self._outcomes[batch_id]
        for future in reversed(futures):
            if not future.done():
                future.add_done_callback(partial(self._finish_each, batch_id, own, node))
                return
        if node is not None:
            node.waits.pop(self._calls[batch_id][1], None)
        outcomes = [each.result() if each.exception() is None else self._response_of(each) for each in futures]
        response = self._returned(outcomes)
        if len(response) > BATCH_BYTES_MAX and len(outcomes) > 1:
            fitting = bisect(list(accumulate(map(len, map(wire.encode, outcomes)))), BATCH_BYTES_MAX)
            response = self._returned([*outcomes[:fitting], *[b""] * (len(outcomes) - fitting)])
        resolve(own, response)
        self._finish(batch_id, response)

    async def _answer_retry(self, batch_id: bytes, index: int) -> bytes:
        """Return the response to one request of a `SubmitEach` that has arrived before."""
        if not (answers := self._outcomes[batch_id][index]).done():
            self._calls[batch_id][1].stays = True
            await asyncio.wait([answers])
        return self._response_of(answers)

    def _forget(self, call_ids: Sequence[bytes]) -> None:
        for call_id in call_ids:
            self._responses.pop(call_id, None)
            self._outcomes.pop(call_id, None)

    async def _answer_batch(self, batch: wire.SubmitBatch) -> bytes:
        self._forget(batch.acknowledged)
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

    def _enqueue(self, encoded: Sequence[bytes]) -> list[asyncio.Future[bytes]] | None:
        """Queue a batch's calls without a task for each, and return the futures of their responses.

        Return None, and do nothing, if one of them needs more: it is traced, unreadable, or was retried already.
        """
        partition, calls = self._partition, []
        if not isinstance(partition, LocalPartition) or self._deposed_s is not None:
            return None
        for each in encoded:
            try:
                call = wire.REQUESTS.decode(each)
            except msgspec.DecodeError:
                return None
            if (
                not isinstance(call, wire.Submit)
                or call.trace
                or call.id in self._calls
                or call.id in self._responses
                or len(call.id) == wire.RETRY_ID_BYTES
            ):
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
                self._finish(call.id, self._raised(error))
            else:
                answers.add_done_callback(partial(self._finish_enqueued, call.id))
        return pending

    def _finish_enqueued(self, call_id: bytes, answers: asyncio.Future[Answers]) -> None:
        self._finish(call_id, self._response_of(answers))

    def _response_of(self, answers: asyncio.Future[Answers] | asyncio.Future[int]) -> bytes:
        error = answers.exception()
        return self._returned(answers.result()) if error is None else self._raised(error)

    def _finish(self, call_id: bytes, response: bytes) -> None:
        """Pass a submit request's response to those that wait for it, and cache it for retries."""
        pending = self._calls.pop(call_id)[0]
        pending.set_result(response)
        self._cache(call_id, response, pending.get_loop())

    def _cache(self, call_id: bytes, response: bytes, loop: asyncio.AbstractEventLoop) -> None:
        self._responses[call_id] = loop.time() + _KEPT_S, response
        self._sweep = self._sweep or loop.call_later(_KEPT_S, self._expire_responses)

    def _expire_responses(self) -> None:
        loop, self._sweep = asyncio.get_running_loop(), None
        while self._responses:
            left_s = next(iter(self._responses.values()))[0] - loop.time()
            if left_s > 0:
                self._sweep = loop.call_later(max(left_s, _SWEEP_S), self._expire_responses)
                return
            self._outcomes.pop(self._responses.popitem(last=False)[0], None)

    async def _answer(self, asked: wire.LeaderRequest) -> bytes:
        if self._deposed_s is not None:
            return self._not_leading()
        try:
            value: object
            if type(asked) is wire.RunHandler:
                value = await self._run_handler(asked)
            elif type(asked) is wire.ReadEach:
                value = await self._read_each(asked)
            elif type(asked) is wire.Read and asked.id in self._unfinished:
                value = await self._unfinished.pop(asked.id)(asked.deadline_s)
            else:
                value = await _answered(self._partition, asked)
        except Exception as error:  # noqa: BLE001 - it is the response
            # The supervisor: what one question raises is its caller's answer, and stops nobody else.
            return self._raised(error)
        return self._returned(value)

    async def _read_each(self, batch: wire.ReadEach) -> list[ReadAnswer | bytes | None]:
        partition = self._partition
        if isinstance(partition, LeaderProxy):
            partition = partition.leader
        if not isinstance(partition, (LocalPartition, RemotePartition)):
            raise Rejected(f"The leader of {partition.log_name} takes no batches of queries.")
        level, room = _level_of(partition, batch.level), BATCH_BYTES_MAX
        results: list[ReadAnswer | bytes | None] = []
        for outcome in await partition.read_each(batch.queries, level=level, deadline_s=batch.deadline_s):
            if isinstance(outcome, Exception):
                results.append(wire.encode(self._on_wire(outcome)))
            elif isinstance(outcome, ReadAnswer) and len(outcome.answer) <= room:
                room -= len(outcome.answer)
                results.append(outcome)
            else:
                call_id = batch.call_id(len(results))
                self._unfinished[call_id] = outcome if callable(outcome) else partial(_kept_answer, outcome)
                IoTimer(_QUERY_KEPT_S, self._unfinished.pop, call_id, None)
                results.append(None)
        return results

    async def _run_handler(self, asked: wire.RunHandler) -> bytes:
        log = self._partition.log_name
        handler, service = LEADER_HANDLERS.get(asked.handler), self._services.get(log.rpartition("/")[0])
        if handler is None or service is None:
            raise Rejected(f"The leader of {log} does not offer {asked.handler}.")
        [request] = _requests_of(asked)
        with continued(asked.handler, headers_of(asked.trace), log=log) if asked.trace else nullcontext():
            async with open_tasks() as tasks:
                run = handler(service, request, asked.deadline_s, asked.priority)
                task: asyncio.Task[bytes] = tasks.create_task(run)
                self._handlers[task] = None
                task.add_done_callback(self._handlers.pop)
        if task.cancelled():
            raise OutcomeUnknown(f"The leader of {log} has changed. The request may have taken effect.")
        return task.result()

    def _not_leading(self) -> bytes:
        return self._raised(NotLeading(f"Another process leads {self._partition.log_name} now."))

    def _returned(self, value: object, raised: wire.RaisedError | None = None) -> bytes:
        encoded = msgspec.Raw(wire.encode(value))
        return wire.encode(
            wire.LeaderResponse(encoded, raised, self._id, True, self._takes_each, self._attempts_from)
        )

    def _raised(self, error: BaseException) -> bytes:
        return self._returned(None, self._on_wire(error))

    def _on_wire(self, error: BaseException) -> wire.RaisedError:
        if not isinstance(error, RopewalkError):
            LOG.error("Another node's request to %s failed", self._partition.log_name, exc_info=error)
            error = OutcomeUnknown(f"Internal error ({type(error).__name__})")
        retry_after_s = error.retry_after_s if isinstance(error, NotAccepted) else 0.0
        return wire.RaisedError(_name_of(error), str(error), retry_after_s, isinstance(error, Overloaded))


async def _kept_answer(answer: ReadAnswer, _: float) -> ReadAnswer:
    return answer


def ready_response(response: bytes) -> asyncio.Future[bytes]:
    """Return a future that has a response already."""
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_result(response)
    return future


def _requests_of(call: wire.Submit) -> Sequence[Request]:
    return join_forwarded(call.requests, call.callers) if isinstance(call, wire.SubmitAs) else call.requests


async def _answered(partition: PartitionHandle, asked: wire.LeaderRequest) -> object:
    if isinstance(partition, LeaderProxy) and not isinstance(asked, wire.Submit):
        partition = partition.leader
    match asked:
        case wire.Ping(logs) if logs and isinstance(partition, LocalPartition):
            return partition.leader_watch.answer_ping(logs)
        case wire.Submit(_, deadline_s, priority, trace=context):
            # If leadership is lost meanwhile, the caller finds the next leader. It is not passed on from here.
            submit = partition.submit_here if isinstance(partition, LocalPartition) else partition.submit
            if not context:
                return await submit(_requests_of(asked), deadline_s=deadline_s, priority=priority)
            with continued("submit", headers_of(context), log=partition.log_name):
                return await submit(_requests_of(asked), deadline_s=deadline_s, priority=priority)
        case wire.Read(query, level, deadline_s):
            return await partition.read(query, level=_level_of(partition, level), deadline_s=deadline_s)
        case wire.Keys(after, limit, level, deadline_s):
            found = _level_of(partition, level)
            return await partition.keys(after=after, limit=limit, level=found, deadline_s=deadline_s)
        case wire.Deliver(delivery):
            return await partition.deliver(delivery)
        case wire.LastSent(receiver):
            return await partition.last_sent(receiver)
        case wire.LastAccepted(sender):
            return await partition.last_accepted(sender)
        case wire.RetryAside(numbers, deadline_s):
            return await partition.retry_dead_letters(numbers, deadline_s=deadline_s)
        case wire.DiscardAside(numbers):
            return await partition.discard_dead_letters(numbers)
        case wire.ForgetBefore(time_ns):
            return await cast(LocalPartition, partition).forget_before(time_ns)
        case wire.ReadEvents(after, limit, wait_s):
            return await partition.read_events(after, limit=limit, wait_s=wait_s)
        case wire.Look(queries, level):
            return await partition.read_snapshot(
                lambda answer, last: wire.Looked([answer(each) for each in queries], last),
                level=_level_of(partition, level),
            )
        case wire.Inspect(name, question) if isinstance(partition, RemotePartition):
            return await partition.inspect(name, question, deadline_s=DEADLINE_DEFAULT_S)
        case wire.Inspect(name, question):
            if name not in INSPECTIONS:
                raise Rejected(f"Its leader does not offer {name}. Give all nodes the same release and settings.")
            return await INSPECTIONS[name](cast(LocalPartition, partition), question)
        case wire.Where(follower, readers) if readers and isinstance(partition, LocalPartition):
            if partition.relief is not None:
                partition.relief.note_follower(follower, readers, are_queries=True)
            return await partition.position(readers)
        case wire.Where():
            return await partition.position()
        case _:
            return None


def _level_of(partition: PartitionHandle, level: wire.WireLevel) -> ReadLevel:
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
