"""The coordination `Service`: embed it with `open_node`, or serve it with `ropewalk up coordination`.

Checked by: tests/coordination/locks/test_routes.py
"""

from typing import Final

from ropewalk.coordination.locks.machine import NAME, machine, space
from ropewalk.coordination.locks.routes import OPERATIONS
from ropewalk.core.machine import Machine
from ropewalk.core.partitioning import PartitionId
from ropewalk.runtime.service.service import Service
from ropewalk.storage.indexes.event_history import UNTIL_READ
from ropewalk.storage.ports.segment_store import SegmentStore


def coordination_of(partitions: int) -> Service:
    """Return the coordination service with `partitions` partitions. Each namespace is in one of them."""
    return Service(NAME, _machine, key=space, partitions=partitions, operations=OPERATIONS, events_kept=UNTIL_READ)


def _machine(_: SegmentStore, place: PartitionId) -> Machine:
    return machine(place)


coordination: Final = coordination_of(1)
"""The coordination service with one partition, which handles thousands of claims a second."""
