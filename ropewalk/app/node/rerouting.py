"""How a node finds a call's partition while the app splits.

    choose by the node's map ──► send ──► REROUTE? ──► pause, refresh the map ──► choose again

A node never needs a current map, since a partition checks each call against its own.

Promise:    a caller sees REROUTE only at its deadline, as NotAccepted.
Checked by: tests/app/state_machine/spanning_commands/test_rerouting.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, cast

from ropewalk.app.database import messages
from ropewalk.core.machine import Resharding
from ropewalk.core.partitioning import Partitioning, count_of
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.cluster.deploy_rules import DEPLOY_RULES
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.runtime.service.scatter_gather import ask_each

_TICK_S: Final = 0.005
"""Retries wake at multiples of it, so that they share a refresh and a record."""

_PAUSE_MAX_S: Final = 0.1
_ATTEMPT_MIN_S: Final = 0.02
"""An attempt with less time would turn a sure NotAccepted into OutcomeUnknown."""

_REFRESH_S: Final = 0.5
"""How long a retry waits for the map. Its own partition may have resumed while partition 0 is down."""

ONE_MAP_S: Final = 5.0
"""How long the console's reads wait for replicas to agree on a map."""


class Rerouter:
    """The pauses between the attempts of one call, whose deadline is the loop's time `ends_s`."""

    def __init__(self, node: ServiceHandle, ends_s: float) -> None:
        self._node, self._ends_s = cast(Node, node), ends_s
        self._now_s = asyncio.get_running_loop().time
        self._began_s = self._now_s()

    async def pause(self) -> float:
        """Wait briefly, refresh the node's map, and return the seconds left. Raises NotAccepted if too few are."""
        now_s = self._now_s()
        earliest_s = now_s + min((now_s - self._began_s) / 8, _PAUSE_MAX_S)
        wakes_s = (round(earliest_s / _TICK_S) + 1) * _TICK_S
        if wakes_s < self._ends_s - _ATTEMPT_MIN_S:
            with suppress(NotAccepted, OutcomeUnknown, TimeoutError):
                async with asyncio.timeout_at(wakes_s + min(_REFRESH_S, (self._ends_s - wakes_s) / 2)):
                    await asyncio.sleep(wakes_s - now_s)
                    await self._node.refresh_topology()
        if (left_s := self._ends_s - max(wakes_s, self._now_s())) <= _ATTEMPT_MIN_S:
            messages.check_accepted(messages.REROUTE)
        return left_s


def reader_for_retry(node: ServiceHandle, partition: PartitionHandle) -> PartitionHandle:
    """Return the leader if the replica here has code with another schema than its data, and else `partition`."""
    replica = replica_of(partition)
    if replica is None or replica.plain_leader is None:
        return partition
    rules = DEPLOY_RULES.of(cast(Node, node).service)
    return partition if rules is None or rules.is_stored(replica.partition) else replica.plain_leader


async def under_one_map[T](node: Node, read: Callable[[Sequence[PartitionHandle], Partitioning], Awaitable[T]]) -> T:
    """Repeat inspections of the active partitions until all have had the node's map throughout."""
    rerouter = Rerouter(node, asyncio.get_running_loop().time() + ONE_MAP_S)
    while True:
        partitioning = node.partitioning
        partitions = node.partitions[: count_of(partitioning)]
        # No replica has an earlier map than the first.
        if len(partitions) == node.service.partitions or await _agree(partitions):
            result = await read(partitions, partitioning)
            if await _agree(partitions):
                return result
        await rerouter.pause()


async def _agree(partitions: Sequence[PartitionHandle]) -> bool:
    versions = await ask_each(partitions, lambda at: _MAP_VERSION.of(partitions[at], None, deadline_s=ONE_MAP_S))
    return set(versions) <= {len(partitions)}


def map_version_of(replica: LocalPartition) -> int:
    """Return the number of partitions in a replica's map, or 0 if it is dormant."""
    topology = cast(Resharding, replica.partition.machine).topology
    return 0 if topology.is_dormant else count_of(topology.partitioning)


async def _map_version(replica: LocalPartition, _: None) -> int:
    return map_version_of(replica)


_MAP_VERSION: Final[Inspection[None, int]] = Inspection("app.map_version", _map_version, question=None, result=int)
