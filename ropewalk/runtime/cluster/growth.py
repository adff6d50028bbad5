"""The tasks by which a running process follows the online split of an app.

    the leader of partition 0          announces each change to all processes
    a process without partition 0      also polls it, in case an announcement is lost
    a single node, or each worker      opens its new logs, one at a time
    a node of a cluster                leaves that to its `ReplicaMover`

Checked by: tests/runtime/cluster/test_growth.py
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.core.partitioning import Partitioning, log_name
from ropewalk.errors import RopewalkError
from ropewalk.host.retry_loops import schedule
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.replicas.replica_set import ReplicaSet

LOG = logging.getLogger("ropewalk")

_POLL_S: Final = 2.0
_RETRY_S: Final = (0.1, 0.5, 2.0)
"""Delays between attempts to open a log. The last delay repeats."""


class Growth:
    """One process's part in the growth of one service. `serve` makes a new replica reachable by other workers."""

    def __init__(
        self, service: str, replicas: ReplicaSet, cluster: Cluster, serve: Callable[[LocalPartition], Awaitable[None]]
    ) -> None:
        self.service, self._replicas, self._cluster, self._serve = service, replicas, cluster, serve
        self._view = view = replicas.views[service]
        self._topic = f"topology/{service}"
        cluster.note(self._topic, self._receive)
        cluster.attention.watch_texts("split", lambda: [view.failure] if view.failure else [])
        view.listeners.append(cluster.note_new_partitions)

    def tasks(self) -> Iterator[Coroutine[object, object, None]]:
        """Yield the coroutines to run for as long as the process serves."""
        if self._cluster.switchboard is not None:
            yield self._announce_changes()
            yield self._view.poll_every(_POLL_S)
        if self._cluster.mover is None or self.service not in self._cluster.mover.services:
            yield self._open_new_logs()

    def _encoded(self) -> bytes:
        return msgspec.msgpack.encode((self._view.logs, self._view.partitioning))

    def _receive(self, announcement: bytes) -> bytes:
        self._view.learn(*msgspec.msgpack.decode(announcement, type=tuple[int, Partitioning]))
        return b""

    async def _announce_changes(self) -> None:
        changed = asyncio.Event()
        self._view.listeners.append(changed.set)
        while await changed.wait():
            changed.clear()
            if (first := replica_of(self._view.partitions[0])) is not None and first.leads:
                with suppress(RopewalkError):
                    await self._cluster.notes(self._topic, self._encoded())

    def _missing(self) -> list[str]:
        logs = (log_name(self.service, number) for number in range(self._view.logs))
        return [log for log in logs if log not in self._replicas.local and self._replicas.is_mine(log)]

    async def _open_new_logs(self) -> None:
        while True:
            await self._view.wait_until(self._missing)
            for log in self._missing():
                await self._open(log)

    async def _open(self, log: str) -> None:
        """Open a log, retrying as often as necessary. The split waits meanwhile, and the app keeps serving."""
        for pause_s in schedule(_RETRY_S):
            if (why := await self._replicas.try_add(log)) is None:
                break
            if (failure := f"{self._cluster.name} can't open {log}. {why}") != self._view.failure:
                LOG.warning("%s", failure)
                self._view.failure = failure
                self._view.notify()
            await asyncio.sleep(pause_s)
        self._view.failure = ""
        await self._serve(self._replicas.local[log])
