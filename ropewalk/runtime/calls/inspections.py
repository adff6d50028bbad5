"""Inspections: reads of a replica's own state that no query of its machine offers, on whichever node has a replica.

    LAST_EVENT = Inspection("shop.last_event", last_event, question=None, result=int)

    await LAST_EVENT.of(node.partitions[0], None)      runs here if there is a replica, else on the leader

Promise:    the caller's replica may come and go; an inspection returns the state of some replica, or raises.
Not given:  freshness; an answer from a leader that has not imported the inspection's module.
Checked by: tests/runtime/calls/test_without_replicas.py
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.runtime.calls.placed_partition import PlacedPartition, replica_of
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import INSPECTIONS
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle

_DEADLINE_S: Final = 2.0


class Inspection[Q, R]:
    """A function that reads a replica, and that other nodes can call by its name.

    `question` and `result` are the types of its argument and result. It must be harmless to repeat.
    """

    def __init__(
        self, name: str, run: Callable[[LocalPartition, Q], Awaitable[R]], *, question: Any, result: Any
    ) -> None:
        self._name, self._run, self._question, self._result = name, run, question, result
        INSPECTIONS[name] = self._answer

    async def of(
        self, partition: PartitionHandle, question: Q, *, deadline_s: float = _DEADLINE_S, on_leader: bool = False
    ) -> R:
        """Run the function on a replica of a partition, or `on_leader`. Raises NotAccepted if none answers."""
        remote: PartitionHandle | None = partition.remote if isinstance(partition, PlacedPartition) else partition
        if (local := replica_of(partition)) is not None and not (on_leader and (remote := local.remote_leader)):
            return await self._run(local, question)
        if not isinstance(remote, RemotePartition):
            raise NotAccepted(f"Only a node can inspect {partition.log_name}.")
        try:
            answer = await remote.inspect(self._name, msgspec.msgpack.encode(question), deadline_s=deadline_s)
        except (OutcomeUnknown, Rejected) as error:
            # Nothing has changed, and another leader may answer.
            raise NotAccepted(f"{partition.log_name} can't be read from this node now. {error}") from error
        result: R = msgspec.msgpack.decode(answer, type=self._result)
        return result

    async def _answer(self, local: LocalPartition, question: bytes) -> bytes:
        return msgspec.msgpack.encode(await self._run(local, msgspec.msgpack.decode(question, type=self._question)))
