"""The way of every command and query, from its entrance to its partition and back.

    entrance     our HTTP server · ASGI and FastAPI · a batch of calls · a call in Python
                    │  reads each call's caller and key, and its `Terms`
    `accept`     check the permission ─► parse ─► check the owner
    `prepare`    identify ─► encode ─► route
    `submit`     many calls, whose outcomes go to a function     `send`: one call, whose task waits
                    │
    partition    led here: its queue, or its replica
                 led elsewhere: forwarded, or attempted on this process's replica

An entrance reads a wire format and writes one. It has no rule about calls. A caller belongs to a call, and not to a
batch: the calls of a batch share only their terms.

A service's own handler parses its field's format, and chooses its commands and their partition. So it has no
`Procedure`, and joins at `identify` and `send_record`. `Node.call` checks no rights, and joins at `send_record`.

Promise:    a call that `accept` or `prepare` refuses has had no effect; each other call gets one outcome, which is
            the same in a batch as alone.
Checked by: tests/http/test_entrances.py, tests/http/test_mixed_callers.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, ClassVar, Final

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.earlier_ids import EarlierId, RekeyedRequest, earlier_id_for
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID, AttributedRequest, Request
from ropewalk.core.request_ids import request_id_for
from ropewalk.core.vector_clock import VectorClock
from ropewalk.net.disconnects import ClientConnection
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.runtime.calls.dispatch import Dispatch, Rerouting
from ropewalk.runtime.calls.placed_partition import level_at, replica_of
from ropewalk.runtime.calls.read_dispatch import ReadDispatch
from ropewalk.runtime.service.arguments import as_logged_caller
from ropewalk.runtime.service.handles import Answers, PartitionHandle, ReadAnswer, ReadOutcome, ServiceHandle
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel

type Reply = tuple[bytes | None, VectorClock]
"""A call's encoded reply and its token. The reply is None if another command has used the call's request id."""

type Outcomes = Sequence[tuple[int, Reply | Exception]]
"""The numbers and outcomes of calls that have just ended. Calls that are refused together share one error."""

EARLIER_ID: Final[ContextVar[EarlierId | None]] = ContextVar("ropewalk_earlier_id", default=None)
"""The earlier form of a limited caller's request id, which a service's handlers pass on as plain bytes."""


class Terms(msgspec.Struct, frozen=True, gc=False):
    """The settings that the calls of a batch share. Commands have a `priority`, and queries a `level`."""

    deadline_s: float = DEADLINE_DEFAULT_S
    priority: Priority = DEFAULT_PRIORITY
    level: ReadLevel = STRONG


class Procedure(msgspec.Struct, frozen=True, eq=False):
    """A command or query of a service, with its part in each step of the pipeline."""

    changes: ClassVar[bool]
    vets: ClassVar[bool] = False
    """True if `parse` refuses all that this process's machine would."""
    moved_reply: ClassVar[bytes | None] = None
    """The reply of a partition that no longer has a call's key, if the service can split while it runs."""

    def check_permission(self, caller: Caller) -> None:
        """Raise unless the caller's roles permit a call, and each of its limits has an owner rule here."""
        raise NotImplementedError

    def parse(self, arguments: bytes, stamp: str, /) -> Any:
        """Return the call for a caller's JSON, and the stamp of its code. Raises if it is invalid."""
        raise NotImplementedError

    def check_owner(self, caller: Caller, call: Any) -> None:
        """Raise unless a caller with limits owns what the call names. By default a call names no owner."""

    def names_owner(self) -> bool:
        """Return True if two tenants can't send equal calls."""
        return False

    def encode(self, call: Any, request_id: bytes, caller: Caller | None, terms: Terms, /) -> bytes:
        """Return a call as its partition reads it."""
        raise NotImplementedError

    def partition_of(self, node: ServiceHandle, call: Any) -> PartitionHandle:
        """Return the partition that runs a call, by the newest map that the node knows."""
        raise NotImplementedError

    def resend(
        self, node: ServiceHandle, message: Any, terms: Terms, ends_s: float, /
    ) -> Awaitable[tuple[PartitionHandle, Any]]:
        """Follow a call that has got the `moved_reply`, until the loop's time `ends_s`."""
        raise NotImplementedError


class RoutedCall(msgspec.Struct, frozen=True):
    """A call on its way to its partition. The `message` is a command's `Request`, or an encoded query."""

    procedure: Procedure
    partition: PartitionHandle
    message: Any


def accept(procedure: Procedure, caller: Caller | None, arguments: bytes, stamp: str = "") -> Any:
    """Parse and authorize a call. Without access control there is no `caller`."""
    if caller is None:
        return procedure.parse(arguments, stamp)
    # First, so that no validator runs for a stranger, and no error shows the parameters.
    procedure.check_permission(caller)
    call = procedure.parse(arguments, stamp)
    if caller.only:
        procedure.check_owner(caller, call)
    return call


def prepare(
    node: ServiceHandle,
    procedure: Procedure,
    call: Any,
    caller: Caller | None,
    terms: Terms,
    key: bytes = b"",
    request_id: bytes = NO_ID,
) -> RoutedCall:
    """Identify, encode and route an accepted call. A command without an idempotency `key` has the `request_id`."""
    partition = node.partitions[0] if len(node.partitions) == 1 else procedure.partition_of(node, call)
    if not procedure.changes:
        return RoutedCall(procedure, partition, procedure.encode(call, NO_ID, caller, terms))
    earlier = None
    if key:
        request_id, earlier = identify(key, caller, caller is not None and procedure.names_owner())
    command = procedure.encode(call, request_id, caller, terms)
    return RoutedCall(procedure, partition, request_for(request_id, command, caller, earlier))


def identify(key: bytes, caller: Caller | None, names_owner: bool) -> tuple[bytes, EarlierId | None]:
    """Return the request id of a caller's idempotency key, and the id that it had in earlier releases."""
    request_id = request_id_for(key, caller)
    return request_id, None if caller is None else earlier_id_for(key, caller, request_id, names_owner=names_owner)


def request_for(
    request_id: bytes, command: bytes, caller: Caller | None, earlier: EarlierId | None = None
) -> Request:
    """Return an encoded command's request, with its caller as the log stores it, and `earlier` if that is its own."""
    if caller is None:
        return Request(request_id, command)
    logged, _ = as_logged_caller(caller)
    if earlier is None or earlier.current != request_id:
        return AttributedRequest(request_id, command, logged)
    return RekeyedRequest(request_id, command, logged, earlier)


def submit(
    node: ServiceHandle,
    calls: Sequence[RoutedCall],
    terms: Terms,
    on_outcomes: Callable[[Outcomes], None],
    start_task: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]],
    *,
    clients: Sequence[ClientConnection | None],
    contexts: Sequence[Context] = (),
    begun: ReadOutcome | None = None,
) -> Dispatch | ReadDispatch:
    """Send independent commands, or queries, and return their dispatch. Some may get their outcomes at once.

    `clients` are the calls' connections. Queries may have their own `contexts`. `begun` is from `read_at_once`.
    """
    routed: dict[PartitionHandle, list[int]] = defaultdict(list)
    for number, call in enumerate(calls):
        routed[call.partition].append(number)
    procedure, messages = calls[0].procedure, [call.message for call in calls]
    report = partial(_report, on_outcomes)

    def resend(number: int, ends_s: float) -> Awaitable[tuple[PartitionHandle, Any]]:
        return calls[number].procedure.resend(node, messages[number], terms, ends_s)

    rerouting = None if procedure.moved_reply is None else Rerouting(procedure.moved_reply, resend)
    dispatch: Dispatch | ReadDispatch
    if procedure.changes:
        dispatch = Dispatch(
            messages, clients, terms.deadline_s, terms.priority, report, start_task, rerouting, procedure.vets
        )
    else:
        dispatch = ReadDispatch(
            messages, clients, terms.deadline_s, terms.level, report, start_task, rerouting, contexts, begun
        )
    dispatch.submit(routed)
    return dispatch


async def send(node: ServiceHandle, call: RoutedCall, terms: Terms) -> Reply:
    """Send one call from its caller's task, and return its reply. Raises what `submit` would report."""
    procedure, partition, message = call.procedure, call.partition, call.message
    ends_s = asyncio.get_running_loop().time() + terms.deadline_s
    if not procedure.changes:
        read = await partition.read(message, level=level_at(partition, terms.level), deadline_s=terms.deadline_s)
        if read.answer == procedure.moved_reply:
            partition, read = await procedure.resend(node, message, terms, ends_s)
        return read.answer, partition.token(read.position)
    answers = await partition.submit([message], deadline_s=terms.deadline_s, priority=terms.priority)
    if procedure.moved_reply is not None and answers.replies[0] == procedure.moved_reply:
        partition, answers = await procedure.resend(node, message, terms, ends_s)
    return answers.replies[0], partition.token(answers.position)


async def send_record(
    partition: PartitionHandle, requests: Sequence[Request], caller: Caller | None, terms: Terms
) -> Reply:
    """Send a handler's encoded commands in one record, as `caller`'s, and return the last one's reply."""
    if (earlier := EARLIER_ID.get()) is not None or caller is not None:
        requests = [request_for(each.id, each.command, caller or each.caller, earlier) for each in requests]
    answers = await partition.submit(requests, deadline_s=terms.deadline_s, priority=terms.priority)
    return answers.replies[-1], partition.token(answers.position)


def read_at_once(call: RoutedCall, terms: Terms) -> ReadOutcome | None:
    """Run a Strong query if this process's replica is current, or else return None."""
    replica = replica_of(call.partition)
    return replica.read_at_once(call.message) if replica is not None and terms.level is STRONG else None


def _report(
    on_outcomes: Callable[[Outcomes], None],
    partition: PartitionHandle,
    ended: Sequence[tuple[int, Answers | ReadAnswer | Exception]],
) -> None:
    """Pass on the outcomes of one partition's calls. Those of one record share their token."""
    outcomes: list[tuple[int, Reply | Exception]] = []
    position = None
    for number, outcome in ended:
        if isinstance(outcome, Exception):
            outcomes.append((number, outcome))
            continue
        if outcome.position != position:
            position, token = outcome.position, partition.token(outcome.position)
        reply = outcome.answer if isinstance(outcome, ReadAnswer) else outcome.replies[0]
        outcomes.append((number, (reply, token)))
    on_outcomes(outcomes)
