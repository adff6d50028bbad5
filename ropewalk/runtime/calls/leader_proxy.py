"""A partition of a cluster, as a node serves it to the other processes that share the node.

    web worker ──unix socket──► RpcServer(LeaderProxy) ──► the leader, here or on another node

Those processes take their peer for the partition's leader, so no follower's replica may answer them.

Checked by: tests/startup/test_shared_postgresql.py
"""

from collections.abc import Sequence
from typing import cast

from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.calls.placed_partition import PlacedPartition, replica_of
from ropewalk.runtime.partition.leader import NotLeading
from ropewalk.runtime.service.handles import Answers, PartitionHandle


class LeaderProxy:
    """A stand-in for whichever process leads a partition. `RpcServer` sends it writes, and all else to `leader`."""

    def __init__(self, partition: PartitionHandle) -> None:
        self._partition = partition
        self.log_name = partition.log_name

    @property
    def leader(self) -> PartitionHandle:
        """The handle of the current leader."""
        replica = replica_of(self._partition)
        if replica is None:
            return cast(PlacedPartition, self._partition).remote
        return cast(PartitionHandle, replica.remote_leader or replica)

    async def submit(self, requests: Sequence[Request], *, deadline_s: float, priority: Priority) -> Answers:
        """Write requests into one record, also if the leader changes meanwhile."""
        try:
            return await self._partition.submit(requests, deadline_s=deadline_s, priority=priority)
        except NotLeading as error:
            # The caller would look for another server, find this one, and get the cached refusal until its deadline.
            raise NotAccepted(str(error), retry_after_s=error.retry_after_s) from error
