"""The parts that a service replaces so that other processes than its leader run its commands.

Apps do that with `ropewalk.app.node.optimistic`. It applies to a service that was created with one partition.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from ropewalk.core.partition import Partition
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.calls.rpc_server import RpcServer
from ropewalk.runtime.partition.calls import Bounds, CallQueue
from ropewalk.runtime.partition.evaluator import Evaluator
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import ServiceHandle


class Offloading(Protocol):
    """The factories of both ends of a partition's RPC, and of its leader's queue."""

    def remote_partition(
        self, log_name: str, transport: RpcTransport, replica: Callable[[], LocalPartition | None], worker: int
    ) -> RemotePartition:
        """Return a worker's handle on the leader. `replica` returns this process's replica, while it has one."""
        ...

    def rpc_server(self, partition: LocalPartition, services: Mapping[str, ServiceHandle]) -> RpcServer:
        """Return the server that answers those handles."""
        ...

    def sequencer(
        self, partition: Partition, bounds: Bounds, arrived: asyncio.Event, time_ns: Callable[[], int]
    ) -> tuple[CallQueue, Evaluator]:
        """Return a new leader's queue and evaluator: see `runtime.partition.evaluator.Sequencer`."""
        ...


TO_FOLLOWERS: Final = ExtensionKey[Offloading | None]("ropewalk.offloading_to_followers", default=None)
"""The offloading on an engine whose logs several processes share."""

TO_WORKERS: Final = ExtensionKey[Offloading | None]("ropewalk.offloading_to_workers", default=None)
"""The offloading between the workers of a node on any other engine."""
