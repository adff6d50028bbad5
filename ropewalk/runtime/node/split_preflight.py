"""The checks of all nodes before a split. A split can't be undone, so each errs on the side of refusing.

Not given:  anything about a node that is down, or about the disks of a PostgreSQL server.
Checked by: tests/cli/test_online_split.py
"""

from collections.abc import Sequence
from math import ceil
from typing import Final

from ropewalk.errors import Rejected
from ropewalk.runtime.cluster import Member
from ropewalk.runtime.cluster.headroom import headroom_of
from ropewalk.runtime.node.node import Node

_COPIES: Final = 2
"""Moved data is in the new partition's store, and in its log until that is trimmed."""

_EMPTY_PARTITION_BYTES: Final = 8_000_000
"""Room for a new partition's write-ahead log and first snapshots."""

_PARTITION_DESCRIPTORS: Final = 6
"""A log's three files and its lock, and two more while a snapshot is written."""

_SPARE_DESCRIPTORS: Final = 32


async def check_headroom(node: Node, members: Sequence[Member], child_bytes: Sequence[int]) -> int:
    """Return the disk space that each node needs for new partitions of these sizes. Raises Rejected if short."""
    members = [each for each in members if not each.emptied]
    reports = await headroom_of(node.cluster, [each.name for each in members])
    nodes = len({each.node or each.name for each in members})
    replicas = len(node.cluster.placement.get(node.partitions[0].log_name, ())) or nodes
    # Placement is only nearly even.
    share = sorted(child_bytes, reverse=True)[: ceil(len(child_bytes) * replicas / max(1, nodes)) + 1]
    disk_bytes = _COPIES * sum(share) + _EMPTY_PARTITION_BYTES * len(share)
    for member in members:
        name, free = member.node or member.name, reports[member.name]
        _check_space(f"The disk of {name}", free.disk_bytes, disk_bytes)
        _check_space("The storage of the engine's servers", free.log_bytes, _COPIES * sum(child_bytes))
        descriptors = _PARTITION_DESCRIPTORS * ceil(len(share) / member.workers) + _SPARE_DESCRIPTORS
        if free.descriptors < descriptors:
            raise Rejected(
                f"{name} has {free.descriptors:,} free file descriptors, and the split needs {descriptors:,}. Raise "
                "the limit (`ulimit -n`, or LimitNOFILE in systemd), and restart it. Nothing was changed."
            )
    return disk_bytes


def _check_space(what: str, free_bytes: int | None, needed_bytes: int) -> None:
    if free_bytes is not None and free_bytes < needed_bytes:
        raise Rejected(
            f"{what} has {free_bytes // 10**6:,} MB free, and the split needs about {ceil(needed_bytes / 1e6):,} MB: "
            "moved rows and stored replies pass through the new logs, and are stored once more. Add space, or use "
            "fewer partitions. Nothing was changed."
        )
