"""An estimate of the data that a split moves, from the sizes of files. It scans no table.

Checked by: tests/cli/test_online_split.py
"""

from typing import Final, cast

import msgspec

from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import prefix_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.partitioning import PartitionMap, partition_of
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.ports.read_levels import STRONG

_DEADLINE_S: Final = 10.0


class PartitionSize(msgspec.Struct, frozen=True):
    """A partition's size: data to divide, data to copy to every child, and the rows of the requested key."""

    divided_bytes: int
    copied_bytes: int
    key_bytes: int


async def child_bytes(node: Node, before: PartitionMap, after: PartitionMap, key: str | None) -> list[int]:
    """Return the size of each new partition. `key` is the partition key that gets its own, if any."""
    sizes = []
    for parent in range(before.partitions):
        if children := after.children_of(parent, before):
            size = await _SIZE.of(node.partitions[parent], bytes.fromhex(key or ""), deadline_s=_DEADLINE_S)
            moved = size.key_bytes if key else size.divided_bytes // (len(children) + 1)
            sizes += [moved + size.copied_bytes] * len(children)
    return sizes


async def key_bytes(node: Node, current: PartitionMap, key: str) -> int:
    """Return the size of a partition key's data, which is 0 only if it has no rows."""
    owner = node.partitions[partition_of(key, current)]
    return (await _SIZE.of(owner, bytes.fromhex(key), deadline_s=_DEADLINE_S)).key_bytes


async def _measure(replica: LocalPartition, key: bytes) -> PartitionSize:
    await replica.read_snapshot(lambda _, __: None, level=STRONG)
    machine = cast(AppMachine, replica.partition.machine)
    store, rows, replicated, of_key = machine.store, 1, 0, 0
    for table in machine.schema.tables.values():
        prefix = prefix_of(table.number)
        size = store.estimate_bytes(prefix, prefix + END)
        rows += size
        if table.is_replicated:
            replicated += size
        elif key and store.page(prefix + key, prefix + key + END, limit=1):
            of_key += 1 + store.estimate_bytes(prefix + key, prefix + key + END)
    # Indexes and histories are taken to be in proportion to their rows.
    total = store.estimate_bytes(b"", END)
    copied = total * replicated // rows
    return PartitionSize(total - copied, copied + replica.partition.replies.size, -(-total * of_key // rows))


_SIZE: Final = Inspection("app.partition_size", _measure, question=bytes, result=PartitionSize)
