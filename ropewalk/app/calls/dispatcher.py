"""The routing of an app's calls to their partitions, for every entrance, also while the app splits.

    one call                 `send`
    independent commands     a `runtime.dispatch.Dispatch` with `rerouting_of`
    ordered commands         `reroute`, with an attempt that sends all that remain

Promise:    a rerouted command keeps its request id, caller, priority and deadline.
Checked by: tests/app/partitions/test_rerouting.py, tests/app/test_calls.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from ropewalk.app.calls.functions import Command, Function, Options
from ropewalk.app.calls.rerouting import Rerouter
from ropewalk.app.messages import CALLS, KEY_REUSED, REROUTE, Call, encode_query
from ropewalk.core.earlier_ids import EarlierId, rekeyed
from ropewalk.core.logged_callers import attributed
from ropewalk.core.machine import Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.dispatch import Rerouting
from ropewalk.runtime.handles import Answers, PartitionHandle, ServiceHandle
from ropewalk.runtime.node import Node
from ropewalk.runtime.placed_partition import level_at
from ropewalk.storage.read_levels import STRONG, ReadLevel

T = TypeVar("T")


def partition_for(node: ServiceHandle, function: Function[Any, Any], call: Call) -> PartitionHandle:
    """Return the partition that runs a call, by the newest map that the node knows."""
    partitions = node.partitions
    return (
        partitions[0] if len(partitions) == 1 else partitions[function.home_of(call, cast(Node, node).partitioning)]
    )


def router_for(function: Function[Any, Any], node: ServiceHandle) -> Callable[[Call], int] | None:
    """Return the function that gives a call's partition number now, or None if there is only one partition."""
    return None if len(node.partitions) == 1 else partial(function.home_of, partitions=cast(Node, node).partitioning)


async def send(
    node: ServiceHandle,
    function: Function[Any, Any],
    call: Call,
    options: Options,
    *,
    request_id: bytes,
    deadline_s: float,
    earlier: EarlierId | None = None,
) -> tuple[bytes, VectorClock]:
    """Make one attempt of a command or query, follow it through a split, and return its reply and its token."""
    ends_s = asyncio.get_running_loop().time() + deadline_s
    if not isinstance(function, Command):
        answer = await read_once(node, function, call, options, options.level, deadline_s)
        return answer or await read_again(node, function, call, options, ends_s)
    request = rekeyed(attributed(Request(request_id, msgspec.msgpack.encode(call)), options.caller), earlier)
    partition = partition_for(node, function, call)
    answers = await partition.submit([request], deadline_s=deadline_s, priority=options.priority)
    if answers.replies[0] == REROUTE:
        partition, answers = await _resend({call.name: function}, node, request, ends_s, options.priority)
    return answers.replies[0] or KEY_REUSED, partition.token(answers.position)


async def read_once(
    node: ServiceHandle, query: Function[Any, Any], call: Call, options: Options, level: ReadLevel, deadline_s: float
) -> tuple[bytes, VectorClock] | None:
    """Return a query's answer and token, or None if it must be rerouted."""
    partition, encoded = partition_for(node, query, call), encode_query(call, options.caller, deadline_s)
    read = await partition.read(encoded, level=level_at(partition, level), deadline_s=deadline_s)
    return None if read.answer == REROUTE else (read.answer, partition.token(read.position))


async def read_again(
    node: ServiceHandle, query: Function[Any, Any], call: Call, options: Options, ends_s: float
) -> tuple[bytes, VectorClock]:
    """Reroute a query. The read is strong, since a replica that lags may be dormant, or have the earlier map."""
    return await reroute(node, ends_s, partial(read_once, node, query, _with_key(query, call), options, STRONG))


def rerouting_of(commands: Mapping[str, Function[Any, Any]], node: ServiceHandle) -> Rerouting:
    """Return the rerouting for a `Dispatch` of these commands."""
    return Rerouting(REROUTE, partial(_resend, commands, node))


async def reroute(node: ServiceHandle, ends_s: float, attempt: Callable[[float], Awaitable[T | None]]) -> T:
    """Refresh the node's map and repeat an attempt, which gets the seconds left, until it has a result.

    Raises NotAccepted shortly before the loop's time `ends_s`.
    """
    rerouter = Rerouter(node, ends_s)
    while True:
        if (result := await attempt(await rerouter.pause())) is not None:
            return result


async def _resend(
    commands: Mapping[str, Function[Any, Any]],
    node: ServiceHandle,
    request: Request,
    ends_s: float,
    priority: Priority,
) -> tuple[PartitionHandle, Answers]:
    call = CALLS.decode(request.command)
    call = _with_key(command := commands[call.name], call)
    request = msgspec.structs.replace(request, command=msgspec.msgpack.encode(call))

    async def attempt(left_s: float) -> tuple[PartitionHandle, Answers] | None:
        partition = partition_for(node, command, call)
        answers = await partition.submit([request], deadline_s=left_s, priority=priority)
        return None if answers.replies[0] == REROUTE else (partition, answers)

    return await reroute(node, ends_s, attempt)


def _with_key(function: Function[Any, Any], call: Call) -> Call:
    if call.partition_key or function.routing_rule.field_names:
        return call
    # In a deploy, the leader's rule may send it elsewhere for ever. Retries match by `possible_keys`.
    return Call(call.name, call.arguments, function.routing_rule.key_of(call.arguments))
