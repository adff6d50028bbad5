"""The effect of `--optimistic` on an app's service. Apply it before the workers are forked."""

from typing import Final, cast

import msgspec

from ropewalk.app.callables.registry import APP_CODE
from ropewalk.app.node.optimistic.shared_memory import ChangeRing
from ropewalk.app.node.optimistic.store_copy import PublishingStore, StoreCopy
from ropewalk.app.node.optimistic.workers import WorkerOffloading
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.partitioning import PartitionId
from ropewalk.host.system import now_ns
from ropewalk.runtime.calls.offloading import TO_WORKERS
from ropewalk.runtime.service.extensions import CALLED_WORKERS, extend
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.files import FileSegmentStore, ForeignFiles
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import SegmentStore

_DEDICATED_LEADER_WORKERS: Final = 4
"""From this many workers on, the leading one takes no connections. HTTP would cost it more than its commits do."""


def why_ineffective(service: Service, *, workers: int, engine: str, logs: int) -> str | None:
    """Return why workers can't run the commands of a service that has so many logs, or None if they can."""
    if APP_CODE.of(service) is None:
        return "it is not an app"
    if workers == 1:
        return "the node has one worker"
    if not engine.startswith("sqlite:"):
        return "the engine is not sqlite:"
    if logs > 1:
        return "it has several partitions"
    if _machine_of(service, MemorySegmentStore()).link_lease is not None:
        return "it has a link"
    return None


def takes_connections(service: Service, number: int) -> bool:
    """Return False for a worker that only leads a node's first service, and leaves the port to the others."""
    called = CALLED_WORKERS.of(service)
    return not called or number in called


def with_attempts(
    service: Service, workers: int, *, is_alone: bool = True, ring: ChangeRing | None = None
) -> Service:
    """Return an app's service whose workers run its commands. If it `is_alone` on its node, worker 0 leads it."""
    changes = ring or ChangeRing()

    def leading_machine(shelf: SegmentStore, place: PartitionId) -> AppMachine:
        plain = cast(AppMachine, service.machine(shelf, place))
        store = PublishingStore.like(plain.store, changes)
        store.folder = shelf.real_folder if isinstance(shelf, FileSegmentStore) else ""
        return AppMachine(plain.code, store, place, now_ns=now_ns)

    def copying_machine(folder: str) -> AppMachine:
        plain = _machine_of(service, cast(SegmentStore, ForeignFiles(folder)))
        return AppMachine(plain.code, StoreCopy.like(plain.store, changes), plain.place, now_ns=now_ns)

    return extend(
        msgspec.structs.replace(service, machine=leading_machine),
        TO_WORKERS.to(WorkerOffloading(copying_machine)),
        CALLED_WORKERS.to(range(1 if is_alone and workers >= _DEDICATED_LEADER_WORKERS else 0, workers)),
    )


def _machine_of(service: Service, shelf: SegmentStore) -> AppMachine:
    return cast(AppMachine, service.machine(shelf, PartitionId(service.name)))
