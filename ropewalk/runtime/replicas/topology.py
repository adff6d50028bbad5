"""One process's view of a service's partitions, which grows when an app is split while it serves.

    a local replica applies a record ──┐
    partition 0 is asked, or announces ├──► learn ──► more handles, a newer map ──► listeners and waiters
    the roster lists more logs ────────┘

Logs and maps only grow, so the sources need no order. A stale view is safe: a partition refuses the keys that have
left it. `ropewalk.runtime.cluster.growth` opens the new logs.

Promise:    every partition of `partitioning` has a handle in `partitions` while the node serves.
Checked by: tests/runtime/cluster/test_growth.py
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from ropewalk.core.machine import Resharding
from ropewalk.core.partitioning import Partitioning, count_of
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.extensions import QUERY_RUNNER, ExtensionKey
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.read_levels import STRONG

SPLITS_ONLINE: Final = ExtensionKey[bool]("ropewalk.splits_online", default=False)
"""True for a service other than an app whose machine is `Resharding`. A node without a replica can't see that."""

_POLL_DEADLINE_S: Final = 0.5


def can_grow(service: Service) -> bool:
    """Return True for a service that can be split while it serves."""
    return SPLITS_ONLINE.of(service) or QUERY_RUNNER.of(service) is not None


def has_received_keys(number: int, partitioning: Partitioning) -> bool:
    """Return True if a split has switched to a map with this partition. A bare count proves no such thing."""
    return not isinstance(partitioning, int) and number < partitioning.partitions


class TopologyView:
    """The newest known map of a service, its number of `logs`, and their handles. That list grows in place.

    `new_handle` returns the handle of a partition that another process may run. Without it, a partition is appended
    once it runs here.
    """

    def __init__(
        self,
        service: Service,
        partitions: list[PartitionHandle],
        new_handle: Callable[[int], PartitionHandle] | None = None,
    ) -> None:
        self.partitions, self._new_handle = partitions, new_handle
        self.logs = service.partitions
        self.partitioning: Partitioning = service.partitions
        self.can_grow = can_grow(service)
        self.failure = ""
        """Why this process can't open a new log, if it can't."""
        self.listeners: list[Callable[[], None]] = []
        """Functions that are called after each change, perhaps while a record is applied."""
        self._changed = asyncio.Event()
        self._refreshing: asyncio.Event | None = None
        self._last_begun = self._last_finished = 0

    def learn(self, logs: int, partitioning: Partitioning = 1) -> None:
        """Adopt a number of logs and a map, each unless a newer one is known."""
        if logs <= self.logs and count_of(partitioning) <= count_of(self.partitioning):
            return
        self.partitioning = max(self.partitioning, partitioning, key=count_of)
        self.logs = max(self.logs, logs)
        if self._new_handle is not None:
            self.partitions += map(self._new_handle, range(len(self.partitions), self.logs))
        self.notify()

    def notify(self) -> None:
        """Report a change to the listeners and waiters."""
        for listener in self.listeners:
            listener()
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_until(self, holds: Callable[[], object]) -> None:
        """Wait for a condition on this view."""
        while not holds():
            await self._changed.wait()

    async def refresh(self, *, deadline_s: float) -> None:
        """Learn every change from before this call. Raises NotAccepted if partition 0 doesn't answer in time."""
        if not self.can_grow:
            return
        # A request that is already in flight may miss a change, so concurrent callers share the next one.
        needed = self._last_begun + 1
        try:
            async with asyncio.timeout(deadline_s):
                while self._last_finished < needed:
                    await (self._refreshing.wait() if self._refreshing else self._refresh_once(deadline_s))
                await self.wait_until(lambda: len(self.partitions) >= self.logs or self.failure)
        except TimeoutError:
            detail = f"Can't get the current partitions from {self.partitions[0].log_name} within {deadline_s:.3g} s."
            raise NotAccepted(detail, retry_after_s=1.0) from None

    async def poll(self) -> None:
        """Learn what a replica of partition 0 knows, if one answers soon. This writes no record."""
        with suppress(RopewalkError):
            self.learn(*await _TOPOLOGY.of(self.partitions[0], question=False, deadline_s=_POLL_DEADLINE_S))

    async def poll_every(self, interval_s: float) -> None:
        """Poll until cancelled, if the service can grow."""
        while self.can_grow:
            await asyncio.sleep(interval_s)
            await self.poll()

    async def _refresh_once(self, deadline_s: float) -> None:
        self._last_begun += 1
        self._refreshing = ended = asyncio.Event()
        try:
            self.learn(*await _TOPOLOGY.of(self.partitions[0], question=True, deadline_s=deadline_s))
        finally:
            self._refreshing = None
            ended.set()
        self._last_finished = self._last_begun


async def _topology(local: LocalPartition, is_strong: bool) -> tuple[int, Partitioning]:
    if is_strong:
        await local.read_snapshot(lambda *_: None, level=STRONG)
    topology = cast(Resharding, local.partition.machine).topology
    return topology.logs, topology.partitioning


_TOPOLOGY: Final = Inspection("ropewalk.topology", _topology, question=bool, result=tuple[int, Partitioning])


def proves_written(witness: LocalPartition, number: int) -> bool:
    """Return True if a replica's state proves that another partition of its app has written records."""
    partition, log = witness.partition, f"{witness.identity.service}/{number}"
    has_keys = has_received_keys(number, cast(Resharding, partition.machine).topology.partitioning)
    return has_keys or bool(partition.mailbox.taken_in(log) or partition.mailbox.settled(log))


async def _has_written(witness: LocalPartition, number: int) -> bool:
    await witness.read_snapshot(lambda *_: None, level=STRONG)
    return proves_written(witness, number)


HAS_WRITTEN: Final = Inspection("ropewalk.has_written", _has_written, question=int, result=bool)
"""`proves_written`, on a partition's current state."""
