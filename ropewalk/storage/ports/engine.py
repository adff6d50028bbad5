"""The engine port, which opens a partition's storage at a URL.

Checked by: tests/storage/test_conformance.py, on every engine
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol, Self, runtime_checkable

from ropewalk.storage.ports.checkpoint_archive import CheckpointArchive
from ropewalk.storage.ports.high_water_mark import Marker, NoMarker
from ropewalk.storage.ports.log import Log
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.storage.ports.snapshots import Snapshots, SnapshotSource


class _Ports(NamedTuple):
    log: Log
    snapshots: Snapshots
    shelf: SegmentStore


class EphemeralReplica(NamedTuple):
    """A replica whose folder vanishes with its process. `peers` returns the other members that have one now."""

    peers: Callable[[], Awaitable[Sequence[str]]]
    on_loss: Callable[[str], None] = lambda _: None
    """Called with the evidence if the log has other records in place of some that the replica has applied."""


class Storage(_Ports):
    """The storage of one partition: a tuple of log, snapshots and segment store.

    The other members are optional attributes, so that older engines keep working. `mark` is the high-water mark, and
    `others` are the snapshots of other processes that share the log. `archive` has the checkpoints that the engine
    itself holds: the log is then trimmed only behind those. With `ephemeral`, they are the only ones that last.

    An engine that watches its free space sets `nearly_full` while logs should be trimmed as early as possible, and
    also `full` while writes are refused for lack of space.
    """

    mark: Marker = NoMarker()
    others: Sequence[SnapshotSource] = ()
    archive: CheckpointArchive | None = None
    nearly_full: asyncio.Event | None = None
    full: asyncio.Event | None = None
    ephemeral: EphemeralReplica | None = None

    def __new__(
        cls,
        log: Log,
        snapshots: Snapshots,
        shelf: SegmentStore,
        *,
        mark: Marker | None = None,
        others: Sequence[SnapshotSource] = (),
        archive: CheckpointArchive | None = None,
        nearly_full: asyncio.Event | None = None,
        full: asyncio.Event | None = None,
        ephemeral: EphemeralReplica | None = None,
    ) -> Self:
        storage = super().__new__(cls, log, snapshots, shelf)
        storage.mark = mark or cls.mark
        storage.others = others
        storage.archive = archive
        storage.nearly_full = nearly_full
        storage.full = full
        storage.ephemeral = ephemeral
        return storage

    def _replace(self, **changes: Any) -> Self:
        return type(self)(**{**self._asdict(), **vars(self), **changes})


class Engine(Protocol):
    """The port that opens the storage of a node's partitions.

    An engine whose logs are shared between processes (`SharedLog`) also has a `switchboard`: the RPC transport with
    which they reach a partition's leader (`ropewalk.net.rpc`).

    An engine stores the identity of its data in its `identity_register`: see `ropewalk.storage.local.identity`.

    An engine may have `warnings`, a sequence of texts about problems that need an operator. They are read for every
    request to `/health`: see `ropewalk.runtime.cluster.Cluster.warnings`.
    """

    async def open(self, service: str, partition: int) -> Storage:
        """Open the storage of one partition, creating it if it is new.

        Raises Rejected if another process has it, and NotAccepted if it can't be reached.
        """
        ...

    async def close(self) -> None:
        """Close every storage that this engine opened, and release its resources."""
        ...


@runtime_checkable
class InspectableEngine(Protocol):
    """A shared engine that can look at a log without opening it, which would make this node one of its readers."""

    async def has_records(self, service: str, partition: int) -> bool:
        """Return True if a partition's log was ever written to."""
        ...
