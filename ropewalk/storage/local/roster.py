"""The ports of an engine whose nodes share out the partitions: the roster, home regions, and dropping a replica.

The roster has one register for each node. It needs no order between writes: `ropewalk.core.replica_moves` copes with
nodes that read different rosters.

Checked by: tests/storage/test_roster.py, on every shared engine
"""

import shutil
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

from ropewalk.host.folders import exists
from ropewalk.storage.local.descriptors import DESCRIPTORS
from ropewalk.storage.local.files import usable

_DROPPED: Final = ".dropped"


@runtime_checkable
class PlacingEngine(Protocol):
    """An engine with shared logs, on which a node may have only some of the partitions."""

    async def read_roster(self) -> Mapping[str, bytes]:
        """Return each node's entry by its name. Raises NotAccepted if the engine can't be reached."""
        ...

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this node's entry."""
        ...

    async def remove_member(self, member: str) -> None:
        """Delete another node's entry, and its holds on all logs."""
        ...

    def has_replica(self, service: str, partition: int) -> bool:
        """Return True if this node has opened a partition, and not dropped it since."""
        ...

    async def drop_replica(self, service: str, partition: int) -> None:
        """Close a partition's storage, release this node's hold on its log, and delete its local files."""
        ...


@runtime_checkable
class LeasingEngine(Protocol):
    """An engine whose nodes may be ephemeral instances, which are members only while they renew a lease.

    An instance calls its `membership_listeners` when another has left, or it has rejoined itself.
    """

    is_ephemeral: bool
    membership_listeners: list[Callable[[], None]]

    async def expire_instances(self) -> Collection[str]:
        """Remove the instances whose leases have expired, and return the names of the rest."""
        ...


@runtime_checkable
class HomeRegionStore(Protocol):
    """An engine that stores the cluster's home regions, as one document with a rising version."""

    async def read_home_regions(self) -> tuple[int, bytes]:
        """Return the version and the document, or 0 and empty bytes if none was ever stored."""
        ...

    async def write_home_regions(self, document: bytes, after: int) -> int | None:
        """Replace version `after` and return the new version, or return None if another version is stored."""
        ...


def replica_folder(folder: Path, service: str, partition: int) -> Path:
    """Return the folder of one replica within a node's folder."""
    return folder / service / f"{partition:04}"


def delete_replica_folder(folder: Path) -> None:
    """Delete a replica's folder. It is renamed first, so that a crash leaves no snapshot without its files."""
    dropped = folder.with_name(f"{_DROPPED}-{folder.name}")
    DESCRIPTORS.close_under(str(folder.resolve()))
    with usable(folder.parent):
        shutil.rmtree(dropped, ignore_errors=True)
        if exists(folder):
            folder.rename(dropped)
            shutil.rmtree(dropped)
