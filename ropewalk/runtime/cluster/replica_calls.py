"""Calls to a partition's replica on whichever node has one: see `ropewalk.runtime.cluster.replica_requests`.

    member/NAME/replicas    a request, and the log whose replica answers it

Promise:    a call returns a replica's answer or raises; a partition that no responding node has is an error.
Checked by: tests/runtime/calls/test_absent_replicas.py
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeVar, cast

import msgspec

from ropewalk.core.dead_letters import DeadLetter
from ropewalk.errors import Damaged, Failed, NotAccepted, OutcomeUnknown, Rejected, RopewalkError, sentence
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.cluster.membership import BUSY_S, Membership
from ropewalk.runtime.cluster.replica_requests import PageDeadLetters, ReplicaRequest
from ropewalk.runtime.cluster.rpc import MOVE_S, ClusterRpc
from ropewalk.runtime.partition.local import LocalPartition

T = TypeVar("T")

_ERRORS: Final[Mapping[str, type[RopewalkError]]] = {
    each.__name__: each for each in (Damaged, Failed, Rejected, OutcomeUnknown, NotAccepted)
}
_CALLS: Final = msgspec.msgpack.Decoder(tuple[str, ReplicaRequest])


class _Response(msgspec.Struct, frozen=True):
    """An encoded result, or the class name and message of the error that was raised instead."""

    result: msgspec.Raw = msgspec.Raw(b"\xc0")
    error: str = ""
    message: str = ""


class ReplicaCalls:
    """One node's client and server for requests to replicas."""

    def __init__(
        self, partitions: Callable[[], Mapping[str, LocalPartition]], membership: Membership, rpc: ClusterRpc
    ) -> None:
        self._partitions, self._membership, self._rpc = partitions, membership, rpc

    def nodes_with(self, log: str) -> list[str]:
        """Return the other nodes that had a working replica at the last lookup: the leader, then by position."""
        ranked = sorted(
            (member.name in self._membership.unresponsive, not each.leads, -each.position, member.name)
            for member in self._membership.known.values()
            for each in member.partitions
            if each.log == log and member.name != self._rpc.name and not each.has_ended and not each.only_shows
        )
        return [name for *_, name in ranked]

    async def first_of(self, log: str, attempt: Callable[[str], Awaitable[T]]) -> T:
        """Call `attempt` with each other node that has a replica, and return the first result.

        It must be safe to repeat. Raises NotAccepted if no node gives a result.
        """
        reason = "Start a node that has it, or wait until another has added it."
        for is_outdated in (False, True):
            if is_outdated:
                await self._membership.members(wait_s=BUSY_S)
            for name in self.nodes_with(log):
                try:
                    return await attempt(name)
                except (NotAccepted, OutcomeUnknown) as error:
                    reason = f"{name}: {sentence(error)}"
        raise NotAccepted(f"No replica of {log} answers. {reason}", retry_after_s=1.0)

    async def ask_any(self, log: str, request: ReplicaRequest, type_: type[T]) -> tuple[str, T]:
        """Ask this node's replica, or else another's. Return the node's name and its answer."""

        async def ask(name: str) -> tuple[str, T]:
            return name, await self.ask(name, log, request, type_)

        if (local := self._partitions().get(log)) is not None:
            try:
                return await ask(self._rpc.name)
            except NotAccepted, OutcomeUnknown:
                if self._partitions().get(log) is local:
                    raise
        return await self.first_of(log, ask)

    async def ask(
        self, name: str, log: str, request: ReplicaRequest, type_: type[T], *, deadline_s: float = MOVE_S
    ) -> T:
        """Ask the replica on the node `name`, and return its answer or raise its error."""
        if name == self._rpc.name or self._rpc.transport is None:
            return cast(T, await request.run(self.replica(log)))
        return await call(self._rpc.transport, replicas_at(name), (log, request), type_, deadline_s=deadline_s)

    async def dead_letters(self, log: str, *, after: int = 0, position: int = 0) -> list[DeadLetter]:
        """Return a page of a partition's dead letters after a number, from a state that includes `position`."""
        _, (page, _) = await self.ask_any(log, PageDeadLetters(after, position), tuple[list[DeadLetter], bool])
        return page

    def has_replica(self, log: str) -> bool:
        """Return True if this node has a replica of a partition now."""
        return log in self._partitions()

    def replica(self, log: str) -> LocalPartition:
        """Return this node's replica of a partition. Raises NotAccepted if it has none now."""
        if (local := self._partitions().get(log)) is None:
            raise NotAccepted(f"{self._rpc.name} has no replica of {log} now.")
        return local

    async def answer(self, encoded: bytes) -> bytes:
        """Handle another node's encoded request, and return the encoded response."""

        async def run() -> object:
            log, request = _CALLS.decode(encoded)
            return await request.run(self.replica(log))

        return await respond(run())


def replicas_at(member: str) -> str:
    """Return the RPC address at which a member answers requests to its replicas."""
    return f"member/{member}/replicas"


async def call[T](transport: RpcTransport, address: str, request: object, type_: type[T], *, deadline_s: float) -> T:
    """Send a request to a handler that uses `respond`, and return its result or raise its error."""
    encoded = await transport.ask(address, msgspec.msgpack.encode(request), deadline_s=deadline_s)
    response = msgspec.msgpack.decode(encoded, type=_Response)
    if response.error:
        raise _ERRORS.get(response.error, OutcomeUnknown)(response.message)
    return msgspec.msgpack.decode(response.result, type=type_)


async def respond(handling: Awaitable[object]) -> bytes:
    """Await a handler, and encode its result or its error for `call`."""
    try:
        response = _Response(msgspec.Raw(msgspec.msgpack.encode(await handling)))
    except (RopewalkError, OSError, KeyError, msgspec.DecodeError) as error:
        name = next((name for name, each in _ERRORS.items() if isinstance(error, each)), NotAccepted.__name__)
        response = _Response(error=name, message=str(error))
    return msgspec.msgpack.encode(response)
