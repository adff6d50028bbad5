"""An app's functions in `runtime.calls.pipeline`: how their calls are checked, encoded and routed, also in a split.

    a command or query       `procedure_of`
    one call with options    `send`
    ordered commands         `send_ordered`

Promise:    a rerouted command keeps its request id, caller, priority and deadline.
Checked by: tests/app/state_machine/spanning_commands/test_rerouting.py, tests/app/state_machine/test_calls.py,
            tests/app/data_tools/test_import.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, ClassVar, Final, NamedTuple, Protocol

import msgspec

from ropewalk.app.callables.calls.functions import Command, Function, Options, key_text
from ropewalk.app.database.key_placement.routing import BATCH_KEY
from ropewalk.app.database.messages import CALLS, KEY_REUSED, QUERY_CALLS, REROUTE, STAMPED_CALLS, Call, encode_query
from ropewalk.app.database.transactions.step_replies import Run, run_in, with_run
from ropewalk.app.node.rerouting import Rerouter, reader_for_retry
from ropewalk.core.callers import Caller
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.partitioning import partition_of
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.calls.pipeline import Procedure, RoutedCall, Terms
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import Answers, PartitionHandle, ReadAnswer, ServiceHandle
from ropewalk.storage.ports.read_levels import STRONG
lazy from ropewalk.http.authorization import check_permission

_RUNNING: Final[set[asyncio.Task[Any]]] = set()
"""Tasks that dispatches have started. One that forwards calls may serve other requests too, and outlive its own."""


class FunctionProcedure(Procedure, frozen=True, eq=False):
    """An app's function in the pipeline."""

    vets: ClassVar[bool] = True
    moved_reply: ClassVar[bytes] = REROUTE
    function: Function[Any, Any]

    def check_permission(self, caller: Caller) -> None:
        """Raise Problem (401 or 403) unless the caller has what the function `needs`."""
        check_permission(caller, self.function.needs, self.function.owner)

    def parse(self, arguments: bytes, stamp: str, /) -> Call:
        """Return the call for a JSON object of arguments, which may be left out. Raises Refuse if one is invalid."""
        return self.function.call_from(arguments or b"{}", stamp)

    def check_owner(self, caller: Caller, call: Call) -> None:
        """Raise Problem (403) if an argument in the function's `owner` names another owner."""
        self.function._check_owner(caller, call)

    def names_owner(self) -> bool:
        """Return True if the arguments say which limited callers may send a call."""
        return self.function.names_owner

    def partition_of(self, node: ServiceHandle, call: Call) -> PartitionHandle:
        """Return the partition of a call's key."""
        partitions = node.partitions
        return partitions[0 if len(partitions) == 1 else self.function.home_of(call, node.partitioning)]


class CommandProcedure(FunctionProcedure, frozen=True, eq=False):
    """A command. A call that a job or step makes under its own key names that `run`."""

    changes: ClassVar[bool] = True
    run: Run | None = None

    def encode(self, call: Call, request_id: bytes, /, *_: object) -> bytes:
        """Encode a call with its run. Its caller is in its request."""
        return msgspec.msgpack.encode(call if self.run is None else with_run(call, self.run, request_id))

    async def resend(
        self, node: ServiceHandle, request: Request, terms: Terms, ends_s: float, /
    ) -> tuple[PartitionHandle, Answers]:
        """Send a command again, by newer maps."""
        sent = STAMPED_CALLS.decode(request.command)
        call = _with_key(self.function, sent if sent.stamp or run_in(sent.seed) else CALLS.decode(request.command))
        request = msgspec.structs.replace(request, command=msgspec.msgpack.encode(call))

        async def attempt(left_s: float) -> tuple[PartitionHandle, Answers] | None:
            partition = self.partition_of(node, call)
            answers = await partition.submit([request], deadline_s=left_s, priority=terms.priority)
            return None if answers.replies[0] == REROUTE else (partition, answers)

        return await reroute(node, ends_s, attempt)


class QueryProcedure(FunctionProcedure, frozen=True, eq=False):
    """A query."""

    changes: ClassVar[bool] = False

    def encode(self, call: Call, _request_id: bytes, caller: Caller | None, terms: Terms, /) -> bytes:
        """Encode a call with its caller and its deadline."""
        return encode_query(call, caller, terms.deadline_s)

    async def resend(
        self, node: ServiceHandle, query: bytes, _terms: Terms, ends_s: float, /
    ) -> tuple[PartitionHandle, ReadAnswer]:
        """Run a query again. The read is strong, since a lagging replica may be dormant, or have an old map."""
        sent = QUERY_CALLS.decode(query)
        call = _with_key(self.function, sent)

        async def attempt(left_s: float) -> tuple[PartitionHandle, ReadAnswer] | None:
            partition = reader_for_retry(node, self.partition_of(node, call))
            read = await partition.read(encode_query(call, sent.caller, left_s), level=STRONG, deadline_s=left_s)
            return None if read.answer == REROUTE else (partition, read)

        return await reroute(node, ends_s, attempt)


def procedure_of(function: Function[Any, Any], run: Run | None = None) -> FunctionProcedure:
    """Return the procedure of a command or query."""
    return CommandProcedure(function, run) if isinstance(function, Command) else QueryProcedure(function)


class OrderedCall(NamedTuple):
    """A command of an ordered batch, with its idempotency `key`."""

    place: int
    key: bytes
    command: Function[Any, Any]
    call: Call


class OrderedBatch(Protocol):
    """The keeper of an ordered batch's request ids and results."""

    def remaining(self) -> Sequence[OrderedCall]:
        """Return the calls that have no result yet, in order."""
        ...

    async def request_ids(self, partition: PartitionHandle, calls: Sequence[OrderedCall]) -> list[tuple[bytes, bool]]:
        """Return each call's request id, and whether it has taken effect in a partition."""
        ...

    async def run_at(self, partition: PartitionHandle, calls: Sequence[OrderedCall]) -> None:
        """Run calls in order, until the partition reroutes one."""
        ...


def prepare(
    node: ServiceHandle, function: Function[Any, Any], call: Call, options: Options, terms: Terms, request_id: bytes
) -> RoutedCall:
    """Do as `pipeline.prepare` does, with the caller, key and run in a call's options."""
    key = b"" if options.key is None else key_text(options.key).encode()
    return pipeline.prepare(node, procedure_of(function, options.run), call, options.caller, terms, key, request_id)


def send(
    node: ServiceHandle,
    function: Function[Any, Any],
    call: Call,
    options: Options,
    *,
    request_id: bytes = NO_ID,
    deadline_s: float,
) -> Coroutine[Any, Any, tuple[bytes, VectorClock]]:
    """Make one attempt of an accepted call, and return its reply and its token."""
    terms = Terms(deadline_s, options.priority, options.level)
    return send_routed(node, prepare(node, function, call, options, terms, request_id), terms)


async def send_routed(node: ServiceHandle, call: RoutedCall, terms: Terms) -> tuple[bytes, VectorClock]:
    """Do as `pipeline.send` does, with an app's refusal of a reused key."""
    reply, token = await pipeline.send(node, call, terms)
    return reply or KEY_REUSED, token


async def send_ordered(node: Node, batch: OrderedBatch, *, deadline_s: float) -> None:
    """Run a batch in the home of all batches, and its partition-local commands in their own partitions.

    A split reroutes all remaining calls together, so they stay in order.
    """
    ends_s = asyncio.get_running_loop().time() + deadline_s
    if not await _send_remaining(node, batch):
        await reroute(node, ends_s, lambda _: _send_remaining(node, batch))


def start_task(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a task for a dispatch, and keep a reference until it ends."""
    task = asyncio.get_running_loop().create_task(work)
    _RUNNING.add(task)
    task.add_done_callback(_RUNNING.discard)
    return task


async def reroute[T](node: ServiceHandle, ends_s: float, attempt: Callable[[float], Awaitable[T | None]]) -> T:
    """Refresh the node's map and repeat an attempt, which gets the seconds left, until it has a result.

    Raises NotAccepted shortly before the loop's time `ends_s`.
    """
    rerouter = Rerouter(node, ends_s)
    while True:
        if (result := await attempt(await rerouter.pause())) is not None:
            return result


async def _send_remaining(node: Node, batch: OrderedBatch) -> bool | None:
    """Send the calls without a result to their homes. Return True, or None if some must be rerouted."""
    running = [
        batch.run_at(node.partitions[number], [*map(_with_batch_key, calls)])
        for number, calls in (await _by_home(node, batch)).items()
        if calls
    ]
    if errors := [each for each in await asyncio.gather(*running, return_exceptions=True) if each is not None]:
        raise next((each for each in errors if not isinstance(each, NotAccepted | Rejected)), errors[0])
    return None if batch.remaining() else True


async def _by_home(node: Node, batch: OrderedBatch) -> dict[int, list[OrderedCall]]:
    """Group calls by home. One that took effect at the home of its own rule goes there for its reply."""
    partitioning = node.partitioning
    shared, routed, hinted = partition_of(BATCH_KEY, partitioning), defaultdict(list), defaultdict(list)
    for entry in batch.remaining():
        routed[shared].append(entry)
        if (own := entry.command.home_of(entry.call, partitioning)) != shared:
            hinted[own].append(entry)
    for number, candidates in hinted.items():
        ids = await batch.request_ids(node.partitions[number], candidates)
        if repeats := {each.place: each for each, (_, is_repeat) in zip(candidates, ids, strict=True) if is_repeat}:
            routed[shared] = [each for each in routed[shared] if each.place not in repeats]
            routed[number].extend(repeats.values())
    return routed


def _with_batch_key(entry: OrderedCall) -> OrderedCall:
    return entry._replace(call=msgspec.structs.replace(entry.call, partition_key=BATCH_KEY))


def _with_key(function: Function[Any, Any], call: Call) -> Call:
    if call.partition_key or function.routing_rule.field_names:
        return call
    # In a deploy, the leader's rule may send it elsewhere for ever. Retries match by `possible_keys`.
    return msgspec.structs.replace(call, partition_key=function.routing_rule.key_of(call.arguments))
